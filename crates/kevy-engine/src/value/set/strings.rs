//! A small set of strings, stored consecutively in one allocation.
//!
//! ```text
//! [0][number of strings: 2 bytes, little-endian][length: varint][string] ..in the order of insertion
//! [1][number of strings: 2 bytes, little-endian][length: varint][string][string] ..while all have one length, as ids often do
//! ```
//!
//! The first byte distinguishes this from [`Ints`](super::ints::Ints), whose first byte is the
//! integer width. It may also have [`IS_OUTGROWN`] set.

use super::SmallBytes;
use crate::varint::{MAX_VARINT_BYTES, push_varint, read_varint, write_varint};
use alloc::vec::Vec;
use core::ops::Range;

/// A flag in the first byte: all strings have the same length.
const ONE_LENGTH: u8 = 1;
/// A flag in the first byte: the set has exceeded the listpack limits, so it reports `hashtable`.
const IS_OUTGROWN: u8 = 0x80;
/// Bytes before the first string.
const HEAD_BYTES: usize = 3;

/// The maximum number of strings, limited by the 16-bit count.
pub(super) const MOST: usize = u16::MAX as usize;

/// A borrowed view of an encoded small set of strings.
#[derive(Clone, Copy)]
pub(super) struct Strings<'a> {
    count: u16,
    data: &'a [u8],
    /// If all strings have the same length: that length, and the size of the varint that stores it once at the start of
    /// `data`.
    one_length: Option<(usize, usize)>,
}

impl<'a> Strings<'a> {
    /// The strings in `bytes`; empty bytes hold none.
    #[inline]
    pub(super) fn of(bytes: &'a [u8]) -> Self {
        match bytes {
            [kind, low, high, data @ ..] => Self {
                count: u16::from_le_bytes([*low, *high]),
                data,
                one_length: (*kind & ONE_LENGTH != 0).then(|| read_varint(data)),
            },
            _ => Self {
                count: 0,
                data: &[],
                one_length: None,
            },
        }
    }

    /// Number of strings.
    #[inline]
    pub(super) fn len(self) -> usize {
        usize::from(self.count)
    }

    /// All strings, in the order of insertion.
    pub(super) fn iter(self) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        let data = self.data;
        self.places().map(move |place| &data[place.string])
    }

    /// Where `string` is.
    pub(super) fn find(self, string: &[u8]) -> Option<Place> {
        // Members often share a prefix, and the last byte tells most of them apart without a call of `memcmp`.
        let is_it = |held: &[u8]| held.last() == string.last() && held == string;
        match self.one_length {
            Some((length, _)) if length != string.len() => None,
            Some((length @ 1.., head)) => {
                let mut all = self.data[head..].chunks_exact(length);
                let start = head + length * all.position(is_it)?;
                let string = start..start + length;
                Some(Place { start, string })
            }
            Some(_) | None => (self.places()).find(|place| is_it(&self.data[place.string.clone()])),
        }
    }

    fn places(self) -> impl Iterator<Item = Place> + use<'a> {
        let data = self.data;
        let mut start = self.one_length.map_or(0, |(_, head)| head);
        (0..self.count).map(move |_| {
            let (length, head) = match self.one_length {
                Some((length, _)) => (length, 0),
                None => read_varint(&data[start..]),
            };
            let place = Place {
                start,
                string: start + head..start + head + length,
            };
            start = place.string.end;
            place
        })
    }
}

/// Where a string is in the data.
pub(super) struct Place {
    /// The offset of the string's length prefix.
    start: usize,
    string: Range<usize>,
}

/// Adds `string`, which is not in `bytes`.
pub(super) fn push(bytes: &mut SmallBytes, string: &[u8]) {
    let strings = Strings::of(bytes);
    let count = strings.count + 1;
    let has_length = strings
        .one_length
        .is_none_or(|(length, _)| length != string.len());
    if strings.count == 0 {
        *bytes = [ONE_LENGTH, 0, 0][..].into();
    } else if has_length && strings.one_length.is_some() {
        let mut framed = with_lengths(strings);
        framed[0] = bytes[0] & IS_OUTGROWN;
        *bytes = framed.into();
    }
    let mut buffer = [0; MAX_VARINT_BYTES];
    let length = if has_length {
        write_varint(&mut buffer, string.len())
    } else {
        &[]
    };
    *bytes = SmallBytes::concat(&[bytes, length, string]);
    bytes[1..HEAD_BYTES].copy_from_slice(&count.to_le_bytes());
}

pub(super) fn is_outgrown(bytes: &[u8]) -> bool {
    bytes.first().is_some_and(|kind| kind & IS_OUTGROWN != 0)
}

/// Makes a non-empty set report the `hashtable` encoding.
pub(super) fn set_outgrown(bytes: &mut [u8]) {
    if let Some(kind) = bytes.first_mut() {
        *kind |= IS_OUTGROWN;
    }
}

/// Re-encodes `strings` with a length prefix for each, after a zeroed header.
fn with_lengths(strings: Strings<'_>) -> Vec<u8> {
    let mut bytes = alloc::vec![0; HEAD_BYTES];
    for string in strings.iter() {
        push_varint(&mut bytes, string.len());
        bytes.extend_from_slice(string);
    }
    bytes
}

/// Removes `string` from `bytes`; says whether it was there.
pub(super) fn remove(bytes: &mut SmallBytes, string: &[u8]) -> bool {
    let strings = Strings::of(bytes);
    let count = strings.count;
    let Some(place) = strings.find(string) else {
        return false;
    };
    let (before, after) = (
        &bytes[HEAD_BYTES..][..place.start],
        &bytes[HEAD_BYTES + place.string.end..],
    );
    *bytes = match count - 1 {
        0 => SmallBytes::default(),
        left => SmallBytes::concat(&[&bytes[..1], &left.to_le_bytes(), before, after]),
    };
    true
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn strings_of_equal_length_share_one_length_prefix() {
        let mut bytes = SmallBytes::default();
        for string in [b"aa", b"bb", b"cc"] {
            push(&mut bytes, string);
        }
        assert!(remove(&mut bytes, b"aa"));
        assert_eq!(*bytes, *b"\x01\x02\x00\x02bbcc");
        push(&mut bytes, b"d");
        assert!(Strings::of(&bytes).iter().eq([&b"bb"[..], b"cc", b"d"]));
    }

    #[test]
    fn strings_can_be_added_and_removed() {
        let mut bytes = SmallBytes::default();
        let long = vec![b'x'; 300];
        for string in [&b""[..], b"a", &long, b"b"] {
            assert!(Strings::of(&bytes).find(string).is_none());
            push(&mut bytes, string);
            assert!(Strings::of(&bytes).find(string).is_some());
        }
        assert_eq!(bytes.len(), 3 + 1 + 2 + 302 + 2);
        assert!(remove(&mut bytes, b"a"));
        assert!(!remove(&mut bytes, b"a"));
        assert!(Strings::of(&bytes).iter().eq([&b""[..], &long, b"b"]));
        for string in [&b""[..], b"b", &long] {
            assert!(remove(&mut bytes, string));
        }
        assert!(bytes.is_empty());
    }
}
