//! The copy-on-write table walk that [snapshots](super::snapshot) and [dumps](super::dump) share.
//! It ensures that each key that existed at the start is written exactly once. The caller chooses
//! the format.
//!
//! The walk proceeds in hash order. An entry that it has not reached is written early if it is
//! about to change, and a new entry is skipped. So memory use grows with the keys changed ahead of
//! the walk, not with the table.
//!
//! The full sync of a scope (a key prefix) uses the same walk without copy-on-write: it streams the
//! changes to keys that were already visited.

use super::{Entry, Keyspace};
use crate::segmented::{POSITIONS, SegmentedTable, position};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::{ControlFlow, Range};

/// A cursor that divides a table's keys into those already serialized and those still to come.
#[derive(Debug)]
pub(super) struct Frontier {
    /// The next scan position to visit.
    next: u64,
    /// The scan position at which the walk ends.
    end: u64,
    /// Keys that the scan has not reached and must skip, because they were serialized early or created after it began. All are still in
    /// the table.
    skipped: SegmentedTable<Box<[u8]>>,
}

impl Frontier {
    pub(super) fn new(table: &SegmentedTable<Entry>) -> Self {
        Self::over(table, 0..POSITIONS)
    }

    /// A walk over only some scan positions. It must be advanced by [`Frontier::advance_unsorted`].
    pub(super) fn over(table: &SegmentedTable<Entry>, positions: Range<u64>) -> Self {
        Self {
            next: positions.start,
            end: positions.end,
            // Seed the table of skipped keys differently from the main table; the hashed text is arbitrary. All skipped
            // keys lie ahead of the cursor, so under the same seed they would cluster in the high hashes.
            skipped: SegmentedTable::new(table.hash(b"left out")),
        }
    }

    /// Whether all keys have been visited.
    pub(super) fn is_at_end(&self) -> bool {
        self.next >= self.end
    }

    /// Makes the scan skip a key that is about to be changed or added. Returns whether the scan would otherwise still have visited it.
    #[cold]
    pub(super) fn skip(&mut self, hash: u64, key: &[u8]) -> bool {
        if (self.next..self.end).contains(&position(hash))
            && let (hash, None) = self.skipped.place_of(key)
        {
            self.skipped.insert(hash, key.into());
            return true;
        }
        false
    }

    /// Handles the removal of a key from the table. Returns whether the caller must still serialize
    /// its entry.
    pub(super) fn remove(&mut self, hash: u64, key: &[u8]) -> bool {
        (self.next..self.end).contains(&position(hash)) && self.skipped.remove_by_key(key).is_none()
    }

    /// Advances over about `count` entries, and calls `write` for each that is not in `skipped`.
    /// `write` may break to end the step early.
    pub(super) fn advance(
        &mut self,
        table: &SegmentedTable<Entry>,
        count: usize,
        write: impl FnMut(&Entry) -> ControlFlow<()>,
    ) {
        if !self.is_at_end() {
            let (entries, next) = table.scan(self.next, count);
            self.pass(table, &entries, next.unwrap_or(POSITIONS), write);
        }
    }

    /// Like `advance`, but continues to the end of the current hash table segment. That is cheaper than several short
    /// steps, each of which would hash and sort all of the segment's keys.
    pub(super) fn advance_segment(
        &mut self,
        table: &SegmentedTable<Entry>,
        write: impl FnMut(&Entry) -> ControlFlow<()>,
    ) {
        if !self.is_at_end() {
            let (entries, next) = table.segment_from(self.next);
            let entries: Vec<_> = entries.into_iter().map(|(_, entry)| entry).collect();
            self.pass(table, &entries, next, write);
        }
    }

    /// Writes a whole table segment in key order, if the cursor is at its start and `fits` accepts it. Returns whether it did. Similar
    /// keys have similar values, which compress better and load faster side by side.
    pub(super) fn advance_sorted(
        &mut self,
        table: &SegmentedTable<Entry>,
        fits: impl FnOnce(&[Entry]) -> bool,
        mut write: impl FnMut(&Entry),
    ) -> bool {
        let segment = (!self.is_at_end()).then(|| table.segment_beginning_at(self.next));
        let Some((entries, next)) = segment.flatten().filter(|(entries, _)| fits(entries)) else {
            return false;
        };
        let mut sorted: Vec<_> = entries
            .iter()
            .map(|entry| (sort_key(entry.key()), entry))
            .collect();
        sorted.sort_unstable_by_key(|(prefix, _)| *prefix);
        for (_, entry) in sorted {
            if self.skipped.len() == 0 || self.skipped.remove_by_key(entry.key()).is_none() {
                write(entry);
            }
        }
        self.next = next;
        true
    }

