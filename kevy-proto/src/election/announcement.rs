//! The announcement that accompanies heartbeats: a member's group identity and client addresses.

use super::NodeId;
use super::fields::{field, take_field};
use crate::group::{GroupId, Hello, ListStatus, MemberList};
use crate::replication::{Epoch, HistoryId};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::{Buf, BytesMut};

/// Longest host name (RFC 1035).
const MAX_HOST_BYTES: usize = 253;

const HOST: u8 = 32;
const SHARD_PORT_BASE: u8 = 33;
const SENTINEL_PORT: u8 = 34;
const FAILOVER: u8 = 35;
const CLUSTER_SHARDS: u8 = 36;
const HELLO: u8 = 37;
const BRANCH: u8 = 38;
const LIST: u8 = 39;
const MISSING_PEER: u8 = 40;
const UNHEALTHY: u8 = 41;
const KEEP_ALIVE: u8 = 42;
const REDIS: u8 = 43;
const UNREADY: u8 = 44;
const UNREACHABLE: u8 = 45;
const PRIORITY_ZERO: u8 = 46;

/// Information about a member that the `peers` setting lacks, such as the addresses that its clients use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Announcement {
    /// The host name to advertise to clients, if it differs from the one in `peers`.
    pub host: Option<String>,
    /// In cluster mode, clients reach shard `i` at this port + 1 + `i`.
    pub shard_port_base: Option<u16>,
    /// The port on which the member serves only Sentinel commands.
    pub sentinel_port: Option<u16>,
    /// Set if a client has asked the sender for a failover: the election epoch whose primary should step down.
    pub failover: Option<Epoch>,
    /// The number of per-shard ports, if the member answers on them for the keys of all scopes.
    pub cluster_shards: Option<u16>,
    /// The sender's disk is full, failing or hung, or a shard is stuck.
    pub is_sick: bool,
    /// The token that a keep-alive connection to the sender must present. It changes at each restart.
    pub keep_alive: Option<u64>,
    /// The sender's group id and nonces.
    pub hello: Option<Hello>,
    /// The group's member list, once the group has an id.
    pub list: Option<ListStatus>,
    /// The `peers` entry of a listed member that is missing from the receiver's own `peers` setting.
    pub missing_peer: Option<String>,
    /// The ids of the replication histories that led to the sender's data, if any. They are sent only before the first election.
    pub branches: Vec<HistoryId>,
    /// `host:port` of the external Redis server that the group replicates from, as far as the sender knows.
    pub redis: Option<String>,
    /// The sender is not ready for clients.
    pub is_unready: bool,
    /// The members to whose replication port the sender cannot connect, although it exchanges heartbeats with them.
    pub unreachable: Vec<NodeId>,
    /// The sender has `replica-priority 0`.
    pub has_priority_zero: bool,
}

impl Announcement {
    pub(crate) fn put_fields(&self, out: &mut BytesMut) {
        if let Some(host) = &self.host {
            field(out, HOST, host.as_bytes());
        }
        if let Some(port) = self.shard_port_base {
            field(out, SHARD_PORT_BASE, &port.to_le_bytes());
        }
        if let Some(port) = self.sentinel_port {
            field(out, SENTINEL_PORT, &port.to_le_bytes());
        }
        if let Some(epoch) = self.failover {
            field(out, FAILOVER, &epoch.0.to_le_bytes());
        }
        if let Some(count) = self.cluster_shards {
            field(out, CLUSTER_SHARDS, &count.to_le_bytes());
        }
        if let Some(address) = &self.redis {
            field(out, REDIS, address.as_bytes());
        }
        if self.is_sick {
            field(out, UNHEALTHY, &[]);
        }
        if self.is_unready {
            field(out, UNREADY, &[]);
        }
        if self.has_priority_zero {
            field(out, PRIORITY_ZERO, &[]);
        }
        for member in &self.unreachable {
            field(out, UNREACHABLE, member.as_bytes());
        }
        if let Some(token) = self.keep_alive {
            field(out, KEEP_ALIVE, &token.to_le_bytes());
        }
        for branch in &self.branches {
            field(out, BRANCH, &branch.0.to_le_bytes());
        }
        if let Some(status) = &self.list {
            let (flags, list) = ([u8::from(status.is_ready)], status.list.encode());
            let parts = [
                &status.configured.to_le_bytes()[..],
                &flags,
                list.as_bytes(),
            ];
            field(out, LIST, &parts.concat());
        }
        if let Some(entry) = &self.missing_peer {
            field(out, MISSING_PEER, entry.as_bytes());
        }
        if let Some(hello) = &self.hello {
            let group = hello.group.as_ref().map_or(&[][..], |id| id.as_bytes());
            field(
                out,
                HELLO,
                &[&hello.nonce.to_le_bytes(), &hello.echo.to_le_bytes(), group].concat(),
            );
        }
    }

