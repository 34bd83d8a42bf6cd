//! Redis's `DUMP` payload: one value as it stands in an RDB file, with a footer.
//!
//! ```text
//! [kind: 1][value][RDB version: 2, little endian][CRC-64 (Jones) of everything before: 8, little endian]
//! ```

use super::file::FileVersion;
use super::kind::is_newer;
use super::primitive::put_bytes;
use super::unsupported::MODULE_2;
use super::{Decoded, Encoded, Kind, Reader, decode};
use super::{Serialized, module, stream};
use crate::keyspace::Entry;
use crate::value::stream::times::{ACTIVE_TIMES, active_times};
use crate::value::{Collection, EncodingLimits, Stream};
use alloc::borrow::Cow;
use alloc::vec::Vec;
use crc_fast::CrcAlgorithm;
use kevy_proto::resp::ErrorReply;

/// The newest RDB version that kevy 0.1.0 reads. Payloads in the log must not be newer.
const VERSION_LOGGED: u16 = 12;
const BAD_FORMAT: ErrorReply = ErrorReply::text("ERR Bad data format");
/// The size of a `DUMP` payload's footer: a 2-byte RDB version and an 8-byte checksum.
pub(super) const FOOTER_BYTES: usize = 10;

/// How payloads and files are checked: CRC-64 as Redis has it.
pub(super) const CHECKSUM: CrcAlgorithm = CrcAlgorithm::Crc64Redis;

/// The checksum of `bytes`.
fn checksum(bytes: &[u8]) -> u64 {
    crc_fast::checksum(CHECKSUM, bytes)
}

/// Appends the RDB version and checksum to `value`, which begins with its type byte, to form a
/// `DUMP` payload.
pub fn seal(mut value: Vec<u8>, version: u16) -> Vec<u8> {
    value.reserve_exact(FOOTER_BYTES);
    value.extend_from_slice(&version.to_le_bytes());
    let sum = checksum(&value);
    value.extend_from_slice(&sum.to_le_bytes());
    value
}

/// The `DUMP` payload of an entry: the output of [`Serialized::of`], followed by what that cannot hold of a
/// stream.
pub fn of(entry: &Entry, fields_now_ms: i64) -> Option<Vec<u8>> {
    let mut encoded = Serialized::of(entry, FileVersion::Redis7_4, fields_now_ms)?;
    put_extension(&mut encoded.bytes, stream::extension_of(entry));
    if let Some(times) = active_times(entry) {
        encoded.bytes.extend_from_slice(ACTIVE_TIMES);
        encoded.bytes.extend(times);
    }
    Some(encoded.into_payload())
}

fn put_extension(out: &mut Vec<u8>, extension: Option<Vec<u8>>) {
    if let Some(extension) = extension {
        out.extend_from_slice(stream::EXTENSION);
        put_bytes(out, &extension);
    }
}

/// Decodes a value, and applies what [`of`] has appended to it.
fn decode_with_extras<'a>(
    kind: Kind,
    mut reader: Reader<'a>,
    limits: &EncodingLimits,
) -> Option<Decoded<'a>> {
    let mut decoded = decode(kind, &mut reader, limits)?;
    let mut extension = Cow::default();
    if let Some(rest) = reader.rest().strip_prefix(stream::EXTENSION) {
        reader = Reader::new(rest);
        extension = reader.string()?;
    }
    let times = reader.rest().strip_prefix(ACTIVE_TIMES).unwrap_or_default();
    stream::restore_extras(&mut decoded, &extension, times)?;
    Some(decoded)
}

/// The payload without its footer.
///
/// # Errors
/// The version is newer than what is known here, or the checksum is wrong.
pub fn open(payload: &[u8]) -> Result<&[u8], ErrorReply> {
    open_with_version(payload, false).map(|(value, _)| value)
}

/// The `DUMP` payload of an entry of any type, without kevy's extensions. `None` for a hash whose fields have all expired.
pub fn for_redis(entry: &Entry, fields_now_ms: i64) -> Option<Vec<u8>> {
    Serialized::of(entry, FileVersion::Redis7_4, fields_now_ms).map(Serialized::into_payload)
}

