//! Moving entries to new allocations, against fragmentation.
//!
//! An allocator returns a page only when all of it is free. When eviction leaves a few entries on each of many pages, one pass
//! that copies every entry fills some of these pages and empties the others.

use super::garbage::LARGE_VALUE_BYTES;
use super::{Entry, Keyspace};
use crate::segmented::POSITIONS;
use alloc::vec::Vec;

/// How many entries one step looks at.
const ENTRIES_PER_STEP: usize = 1024;
/// How many bytes of entries end a step.
const BYTES_PER_STEP: usize = 1024 * 1024;
/// Longer strings have pages of their own.
const LONGEST_MOVED_STRING_BYTES: usize = 512 * 1024;

impl Keyspace {
    /// Moves some entries from position `from` on, which is 0 at first. Returns where to go on, `None` at the end. Large
    /// collections stay where they are.
    pub fn compact(&mut self, from: u64) -> Option<u64> {
        let (database, position) = ((from / POSITIONS) as u32, from % POSITIONS);
        match self.in_database(database, |of| of.compact_selected(position)) {
            Some(next) => Some(u64::from(database) * POSITIONS + next),
            None => Some(u64::from(self.database_after(database)?) * POSITIONS),
        }
    }

    fn compact_selected(&mut self, from: u64) -> Option<u64> {
        let average_bytes = self.used_bytes / self.table.len().max(1);
        let count = (BYTES_PER_STEP / average_bytes.max(1)).min(ENTRIES_PER_STEP);
        let (entries, next) = self.table.scan(from, count);
        let movable = entries.into_iter().filter(|entry| self.is_movable(entry));
        let places: Vec<_> = movable
            .filter_map(|entry| self.table.place_of(entry.key()).1)
            .collect();
        for place in places {
            self.attribute_to_entry(place);
            if let Some(entry) = self.table.get_mut(place) {
                self.used_bytes -= entry.memory_bytes();
                *entry = entry.clone();
                self.used_bytes += entry.memory_bytes();
            }
        }
        next
    }

    fn is_movable(&self, entry: &Entry) -> bool {
        let is_short = match entry.string() {
            Ok(string) => string.len() <= LONGEST_MOVED_STRING_BYTES,
            Err(_) => entry.memory_bytes() < LARGE_VALUE_BYTES,
        };
        // A copy would lack what a snapshot or a dump has captured in it.
        is_short && (entry.is_short_string() || (self.snapshot.is_none() && self.dumps.is_empty()))
    }
}
