//! The file in which a replica outside of a cluster keeps the members' addresses, to find the primary after a restart.
//!
//! ```text
//! kevy upstream 2               format 1 has no group, and is written while there is none
//! group 5b0222de…531cee         with "/<member>" if only that one may be followed
//! upstream 10.0.0.1:16004       the upstream that led to them
//! member 10.0.0.1:16004
//! member 10.0.0.2:16004
//! crc32c 1b2c3d4e               of all lines before
//! ```

use super::{Address, MAX_ADDRESSES};
use crate::group::Addressee;
use crate::sealed::{seal, unseal};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The name of the file, in the data directory.
pub const UPSTREAM_FILE: &str = "upstream.meta";
/// The maximum length of the file.
pub const MAX_UPSTREAM_FILE_BYTES: usize = 16 * 1024;

const TITLE: &str = "kevy upstream 1";
const TITLE_WITH_GROUP: &str = "kevy upstream 2";

/// The content of [`UPSTREAM_FILE`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownMembers {
    /// The primary address that the replica was configured with.
    pub upstream: Address,
    /// The members of its cluster; none if it is in no cluster.
    pub members: Vec<Address>,
}

impl KnownMembers {
    /// The file's text for a replica that follows `group`.
    pub fn encode_with(&self, group: Option<Addressee>) -> String {
        let head = group.map_or(TITLE.into(), |group| {
            format!("{TITLE_WITH_GROUP}\ngroup {group}")
        });
        let mut lines = format!("{head}\nupstream {}\n", self.upstream);
        lines.extend(self.members.iter().map(|at| format!("member {at}\n")));
        seal(&lines)
    }

    /// Reads the file's text; none if it is damaged or of another format.
    pub fn decode(file: &[u8]) -> Option<Self> {
        Self::decode_with_group(file).map(|(known, _)| known)
    }

    /// Reads the file's text, with the group that the replica follows.
    pub fn decode_with_group(file: &[u8]) -> Option<(Self, Option<Addressee>)> {
        let mut lines = unseal(file, MAX_UPSTREAM_FILE_BYTES)?.lines();
        let group = match lines.next()? {
            TITLE => None,
            TITLE_WITH_GROUP => Some(Addressee::parse(
                lines.next()?.strip_prefix("group ")?.as_bytes(),
            )?),
            _ => return None,
        };
        let upstream = Address::parse(lines.next()?.strip_prefix("upstream ")?)?;
        let members = lines.map(|line| Address::parse(line.strip_prefix("member ")?));
        let members: Vec<_> = members.collect::<Option<_>>()?;
        (members.len() <= MAX_ADDRESSES).then_some((Self { upstream, members }, group))
    }

    /// Returns the stored members if `upstream` is the stored upstream or one of them, and an empty list otherwise.
    pub fn members_for(self, upstream: &Address) -> Vec<Address> {
        let is_same = self.upstream == *upstream || self.members.contains(upstream);
        if is_same { self.members } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT_1: &[u8] = include_bytes!("../../../tests/data/upstream-1/upstream.meta");

    fn address(text: &str) -> Address {
        Address::parse(text).expect("an address")
    }

    #[test]
    fn upstream_meta_in_format_1_round_trips() {
        let known = KnownMembers::decode(FORMAT_1).expect("a sound file");
        assert_eq!(known.upstream, address("db.example:16004"));
        assert_eq!(known.members, ["10.0.0.1:16004", "[::1]:7"].map(address));
        assert_eq!(known.encode_with(None).as_bytes(), FORMAT_1);
    }

    #[test]
    fn upstream_meta_in_format_2_round_trips_with_the_group_id() {
        let file = include_bytes!("../../../tests/data/upstream-2/upstream.meta");
        let (known, group) = KnownMembers::decode_with_group(file).expect("a sound file");
        assert_eq!(group, Addressee::parse(b"5b0222de224aa79afe7f92b5dd531cee"));
        assert_eq!(known.encode_with(None).as_bytes(), FORMAT_1);
        assert_eq!(known.encode_with(group).as_bytes(), file);
    }

    #[test]
    fn a_truncated_or_newer_format_upstream_meta_is_rejected() {
        for length in 0..FORMAT_1.len() {
            assert_eq!(KnownMembers::decode(&FORMAT_1[..length]), None);
        }
        let newer = seal("kevy upstream 3\nupstream a:1\n");
        assert_eq!(KnownMembers::decode(newer.as_bytes()), None);
    }

    #[test]
    fn stored_member_addresses_are_ignored_when_another_primary_is_configured() {
        let count = |upstream| {
            let known = KnownMembers::decode(FORMAT_1).expect("a sound file");
            known.members_for(&address(upstream)).len()
        };
        let upstreams = ["db.example:16004", "[::1]:7", "db.example:16005"];
        assert_eq!(upstreams.map(count), [2, 2, 0]);
    }

    #[test]
    fn upstream_meta_with_the_most_and_longest_addresses_round_trips() {
        let upstream = address(&format!("{}:65535", ":".repeat(255)));
        let members = alloc::vec![upstream.clone(); MAX_ADDRESSES];
        let known = KnownMembers { upstream, members };
        assert_eq!(
            KnownMembers::decode(known.encode_with(None).as_bytes()),
            Some(known)
        );
    }
}