    pub(crate) fn of_fields(mut rest: &[u8]) -> Option<Self> {
        let mut found = Self::default();
        while let Some(&tag) = rest.first() {
            let bytes = take_field(&mut rest)?;
            let port = || bytes.try_into().ok().map(u16::from_le_bytes);
            match tag {
                HOST => found.host = Some(host(bytes)?),
                SHARD_PORT_BASE => found.shard_port_base = Some(port()?),
                SENTINEL_PORT => found.sentinel_port = Some(port()?),
                CLUSTER_SHARDS => found.cluster_shards = Some(port()?),
                KEEP_ALIVE => found.keep_alive = Some(u64::from_le_bytes(bytes.try_into().ok()?)),
                REDIS => found.redis = host(bytes),
                UNHEALTHY => found.is_sick = true,
                UNREADY => found.is_unready = true,
                PRIORITY_ZERO => found.has_priority_zero = true,
                UNREACHABLE => found.unreachable.push(NodeId::from_bytes(bytes).ok()?),
                HELLO => found.hello = Some(hello(bytes)?),
                LIST => found.list = Some(list(bytes)?),
                MISSING_PEER => found.missing_peer = Some(core::str::from_utf8(bytes).ok()?.into()),
                BRANCH => found
                    .branches
                    .push(HistoryId(u128::from_le_bytes(bytes.try_into().ok()?))),
                FAILOVER => {
                    found.failover = Some(Epoch(u64::from_le_bytes(bytes.try_into().ok()?)));
                }
                _ => {}
            }
        }
        Some(found)
    }
}

fn hello(mut bytes: &[u8]) -> Option<Hello> {
    Some(Hello {
        nonce: bytes.try_get_u64_le().ok()?,
        echo: bytes.try_get_u64_le().ok()?,
        group: bytes.first_chunk().copied().map(GroupId::from_bytes),
    })
}

fn list(mut bytes: &[u8]) -> Option<ListStatus> {
    Some(ListStatus {
        configured: bytes.try_get_u32_le().ok()?,
        is_ready: bytes.try_get_u8().ok()? & 1 != 0,
        list: MemberList::decode(core::str::from_utf8(bytes).ok()?)?,
    })
}

/// Parses a host name. Whitespace is rejected because the name is later written into space-separated lines.
fn host(bytes: &[u8]) -> Option<String> {
    let is_name =
        (1..=MAX_HOST_BYTES).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic);
    let text = core::str::from_utf8(bytes).ok().filter(|_| is_name);
    text.map(String::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(announcement: &Announcement) -> BytesMut {
        let mut out = BytesMut::new();
        announcement.put_fields(&mut out);
        out
    }

    #[test]
    fn member_addresses_and_status_round_trip() {
        let full = Announcement {
            host: Some("kevy-0.example".into()),
            shard_port_base: Some(7000),
            sentinel_port: Some(26379),
            cluster_shards: Some(4),
            branches: alloc::vec![HistoryId(1), HistoryId(2)],
            hello: Some(Hello {
                group: Some(GroupId::from_bytes([7; 16])),
                nonce: 1,
                echo: 2,
            }),
            list: Some(ListStatus {
                list: MemberList::decode("version 2\nmembers a\nnext a,b\n").unwrap(),
                configured: 9,
                is_ready: true,
            }),
            missing_peer: Some("c@h:1:2".into()),
            is_sick: true,
            keep_alive: Some(9),
            failover: Some(Epoch(3)),
            redis: Some("redis.example:6379".into()),
            is_unready: true,
            unreachable: alloc::vec![NodeId::new("c").unwrap()],
            has_priority_zero: true,
        };
        for announcement in [full, Announcement::default()] {
            let out = encoded(&announcement);

            assert_eq!(Announcement::of_fields(&out), Some(announcement));
        }
    }

    #[test]
    fn decoding_rejects_hosts_with_whitespace() {
        let spaced = Announcement {
            host: Some("a b\r\n".into()),
            ..Announcement::default()
        };
        assert_eq!(Announcement::of_fields(&encoded(&spaced)), None);
    }
}
