//! The compact form: all elements in one allocation, in order of score and member.
//!
//! ```text
//! head: 1            how scores lie (bits 0-2), whether all members have one length (bit 3), whether there is a base (bit 4),
//!                    whether Redis would have made it a skiplist (bit 5)
//! count: varint
//! length: varint     if all members have one length
//! base: packed score if there is one: the lowest score
//! column             for each element what its score is above the base
//! element ...        each: [packed score, if there is no column] [length: varint, if they differ] member
//! ```
//!
//! Scores are often close together, and members often have the same length. An element then needs
//! little more than its member's bytes: ten members of 12 bytes with scores from 0 to 9 take 128
//! bytes.
//!
//! Every change re-encodes the set into an allocation of the exact size. Redis's listpack limits
//! keep that cheap.

use super::score::{self, PackedScore, compare};
use crate::mover::Mover;
use crate::raw::CompactBytes;
use crate::varint::{push_varint, read_varint, varint_len};
use alloc::vec::Vec;
use core::ops::Range;

/// The header bits that select the score encoding ([`Column`]).
const COLUMN_MASK: u8 = 7;
/// Header flag: all members have the same length.
const EQUAL_LENGTHS: u8 = 8;
/// Header flag: the lowest score is stored as a base, and all scores as offsets from it. Without the flag, the base is
/// 0.
const HAS_BASE: u8 = 16;
/// Header flag: the set has exceeded the listpack limits, so it reports `skiplist`.
const IS_OUTGROWN: u8 = 32;

/// A small sorted set: no bytes at all if it is empty.
#[derive(Clone, Debug, Default)]
pub(super) struct Packed(CompactBytes<14>);

/// How the scores are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Column {
    /// All scores equal the base.
    Same,
    /// Each score's offset from the base takes four bits, low nibble first.
    Nibbles,
    /// Each score's offset from the base takes this many bytes (1, 2 or 4), little endian.
    Bytes(u8),
    /// Each score is packed separately, next to its member.
    Each,
}

impl Column {
    fn of_head(head: u8) -> Self {
        match head & COLUMN_MASK {
            0 => Self::Same,
            1 => Self::Nibbles,
            2 => Self::Bytes(1),
            3 => Self::Bytes(2),
            4 => Self::Bytes(4),
            _ => Self::Each,
        }
    }

    fn head(self) -> u8 {
        match self {
            Self::Same => 0,
            Self::Nibbles => 1,
            Self::Bytes(1) => 2,
            Self::Bytes(2) => 3,
            Self::Bytes(_) => 4,
            Self::Each => 5,
        }
    }

    /// The smallest score encoding that can store an offset of `widest` from the base score.
    fn for_widest(widest: u32) -> Self {
        match widest {
            0 => Self::Same,
            1..=0xf => Self::Nibbles,
            0x10..=0xff => Self::Bytes(1),
            0x100..=0xffff => Self::Bytes(2),
            _ => Self::Bytes(4),
        }
    }

    /// The size of the score column for `count` elements.
    fn len_bytes(self, count: usize) -> usize {
        match self {
            Self::Same | Self::Each => 0,
            Self::Nibbles => count.div_ceil(2),
            Self::Bytes(width) => usize::from(width) * count,
        }
    }

    /// The offset of element `index` from the base score.
    fn get(self, column: &[u8], index: usize) -> u32 {
        match self {
            Self::Same | Self::Each => 0,
            Self::Nibbles => u32::from(column[index / 2] >> (index % 2 * 4) & 0xf),
            Self::Bytes(width) => {
                let width = usize::from(width);
                let mut bytes = [0; 4];
                bytes[..width].copy_from_slice(&column[index * width..][..width]);
                u32::from_le_bytes(bytes)
            }
        }
    }

    /// Appends the offset of element `index` from the base score.
    fn push(self, bytes: &mut Vec<u8>, index: usize, above: u32) {
        match self {
            Self::Same | Self::Each => {}
            Self::Nibbles if index.is_multiple_of(2) => bytes.push(above as u8),
            Self::Nibbles => {
                if let Some(last) = bytes.last_mut() {
                    *last |= (above as u8) << 4;
                }
            }
            Self::Bytes(width) => {
                bytes.extend_from_slice(&above.to_le_bytes()[..usize::from(width)]);
            }
        }
    }
}

