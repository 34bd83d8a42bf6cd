//! An ordered index of the deadlines of a table's entries, at ten bytes per entry.
//!
//! A record holds a deadline and the [`Fingerprint`] of its entry's hash, which is enough to find the entry again.

use crate::mover::Mover;
use crate::segmented::{Fingerprint, Keyed, Place, SegmentedTable};
use crate::sorted_map::SortedMap;
use core::ops::Range;

/// The memory charged for one record, including its share of the index's overhead.
pub(crate) const RECORD_BYTES: usize = 12;
/// The latest deadline that the index can store, beyond the year 4000. Later deadlines are clamped to it and never become due.
const LATEST_MS: i64 = (1 << (u64::BITS - Fingerprint::HIGH_BITS)) - 1;

/// An entry's deadline and fingerprint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(Rust, packed(2))]
pub(crate) struct Record {
    /// `[deadline: 46 bits][the high part of the fingerprint: 18]`
    word: u64,
    /// The low part of the fingerprint.
    low: u16,
}

impl Record {
    #[inline]
    pub(crate) fn new(deadline_ms: i64, hash: u64) -> Self {
        let Fingerprint { high, low } = Fingerprint::of(hash);
        let word =
            (deadline_ms.clamp(0, LATEST_MS) as u64) << Fingerprint::HIGH_BITS | u64::from(high);
        Self { word, low }
    }

    #[inline]
    pub(crate) fn deadline_ms(self) -> i64 {
        (self.word >> Fingerprint::HIGH_BITS) as i64
    }

    /// Bits of the key's hash that serve as a pseudo-random number, so that records can be sampled independently of their deadlines.
    pub(crate) fn lot(self) -> u32 {
        u32::from(self.low) << u16::BITS | u32::from(self.word as u16)
    }

    /// Finds the hash and place of a table entry that matches this record. `deadline_of` reads an
    /// entry's deadline.
    pub(crate) fn find<E: Keyed>(
        self,
        table: &SegmentedTable<E>,
        deadline_of: impl Fn(&E) -> Option<i64>,
    ) -> Option<(u64, Place)> {
        let high = self.word as u32 & ((1 << Fingerprint::HIGH_BITS) - 1);
        let (low, mut hash) = (self.low, 0);
        let place = table.find_by_fingerprint(Fingerprint { high, low }, |entry| {
            hash = table.hash(entry.key());
            deadline_of(entry).is_some_and(|deadline| Self::new(deadline, hash) == self)
        })?;
        Some((hash, place))
    }
}

/// A multiset of records, ordered by deadline. Two entries may have the same record.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeadlineIndex {
    records: SortedMap<Record, ()>,
    /// The number of extra occurrences of each duplicated record. Duplicates are rare.
    repeats: SortedMap<Record, u32>,
}

impl DeadlineIndex {
    #[inline]
    pub(crate) fn heap_bytes(&self) -> usize {
        if self.records.is_empty() {
            return 0;
        }
        self.records.heap_bytes() + self.repeats.heap_bytes()
    }

    pub(crate) fn add(&mut self, record: Record) {
        if self.records.insert(record, ()).is_some() {
            let repeats = self.repeats.get(&record).map_or(1, |repeats| repeats + 1);
            self.repeats.insert(record, repeats);
        }
    }

    /// Removes one occurrence of `record`. Returns whether it was present.
    pub(crate) fn remove(&mut self, record: Record) -> bool {
        let is_repeated = !self.repeats.is_empty() && self.repeats.get(&record).is_some();
        if !is_repeated {
            return self.records.remove(&record).is_some();
        }
        if let Some(repeats @ 2..) = self.repeats.remove(&record) {
            self.repeats.insert(record, repeats - 1);
        }
        true
    }

    #[inline]
    pub(crate) fn first(&self) -> Option<Record> {
        self.records.first().map(|(record, ())| *record)
    }

    /// The first record, if its deadline has passed.
    #[inline]
    pub(crate) fn due(&self, now_ms: i64) -> Option<Record> {
        self.first()
            .filter(|record| record.deadline_ms() < now_ms.min(LATEST_MS))
    }

    /// Whether there are exactly `count` records, and all their deadlines have passed.
    pub(crate) fn are_all_due(&self, count: usize, now_ms: i64) -> bool {
        let last = self.records.iter().next_back();
        let repeats = self.repeats.iter().map(|(_, times)| *times as usize);
        last.is_some_and(|(record, ())| record.deadline_ms() < now_ms.min(LATEST_MS))
            && self.records.len() + repeats.sum::<usize>() == count
    }

    /// Iterates over the distinct records in deadline order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = Record> {
        self.records.iter().map(|(record, ())| *record)
    }

    /// Iterates over the records with a deadline in the range, including duplicates.
    pub(crate) fn within(&self, deadlines_ms: Range<i64>) -> impl Iterator<Item = Record> {
        let range = Record::new(deadlines_ms.start, 0)..Record::new(deadlines_ms.end, 0);
        let repeats = self.repeats.range(range.clone());
        let repeats =
            repeats.flat_map(|(record, times)| core::iter::repeat_n(*record, *times as usize));
        self.records
            .range(range)
            .map(|(record, ())| *record)
            .chain(repeats)
    }

    pub(crate) fn relocate(&mut self, mover: &mut Mover<'_>) {
        self.records.relocate(mover, |_, _| {});
        self.repeats.relocate(mover, |_, _| {});
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_expiry_index_keeps_duplicate_records_and_removes_one_at_a_time() {
        let (mut index, record) = (DeadlineIndex::default(), Record::new(5, 77));
        (0..3).for_each(|_| index.add(record));
        for left in [3, 2, 1] {
            assert_eq!(
                (index.due(6), index.within(0..6).count()),
                (Some(record), left)
            );
            assert!(index.remove(record));
        }
        assert!(!index.remove(record));
        assert_eq!((index.first(), index.heap_bytes()), (None, 0));
    }

    #[test]
    fn a_deadline_too_large_for_the_index_is_never_due() {
        let mut index = DeadlineIndex::default();
        index.add(Record::new(i64::MAX, 1));
        assert_eq!(index.due(i64::MAX - 1), None);
        index.add(Record::new(i64::MIN, 1));
        assert!(index.due(1).is_some());
        assert_eq!(size_of::<Record>(), 10);
    }
}
