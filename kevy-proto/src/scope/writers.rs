//! `writers.meta`, which stores the writers that the `scopes` setting named in the member's last run. A scope that an operator has moved
//! stays with its new writer until its entry in the setting is edited.
//!
//! ```text
//! kevy writers 1
//! app:billing: a                a prefix and its writer
//! crc32c 1b2c3d4e               of all lines before
//! ```

use super::{MAX_SCOPES, Prefix};
use crate::election::NodeId;
use crate::sealed::{seal, unseal};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

/// The name of the file, in the data directory.
pub const WRITERS_FILE: &str = "writers.meta";
/// The maximum length of the file.
pub const MAX_WRITERS_BYTES: usize = MAX_SCOPES * 256;

const TITLE: &str = "kevy writers 1\n";

/// The file's text.
pub fn encode_writers(writers: &[(Prefix, NodeId)]) -> String {
    let mut text = String::from(TITLE);
    text.extend(
        writers
            .iter()
            .map(|(prefix, id)| format!("{prefix} {id}\n")),
    );
    seal(&text)
}

/// Parses the file. Returns `None` if it is damaged or has an unknown format.
pub fn decode_writers(file: &[u8]) -> Option<Vec<(Prefix, NodeId)>> {
    let lines = unseal(file, MAX_WRITERS_BYTES)?
        .strip_prefix(TITLE)?
        .lines();
    let writer = |line: &str| {
        let (prefix, id) = line.split_once(' ')?;
        Some((Prefix::new(prefix).ok()?, NodeId::new(id).ok()?))
    };
    lines.map(writer).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_writers_file_round_trips_and_corruption_is_detected() {
        let writers = [(Prefix::new("app:").unwrap(), NodeId::new("a").unwrap())];
        let mut file = encode_writers(&writers).into_bytes();
        assert_eq!(decode_writers(&file), Some(writers.to_vec()));
        file[TITLE.len()] ^= 1;
        assert_eq!(decode_writers(&file), None);
    }
}
