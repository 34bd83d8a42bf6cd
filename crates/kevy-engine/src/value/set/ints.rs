//! A small set of integers, in order.
//!
//! ```text
//! [width: 1 byte: 2, 4 or 8][integer: width bytes, little-endian] ..ascending
//! ```
//!
//! All integers have the same width. Adding a wider integer widens them all, and removals never
//! narrow them.

use super::SmallBytes;
use alloc::vec::Vec;

/// The size of the header, which stores the integer width.
const HEAD_BYTES: usize = 1;

/// A borrowed view of an encoded intset.
#[derive(Clone, Copy)]
pub(super) struct Ints<'a> {
    width: usize,
    data: &'a [u8],
}

impl<'a> Ints<'a> {
    /// Whether `bytes` encode an intset. Empty bytes count as an empty one.
    #[inline]
    pub(super) fn are_in(bytes: &[u8]) -> bool {
        bytes.first().is_none_or(|width| matches!(width, 2 | 4 | 8))
    }

    /// The integers in `bytes`; empty bytes hold none.
    #[inline]
    pub(super) fn of(bytes: &'a [u8]) -> Self {
        match bytes.split_first() {
            Some((&width, data)) => Self {
                width: usize::from(width),
                data,
            },
            None => Self {
                width: 2,
                data: &[],
            },
        }
    }

    /// Number of integers.
    #[inline]
    pub(super) fn len(self) -> usize {
        self.data.len() / self.width
    }

    /// The integer at `index`, in ascending order.
    #[inline]
    pub(super) fn get(self, index: usize) -> Option<i64> {
        let data = self.data.get(index * self.width..)?;
        match self.width {
            2 => data.first_chunk().map(|&b| i16::from_le_bytes(b).into()),
            4 => data.first_chunk().map(|&b| i32::from_le_bytes(b).into()),
            _ => data.first_chunk().map(|&b| i64::from_le_bytes(b)),
        }
    }

    /// Binary search: returns the index of `number`, or else the index at which to insert it.
    pub(super) fn find(self, number: i64) -> Result<usize, usize> {
        match self.width {
            2 => self.search(number, |bytes| i16::from_le_bytes(bytes).into()),
            4 => self.search(number, |bytes| i32::from_le_bytes(bytes).into()),
            _ => self.search(number, i64::from_le_bytes),
        }
    }

    fn search<const WIDTH: usize>(
        self,
        number: i64,
        decode: impl Fn([u8; WIDTH]) -> i64,
    ) -> Result<usize, usize> {
        let (all, _) = self.data.as_chunks();
        all.binary_search_by_key(&number, |bytes| decode(*bytes))
    }

    /// All integers, ascending.
    pub(super) fn iter(self) -> impl Iterator<Item = i64> + use<'a> {
        (0..self.len()).filter_map(move |index| self.get(index))
    }
}

/// Adds `number` to the integers in `bytes`; says whether it is new.
pub(super) fn add(bytes: &mut SmallBytes, number: i64) -> bool {
    let ints = Ints::of(bytes);
    let Err(index) = ints.find(number) else {
        return false;
    };
    let width = ints.width.max(width_of(number));
    if bytes.is_empty() || width > ints.width {
        let mut widened = Vec::with_capacity(HEAD_BYTES + ints.len() * width);
        widened.push(width as u8);
        for number in ints.iter() {
            widened.extend_from_slice(&number.to_le_bytes()[..width]);
        }
        *bytes = widened.into();
    }
    let (before, after) = bytes.split_at(HEAD_BYTES + index * width);
    *bytes = SmallBytes::concat(&[before, &number.to_le_bytes()[..width], after]);
    true
}

/// Removes `number` from the integers in `bytes`; says whether it was there.
pub(super) fn remove(bytes: &mut SmallBytes, number: i64) -> bool {
    let ints = Ints::of(bytes);
    let (Ok(index), width) = (ints.find(number), ints.width) else {
        return false;
    };
    let at = HEAD_BYTES + index * width;
    *bytes = match ints.len() {
        1 => SmallBytes::default(),
        _ => SmallBytes::concat(&[&bytes[..at], &bytes[at + width..]]),
    };
    true
}

fn width_of(number: i64) -> usize {
    if i16::try_from(number).is_ok() {
        2
    } else if i32::try_from(number).is_ok() {
        4
    } else {
        8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wider_integer_widens_the_encoding_of_all_members() {
        let mut bytes = SmallBytes::default();
        for (number, length) in [
            (5, 3),
            (-3, 5),
            (32_768, 1 + 3 * 4),
            (i64::MIN, 1 + 4 * 8),
            (i64::MAX, 1 + 5 * 8),
        ] {
            assert!(add(&mut bytes, number));
            assert!(!add(&mut bytes, number));
            assert_eq!(bytes.len(), length);
        }
        let numbers = [i64::MIN, -3, 5, 32_768, i64::MAX];
        assert!(Ints::of(&bytes).iter().eq(numbers));
        assert_eq!(Ints::of(&bytes).find(6), Err(3));
        for number in numbers {
            assert!(remove(&mut bytes, number));
            assert!(!remove(&mut bytes, number));
        }
        assert!(bytes.is_empty());
    }
}
