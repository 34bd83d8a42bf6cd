//! The identity of a group. Names and addresses do not tell groups apart: two deployments of one manifest have the same names, and
//! addresses are reused.
//!
//! ```text
//! kevy group 2
//! node a                        whose directory this is
//! redis 10.0.0.9:6379           only while the group follows a Redis
//! id 5b0222de224aa79afe7f92b5dd531cee
//! version 4                     how often its members have changed
//! members a,b,c
//! next a,b,c,d                  only while a change is being stored
//! peers a@10.0.0.1:6204:6004,…  the addresses with which this member last ran
//! crc32c 1b2c3d4e               of all lines before
//! ```
//!
//! Format 1 has neither `node` nor `redis`.

use crate::election::NodeId;
use crate::number::parse_digits;
use crate::sealed::{seal, unseal};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

/// The name of the file, in the data directory of each member.
pub const GROUP_FILE: &str = "group.meta";
/// The maximum length of the file.
pub const MAX_GROUP_FILE_BYTES: usize = 16 * 1024;

/// The maximum number of names to parse in a member list. No valid group is this large.
const MAX_NAMES: usize = 32;

/// The id of a group, which is generated once, at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupId([u8; 16]);

impl GroupId {
    /// The id with these bytes.
    pub fn from_bytes(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Its bytes.
    pub fn as_bytes(&self) -> &[u8; 16] {
        &self.0
    }

    /// Reads 32 hexadecimal digits.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let is_valid = text.len() == 32 && text.iter().all(u8::is_ascii_hexdigit);
        let digits = core::str::from_utf8(text).ok().filter(|_| is_valid)?;
        Some(Self(u128::from_str_radix(digits, 16).ok()?.to_be_bytes()))
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// The voting members of a group (docs/decisions/0023-changing-members.md). The names are sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberList {
    /// The number of membership changes so far.
    pub version: u64,
    /// The members of this version.
    pub members: Vec<NodeId>,
    /// The members of the next version during a membership change; otherwise empty.
    pub next: Vec<NodeId>,
}

/// Names with commas between them.
pub fn join_names(names: &[NodeId]) -> String {
    let names: Vec<_> = names.iter().map(NodeId::as_str).collect();
    names.join(",")
}

fn parse_names(text: &str) -> Option<Vec<NodeId>> {
    let names = text.split(',').take(MAX_NAMES + 1);
    let names: Vec<_> = names
        .map(|name| NodeId::new(name).ok())
        .collect::<Option<_>>()?;
    (names.len() <= MAX_NAMES && names.is_sorted_by(|a, b| a < b)).then_some(names)
}

impl MemberList {
    /// Formats the list as lines of text, for `group.meta` and for announcements.
    pub(crate) fn encode(&self) -> String {
        let (version, members) = (self.version, join_names(&self.members));
        let lines = format!("version {version}\nmembers {members}\n");
        if self.next.is_empty() {
            return lines;
        }
        format!("{lines}next {}\n", join_names(&self.next))
    }

    pub(crate) fn decode(text: &str) -> Option<Self> {
        let mut lines = text.lines();
        Some(Self {
            version: parse_digits(lines.next()?.strip_prefix("version ")?.as_bytes())?,
            members: parse_names(lines.next()?.strip_prefix("members ")?)?,
            next: match lines.next().and_then(|line| line.strip_prefix("next ")) {
                Some(names) => parse_names(names)?,
                None => Vec::new(),
            },
        })
    }
}

/// A member's view of the group's membership, sent with each heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ListStatus {
    /// The newest member list that the sender knows. `list.next` is filled in only after the sender has stored it durably.
    pub list: MemberList,
    /// The checksum of the names in the sender's `peers` setting.
    pub configured: u32,
    /// The sender has caught up with the group, and agrees to change the membership to match its `peers` setting.
    pub is_ready: bool,
}

/// The content of [`GROUP_FILE`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupFile {
    /// The group.
    pub id: GroupId,
    /// Its members.
    pub list: MemberList,
    /// The members' addresses, in the syntax of the `peers` setting. They are needed to reach a member that is being removed.
    pub peers: String,
    /// The member whose directory this is. Without one, the file has format 1.
    pub node: Option<NodeId>,
    /// `host:port` of the external Redis server that the group replicates from.
    pub redis: Option<String>,
}

impl GroupFile {
    /// Creates the contents of a file. `peers` must be a single line.
    pub fn new(id: GroupId, list: MemberList, peers: String) -> Self {
        Self {
            id,
            list,
            peers,
            node: None,
            redis: None,
        }
    }

    /// The file's text.
    pub fn encode(&self) -> String {
        let (id, list, peers) = (self.id, self.list.encode(), &self.peers);
        let head = match (self.node, &self.redis) {
            (None, _) => "1".into(),
            (Some(node), None) => format!("2\nnode {node}"),
            (Some(node), Some(redis)) => format!("2\nnode {node}\nredis {redis}"),
        };
        seal(&format!(
            "kevy group {head}\nid {id}\n{list}peers {peers}\n"
        ))
    }

