//! The encoding of small values in memory. It is never written to a file.
//!
//! | first byte | value | followed by |
//! | --- | --- | --- |
//! | below 0x80 | a string of that length that needs no escapes | its bytes |
//! | 0x80 to 0xDF | an integer from 0 to 95 | |
//! | `NULL`, `FALSE`, `TRUE`, `LINK` | | |
//! | `I16` to `F64` | a number | its little-endian bytes |
//! | `STRING` | any other string | its length (4 bytes) and its bytes |
//! | `ARRAY`, `OBJECT` | | the count (1 byte) and length (2 bytes) of its items, and the items |
//!
//! A member is its name, encoded as a string, followed by its value.

use crate::Number;
use crate::print::first_escape;
use alloc::vec::Vec;

/// The size limit of the compact inline (packed) encoding: for a string, or for all items of an array or object together.
pub(crate) const PACKED_BYTES: usize = 2048;
/// The maximum number of items in a small array or object, or in one chunk of a large one. It is low because lookups scan linearly.
pub(crate) const MAX_ITEMS: usize = 64;
/// The bytes before the items of an array or object.
pub(crate) const HEADER_BYTES: usize = 4;
const STRING_HEADER_BYTES: usize = 5;

pub(crate) const ZERO: u8 = 0x80;
pub(crate) const NULL: u8 = 0xE0;
pub(crate) const FALSE: u8 = 0xE1;
pub(crate) const TRUE: u8 = 0xE2;
/// A placeholder for a value that is stored out of line, in the chunk's `linked` list. It never occurs inside a small array or object.
pub(crate) const LINK: u8 = 0xE3;
const I16: u8 = 0xE4;
const I32: u8 = 0xE5;
const I64: u8 = 0xE6;
const U64: u8 = 0xE7;
pub(crate) const F32: u8 = 0xE8;
pub(crate) const F64: u8 = 0xE9;
pub(crate) const STRING: u8 = 0xEA;
pub(crate) const ARRAY: u8 = 0xEB;
pub(crate) const OBJECT: u8 = 0xEC;

/// The encoded length for each first byte below `STRING`. A table avoids unpredictable branches.
const FIXED_LENGTHS: [u8; STRING as usize] = {
    let (mut lengths, mut tag) = ([0; STRING as usize], 0);
    while tag < STRING {
        lengths[tag as usize] = match tag {
            ..ZERO => 1 + tag,
            I16 => 3,
            I32 | F32 => 5,
            I64 | U64 | F64 => 9,
            _ => 1,
        };
        tag += 1;
    }
    lengths
};

/// The length of the value at the start of `bytes`.
#[inline]
pub(crate) fn encoded_len(bytes: &[u8]) -> usize {
    match bytes[0] {
        tag @ ..STRING => usize::from(FIXED_LENGTHS[usize::from(tag)]),
        STRING => STRING_HEADER_BYTES + u32::from_le_bytes(payload(bytes)) as usize,
        _ => {
            let [_, length @ ..] = payload::<3>(bytes);
            HEADER_BYTES + usize::from(u16::from_le_bytes(length))
        }
    }
}

/// Returns the contents of the string at the start of `bytes`, and the bytes after it.
#[inline]
pub(crate) fn split_string(bytes: &[u8]) -> (&[u8], &[u8]) {
    match bytes[0] {
        length @ ..ZERO => bytes[1..].split_at(usize::from(length)),
        _ => bytes[STRING_HEADER_BYTES..].split_at(u32::from_le_bytes(payload(bytes)) as usize),
    }
}

/// The number at the start of `bytes`, if there is one.
#[expect(
    clippy::inline_always,
    reason = "the caller's match then merges with this one"
)]
#[inline(always)]
pub(crate) fn number(bytes: &[u8]) -> Option<Number> {
    Some(match bytes[0] {
        tag @ ZERO..NULL => Number::Integer((tag - ZERO).into()),
        I16 => Number::Integer(i16::from_le_bytes(payload(bytes)).into()),
        I32 => Number::Integer(i32::from_le_bytes(payload(bytes)).into()),
        I64 => Number::Integer(i64::from_le_bytes(payload(bytes))),
        U64 => Number::Unsigned(u64::from_le_bytes(payload(bytes))),
        F32 => Number::Float(f32::from_le_bytes(payload(bytes)).into()),
        F64 => Number::Float(f64::from_le_bytes(payload(bytes))),
        _ => return None,
    })
}

#[inline]
fn payload<const N: usize>(bytes: &[u8]) -> [u8; N] {
    *bytes[1..]
        .first_chunk()
        .expect("a packed value is complete")
}

/// The header of an array or object whose `count` items take `length` bytes.
#[inline]
pub(crate) fn header(is_object: bool, count: usize, length: usize) -> [u8; HEADER_BYTES] {
    debug_assert!(fits(count, length));
    let [low, high] = (length as u16).to_le_bytes();
    [
        if is_object { OBJECT } else { ARRAY },
        count as u8,
        low,
        high,
    ]
}

/// Whether an array or object with `count` items in `length` bytes is small enough for the single-allocation encoding.
#[inline]
pub(crate) fn fits(count: usize, length: usize) -> bool {
    count <= MAX_ITEMS && length <= PACKED_BYTES
}

/// Appends a string. `is_plain` promises that it needs no escapes, which saves a scan.
#[inline]
pub(crate) fn push_string(out: &mut Vec<u8>, text: &[u8], is_plain: bool) {
    if text.len() < usize::from(ZERO) && (is_plain || first_escape(text).is_none()) {
        out.push(text.len() as u8);
    } else {
        push_tagged(out, STRING, (text.len() as u32).to_le_bytes());
    }
    out.extend_from_slice(text);
}

/// Appends a number in the shortest form that keeps it exactly.
#[inline]
pub(crate) fn push_number(out: &mut Vec<u8>, number: Number) {
    match number {
        Number::Integer(integer) => {
            if (0..i64::from(NULL - ZERO)).contains(&integer) {
                out.push(ZERO + integer as u8);
            } else if let Ok(short) = i16::try_from(integer) {
                push_tagged(out, I16, short.to_le_bytes());
            } else if let Ok(short) = i32::try_from(integer) {
                push_tagged(out, I32, short.to_le_bytes());
            } else {
                push_tagged(out, I64, integer.to_le_bytes());
            }
        }
        Number::Unsigned(integer) => push_tagged(out, U64, integer.to_le_bytes()),
        Number::Float(float) if f64::from(float as f32).to_bits() == float.to_bits() => {
            push_tagged(out, F32, (float as f32).to_le_bytes());
        }
        Number::Float(float) => push_tagged(out, F64, float.to_le_bytes()),
    }
}

#[inline]
fn push_tagged<const N: usize>(out: &mut Vec<u8>, tag: u8, payload: [u8; N]) {
    out.push(tag);
    out.extend_from_slice(&payload);
}
