//! Errors in reading an RDB file.

use super::super::Kind;
use crate::types::ModuleType;
use alloc::vec::Vec;
use core::fmt;

/// An error in an RDB file, with its location.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// The file offset of the unreadable record.
    pub offset: u64,
    /// The record's key, if it could be read.
    pub key: Option<Vec<u8>>,
    /// The cause of the error.
    pub kind: FaultKind,
}

/// The cause of an error in an RDB file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultKind {
    /// The file does not begin as an RDB file does.
    NotRdb,
    /// An unsupported RDB version: below 2, or out of range for the `REDIS` or `VALKEY` magic.
    Version(u16),
    /// No record begins with this byte.
    UnknownRecord(u8),
    /// The value belongs to a Redis module, in either the old format or that of Redis 4 and later.
    ModuleValue(Option<ModuleId>),
    /// A record other than a key is corrupt.
    Damaged,
    /// A value of this RDB type is corrupt.
    DamagedValue(Kind),
    /// A record of at least this many bytes; more than
    /// [`LONGEST_RECORD_BYTES`](super::LONGEST_RECORD_BYTES) are not read.
    TooLong(u64),
    /// The input ends before the end-of-file record is complete.
    Truncated,
    /// The file is complete, but its checksum is wrong.
    Checksum {
        /// The checksum stored in the file.
        expected: u64,
        /// The checksum computed from its bytes.
        found: u64,
    },
}

/// A Redis module type id: a name of nine 6-bit characters, and a 10-bit version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ModuleId(pub u64);

impl ModuleId {
    /// The characters that names of modules are made of.
    const CHARACTERS: &'static [u8; 64] =
        b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";

    /// The id of a type. `name` must consist of nine of the allowed characters.
    pub(crate) fn new(name: &str, version: u16) -> Self {
        debug_assert!(name.len() == 9 && version < 1 << 10);
        let index =
            |byte| memchr::memchr(byte, Self::CHARACTERS).expect("the name is valid") as u64;
        let name = name.bytes().fold(0, |id, byte| id << 6 | index(byte));
        Self(name << 10 | u64::from(version))
    }

    /// The version of the type's encoding.
    pub(crate) fn version(self) -> u16 {
        self.0 as u16 & 0x3ff
    }

    pub(in crate::rdb) fn write_name(self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for place in (0..9).rev() {
            let index = self.0 >> (10 + 6 * place) & 0x3f;
            write!(f, "{}", char::from(Self::CHARACTERS[index as usize]))?;
        }
        Ok(())
    }
}

impl fmt::Display for ModuleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_name(f)?;
        write!(f, " version {}", self.version())
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at byte {}", self.offset)?;
        if let Some(key) = &self.key {
            write!(f, ", key \"{}\"", key.escape_ascii())?;
        }
        write!(f, ": {}", self.kind)
    }
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotRdb => {
                f.write_str("this is no RDB file: it does not begin with REDIS or VALKEY and a version")
            }
            Self::Version(version) => {
                write!(
                    f,
                    "RDB version {version}: kevy reads those of Redis from 2 to 79, and those of Valkey from 80 on"
                )
            }
            Self::UnknownRecord(super::opcode::METADATA) => f.write_str(
                "a module's metadata of a key (Redis) or an unfinished slot migration (Valkey), which kevy cannot read: \
                 save the file again without it",
            ),
            Self::UnknownRecord(byte) => write!(f, "no record begins with byte {byte}: the file is damaged, or has a record of a server newer than Redis 8.8 and Valkey 9.1"),
            Self::ModuleValue(None) => {
                f.write_str("the value of a module, which kevy does not have")
            }
            Self::ModuleValue(Some(module)) if ModuleType::of_id(*module).is_some() => write!(f, "a value of the module {module} that is damaged, exceeds a limit, or has an encoding that this reader lacks"),
Self::ModuleValue(Some(module)) => {
                write!(
                    f,
                    "a value of the module {module}, which kevy does not have"
                )
            }
            Self::Damaged => f.write_str("a damaged record"),
            Self::DamagedValue(kind) => {
                write!(f, "a damaged value ({kind:?}, RDB type {})", kind.to_byte())
            }
            Self::TooLong(bytes) => write!(
                f,
                "a record of {bytes} bytes or more; the longest that is read has {}",
                super::LONGEST_RECORD_BYTES
            ),
            Self::Truncated => f.write_str("the file ends in the middle"),
            Self::Checksum { expected, found } => write!(
                f,
                "the checksum is {found:016x} and should be {expected:016x}: the file is damaged"
            ),
        }
    }
}

impl core::error::Error for Fault {}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn an_error_reports_its_position_and_cause() {
        let fault = Fault {
            offset: 12,
            key: Some(b"a\nb".to_vec()),
            kind: FaultKind::DamagedValue(Kind::Set),
        };
        let expected = "at byte 12, key \"a\\nb\": a damaged value (Set, RDB type 2)";
        assert_eq!(fault.to_string(), expected);
    }

    #[test]
    fn a_module_id_decodes_to_its_name() {
        // Build the id for "test-type" version 7, as Redis's modules API reference lays it out.
        let name = b"test-type".iter().fold(0, |id, byte| {
            let place = ModuleId::CHARACTERS.iter().position(|c| c == byte);
            id << 6 | place.unwrap_or_default() as u64
        });
        assert_eq!(ModuleId(name << 10 | 7).to_string(), "test-type version 7");
    }
}
