//! Moving entries to new allocations, against fragmentation.
//!
//! An allocator returns a page only when all of it is free. When eviction leaves a few entries on each of many pages, one pass
//! that copies those entries fills some of these pages and empties the others.

use super::garbage::LARGE_VALUE_BYTES;
use super::{Entry, Keyspace};
use crate::segmented::{POSITIONS, Place};
use alloc::vec::Vec;

/// How many entries end a step once it has looked at them.
const ENTRIES_PER_STEP: usize = 1024;
/// How many bytes of moved entries end a step.
const BYTES_PER_STEP: usize = 1024 * 1024;
/// Longer strings have pages of their own.
const LONGEST_MOVED_STRING_BYTES: usize = 512 * 1024;

impl Keyspace {
    /// Moves some entries from position `from` on, which is 0 at first. Returns where to go on, `None` at the end. Large
    /// collections stay where they are.
    pub fn compact(&mut self, from: u64) -> Option<u64> {
        self.compact_where(from, &mut |_| true)
    }

    /// As [`Keyspace::compact`], but moves only the entries that are selected.
    pub fn compact_where(
        &mut self,
        from: u64,
        selects: &mut dyn FnMut(&Entry) -> bool,
    ) -> Option<u64> {
        let (database, position) = ((from / POSITIONS) as u32, from % POSITIONS);
        let next = self.in_database(database, |of| {
            let (places, next) = of.places_to_move(position, selects);
            of.move_entries(&places);
            next
        });
        if next < POSITIONS {
            Some(u64::from(database) * POSITIONS + next)
        } else {
            Some(u64::from(self.database_after(database)?) * POSITIONS)
        }
    }

    /// Those of one step, and where the next begins.
    fn places_to_move(
        &self,
        mut from: u64,
        selects: &mut dyn FnMut(&Entry) -> bool,
    ) -> (Vec<Place>, u64) {
        let (mut places, mut seen, mut bytes) = (Vec::new(), 0, 0);
        while from < POSITIONS && seen < ENTRIES_PER_STEP {
            let (entries, after) = self.table.selected_from(from, |entry| {
                seen += 1;
                selects(entry) && self.is_movable(entry)
            });
            for (position, entry) in entries {
                if bytes >= BYTES_PER_STEP && position > from {
                    return (places, position);
                }
                bytes += entry.memory_bytes();
                places.extend(self.table.place_of(entry.key()).1);
                from = position;
            }
            (from, seen) = (after, seen + 1);
        }
        (places, from)
    }

    fn move_entries(&mut self, places: &[Place]) {
        // They are freed last, or each copy would take the block of the one before.
        let mut originals = Vec::with_capacity(places.len());
        for &place in places {
            self.attribute_to_entry(place);
            if let Some(entry) = self.table.get_mut(place) {
                self.used_bytes -= entry.memory_bytes();
                originals.push(core::mem::replace(entry, entry.clone()));
                self.used_bytes += entry.memory_bytes();
            }
        }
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
