//! A small hash in one allocation, in the order of insertion.
//!
//! ```text
//! [number of fields * 4 + flags: varint][field][field]...
//! ```
//!
//! A new hash has no bytes at all.

use super::field::Field;
use crate::mover::Mover;
use crate::raw::CompactBytes;
use crate::varint::{push_varint, read_varint, varint_len};
use alloc::vec::Vec;
use core::ops::Range;

/// Flag: a field has a deadline.
const HAS_DEADLINES: usize = 1;
/// Flag: the hash has exceeded Redis's listpack limits, so it reports the `hashtable` encoding.
const IS_OUTGROWN: usize = 2;
const FLAG_BITS: u32 = 2;

/// A small hash.
#[derive(Clone, Debug, Default)]
pub(super) struct Packed(
    /// Invariant: empty, or laid out as the module describes.
    CompactBytes<14>,
);

impl Packed {
    /// Packs fields with distinct names and no deadlines.
    pub(super) fn from_distinct(fields: &[Field<'_>]) -> Self {
        debug_assert!(fields.iter().all(|field| field.deadline.is_none()));
        let head = fields.len() << FLAG_BITS;
        let fields_bytes: usize = fields.iter().map(|field| field.len_bytes()).sum();
        let mut bytes = Vec::with_capacity(varint_len(head) + fields_bytes);
        push_varint(&mut bytes, head);
        for field in fields {
            field.push(&mut bytes);
        }
        Self(bytes.into())
    }

    /// The hash whose [`Packed::bytes`] these are.
    pub(super) fn from_bytes(bytes: Vec<u8>) -> Self {
        Self(bytes.into())
    }

    /// Number of fields.
    pub(super) fn len(&self) -> usize {
        self.head().0 >> FLAG_BITS
    }

    /// Whether any field has a deadline.
    #[inline]
    pub(super) fn has_deadlines(&self) -> bool {
        self.flags() & HAS_DEADLINES != 0
    }

    #[inline]
    pub(super) fn is_outgrown(&self) -> bool {
        self.flags() & IS_OUTGROWN != 0
    }

    pub(super) fn set_outgrown(&mut self) {
        match self.0.first_mut() {
            Some(head) => *head |= IS_OUTGROWN as u8,
            None => self.0 = [IS_OUTGROWN as u8][..].into(),
        }
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }

    pub(super) fn len_bytes(&self) -> usize {
        self.0.len()
    }

    pub(super) fn heap_bytes(&self) -> usize {
        self.0.heap_bytes()
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        mover.move_bytes(&mut self.0);
    }

    #[inline]
    pub(super) fn iter(&self) -> Fields<'_> {
        Fields(&self.0[self.head().1..])
    }

    pub(super) fn get(&self, name: &[u8]) -> Option<Field<'_>> {
        self.iter().find(|field| field.name == name)
    }

    /// Adds a field, or replaces it at its current position. Returns whether it is new.
    pub(super) fn set(&mut self, field: Field<'_>) -> bool {
        let Some((place, old)) = self.place_of(field.name) else {
            let end = self.0.len();
            self.splice(end..end, Some(field));
            return true;
        };
        if field.has_layout_of(old) {
            self.0[place.end - field.value.len()..place.end].copy_from_slice(field.value);
        } else {
            self.splice(place, Some(field));
        }
        false
    }

    /// Removes a field; says whether it was there.
    pub(super) fn remove(&mut self, name: &[u8]) -> bool {
        let place = self.place_of(name).map(|(place, _)| place);
        let found = place.is_some();
        if let Some(place) = place {
            self.splice(place, None);
        }
        found
    }

    /// Removes up to `budget` fields that have expired; returns their names.
    pub(super) fn remove_due(&mut self, now_ms: i64, budget: usize) -> Vec<Vec<u8>> {
        if !self.has_deadlines() {
            return Vec::new();
        }
        let due = self.iter().filter(|field| field.is_due(now_ms));
        let names: Vec<Vec<u8>> = due.take(budget).map(|field| field.name.to_vec()).collect();
        for name in &names {
            self.remove(name);
        }
        names
    }

    /// The earliest field deadline. This scans all fields, unless none has a deadline.
    #[inline]
    pub(super) fn next_deadline(&self) -> Option<i64> {
        self.has_deadlines().then(|| self.earliest_deadline())?
    }

    #[inline(never)]
    fn earliest_deadline(&self) -> Option<i64> {
        self.iter().filter_map(|field| field.deadline).min()
    }

    /// Decodes the header (field count and flags), and returns it with its size in bytes.
    #[inline]
    fn head(&self) -> (usize, usize) {
        match self.0.first_or_zero() {
            0 => (0, self.0.len().min(1)),
            short @ 1..0x80 => (short.into(), 1),
            _ => read_varint(&self.0),
        }
    }

    /// The flags are the lowest bits of the first byte.
    #[inline]
    fn flags(&self) -> usize {
        usize::from(self.0.first_or_zero()) % (1 << FLAG_BITS)
    }

    /// The field called `name`, and where it lies.
    fn place_of(&self, name: &[u8]) -> Option<(Range<usize>, Field<'_>)> {
        let (mut fields, end) = (self.iter(), self.0.len());
        loop {
            let left = fields.0.len();
            let field = fields.next()?;
            if field.name == name {
                return Some((end - left..end - fields.0.len(), field));
            }
        }
    }

    /// Replaces the bytes in `range` with `field`, or removes them. `range` must cover one field,
    /// or be empty and at the end.
    fn splice(&mut self, range: Range<usize>, field: Option<Field<'_>>) {
        let (head, head_bytes) = self.head();
        let len =
            (head >> FLAG_BITS) + usize::from(field.is_some()) - usize::from(!range.is_empty());
        let may_lose_deadlines = head & HAS_DEADLINES != 0 && !range.is_empty();
        let gains_deadline = field.is_some_and(|field| field.deadline.is_some());
        let flags = (head % (1 << FLAG_BITS)) | (usize::from(gains_deadline) * HAS_DEADLINES);
        let (head, old) = (len << FLAG_BITS | flags, &self.0[..]);
        let (before, after) = (&old[head_bytes..range.start], &old[range.end..]);
        let kept_bytes = varint_len(head) + before.len() + after.len();
        let mut bytes = Vec::with_capacity(kept_bytes + field.map_or(0, Field::len_bytes));
        push_varint(&mut bytes, head);
        bytes.extend_from_slice(before);
        if let Some(field) = field {
            field.push(&mut bytes);
        }
        bytes.extend_from_slice(after);
        self.0 = bytes.into();
        // Clear `HAS_DEADLINES` if the field that was removed or replaced was the last one with a deadline.
        if may_lose_deadlines && self.iter().all(|field| field.deadline.is_none()) {
            self.0[0] &= !(HAS_DEADLINES as u8);
        }
    }
}

/// The fields of a small hash, in the order of insertion.
#[derive(Clone, Debug)]
pub(super) struct Fields<'a>(&'a [u8]);

impl<'a> Iterator for Fields<'a> {
    type Item = Field<'a>;

    #[inline]
    fn next(&mut self) -> Option<Field<'a>> {
        let (field, rest) = Field::read(self.0)?;
        self.0 = rest;
        Some(field)
    }
}
