//! The name of a member of a cluster.

use core::cmp::Ordering;
use core::fmt;

/// The longest name of a member.
pub const MAX_NODE_ID_BYTES: usize = 32;

/// A member's name: 1 to 32 visible ASCII characters, excluding the separators of the `peers` and `scopes` settings. Names sort bytewise.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct NodeId {
    /// The name, padded with zeros so that it sorts before longer names that begin with it.
    bytes: [u8; MAX_NODE_ID_BYTES],
    length: u8,
}

/// Why a text is not a valid name of a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NodeIdFault {
    /// The name has no characters.
    #[error("the name is empty")]
    Empty,
    /// The name is longer than [`MAX_NODE_ID_BYTES`].
    #[error("the name is longer than {MAX_NODE_ID_BYTES} bytes")]
    TooLong,
    /// The name has this byte, which is not visible ASCII, or is one of `@ , | =`.
    #[error("the name has the character '{}'; visible ASCII without '@', ',', '|' and '=' is allowed", .0.escape_ascii())]
    Character(u8),
}

impl NodeId {
    /// Validates a string as a member name.
    ///
    /// # Errors
    /// If the text is empty, is too long or has a forbidden character.
    pub fn new(name: &str) -> Result<Self, NodeIdFault> {
        Self::from_bytes(name.as_bytes())
    }

    /// Validates bytes as a member name.
    ///
    /// # Errors
    /// If the bytes are empty, are too long or are not all allowed characters.
    pub fn from_bytes(name: &[u8]) -> Result<Self, NodeIdFault> {
        if name.is_empty() {
            return Err(NodeIdFault::Empty);
        }
        let fits = |byte: &u8| byte.is_ascii_graphic() && !b"@,|=".contains(byte);
        if let Some(byte) = name.iter().find(|byte| !fits(byte)) {
            return Err(NodeIdFault::Character(*byte));
        }
        let mut bytes = [0; MAX_NODE_ID_BYTES];
        let place = bytes.get_mut(..name.len()).ok_or(NodeIdFault::TooLong)?;
        place.copy_from_slice(name);
        Ok(Self {
            bytes,
            length: name.len() as u8,
        })
    }

    /// The name.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }

    /// The name.
    pub fn as_str(&self) -> &str {
        core::str::from_utf8(self.as_bytes()).unwrap_or_default()
    }
}

/// Members are looked up by name in every turn of the event loop, so names are compared as numbers, without a call of `memcmp`.
impl Ord for NodeId {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let numbers = |id: &Self| {
            let (halves, _) = id.bytes.as_chunks::<{ MAX_NODE_ID_BYTES / 2 }>();
            (
                u128::from_be_bytes(halves[0]),
                u128::from_be_bytes(halves[1]),
            )
        };
        numbers(self).cmp(&numbers(other))
    }
}

impl PartialOrd for NodeId {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn a_node_id_is_1_to_32_visible_ascii_characters_without_an_at_sign() {
        let of = NodeId::new;
        assert_eq!(
            of("server-eu-1").map(|id| id.to_string()).as_deref(),
            Ok("server-eu-1")
        );
        assert_eq!(of(""), Err(NodeIdFault::Empty));
        assert!(of(&"x".repeat(32)).is_ok());
        assert_eq!(of(&"x".repeat(33)), Err(NodeIdFault::TooLong));
        assert_eq!(of("a b"), Err(NodeIdFault::Character(b' ')));
        assert_eq!(of("a@b"), Err(NodeIdFault::Character(b'@')));
        assert_eq!(of("né"), Err(NodeIdFault::Character(0xc3)));
    }

    #[test]
    fn node_ids_sort_in_byte_order() {
        let mut names = ["b", "a1", "a", "a10", "B"].map(|name| NodeId::new(name).unwrap());
        names.sort_unstable();
        assert_eq!(names.map(|id| id.to_string()), ["B", "a", "a1", "a10", "b"]);
        let long = |last| NodeId::new(&("x".repeat(31) + last)).unwrap();
        assert!(long("") < long("a") && long("a") < long("b"));
    }
}
