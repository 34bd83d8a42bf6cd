//! Types of Redis that kevy does not have.

use super::Reader;
use super::file::ModuleId;
use crate::types::ModuleType;
use core::fmt;

/// The RDB type bytes of module values, before and since Redis 4.
pub(super) const MODULE_1: u8 = 6;
pub(super) const MODULE_2: u8 = 7;
/// The RDB type byte of an array.
pub(super) const ARRAY: u8 = 28;

/// A type that kevy does not have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnsupportedType {
    /// An array (Redis 8.8).
    Array,
    /// A type of a module. Vector sets are one.
    Module(ModuleId),
}

impl UnsupportedType {
    /// The type of the value in a `DUMP` payload, if kevy does not have it.
    pub(crate) fn of_payload(payload: &[u8]) -> Option<Self> {
        let mut reader = Reader::new(payload);
        Self::read(reader.byte()?, &mut reader).filter(|kind| !kind.is_module_type())
    }

    /// Whether this is a module type that this build does implement (see [`crate::types`]).
    pub(super) fn is_module_type(self) -> bool {
        matches!(self, Self::Module(id) if ModuleType::of_id(id).is_some())
    }

    /// Identifies an unsupported type from its type byte `kind`. `reader` must be at the start of
    /// the value.
    pub(super) fn read(kind: u8, reader: &mut Reader<'_>) -> Option<Self> {
        match kind {
            MODULE_2 => reader.length().map(|id| Self::Module(ModuleId(id))),
            ARRAY => Some(Self::Array),
            _ => None,
        }
    }
}

/// The name that `TYPE` replies.
impl fmt::Display for UnsupportedType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Array => f.write_str("array"),
            Self::Module(module) => module.write_name(f),
        }
    }
}