/// The offset of `score` from `base`, if an integer offset can store it without loss.
fn above(base: f64, score: f64) -> Option<u32> {
    let above = (score - base) as u32;
    (sum(base, above).to_bits() == score.to_bits()).then_some(above)
}

fn sum(base: f64, above: u32) -> f64 {
    base + f64::from(above)
}

impl Packed {
    /// Packs elements that are in order.
    pub(super) fn from_ordered(elements: &[(&[u8], f64)]) -> Self {
        if elements.is_empty() {
            return Self::default();
        }
        let plan = Plan::of(elements);
        let mut bytes = Vec::with_capacity(plan.len_bytes(elements));
        plan.write(elements, &mut bytes);
        Self(bytes.into())
    }

    /// Number of elements.
    pub(super) fn len(&self) -> usize {
        self.0.get(1..).map_or(0, |rest| read_varint(rest).0)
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

    pub(super) fn is_outgrown(&self) -> bool {
        self.0.first().is_some_and(|head| head & IS_OUTGROWN != 0)
    }

    /// If `is_outgrown`, makes a non-empty set report the `skiplist` encoding.
    pub(super) fn outgrown_if(mut self, is_outgrown: bool) -> Self {
        if let Some(head) = self.0.first_mut().filter(|_| is_outgrown) {
            *head |= IS_OUTGROWN;
        }
        self
    }

    /// All elements in order.
    pub(super) fn iter(&self) -> Elements<'_> {
        Elements::of(&self.0)
    }

    /// The rank and the score of a member.
    pub(super) fn find(&self, member: &[u8]) -> Option<(usize, f64)> {
        let (rank, (_, score)) = self
            .iter()
            .enumerate()
            .find(|(_, (found, _))| *found == member)?;
        Some((rank, score))
    }

    /// Gives a member a score, adding it if it is missing.
    pub(super) fn set(&mut self, member: &[u8], score: f64) {
        let mut elements: Vec<(&[u8], f64)> = Vec::with_capacity(self.len() + 1);
        elements.extend(self.iter().filter(|(found, _)| *found != member));
        let at = elements.partition_point(|(found, other)| {
            compare(*other, score)
                .then_with(|| (*found).cmp(member))
                .is_lt()
        });
        elements.insert(at, (member, score));
        *self = Self::from_ordered(&elements).outgrown_if(self.is_outgrown());
    }

    /// Takes out a member, if it is there.
    pub(super) fn remove(&mut self, member: &[u8]) {
        let mut elements: Vec<(&[u8], f64)> = Vec::with_capacity(self.len());
        elements.extend(self.iter().filter(|(found, _)| *found != member));
        *self = Self::from_ordered(&elements).outgrown_if(self.is_outgrown());
    }

    /// Takes out the elements of these ranks.
    pub(super) fn remove_range(&mut self, ranks: &Range<usize>) {
        let mut elements: Vec<(&[u8], f64)> = self.iter().collect();
        elements.drain(ranks.clone());
        *self = Self::from_ordered(&elements).outgrown_if(self.is_outgrown());
    }
}

/// The layout chosen for a set of elements.
struct Plan {
    column: Column,
    base: f64,
    /// The common length of the members, if they all have the same.
    length: Option<usize>,
}

impl Plan {
    /// The shortest layout for these elements, of which there is at least one.
    fn of(elements: &[(&[u8], f64)]) -> Self {
        let (first, lowest) = elements[0];
        let is_equal = elements
            .iter()
            .all(|(member, _)| member.len() == first.len());
        let column = column(elements, lowest);
        Self {
            column,
            base: if column == Column::Each { 0.0 } else { lowest },
            length: is_equal.then_some(first.len()),
        }
    }

    fn has_base(&self) -> bool {
        self.base != 0.0
    }

    fn len_bytes(&self, elements: &[(&[u8], f64)]) -> usize {
        let base = PackedScore::new(self.base);
        let head = 1 + varint_len(elements.len()) + self.length.map_or(0, varint_len);
        let scores = if self.column == Column::Each {
            packed_bytes(elements)
        } else {
            self.column.len_bytes(elements.len())
        };
        let lengths = match self.length {
            Some(_) => 0,
            None => elements.iter().map(|(m, _)| varint_len(m.len())).sum(),
        };
        let members: usize = elements.iter().map(|(member, _)| member.len()).sum();
        let base = usize::from(self.has_base()) * base.as_bytes().len();
        head + base + scores + lengths + members
    }

