//! A short-lived or never growing string with its key, in one allocation.
//!
//! Most keys hold such a string, so every byte and every pointer counts:
//!
//! ```text
//! tag:   [access clock: 24 bits][key length: 5][encoding: 2][has a deadline: 1]
//! bytes: [key length: varint, if the tag cannot hold it][deadline: 8, if flagged][key][value]
//! ```

use super::Encoding;
use crate::raw::{TaggedBox, prefetch};
use crate::varint::{MAX_VARINT_BYTES, read_varint, write_varint};
use bytes::Bytes;

/// Flag: the eight bytes of a deadline precede the key.
const HAS_DEADLINE: u32 = 1;
/// Where the parts of the tag begin.
const ENCODING_SHIFT: u32 = 1;
const KEY_LENGTH_SHIFT: u32 = 3;
const CLOCK_SHIFT: u32 = 8;
/// The key length in the tag of a key that is this long or longer.
const LONG_KEY_BYTES: usize = 31;
/// Bytes of a deadline.
const DEADLINE_BYTES: usize = 8;
const CACHE_LINE_BYTES: usize = 64;

/// A string value, its key and what belongs to both.
#[derive(Clone, Debug)]
pub struct Blob(
    /// Invariant: laid out as the module describes; written only by [`Blob::new`] and the setters below.
    TaggedBox,
);

/// What a blob is made of.
#[derive(Clone, Copy, Debug)]
pub(super) struct Parts<'a> {
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
    pub(super) encoding: Encoding,
    /// Unix milliseconds.
    pub(super) deadline: Option<i64>,
    /// 24 bits.
    pub(super) clock: u32,
}

impl Parts<'_> {
    #[inline]
    fn tag(&self) -> u32 {
        u32::from(self.deadline.is_some())
            | (self.encoding as u32) << ENCODING_SHIFT
            | (self.key.len().min(LONG_KEY_BYTES) as u32) << KEY_LENGTH_SHIFT
            | self.clock << CLOCK_SHIFT
    }

    /// Whether a blob can hold them, also with a deadline.
    #[inline]
    pub(super) fn fit_blob(&self) -> bool {
        self.key.len() + self.value.len() <= TaggedBox::MAX_BYTES - 4 * DEADLINE_BYTES
    }
}

/// Where key and value lie; decoded once per access.
#[derive(Clone, Copy)]
struct Layout {
    key_start: usize,
    value_start: usize,
}

impl Blob {
    /// Allocates exactly what `parts` need. They must [fit](Parts::fit_blob).
    pub(super) fn new(parts: Parts<'_>) -> Self {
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

    /// Replaces everything but the key, if the size stays the same and nobody shares the bytes. Says whether it has.
    #[inline]
    pub(super) fn overwrite(&mut self, parts: Parts<'_>) -> bool {
        let layout = self.layout();
        let same_layout = parts.deadline.is_some() == self.has_deadline()
            && self.0.len() - layout.value_start == parts.value.len();
        if !same_layout || self.0.is_shared() {
            return false;
        }
        self.0.tag = parts.tag();
        if let Some(deadline) = parts.deadline {
            self.write_deadline(layout, deadline);
        }
        self.0[layout.value_start..].copy_from_slice(parts.value);
        true
    }

    /// The key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        let layout = self.layout();
        &self.0[layout.key_start..layout.value_start]
    }

    /// Prefetches the first three cache lines, or as many as there are.
    #[inline]
    pub(super) fn prefetch(&self) {
        let last = self.0.len().saturating_sub(1);
        for offset in [0, CACHE_LINE_BYTES, 2 * CACHE_LINE_BYTES] {
            if let Some(byte) = self.0.get(offset.min(last)) {
                prefetch(byte);
            }
        }
    }

    /// The string.
    #[inline]
    pub fn value(&self) -> &[u8] {
        &self.0[self.layout().value_start..]
    }

    /// The string as it is now, without a copy, if it is long enough for that.
    #[inline]
    pub(super) fn share_value(&self) -> Option<Bytes> {
        let all = self.0.share()?;
        Some(Bytes::from_owner(all).slice(self.layout().value_start..))
    }

    /// When the key goes, in Unix milliseconds.
    #[inline]
    pub(super) fn deadline(&self) -> Option<i64> {
        if !self.has_deadline() {
            return None;
        }
        let start = self.layout().key_start - DEADLINE_BYTES;
        let bytes = self.0[start..].first_chunk::<DEADLINE_BYTES>()?;
        Some(i64::from_le_bytes(*bytes))
    }

