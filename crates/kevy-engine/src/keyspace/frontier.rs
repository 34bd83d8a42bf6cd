//! The copy-on-write walk under [snapshots](super::snapshot) and [dumps](super::dump): it decides when each key that a table
//! had at one moment is written, exactly once. They decide how.
//!
//! The walk goes in the order of hashes. An entry ahead of it that is about to change is written first, and a new one is skipped.
//! So its memory grows with the keys touched ahead of it, not with the table.
//!
//! The full sync of a scope takes the same walk without copying: it streams the changes of the keys that the walk has passed.

use super::{Entry, Keyspace};
use crate::segmented::{POSITIONS, SegmentedTable, position};
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::ControlFlow;

/// Divides a table's keys into those that are written and those that are not.
#[derive(Debug)]
pub struct Frontier {
    /// The position that the walk comes to next.
    next: u64,
    /// Keys from `next` on that are written already, or younger than the walk. Each is in the table.
    skipped: SegmentedTable<Box<[u8]>>,
}

impl Frontier {
    pub(super) fn new(table: &SegmentedTable<Entry>) -> Self {
        Self {
            next: 0,
            // Use another seed than the table's, under which the skipped keys would all have high
            // hashes.
            skipped: SegmentedTable::new(table.hash(b"left out")),
        }
    }

    /// Whether all keys were passed.
    pub fn is_at_end(&self) -> bool {
        self.next == POSITIONS
    }

    /// Takes a key that is about to be changed or added out of the walk. True if the walk would have met it.
    #[cold]
    pub(super) fn skip(&mut self, hash: u64, key: &[u8]) -> bool {
        if position(hash) >= self.next
            && let (hash, None) = self.skipped.place_of(key)
        {
            self.skipped.insert(hash, key.into());
            return true;
        }
        false
    }

    /// A key has left the table. True if its entry is still to be written.
    pub(super) fn remove(&mut self, hash: u64, key: &[u8]) -> bool {
        position(hash) >= self.next && self.skipped.remove_by_key(key).is_none()
    }

    /// Passes about `count` entries, and calls `write` with those that are due. It can end the step after any of them.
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

    /// As `advance`, up to the end of a segment. Each step hashes and sorts all keys of its
    /// segments, however few it passes.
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

    /// Passes a whole segment in the order of its keys, if the walk is at its start and `fits` accepts it. Returns whether it did.
    /// Similar keys have similar values, which compress better and load faster side by side.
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

    /// Advances over `entries`, which must be all remaining entries before position `next`.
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
                // Entries that share the next step's first position will be visited again by that step.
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

#[doc(hidden)]
impl Keyspace {
    /// Begins a walk that meets each key as it is by then.
    pub fn begin_walk(&self) -> Frontier {
        Frontier::new(&self.table)
    }

    /// Passes about `count` keys of the selected database, or until `visit` breaks.
    pub fn advance_walk(
        &self,
        walk: &mut Frontier,
        count: usize,
        visit: impl FnMut(&Entry) -> ControlFlow<()>,
    ) {
        walk.advance(&self.table, count, visit);
    }

    /// Whether the walk has passed the place of `key`, whether or not it was there.
    pub fn has_passed(&self, walk: &Frontier, key: &[u8]) -> bool {
        self.scan_position(key) < walk.next || walk.skipped.place_of(key).1.is_some()
    }
}