    fn write(&self, elements: &[(&[u8], f64)], bytes: &mut Vec<u8>) {
        let equal = self.length.map_or(0, |_| EQUAL_LENGTHS);
        let has_base = if self.has_base() { HAS_BASE } else { 0 };
        bytes.push(self.column.head() | equal | has_base);
        push_varint(bytes, elements.len());
        if let Some(length) = self.length {
            push_varint(bytes, length);
        }
        if self.has_base() {
            bytes.extend_from_slice(PackedScore::new(self.base).as_bytes());
        }
        for (index, (_, score)) in elements.iter().enumerate() {
            let above = above(self.base, *score).unwrap_or_default();
            self.column.push(bytes, index, above);
        }
        for (member, score) in elements {
            if self.column == Column::Each {
                bytes.extend_from_slice(PackedScore::new(*score).as_bytes());
            }
            if self.length.is_none() {
                push_varint(bytes, member.len());
            }
            bytes.extend_from_slice(member);
        }
    }
}

/// Chooses the score encoding that takes the fewest bytes.
fn column(elements: &[(&[u8], f64)], base: f64) -> Column {
    let mut widest = 0;
    for (_, score) in elements {
        match above(base, *score) {
            Some(above) => widest = widest.max(above),
            None => return Column::Each,
        }
    }
    let column = Column::for_widest(widest);
    // Offsets of at most one byte always beat packing each score separately, so compare the sizes only for wider offsets.
    let is_wide = matches!(column, Column::Bytes(2 | 4));
    let base = PackedScore::new(base).as_bytes().len();
    if is_wide && packed_bytes(elements) < column.len_bytes(elements.len()) + base {
        return Column::Each;
    }
    column
}

/// The total size of the scores if each is packed separately.
fn packed_bytes(elements: &[(&[u8], f64)]) -> usize {
    let lengths = elements
        .iter()
        .map(|(_, score)| PackedScore::new(*score).as_bytes().len());
    lengths.sum()
}

/// An iterator over the members and scores of a packed sorted set.
#[derive(Clone, Debug)]
pub(super) struct Elements<'a> {
    index: usize,
    count: usize,
    kind: Column,
    base: f64,
    column: &'a [u8],
    length: Option<usize>,
    /// The encoded elements that have not been read yet.
    rest: &'a [u8],
}

impl<'a> Elements<'a> {
    fn of(bytes: &'a [u8]) -> Self {
        let (head, mut rest) = bytes.split_first().unwrap_or((&0, &[]));
        let mut number = || {
            let (number, taken) = read_varint(rest);
            rest = &rest[taken..];
            number
        };
        let count = number();
        let length = (head & EQUAL_LENGTHS != 0).then(number);
        let mut base = 0.0;
        if head & HAS_BASE != 0 {
            base = score::unpack(rest);
            rest = &rest[score::packed_length(rest[0])..];
        }
        let kind = Column::of_head(*head);
        let (column, rest) = rest.split_at(kind.len_bytes(count));
        Self {
            index: 0,
            count,
            kind,
            base,
            column,
            length,
            rest,
        }
    }

    fn take(&mut self, length: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        taken
    }

    fn next_score(&mut self) -> f64 {
        if self.kind == Column::Each {
            score::unpack(self.take(score::packed_length(self.rest[0])))
        } else {
            sum(self.base, self.kind.get(self.column, self.index))
        }
    }

    fn next_length(&mut self) -> usize {
        self.length.unwrap_or_else(|| {
            let (length, taken) = read_varint(self.rest);
            self.take(taken);
            length
        })
    }
}

