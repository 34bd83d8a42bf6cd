//! The identity of a group. Names and addresses do not tell groups apart: two deployments of one manifest have the same names, and
//! addresses are reused.
//!
//! ```text
//! kevy group 1
//! id 5b0222de224aa79afe7f92b5dd531cee
//! crc32c 1b2c3d4e               of all lines before
//! ```

use crate::election::NodeId;
use crate::sealed::{seal, unseal};
use alloc::format;
use alloc::string::String;
use core::fmt;

/// The name of the file, in the data directory of each member.
pub const GROUP_FILE: &str = "group.meta";
/// The file is never longer.
pub const MAX_GROUP_FILE_BYTES: usize = 256;

const HEAD: &str = "kevy group 1\nid ";

/// Random, and drawn once for a group.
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

    /// The text of [`GROUP_FILE`].
    pub fn encode_file(&self) -> String {
        seal(&format!("{HEAD}{self}\n"))
    }

    /// Reads that text; none if it is damaged or of another format.
    pub fn decode_file(file: &[u8]) -> Option<Self> {
        let line = unseal(file, MAX_GROUP_FILE_BYTES)?.strip_prefix(HEAD)?;
        Self::parse(line.strip_suffix('\n')?.as_bytes())
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// What a member says of its group with each heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hello {
    /// None until it has learned the id.
    pub group: Option<GroupId>,
    /// Random for each run of the sender, and not 0.
    pub nonce: u64,
    /// The last nonce that it has had from the receiver, or 0.
    pub echo: u64,
}

/// Whom a member expects at the address to which it has connected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addressee {
    group: GroupId,
    member: Option<NodeId>,
}

impl Addressee {
    /// That member of `group`, or any.
    pub fn new(group: GroupId, member: Option<NodeId>) -> Self {
        Self { group, member }
    }

    /// Reads `<group>` or `<group>/<member>`.
    pub fn parse(text: &[u8]) -> Option<Self> {
        let mut words = text.splitn(2, |byte| *byte == b'/');
        let group = GroupId::parse(words.next()?)?;
        let member = words.next().map(NodeId::from_bytes).transpose().ok()?;
        Some(Self { group, member })
    }

    /// Whether it means the server that is `own`.
    ///
    /// # Errors
    /// The reply that refuses the connection.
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
    fn any_damage_to_the_file_is_noticed() {
        let file = GROUP.encode_file().into_bytes();
        assert_eq!(GroupId::decode_file(&file), Some(GROUP));
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert_eq!(GroupId::decode_file(&changed), None);
            assert_eq!(GroupId::decode_file(&file[..at]), None);
        }
    }

    #[test]
    fn only_the_expected_member_accepts() {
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
