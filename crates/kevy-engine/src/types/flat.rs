//! A JSON document as one run of bytes, for [compression](crate::compression). No other module type is compressed.

use super::{ModuleType, Stored};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// A document is compressed only up to this part of the longest string, because a large one must be parsed again for each read.
#[cfg(feature = "json")]
const LONGEST_PART: usize = 8;

#[cfg(feature = "json")]
pub(crate) fn module_type() -> &'static ModuleType {
    &super::json::TYPE
}

/// The bytes of `stored`, if it is a document and small enough. `most_bytes` is the limit for strings.
#[cfg(feature = "json")]
pub(crate) fn write(stored: &Stored, most_bytes: usize) -> Option<Vec<u8>> {
    let document = stored.downcast::<kevy_json::Document>()?;
    (document.heap_bytes() <= most_bytes / LONGEST_PART).then(|| document.to_flat())
}

#[cfg(feature = "json")]
pub(crate) fn read(bytes: Vec<u8>) -> Box<Stored> {
    Stored::new(kevy_json::Document::from_flat(bytes))
}

#[cfg(not(feature = "json"))]
pub(crate) fn module_type() -> &'static ModuleType {
    unreachable!("no document was compressed")
}

#[cfg(not(feature = "json"))]
pub(crate) fn write(_: &Stored, _: usize) -> Option<Vec<u8>> {
    None
}

#[cfg(not(feature = "json"))]
pub(crate) fn read(_: Vec<u8>) -> Box<Stored> {
    unreachable!("no document was compressed")
}
