//! Small text files whose last line is the checksum of all lines before.

use crate::log::checksum;
use alloc::format;
use alloc::string::String;

/// Returns `body` with a checksum line appended.
pub fn seal(body: &str) -> String {
    format!("{body}crc32c {:08x}\n", checksum(body.as_bytes()))
}

/// The lines before the checksum line; none if that is missing or wrong, or the file is longer than `most_bytes`.
pub fn unseal(file: &[u8], most_bytes: usize) -> Option<&str> {
    if file.len() > most_bytes {
        return None;
    }
    let text = core::str::from_utf8(file).ok()?;
    let body = &text[..text.rfind("crc32c ")?];
    (text == seal(body)).then_some(body)
}