/// Re-encodes the module value in a payload, so that equal values from different servers give equal
/// bytes. Returns `None` for other payloads.
pub fn canonical_module_value(payload: &[u8]) -> Option<Vec<u8>> {
    let value = open_with_version(payload, true)
        .ok()?
        .0
        .strip_prefix(&[MODULE_2])?;
    let (stored, mut bytes) = (module::decode(&mut Reader::new(value))?, Vec::new());
    module::encode(&mut bytes, &stored.value().canonical());
    Some(bytes)
}

fn open_with_version(payload: &[u8], may_be_newer: bool) -> Result<(&[u8], u16), ErrorReply> {
    const BAD: ErrorReply = ErrorReply::text("ERR DUMP payload version or checksum are wrong");
    let (covered, sum) = payload.split_last_chunk::<8>().ok_or(BAD)?;
    let (value, version) = covered.split_last_chunk::<2>().ok_or(BAD)?;
    let version = u16::from_le_bytes(*version);
    let sum = u64::from_le_bytes(*sum);
    // As in Redis 8, zero means that there is no checksum.
    let whole = (may_be_newer || !is_newer(version)) && (sum == 0 || sum == checksum(covered));
    if whole {
        Ok((value, version))
    } else {
        Err(BAD)
    }
}

/// Decodes a `DUMP` payload. For a collection, also returns a payload for the log that every kevy
/// release restores identically. As in Redis, bytes after the value are ignored, except for
/// those that [`of`] appends.
pub(crate) fn restore<'a>(
    payload: &'a [u8],
    limits: &EncodingLimits,
    may_be_newer: bool,
) -> Result<(Decoded<'a>, Cow<'a, [u8]>), ErrorReply> {
    let (bytes, version) = open_with_version(payload, may_be_newer)?;
    if let [MODULE_2, value @ ..] = bytes {
        let stored = module::decode(&mut Reader::new(value)).ok_or(BAD_FORMAT)?;
        return Ok((Decoded::Module(stored), payload.into()));
    }
    let mut reader = Reader::new(bytes);
    let kind = reader
        .byte()
        .and_then(|byte| Kind::in_version(byte, version));
    let kind = kind.ok_or(BAD_FORMAT)?;
    let decoded = decode_with_extras(kind, reader, limits).ok_or(BAD_FORMAT)?;
    match &decoded {
        Decoded::Collection(value) if !kind.may_be_logged() => {
            // Older kevy releases could not read this RDB type from the log, so re-encode the value with an older type.
            // Then decode it again and return that copy: encoding may reorder fields, and the stored value must equal
            // the one that a log replay produces.
            let mut older = Encoded::for_log(value).ok_or(BAD_FORMAT)?;
            put_extension(
                &mut older.bytes,
                Stream::view(value).and_then(stream::extension),
            );
            let Some(Decoded::Collection(value)) =
                decode_with_extras(older.kind, Reader::new(&older.bytes), limits)
            else {
                return Err(BAD_FORMAT);
            };
            Ok((Decoded::Collection(value), older.into_payload().into()))
        }
        Decoded::Collection(_) if version > VERSION_LOGGED => {
            Ok((decoded, seal(bytes.to_vec(), VERSION_LOGGED).into()))
        }
        Decoded::Collection(_) | Decoded::String(_) | Decoded::Module(_) => {
            Ok((decoded, payload.into()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_and_checksum_of_a_dump_payload_match_redis() {
        let payload = seal(b"\x00\x01v".to_vec(), 10);
        assert_eq!(payload, b"\x00\x01v\n\x00\x91\x08\xce\xb2\x198\x8a\xce");
        assert_eq!(open(&payload).unwrap(), b"\x00\x01v");
    }

    #[test]
    fn a_dump_payload_with_a_zero_checksum_is_accepted_unverified() {
        let payload = b"\x00\x01v\n\x00\0\0\0\0\0\0\0\0";
        assert_eq!(open(payload).unwrap(), b"\x00\x01v");
    }

    #[test]
    fn a_damaged_payload_is_refused() {
        let payload = seal(b"\x00\x05value".to_vec(), 12);
        for at in 0..payload.len() {
            let mut damaged = payload.clone();
            damaged[at] ^= 0x10;
            assert!(open(&damaged).is_err());
            assert!(open(&payload[..at]).is_err());
        }
        for (version, is_known) in [
            (14, true),
            (15, false),
            (79, false),
            (80, true),
            (81, false),
        ] {
            let payload = seal(b"\x00\x05value".to_vec(), version);
            assert_eq!(open(&payload).is_ok(), is_known, "{version}");
        }
    }
}
