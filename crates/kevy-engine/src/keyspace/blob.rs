//! A string with its key: in one allocation if it is short and never grows, or a [`LongString`].
//!
//! Most keys hold a short string, so every byte and every pointer counts:
//!
//! ```text
//! tag:   [access clock: 26 bits][key length: 5][encoding: 2][has a deadline: 1]
//! bytes: [key length: varint, if the tag cannot hold it][deadline: 8, if flagged][key][value]
//! ```

use super::Encoding;
use crate::heap::allocated;
use crate::mover::Mover;
use crate::raw::{Content, TAGGED_BYTES, TaggedBox, prefetch};
use crate::value::string::LongString;
use crate::varint::{MAX_VARINT_BYTES, read_varint, write_varint};
use alloc::boxed::Box;
use alloc::vec::Vec;

/// Flag: the eight bytes of a deadline precede the key.
const HAS_DEADLINE: u64 = 1;
/// The bit offsets of the fields in the tag, which is stored next to the blob's pointer.
const ENCODING_SHIFT: u32 = 1;
const KEY_LENGTH_SHIFT: u32 = 3;
const CLOCK_SHIFT: u32 = 8;
/// The encoding of a raw string that was found not to compress. The low bit alone tells it from other raw strings.
const INCOMPRESSIBLE: u64 = 3 << ENCODING_SHIFT;
/// Keys of at least this length store this value in the tag, and their real length as a varint.
const LONG_KEY_BYTES: usize = 31;
/// Bytes of a deadline.
const DEADLINE_BYTES: usize = 8;
pub(super) const CACHE_LINE_BYTES: usize = 64;

/// A string value with its key, deadline and LRU or LFU data.
#[derive(Clone, Debug)]
pub struct Blob(
    /// Invariant: laid out as the module describes; written only by the functions below.
    TaggedBox<Long>,
);

/// A long string, stored apart from its key and deadline so that changing them does not copy the
/// value.
#[derive(Clone, Debug)]
struct Long {
    key: Box<[u8]>,
    deadline: Option<i64>,
    value: LongString,
}

/// The decoded fields of a string entry (a `Blob`).
#[derive(Clone, Copy, Debug)]
pub(super) struct Parts<'a> {
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
    pub(super) encoding: Encoding,
    /// Unix milliseconds.
    pub(super) deadline: Option<i64>,
    /// The key's LRU or LFU data: 26 bits.
    pub(super) clock: u32,
}

impl Parts<'_> {
    #[inline]
    fn tag(&self) -> u64 {
        u64::from(self.deadline.is_some())
            | (self.encoding as u64) << ENCODING_SHIFT
            | (self.key.len().min(LONG_KEY_BYTES) as u64) << KEY_LENGTH_SHIFT
            | u64::from(self.clock) << CLOCK_SHIFT
    }

    /// Whether the value is stored as a [`LongString`], given the threshold `large_bytes`. The threshold applies only to raw strings,
    /// because snapshots rebuild a `LongString` with `APPEND`, which always yields the `raw` encoding.
    #[inline]
    fn are_long(&self, large_bytes: usize) -> bool {
        (self.value.len() >= large_bytes && self.encoding == Encoding::Raw)
            || self.key.len() + self.value.len() > TAGGED_BYTES - 4 * DEADLINE_BYTES
    }
}

/// The offsets of the key and the value in a short string's allocation. They are decoded once per access.
#[derive(Clone, Copy)]
struct Layout {
    key_start: usize,
    value_start: usize,
}

impl Layout {
    #[inline]
    fn of(tag: u64, bytes: &[u8]) -> Self {
        let short = usize::from(tag as u8 >> KEY_LENGTH_SHIFT);
        let (key_len, varint) = if short < LONG_KEY_BYTES {
            (short, 0)
        } else {
            read_varint(bytes)
        };
        let key_start = varint + (tag & HAS_DEADLINE) as usize * DEADLINE_BYTES;
        Self {
            key_start,
            value_start: key_start + key_len,
        }
    }