    /// Advances to the end of the current hash table segment, in no order, and returns how many entries it has passed. Only those that
    /// are `wanted` are written. The others are not even hashed, so their keys may stay in `skipped`, behind the cursor.
    pub(super) fn advance_unsorted(
        &mut self,
        table: &SegmentedTable<Entry>,
        wanted: impl Fn(&Entry) -> bool,
        mut write: impl FnMut(&Entry),
    ) -> usize {
        let mut visit = |entry: &Entry| {
            if wanted(entry)
                && (self.skipped.len() == 0 || self.skipped.remove_by_key(entry.key()).is_none())
            {
                write(entry);
            }
        };
        let whole = table.segment_beginning_at(self.next);
        let (count, next) =
            if let Some((entries, next)) = whole.filter(|(_, next)| *next <= self.end) {
                // The cache misses of this short loop overlap. A processor may drop so many prefetches in a row.
                let first_bytes = entries.iter().filter_map(|entry| entry.key().first());
                core::hint::black_box(first_bytes.fold(0, |all, byte| all ^ byte));
                entries.iter().for_each(visit);
                (entries.len(), next)
            } else {
                let (entries, next) = table.segment_from(self.next);
                let within = entries
                    .iter()
                    .take_while(|(position, _)| *position < self.end);
                within.for_each(|(_, entry)| visit(entry));
                (entries.len(), next)
            };
        self.next = next;
        count
    }

    /// Calls `write` for `entries` and moves the cursor past them. They must be all unvisited entries before scan position `next`.
    fn pass(
        &mut self,
        table: &SegmentedTable<Entry>,
        entries: &[&Entry],
        next: u64,
        mut write: impl FnMut(&Entry) -> ControlFlow<()>,
    ) {
        for (passed, entry) in (1..).zip(entries) {
            let is_due = self.skipped.remove_by_key(entry.key()).is_none();
            if is_due && write(entry).is_break() && passed < entries.len() {
                self.next = position(table.hash(entries[passed].key()));
                // `write` ended the step early, so the next step starts at the first unwritten entry's hash position.
                // Entries already written may share that position; mark them as skipped so that they are not written
                // twice.
                for entry in entries[..passed].iter().rev() {
                    if !self.skip(table.hash(entry.key()), entry.key()) {
                        break;
                    }
                }
                return;
            }
        }
        debug_assert!(next > self.next, "a walk only moves forward");
        self.next = next;
    }
}

/// The first 16 bytes of a key, as a number that sorts as they do.
fn sort_key(key: &[u8]) -> u128 {
    let mut prefix = [0; 16];
    let length = key.len().min(prefix.len());
    prefix[..length].copy_from_slice(&key[..length]);
    u128::from_be_bytes(prefix)
}

/// An incremental scan of the tables of one database, without copy-on-write: each key is seen in its state at the time of the visit.
#[derive(Debug)]
pub struct Walk {
    /// The prefixes of the tables that are not finished. `frontier` is in the first.
    prefixes: Range<u32>,
    frontier: Frontier,
}

impl Walk {
    /// Whether all keys have been visited.
    pub fn is_at_end(&self) -> bool {
        self.prefixes.is_empty()
    }

    /// The fraction of the walk that is done, if all tables were of one size.
    #[cfg(feature = "search")]
    pub(crate) fn fraction(&self) -> f64 {
        let of_table = self.frontier.next as f64 / POSITIONS as f64;
        (f64::from(self.prefixes.start) + of_table) / f64::from(self.prefixes.end)
    }
}

impl Keyspace {
    /// Begins a walk.
    pub fn begin_walk(&self) -> Walk {
        Walk {
            prefixes: self.foreign.positions(),
            frontier: Frontier::new(&self.table),
        }
    }

    /// Visits about `count` more keys of the selected database, stopping early if `visit` breaks.
    pub fn advance_walk(
        &self,
        walk: &mut Walk,
        count: usize,
        visit: impl FnMut(&Entry) -> ControlFlow<()>,
    ) {
        let mut tables = self.tables_of(self.database);
        if let Some(table) = tables.find(|table| walk.prefixes.contains(&table.id.prefix)) {
            self.move_walk(walk, table.id.prefix);
            walk.frontier.advance(table.entries, count, visit);
            if !walk.frontier.is_at_end() {
                return;
            }
        }
        self.move_walk(
            walk,
            tables
                .next()
                .map_or(walk.prefixes.end, |table| table.id.prefix),
        );
    }

    fn move_walk(&self, walk: &mut Walk, prefix: u32) {
        if prefix != walk.prefixes.start {
            (walk.prefixes.start, walk.frontier) = (prefix, Frontier::new(&self.table));
        }
    }

    /// Whether `walk` has passed the position of `key`. The key need not exist.
    pub fn has_passed(&self, walk: &Walk, key: &[u8]) -> bool {
        let at = (self.foreign.position(key), position(self.table.hash(key)));
        at < (walk.prefixes.start, walk.frontier.next)
            || walk.frontier.skipped.place_of(key).1.is_some()
    }
}
