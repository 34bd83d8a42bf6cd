//! The address of a replica's primary.

use kevy_proto::ids::ShardId;
use std::fmt;

/// Where a primary's shards listen for replicas: shard `i` at `port_base + i`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upstream {
    /// The primary's host name or address.
    pub host: String,
    /// The replication port of the primary's shard 0.
    pub port_base: u16,
}

impl Upstream {
    /// Reads `host:port`.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let bare = host
            .strip_prefix('[')
            .and_then(|host| host.strip_suffix(']'));
        let host = bare.unwrap_or(host);
        let port_base = port.parse().ok()?;
        (!host.is_empty()).then(|| Self {
            host: host.into(),
            port_base,
        })
    }

    /// The replication address of the primary's `shard`.
    pub(crate) fn address_of(&self, shard: ShardId) -> String {
        let port = u32::from(self.port_base) + u32::from(shard.0);
        if self.host.contains(':') {
            format!("[{}]:{port}", self.host)
        } else {
            format!("{}:{port}", self.host)
        }
    }
}

impl fmt::Display for Upstream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.address_of(ShardId(0)))
    }
}
