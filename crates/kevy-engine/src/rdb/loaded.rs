//! A decoded value of any type. The public [`Decoded`] cannot hold module types such as JSON.

use super::Decoded;
use crate::keyspace::StoredValue;
use crate::types::Stored;
use alloc::borrow::Cow;
use alloc::boxed::Box;

/// A value from an RDB file or a `DUMP` payload, for `KeyAccess::set_loaded`.
#[derive(Debug)]
pub struct Loaded<'a>(Content<'a>);

#[derive(Debug)]
enum Content<'a> {
    Core(Decoded<'a>),
    Module(Box<Stored>),
}

impl<'a> Loaded<'a> {
    pub(super) fn of_module(stored: Box<Stored>) -> Self {
        Self(Content::Module(stored))
    }

    /// The memory of a JSON document or Bloom filter, and 0 for other types.
    #[cfg(any(feature = "bloom", feature = "json"))]
    pub(crate) fn module_bytes(&self) -> usize {
        match &self.0 {
            Content::Core(_) => 0,
            Content::Module(stored) => stored.heap_bytes(),
        }
    }

    /// The bytes, if the value is a string.
    pub fn string(&self) -> Option<&[u8]> {
        if let Content::Core(Decoded::String(text)) = &self.0 {
            Some(text)
        } else {
            None
        }
    }

    /// Converts to the keyspace's representation of a value. A string is stored differently, so its bytes are returned as `Err`.
    pub(crate) fn into_stored(self) -> Result<StoredValue, Cow<'a, [u8]>> {
        match self.0 {
            Content::Core(Decoded::String(text)) => Err(text),
            Content::Core(Decoded::Collection(value)) => Ok(StoredValue::Core(value)),
            Content::Module(stored) => Ok(StoredValue::Module(stored)),
        }
    }
}

impl<'a> From<Decoded<'a>> for Loaded<'a> {
    fn from(decoded: Decoded<'a>) -> Self {
        Self(Content::Core(decoded))
    }
}
