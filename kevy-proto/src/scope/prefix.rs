//! The key prefix that defines a scope.

use alloc::sync::Arc;
use core::fmt;

/// The longest prefix, in bytes.
pub(crate) const MAX_PREFIX_BYTES: usize = 128;

/// The key prefix of a scope: 1 to 128 bytes of UTF-8 without whitespace, control characters, `,` and `=`. It is literal, not a glob.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Prefix(Arc<str>);

/// Why a text is not a valid prefix of a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PrefixFault {
    /// The prefix has no characters.
    #[error("the prefix is empty")]
    Empty,
    /// The prefix is longer than [`MAX_PREFIX_BYTES`].
    #[error("the prefix is longer than {MAX_PREFIX_BYTES} bytes")]
    TooLong,
    /// The prefix has this character, which is white space, a control character, `,` or `=`.
    #[error("the prefix has the character '{}'; anything but white space, control characters, ',' and '=' is allowed", .0.escape_default())]
    Character(char),
}

impl Prefix {
    /// Validates a string as a prefix.
    ///
    /// # Errors
    /// If the text is empty, is too long or has a forbidden character.
    pub fn new(text: &str) -> Result<Self, PrefixFault> {
        if text.is_empty() {
            return Err(PrefixFault::Empty);
        }
        if text.len() > MAX_PREFIX_BYTES {
            return Err(PrefixFault::TooLong);
        }
        let forbidden = |c: &char| c.is_whitespace() || c.is_control() || [',', '='].contains(c);
        match text.chars().find(forbidden) {
            Some(character) => Err(PrefixFault::Character(character)),
            None => Ok(Self(text.into())),
        }
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The bytes.
    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl fmt::Display for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Prefix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "'{}'", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configured_key_prefix_is_1_to_128_bytes_of_visible_text() {
        let of = Prefix::new;
        assert_eq!(
            of("app:billing:").map(|prefix| prefix.as_bytes().len()),
            Ok(12)
        );
        assert!(of("é|[x]:*a").is_ok());
        assert_eq!(of(""), Err(PrefixFault::Empty));
        assert!(of(&"x".repeat(128)).is_ok());
        assert_eq!(of(&"x".repeat(129)), Err(PrefixFault::TooLong));
        for character in [' ', ',', '=', '\n', '\u{7f}'] {
            let text = alloc::format!("a{character}");
            assert_eq!(of(&text), Err(PrefixFault::Character(character)));
        }
    }
}