    fn write_deadline(self, bytes: &mut [u8], deadline: i64) {
        bytes[self.key_start - DEADLINE_BYTES..self.key_start]
            .copy_from_slice(&deadline.to_le_bytes());
    }
}

impl Blob {
    /// Allocates exactly the space that `parts` need. A value of `large_bytes` or more becomes a
    /// [`LongString`].
    pub(super) fn new(parts: Parts<'_>, large_bytes: usize) -> Self {
        if parts.are_long(large_bytes) {
            return Self::long(parts, parts.value.to_vec());
        }
        let mut length = [0; MAX_VARINT_BYTES];
        let length = match parts.key.len() {
            ..LONG_KEY_BYTES => &[],
            long => write_varint(&mut length, long),
        };
        let deadline = parts.deadline.map(i64::to_le_bytes);
        let deadline = deadline.as_ref().map_or(&[][..], |bytes| bytes);
        let all = [length, deadline, parts.key, parts.value];
        Self(TaggedBox::concat(&all, parts.tag()))
    }

    /// Builds a long string from `parts`, using `value` instead of `parts.value`.
    #[inline(never)]
    pub(super) fn long(parts: Parts<'_>, value: Vec<u8>) -> Self {
        let long = Long {
            key: parts.key.into(),
            deadline: parts.deadline,
            value: LongString::new(value),
        };
        let encoding = Encoding::Raw;
        Self(TaggedBox::of_value(long, Parts { encoding, ..parts }.tag()))
    }

    /// A copy that shares the bytes of a long string.
    pub(super) fn share(&self) -> Self {
        let Content::Value(long) = self.0.get() else {
            return self.clone();
        };
        let long = Long {
            key: long.key.clone(),
            deadline: long.deadline,
            value: long.value.second_reference(),
        };
        Self(TaggedBox::of_value(long, self.0.tag()))
    }

    /// Overwrites everything but the key in place, if the size is unchanged and no reply or
    /// snapshot needs the old bytes. Returns whether it did.
    #[inline]
    pub(super) fn overwrite(&mut self, parts: Parts<'_>) -> bool {
        let (tag, has_deadline) = (self.0.tag(), self.has_deadline());
        match self.0.get_mut() {
            Content::Bytes(bytes) => {
                let layout = Layout::of(tag, bytes);
                if parts.deadline.is_some() != has_deadline
                    || bytes.len() - layout.value_start != parts.value.len()
                {
                    return false;
                }
                if let Some(deadline) = parts.deadline {
                    layout.write_deadline(bytes, deadline);
                }
                bytes[layout.value_start..].copy_from_slice(parts.value);
            }
            Content::Value(long) => {
                if parts.encoding != Encoding::Raw || !long.value.overwrite(parts.value) {
                    return false;
                }
                long.deadline = parts.deadline;
            }
        }
        self.0.set_tag(parts.tag());
        true
    }

    /// The key.
    #[inline]
    pub(crate) fn key(&self) -> &[u8] {
        match self.0.get() {
            Content::Bytes(bytes) => {
                let layout = Layout::of(self.0.tag(), bytes);
                &bytes[layout.key_start..layout.value_start]
            }
            Content::Value(long) => &long.key,
        }
    }

    pub(super) fn set_key(&mut self, key: &[u8]) {
        match self.0.get_mut() {
            Content::Bytes(_) => {
                let parts = self.parts();
                *self = Self::new(Parts { key, ..parts }, usize::MAX);
            }
            Content::Value(long) => long.key = key.into(),
        }
    }

    /// Prefetches the first three cache lines, or as many as there are.
    #[inline]
    pub(super) fn prefetch(&self) {
        let bytes = match self.0.get() {
            Content::Bytes(bytes) => bytes,
            Content::Value(long) => return prefetch(long),
        };
        let last = bytes.len().saturating_sub(1);
        for offset in [0, CACHE_LINE_BYTES, 2 * CACHE_LINE_BYTES] {
            if let Some(byte) = bytes.get(offset.min(last)) {
                prefetch(byte);
            }
        }
    }

    /// The string.
    #[inline]
    pub(crate) fn value(&self) -> &[u8] {
        match self.0.get() {
            Content::Bytes(bytes) => &bytes[Layout::of(self.0.tag(), bytes).value_start..],
            Content::Value(long) => long.value.bytes(),
        }
    }

