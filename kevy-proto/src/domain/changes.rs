//! Format 1 of `changes.meta`, which says when each function library and search definition was last changed. The file is replaced as a
//! whole.
//!
//! ```text
//! kevy changes 1
//! times 0106...       a list of `ChangeTime` in its binary form, in hexadecimal
//! crc32c 1b2c3d4e     of all lines before
//! ```

use super::wire::{from_hex, wire_struct};
use super::{NamedChange, Wire};
use crate::log::checksum;
use crate::sealed::{seal, unseal};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::BytesMut;

/// The name of the file, in the data directory.
pub const CHANGES_FILE: &str = "changes.meta";
/// The maximum length of the file, which is enough for 100,000 names of 64 bytes.
pub const MAX_CHANGES_BYTES: usize = 16 * 1024 * 1024;
const HEADER: &str = "kevy changes 1\ntimes ";

/// A [`NamedChange`] without its text, which the log holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeTime {
    /// As [`NamedChange::name`].
    pub name: String,
    /// The time of the change in Unix microseconds.
    pub at: u64,
    /// The checksum of the text, or `None` for a deletion.
    pub checksum: Option<u32>,
}

wire_struct!(ChangeTime { name, at, checksum });

impl ChangeTime {
    /// The time and the checksum of `change`.
    pub fn of(change: &NamedChange) -> Self {
        Self {
            name: change.name.clone(),
            at: change.at,
            checksum: change.code.as_deref().map(checksum),
        }
    }

    /// As [`NamedChange::is_definition`].
    pub fn is_definition(&self) -> bool {
        self.name.starts_with("FT.")
    }

    /// The text of the file.
    pub fn encode_all(times: &[Self]) -> String {
        let mut bytes = BytesMut::new();
        times.to_vec().put(&mut bytes);
        seal(&format!("{HEADER}{bytes:x}\n"))
    }

    /// Reads a file. Returns `None` if it is damaged, or has another format.
    pub fn decode_all(file: &[u8]) -> Option<Vec<Self>> {
        let digits = unseal(file, MAX_CHANGES_BYTES)?.strip_prefix(HEADER)?;
        from_hex(digits.strip_suffix('\n')?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &[u8] = include_bytes!("../../../tests/data/changes-format-1/changes.meta");

    #[test]
    fn a_sample_file_in_format_1_round_trips() {
        let times = [("old", 5, None), ("prices", 7, Some(9))].map(|(name, at, checksum)| {
            let name = name.into();
            ChangeTime { name, at, checksum }
        });
        assert_eq!(ChangeTime::encode_all(&times).as_bytes(), FILE);
        assert_eq!(ChangeTime::decode_all(FILE).unwrap(), times);
        assert_eq!(ChangeTime::decode_all(&FILE[..FILE.len() - 1]), None);
    }
}
