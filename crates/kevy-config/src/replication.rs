//! `[replication]`: the node's role, its replication ports, and its requirements on replicas.

use super::value::Invalid;
use crate::Settings;

/// The default replication port is the client port plus this offset.
pub const OFFSET_FROM_PORT: u16 = 10_000;
/// The prefix of an `upstream` that names the primary's client port. The handshake then shows whether the primary is kevy or Redis.
pub const CLIENT_PORT_SCHEME: &str = "redis://";
/// Longest host name (RFC 1035).
const HOST_MAX_BYTES: usize = 253;

named_choices! {
    /// A node's role in replication.
    ReplicationRole {
        /// The node does not replicate.
        Standalone = "standalone",
        /// The node accepts replicas.
        Primary = "primary",
        /// The node follows another.
        Replica = "replica",
    }
}

impl Settings {
    /// The base replication port. A replica gets the stream of shard `i` alone at this port + `i`. A standalone node opens none of these
    /// ports.
    pub fn replication_port_base(&self) -> u16 {
        match self.replication.listen_port_base {
            // Validation rejects an overflow here whenever these ports are required.
            0 => self.server.port.saturating_add(OFFSET_FROM_PORT),
            base => base,
        }
    }

    /// Whether this is a plain replica with the default replication ports. It can do without them, even after a promotion.
    pub fn has_optional_replication_ports(&self) -> bool {
        self.replication.role == ReplicationRole::Replica
            && self.replication.listen_port_base == 0
            && !self.elects()
            && !self.has_scopes()
    }

    /// The host, if one is set, and the port under which a primary is to list this replica.
    pub fn announced_address(&self) -> (Option<&str>, u16) {
        let (host, port) = (
            &*self.replication.announce_ip,
            self.replication.announce_port,
        );
        (
            Some(host).filter(|host| !host.is_empty()),
            if port == 0 { self.server.port } else { port },
        )
    }

    /// The port of [`Settings::replication_port_base`] without saturation, for range checks.
    pub fn replication_ports_from(&self) -> u32 {
        match self.replication.listen_port_base {
            0 => u32::from(self.server.port) + u32::from(OFFSET_FROM_PORT),
            base => base.into(),
        }
    }
}

/// Parses `host:port` or `redis://host:port`. Empty text means unset.
pub(super) fn parse_upstream(text: &str) -> Result<Option<String>, Invalid> {
    if text.is_empty() {
        return Ok(None);
    }
    match split(text.strip_prefix(CLIENT_PORT_SCHEME).unwrap_or(text)) {
        Some(_) => Ok(Some(text.into())),
        None => Err(Invalid::Because("not host:port")),
    }
}

/// The host, in brackets if it is an IPv6 address, and the port.
pub(super) fn split(upstream: &str) -> Option<(&str, u16)> {
    let (host, port) = upstream.rsplit_once(':')?;
    let bare = host
        .strip_prefix('[')
        .and_then(|host| host.strip_suffix(']'));
    let is_host = match bare {
        Some(address) => address.parse::<core::net::Ipv6Addr>().is_ok(),
        None => (1..=HOST_MAX_BYTES).contains(&host.len()) && !host.contains(is_no_part_of_a_host),
    };
    let port = port.parse().ok().filter(|port| *port > 0)?;
    is_host.then_some((host, port))
}

fn is_no_part_of_a_host(c: char) -> bool {
    c.is_control() || c.is_whitespace() || ":[]/\"\\".contains(c)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upstream_is_a_host_and_a_port() {
        for text in [
            "kevy.example:16004",
            "127.0.0.1:1",
            "[::1]:65535",
            "redis://a:6379",
        ] {
            assert_eq!(parse_upstream(text), Ok(Some(text.into())));
        }
        assert_eq!(parse_upstream(""), Ok(None));
        for text in [
            "kevy",
            "kevy:",
            ":1",
            "kevy:0",
            "kevy:65536",
            "::1:5",
            "[::1:5",
            "[kevy]:5",
            "a b:5",
            "http://a:5",
        ] {
            assert_eq!(
                parse_upstream(text),
                Err(Invalid::Because("not host:port")),
                "{text}"
            );
        }
    }

    #[test]
    fn the_replication_port_defaults_to_an_offset_from_the_client_port() {
        let mut settings = Settings::default();
        assert_eq!(settings.replication_port_base(), 16_004);
        settings.replication.listen_port_base = 7000;
        assert_eq!(settings.replication_port_base(), 7000);
    }
}