    /// The string, if it is long.
    #[inline]
    pub(super) fn as_long(&self) -> Option<&LongString> {
        match self.0.get() {
            Content::Bytes(_) => None,
            Content::Value(long) => Some(&long.value),
        }
    }

    /// As `as_long`, but mutable.
    #[inline]
    pub(super) fn as_long_mut(&mut self) -> Option<&mut LongString> {
        match self.0.get_mut() {
            Content::Bytes(_) => None,
            Content::Value(long) => Some(&mut long.value),
        }
    }

    /// When the key expires, in Unix milliseconds.
    #[inline]
    pub(super) fn deadline(&self) -> Option<i64> {
        if !self.has_deadline() {
            return None;
        }
        match self.0.get() {
            Content::Bytes(bytes) => {
                let start = Layout::of(self.0.tag(), bytes).key_start - DEADLINE_BYTES;
                Some(i64::from_le_bytes(*bytes[start..].first_chunk()?))
            }
            Content::Value(long) => long.deadline,
        }
    }

    /// Changes the deadline. Adding or removing a deadline reallocates a short string.
    pub(super) fn set_deadline(&mut self, deadline: Option<i64>) {
        let (tag, has_deadline) = (self.0.tag(), self.has_deadline());
        match (self.0.get_mut(), deadline) {
            (Content::Value(long), _) => {
                long.deadline = deadline;
                self.0
                    .set_tag(tag & !HAS_DEADLINE | u64::from(deadline.is_some()));
            }
            (Content::Bytes(bytes), Some(at)) if has_deadline => {
                Layout::of(tag, bytes).write_deadline(bytes, at);
            }
            (Content::Bytes(_), None) if !has_deadline => {}
            (Content::Bytes(_), _) => {
                let parts = self.parts();
                *self = Self::new(Parts { deadline, ..parts }, usize::MAX);
            }
        }
    }

    /// The encoding that `OBJECT ENCODING` reports.
    pub(super) fn encoding(&self) -> Encoding {
        match (self.0.tag() >> ENCODING_SHIFT) & 3 {
            0 => Encoding::Int,
            1 => Encoding::Embstr,
            _ => Encoding::Raw,
        }
    }

    #[inline]
    pub(super) fn is_incompressible(&self) -> bool {
        self.0.tag() & INCOMPRESSIBLE == INCOMPRESSIBLE
    }

    /// Marks a raw string as one that does not compress, or removes the mark. Overwriting the string removes it too.
    pub(super) fn set_incompressible(&mut self, is_incompressible: bool) {
        if self.encoding() == Encoding::Raw {
            let unmarked = self.0.tag() & !(1 << ENCODING_SHIFT);
            (self.0).set_tag(unmarked | u64::from(is_incompressible) << ENCODING_SHIFT);
        }
    }

    /// The key's LRU or LFU data: 26 bits.
    #[inline]
    pub(super) fn clock(&self) -> u32 {
        (self.0.tag() >> CLOCK_SHIFT) as u32
    }

    /// Sets the key's LRU or LFU data: 26 bits.
    #[inline]
    pub(super) fn set_clock(&mut self, clock: u32) {
        self.0
            .set_tag(u64::from(self.0.tag() as u8) | u64::from(clock) << CLOCK_SHIFT);
    }