impl<'a> Iterator for Elements<'a> {
    type Item = (&'a [u8], f64);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.index == self.count {
            return None;
        }
        let score = self.next_score();
        let length = self.next_length();
        let member = self.take(length);
        self.index += 1;
        Some((member, score))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Packs these scores with members of these lengths, and checks that they read back unchanged.
    fn packed(elements: &[(Vec<u8>, f64)]) -> Packed {
        let borrowed: Vec<(&[u8], f64)> = elements.iter().map(|(m, s)| (&m[..], *s)).collect();
        let packed = Packed::from_ordered(&borrowed);
        assert_eq!(packed.len(), elements.len());
        assert_eq!(packed.iter().count(), elements.len());
        for ((member, score), (other, found)) in elements.iter().zip(packed.iter()) {
            assert_eq!(member, other);
            assert_eq!(score.to_bits(), found.to_bits(), "{score} {found}");
        }
        packed
    }

    fn named(scores: &[f64]) -> Vec<(Vec<u8>, f64)> {
        let names = (0_u8..).map(|number| vec_of(number, 12));
        names.zip(scores.iter().copied()).collect()
    }

    fn vec_of(byte: u8, length: usize) -> Vec<u8> {
        core::iter::repeat_n(byte, length).collect()
    }

    #[test]
    fn close_scores_and_equal_member_lengths_are_stored_compactly() {
        for (scores, beside_members) in [
            (&[0.0, 0.0, 0.0][..], 3),
            (&[7.0, 7.0, 7.0], 4),
            (&[0.0, 1.0, 2.0], 5),
            (&[0.5, 1.5, 15.5], 7),
            (&[-3.0, 0.0, 13.0], 8),
            (&[1_700_000_000_000.0, 1_700_000_060_000.0], 10 + 4),
            (&[0.0, 1.0, 2.0, 3.0, 70_000.0], 2 + 1 + 4 + 4),
            (&[0.1, 0.2, 0.35], 3 + 2 + 2 + 2),
            (&[f64::NEG_INFINITY, 0.0, f64::INFINITY], 3 + 9 + 1 + 9),
            (&[f64::INFINITY, f64::INFINITY], 3 + 9),
        ] {
            let elements = named(scores);
            let bytes = packed(&elements).len_bytes();
            assert_eq!(bytes, 12 * scores.len() + beside_members, "{scores:?}");
        }
        let ten: Vec<f64> = (0..10).map(f64::from).collect();
        assert_eq!(packed(&named(&ten)).len_bytes(), 128);
    }

    #[test]
    fn an_empty_set_takes_no_bytes() {
        let mut packed = Packed::default();
        assert_eq!((packed.len(), packed.iter().count()), (0, 0));
        packed.set(b"a", 1.0);
        packed.remove(b"a");
        assert_eq!((packed.len(), packed.len_bytes()), (0, 0));
    }

    fn score() -> impl Strategy<Value = f64> {
        prop_oneof![
            (0..20_i32).prop_map(f64::from),
            any::<i16>().prop_map(f64::from),
            any::<i32>().prop_map(|number| f64::from(number) / 8.0),
            any::<i64>().prop_map(|number| number as f64),
            (0..1000_i32).prop_map(|number| f64::from(number) / 100.0),
            Just(f64::INFINITY),
            Just(f64::NEG_INFINITY),
            any::<f64>().prop_filter("a number", |score| !score.is_nan()),
        ]
    }

    proptest! {
        #[test]
        fn members_and_scores_round_trip_through_the_packed_encoding(
            mut scores in prop_oneof![
                proptest::collection::vec(score(), 1..40),
                (score(), proptest::collection::vec(0..3_u8, 1..40)).prop_map(|(base, above)| {
                    above.into_iter().map(|above| base + f64::from(above)).collect()
                }),
                proptest::collection::vec((0..70_000_i32).prop_map(f64::from), 1..200),
            ],
            lengths in proptest::collection::vec(0..300_usize, 200),
            equal: bool,
        ) {
            scores.iter_mut().for_each(|score| *score = score::stored(*score));
            scores.sort_by(|a, b| compare(*a, *b));
            let elements: Vec<(Vec<u8>, f64)> = scores
                .into_iter()
                .zip(lengths)
                .map(|(score, length)| (vec_of(b'm', if equal { 7 } else { length }), score))
                .collect();
            let packed = packed(&elements);
            let borrowed: Vec<(&[u8], f64)> = elements.iter().map(|(m, s)| (&m[..], *s)).collect();
            prop_assert_eq!(packed.len_bytes(), Plan::of(&borrowed).len_bytes(&borrowed));
        }
    }
}
