//! Released items that kevy itself no longer uses.
#![deprecated(note = "kevy no longer uses it")]

use crate::Keyspace;
use crate::keyspace::{Compaction, Entry, LARGE_VALUE_BYTES, TableId};
use crate::mover::Mover;

/// A position is `[table: 30 bits][segment: 22][position in it: 12]`.
const TABLE_SHIFT: u32 = 34;
const SEGMENT_SHIFT: u32 = 12;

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
        let (table, per_database) = (from >> TABLE_SHIFT, u64::from(self.tables_per_database()));
        let mut pass = Compaction {
            table: TableId {
                database: (table / per_database) as u32,
                prefix: (table % per_database) as u32,
            },
            segment: (from % (1 << TABLE_SHIFT)) as usize >> SEGMENT_SHIFT,
            position: from as usize % (1 << SEGMENT_SHIFT),
            ..Compaction::default()
        };
        let is_small =
            |entry: &Entry| entry.is_string() || entry.memory_bytes() < LARGE_VALUE_BYTES;
        let mut selects = |entry: &Entry| selects(entry) && is_small(entry);
        // A position cannot say how many parts are done, so a structure that was begun is finished.
        while self.compact_selected(&mut pass, &mut Mover::new(&|_| true), &mut selects) {
            if pass.parts == 0 {
                let place = (pass.segment << SEGMENT_SHIFT | pass.position) as u64;
                let table =
                    u64::from(pass.table.database) * per_database + u64::from(pass.table.prefix);
                return Some(table << TABLE_SHIFT | place);
            }
        }
        None
    }
}