    /// Borrows all fields, for building a modified blob.
    pub(super) fn parts(&self) -> Parts<'_> {
        Parts {
            key: self.key(),
            value: self.value(),
            encoding: self.encoding(),
            deadline: self.deadline(),
            clock: self.clock(),
        }
    }

    /// The total size of the blob's allocations.
    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        match self.0.get() {
            Content::Bytes(bytes) => allocated(bytes.len()),
            Content::Value(long) => {
                allocated(size_of::<Long>()) + allocated(long.key.len()) + long.value.memory_bytes()
            }
        }
    }

    /// Defragments the blob by moving its allocations off sparsely used pages.
    #[inline]
    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        let tag = self.0.tag();
        match self.0.get_mut() {
            Content::Bytes(bytes) if mover.wants(bytes) => mover.replace(self, self.clone()),
            Content::Bytes(_) => {}
            Content::Value(long) => {
                mover.move_slice(&mut long.key);
                long.value.relocate(mover);
                if mover.wants(long) {
                    let new = Long {
                        key: core::mem::take(&mut long.key),
                        deadline: long.deadline,
                        value: core::mem::replace(&mut long.value, LongString::new(Vec::new())),
                    };
                    mover.replace(&mut self.0, TaggedBox::of_value(new, tag));
                }
            }
        }
    }

    #[inline]
    pub(super) fn has_deadline(&self) -> bool {
        self.0.tag() & HAS_DEADLINE != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::varint::varint_len;
    use alloc::vec;

    fn parts<'a>(key: &'a [u8], value: &'a [u8], deadline: Option<i64>) -> Parts<'a> {
        Parts {
            key,
            value,
            encoding: Encoding::Raw,
            deadline,
            clock: 0x03ab_cdef,
        }
    }

    #[test]
    fn a_string_entry_round_trips_for_every_key_length() {
        for key_len in [0, 1, 30, 31, 32, 127, 128, 16_383, 16_384, 3_000_000] {
            for deadline in [None, Some(i64::MAX), Some(-1)] {
                let key = vec![b'k'; key_len];
                let blob = Blob::new(parts(&key, b"value", deadline), 6);
                assert_eq!(blob.key(), key);
                assert_eq!(blob.value(), b"value");
                assert_eq!(blob.deadline(), deadline);
                assert_eq!(blob.encoding(), Encoding::Raw);
                assert_eq!(blob.clock(), 0x03ab_cdef);
                let varint = if key_len > 30 { varint_len(key_len) } else { 0 };
                let expected = varint + key_len + 5 + usize::from(deadline.is_some()) * 8;
                assert!(matches!(blob.0.get(), Content::Bytes(all) if all.len() == expected));
            }
        }
    }

    #[test]
    fn a_string_of_the_same_size_is_overwritten_in_place() {
        for large_bytes in [5, 6] {
            let mut blob = Blob::new(parts(b"key", b"value", Some(5)), large_bytes);
            let before = blob.value().as_ptr();
            assert!(blob.overwrite(parts(b"key", b"other", Some(6))));
            assert_eq!(blob.value().as_ptr(), before);
            assert_eq!((blob.key(), blob.value()), (&b"key"[..], &b"other"[..]));
            assert_eq!(blob.deadline(), Some(6));
            assert!(!blob.overwrite(parts(b"key", b"longer than that", Some(7))));
            assert_eq!((blob.value(), blob.deadline()), (&b"other"[..], Some(6)));
            let is_long = blob.as_long().is_some();
            assert_eq!(blob.overwrite(parts(b"key", b"equal", None)), is_long);
            assert_eq!(blob.deadline().is_none(), is_long);
        }
    }

    #[test]
    fn the_expiry_time_of_a_string_entry_can_be_set_and_removed() {
        for large_bytes in [5, 6] {
            let mut blob = Blob::new(parts(b"key", b"value", None), large_bytes);
            for deadline in [None, Some(1), Some(2), None] {
                blob.set_deadline(deadline);
                assert_eq!(blob.deadline(), deadline);
                assert_eq!((blob.key(), blob.value()), (&b"key"[..], &b"value"[..]));
            }
        }
    }

    #[test]
    fn renaming_expiring_or_sharing_a_long_string_does_not_copy_it() {
        let mut blob = Blob::new(parts(b"key", b"value", None), 5);
        let shared = blob.as_long().unwrap().share();
        blob.set_key(b"another key");
        blob.set_deadline(Some(1));
        assert_eq!(blob.value().as_ptr(), shared.as_ptr());
        assert_eq!(blob.key(), b"another key");
        assert!(!blob.overwrite(parts(b"another key", b"other", None)));
        blob.as_long_mut().unwrap().edit().0[0] = b'V';
        assert_eq!((blob.value(), &*shared), (&b"Value"[..], &b"value"[..]));
    }
}
