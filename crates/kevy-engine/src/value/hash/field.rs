//! One field as bytes.
//!
//! ```text
//! [length of name * 4 + has deadline * 2: varint][length of value: varint][deadline: 8, if it has one][name][value]
//! [length of value * 16 + length of name * 2 + 1: 1][name][value]     if they are that short, and there is no deadline
//! ```

use crate::mover::Mover;
use crate::raw::CompactBytes;
use crate::segmented::Keyed;
use crate::varint::{push_varint, read_varint, varint_len};
use alloc::vec::Vec;

/// Bytes of a deadline.
const DEADLINE_BYTES: usize = 8;

/// The latest deadline that a field may have, in Unix milliseconds: Redis 7.4 keeps 46 bits.
pub const LATEST_DEADLINE_MS: i64 = (1 << 46) - 1;

/// A field of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field<'a> {
    /// Its name.
    pub name: &'a [u8],
    /// What the field holds.
    pub value: &'a [u8],
    /// When it expires, in Unix milliseconds.
    pub deadline: Option<i64>,
}

impl<'a> Field<'a> {
    /// Whether the field has expired. As in Redis, that is strictly after its deadline.
    #[inline]
    pub(crate) fn is_due(&self, now_ms: i64) -> bool {
        self.deadline.is_some_and(|deadline| now_ms > deadline)
    }

    /// The single header byte that encodes the name and value lengths, if both are short enough.
    #[inline]
    fn short_head(self) -> Option<u8> {
        let (name, value) = (self.name.len(), self.value.len());
        (name < 8 && value < 16 && self.deadline.is_none())
            .then_some((value << 4 | name << 1 | 1) as u8)
    }

    /// The encoded size of the field.
    pub(super) fn len_bytes(self) -> usize {
        if self.short_head().is_some() {
            return 1 + self.name.len() + self.value.len();
        }
        let deadline = if self.deadline.is_some() {
            DEADLINE_BYTES
        } else {
            0
        };
        varint_len(self.name.len() << 2)
            + varint_len(self.value.len())
            + deadline
            + self.name.len()
            + self.value.len()
    }

    /// Appends the encoded field to `bytes`.
    pub(super) fn push(self, bytes: &mut Vec<u8>) {
        if let Some(head) = self.short_head() {
            bytes.push(head);
        } else {
            push_varint(
                bytes,
                self.name.len() << 2 | usize::from(self.deadline.is_some()) << 1,
            );
            push_varint(bytes, self.value.len());
        }
        if let Some(deadline) = self.deadline {
            bytes.extend_from_slice(&deadline.to_le_bytes());
        }
        bytes.extend_from_slice(self.name);
        bytes.extend_from_slice(self.value);
    }

    /// Whether this field can replace `old`, which has the same name, by overwriting just the value
    /// bytes at the end of its encoding.
    #[inline]
    pub(super) fn has_layout_of(self, old: Field<'_>) -> bool {
        self.value.len() == old.value.len() && self.deadline == old.deadline
    }

    /// Encodes the field into a new vector.
    pub(super) fn to_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(self.len_bytes());
        self.push(&mut bytes);
        bytes
    }

    /// Reads the field that `bytes` begin with; returns it and what follows.
    #[inline]
    pub(super) fn read(bytes: &'a [u8]) -> Option<(Self, &'a [u8])> {
        let (&first, rest) = bytes.split_first()?;
        let (head, value_len, rest) = if first & 1 == 1 {
            (usize::from(first & 0xe) << 1, usize::from(first >> 4), rest)
        } else {
            let (head, rest) = read_length(bytes)?;
            let (value_len, rest) = read_length(rest)?;
            (head, value_len, rest)
        };
        let (deadline, rest) = if head & 2 == 0 {
            (None, rest)
        } else {
            let (deadline, rest) = rest.split_first_chunk::<DEADLINE_BYTES>()?;
            (Some(i64::from_le_bytes(*deadline)), rest)
        };
        let (name, rest) = rest.split_at_checked(head >> 2)?;
        let (value, rest) = rest.split_at_checked(value_len)?;
        let field = Self {
            name,
            value,
            deadline,
        };
        Some((field, rest))
    }
}

#[inline]
fn read_length(bytes: &[u8]) -> Option<(usize, &[u8])> {
    match bytes {
        [] => None,
        [short, rest @ ..] if *short < 0x80 => Some((usize::from(*short), rest)),
        _ => {
            let (length, taken) = read_varint(bytes);
            Some((length, &bytes[taken..]))
        }
    }
}

/// An owned, encoded field of a large hash.
#[derive(Clone, Debug)]
pub(super) struct OwnField(
    /// Invariant: written by [`Field::push`].
    CompactBytes<9>,
);

impl OwnField {
    pub(super) fn new(field: Field<'_>) -> Self {
        Self(field.to_bytes().into())
    }

    /// Replaces the contents with `field`, which must have the same name.
    pub(super) fn replace(&mut self, field: Field<'_>) {
        if field.has_layout_of(self.field()) {
            let start = self.0.len() - field.value.len();
            self.0[start..].copy_from_slice(field.value);
        } else {
            *self = Self::new(field);
        }
    }

    #[inline]
    pub(super) fn field(&self) -> Field<'_> {
        match Field::read(&self.0) {
            Some((field, _)) => field,
            // Unreachable, since the bytes were written by `Field::push`.
            None => Field {
                name: &[],
                value: &[],
                deadline: None,
            },
        }
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        mover.move_bytes(&mut self.0);
    }
}

impl Keyed for OwnField {
    #[inline]
    fn key(&self) -> &[u8] {
        self.field().name
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn an_encoded_field_reads_back() {
        for name_len in [0, 1, 7, 8, 31, 32, 10_000] {
            for value_len in [0, 15, 16, 127, 128] {
                for deadline in [None, Some(0), Some(i64::MAX)] {
                    let (name, value) = (vec![b'n'; name_len], vec![b'v'; value_len]);
                    let field = Field {
                        name: &name,
                        value: &value,
                        deadline,
                    };
                    let mut bytes = field.to_bytes();
                    assert_eq!(bytes.len(), field.len_bytes());
                    bytes.push(9);
                    assert_eq!(Field::read(&bytes), Some((field, &[9][..])));
                }
            }
        }
        assert_eq!(Field::read(&[]), None);
    }

    #[test]
    fn a_field_expires_only_after_its_deadline() {
        let mut field = Field {
            name: b"",
            value: b"",
            deadline: Some(5),
        };
        assert!(!field.is_due(5) && field.is_due(6));
        field.deadline = None;
        assert!(!field.is_due(i64::MAX));
    }
}
