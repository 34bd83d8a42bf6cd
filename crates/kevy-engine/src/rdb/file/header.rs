//! What a file begins with: `REDIS0014`, `VALKEY080`.

use super::super::kind::VALKEY_VERSION;
use super::FaultKind;
use core::ops::RangeInclusive;

/// Bytes of the magic and the version.
pub(super) const BYTES: usize = 9;

/// The magic strings that an RDB file may start with, each with the range of RDB versions that kevy accepts after it.
const FORMATS: [(&[u8], RangeInclusive<u16>); 2] = [
    (b"REDIS", 2..=VALKEY_VERSION - 1),
    (b"VALKEY", VALKEY_VERSION..=999),
];

/// The version of the file that begins with `bytes`, if enough of it has arrived.
pub(super) fn version(bytes: &[u8]) -> Result<Option<u16>, FaultKind> {
    let (magic, versions) = FORMATS
        .into_iter()
        .find(|(magic, _)| bytes.starts_with(magic) || magic.starts_with(bytes))
        .ok_or(FaultKind::NotRdb)?;
    let Some(digits) = bytes.get(magic.len()..BYTES) else {
        return Ok(None);
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        return Err(FaultKind::NotRdb);
    }
    let version = digits
        .iter()
        .fold(0, |number, digit| number * 10 + u16::from(digit - b'0'));
    if !versions.contains(&version) {
        return Err(FaultKind::Version(version));
    }
    Ok(Some(version))
}