    /// Changes the deadline; allocates only if there was none before or shall be none.
    pub(super) fn set_deadline(&mut self, deadline: Option<i64>) {
        match deadline {
            Some(at) if self.has_deadline() => self.write_deadline(self.layout(), at),
            None if !self.has_deadline() => {}
            Some(_) | None => {
                *self = Self::new(Parts {
                    deadline,
                    ..self.parts()
                });
            }
        }
    }

    /// How the value was set.
    pub(super) fn encoding(&self) -> Encoding {
        match (self.0.tag >> ENCODING_SHIFT) & 3 {
            0 => Encoding::Int,
            1 => Encoding::Embstr,
            _ => Encoding::Raw,
        }
    }

    /// The access clock: 24 bits.
    #[inline]
    pub(super) fn clock(&self) -> u32 {
        self.0.tag >> CLOCK_SHIFT
    }

    /// Sets the access clock: 24 bits.
    #[inline]
    pub(super) fn set_clock(&mut self, clock: u32) {
        self.0.tag = u32::from(self.0.tag as u8) | clock << CLOCK_SHIFT;
    }

    /// Everything, to build another blob from.
    pub(super) fn parts(&self) -> Parts<'_> {
        Parts {
            key: self.key(),
            value: self.value(),
            encoding: self.encoding(),
            deadline: self.deadline(),
            clock: self.clock(),
        }
    }

    /// Bytes of the allocation.
    pub(super) fn len_bytes(&self) -> usize {
        self.0.len()
    }

    #[inline]
    fn has_deadline(&self) -> bool {
        self.0.tag & HAS_DEADLINE != 0
    }

    fn write_deadline(&mut self, layout: Layout, deadline: i64) {
        self.0[layout.key_start - DEADLINE_BYTES..layout.key_start]
            .copy_from_slice(&deadline.to_le_bytes());
    }

    #[inline]
    fn layout(&self) -> Layout {
        let short = usize::from(self.0.tag as u8 >> KEY_LENGTH_SHIFT);
        let (key_len, varint) = if short < LONG_KEY_BYTES {
            (short, 0)
        } else {
            read_varint(&self.0)
        };
        let key_start = varint + usize::from(self.has_deadline()) * DEADLINE_BYTES;
        Layout {
            key_start,
            value_start: key_start + key_len,
        }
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
            clock: 0x00ab_cdef,
        }
    }

    #[test]
    fn what_goes_in_comes_out_for_every_key_length() {
        for key_len in [0, 1, 30, 31, 32, 127, 128, 16_383, 16_384, 3_000_000] {
            for deadline in [None, Some(i64::MAX), Some(-1)] {
                let key = vec![b'k'; key_len];
                let blob = Blob::new(parts(&key, b"value", deadline));
                assert_eq!(blob.key(), key);
                assert_eq!(blob.value(), b"value");
                assert_eq!(blob.deadline(), deadline);
                assert_eq!(blob.encoding(), Encoding::Raw);
                assert_eq!(blob.clock(), 0x00ab_cdef);
                let varint = if key_len > 30 { varint_len(key_len) } else { 0 };
                let expected = varint + key_len + 5 + usize::from(deadline.is_some()) * 8;
                assert_eq!(blob.len_bytes(), expected);
            }
        }
    }

    #[test]
    fn an_equal_size_is_overwritten_in_place() {
        let mut blob = Blob::new(parts(b"key", b"value", Some(5)));
        let before = blob.0.as_ptr();
        assert!(blob.overwrite(parts(b"key", b"other", Some(6))));
        assert_eq!(blob.0.as_ptr(), before);
        assert_eq!((blob.key(), blob.value()), (&b"key"[..], &b"other"[..]));
        assert_eq!(blob.deadline(), Some(6));
        assert!(!blob.overwrite(parts(b"key", b"longer than that", Some(7))));
        assert!(!blob.overwrite(parts(b"key", b"equal", None)));
        assert_eq!((blob.value(), blob.deadline()), (&b"other"[..], Some(6)));
    }

    #[test]
    fn deadlines_come_and_go() {
        let mut blob = Blob::new(parts(b"key", b"value", None));
        for deadline in [None, Some(1), Some(2), None] {
            blob.set_deadline(deadline);
            assert_eq!(blob.deadline(), deadline);
            assert_eq!((blob.key(), blob.value()), (&b"key"[..], &b"value"[..]));
        }
    }
}