    /// Parses the file. Returns `None` if it is damaged or has an unknown format.
    pub fn decode(file: &[u8]) -> Option<Self> {
        let text = unseal(file, MAX_GROUP_FILE_BYTES)?.strip_prefix("kevy group ")?;
        let (head, rest) = text.split_once("\nid ")?;
        let (head, redis) = head
            .split_once("\nredis ")
            .map_or((head, None), |(head, redis)| (head, Some(redis.into())));
        let node = match head {
            "1" if redis.is_none() => None,
            _ => Some(NodeId::new(head.strip_prefix("2\nnode ")?).ok()?),
        };
        let (id, rest) = rest.split_once('\n')?;
        let (list, peers) = rest.split_once("\npeers ")?;
        Some(Self {
            id: GroupId::parse(id.as_bytes())?,
            list: MemberList::decode(list)?,
            peers: peers.strip_suffix('\n')?.into(),
            node,
            redis,
        })
    }
}

/// The group id and the nonces that a member sends with each heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Hello {
    /// None until the sender has learned the id.
    pub group: Option<GroupId>,
    /// A nonzero random number that the sender chooses at each start.
    pub nonce: u64,
    /// The last nonce that the sender has had from the receiver, or 0.
    pub echo: u64,
}

/// The group, and optionally the member, that a connecting node expects to reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addressee {
    group: GroupId,
    member: Option<NodeId>,
}

impl Addressee {
    /// Addresses `member` of `group`, or any member of it if `member` is `None`.
    pub fn new(group: GroupId, member: Option<NodeId>) -> Self {
        Self { group, member }
    }

    /// The group.
    pub fn group(&self) -> GroupId {
        self.group
    }

    /// The member, unless any will do.
    pub fn member(&self) -> Option<NodeId> {
        self.member
    }

    /// Reads `<group>` or `<group>/<member>`.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut words = text.splitn(2, |byte| *byte == b'/');
        let group = GroupId::parse(words.next()?)?;
        let member = words.next().map(NodeId::from_bytes).transpose().ok()?;
        Some(Self { group, member })
    }

    /// Checks that this addressee matches `own`, the identity of the server that was reached.
    ///
    /// # Errors
    /// On a mismatch, returns the error reply with which to refuse the connection.
    pub fn check(&self, own: Option<Self>) -> Result<(), String> {
        match own {
            Some(own)
                if own.group == self.group
                    && (self.member.is_none() || self.member == own.member) =>
            {
                Ok(())
            }
            Some(own) => Err(format!(
                "ERR this server is {own}, not {self}: check the address in [cluster] peers"
            )),
            None => Err(format!(
                "ERR this server has not joined the group {}",
                self.group
            )),
        }
    }
}

impl fmt::Display for Addressee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.group.fmt(f)?;
        self.member.map_or(Ok(()), |member| write!(f, "/{member}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    const GROUP: GroupId = GroupId([7; 16]);

    #[test]
    fn a_truncated_or_corrupted_group_meta_file_is_rejected() {
        let file = include_bytes!("../../tests/data/group-1/group.meta").to_vec();
        let known = GroupFile::decode(&file).unwrap();
        assert_eq!(
            (known.list.version, join_names(&known.list.members)),
            (4, "a,b".into())
        );
        assert_eq!(join_names(&known.list.next), "a,b,c");
        assert_eq!(known.encode().as_bytes(), file);
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert_eq!(GroupFile::decode(&changed), None);
            assert_eq!(GroupFile::decode(&file[..at]), None);
        }
    }

    #[test]
    fn a_group_file_in_format_2_stores_the_member_name_and_the_upstream_redis_address() {
        let file = include_bytes!("../../tests/data/group-2/group.meta");
        let known = GroupFile::decode(file).unwrap();
        assert_eq!(
            (known.node, known.redis.as_deref()),
            (NodeId::new("a").ok(), Some("10.0.0.9:6379"))
        );
        assert_eq!(known.encode().as_bytes(), file);
    }

    #[test]
    fn a_handshake_target_matches_only_the_named_group_and_member() {
        let to = |group, name| Addressee::new(group, NodeId::new(name).ok());
        let own = to(GROUP, "eu/a");
        for (addressee, is_meant) in [
            (own, true),
            (to(GROUP, ""), true),
            (to(GROUP, "b"), false),
            (to(GroupId([8; 16]), "eu/a"), false),
        ] {
            assert_eq!(
                Addressee::parse(addressee.to_string().as_bytes()),
                Some(addressee)
            );
            assert_eq!(addressee.check(Some(own)).is_ok(), is_meant);
            assert!(addressee.check(None).is_err());
        }
    }
}
