//! Defragmentation: a pass over a keyspace that moves allocations off sparsely used pages.
//! [`Mover`] explains why, and limits the work per step.

use super::{Keyspace, TableId};
use crate::mover::Mover;

/// The progress of a defragmentation pass. The keyspace may change between steps; the next pass
/// handles anything that this one misses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Compaction {
    pub(crate) table: TableId,
    /// The table segment of the next entry, and its position there. The deadline indexes are
    /// processed after the last segment.
    pub(crate) segment: usize,
    pub(crate) position: usize,
    /// Where to resume within that entry or the deadline indexes: the number of their chunks that are already defragmented.
    pub(crate) parts: usize,
    pub(crate) moved_bytes: u64,
    pub(crate) inspected_bytes: u64,
    pub(crate) step_counts: (usize, usize),
}

impl Compaction {
    /// The bytes that the pass has moved so far.
    pub fn moved_bytes(&self) -> u64 {
        self.moved_bytes
    }

    /// The bytes that the pass has moved or left in place so far.
    pub fn inspected_bytes(&self) -> u64 {
        self.inspected_bytes
    }

    /// The numbers of allocations that the last step moved and left in place.
    pub fn step_counts(&self) -> (usize, usize) {
        self.step_counts
    }
}

impl Keyspace {
    /// Runs one step of a defragmentation pass, and returns whether more follow. `is_sparse`
    /// receives an empty slice at each allocation's address, and returns whether to move the
    /// allocation.
    pub fn continue_compaction(
        &mut self,
        pass: &mut Compaction,
        is_sparse: &dyn Fn(&[u8]) -> bool,
    ) -> bool {
        let mover = &mut Mover::new(is_sparse);
        let is_done = self.in_table(pass.table, |keyspace| {
            keyspace.relocate_entries(pass, mover) && keyspace.relocate_deadlines(pass, mover)
        });
        pass.moved_bytes += mover.moved_bytes() as u64;
        pass.inspected_bytes += mover.inspected_bytes() as u64;
        pass.step_counts = mover.counts();
        if !is_done {
            return true;
        }
        let next = self
            .tables_from(pass.table)
            .map(|table| table.id)
            .find(|id| *id > pass.table);
        (pass.table, pass.segment, pass.position) = (next.unwrap_or_default(), 0, 0);
        next.is_some()
    }

    /// Continues defragmenting the selected table's entries. Returns whether all are done.
    fn relocate_entries(&mut self, pass: &mut Compaction, mover: &mut Mover<'_>) -> bool {
        while let Some(entries) = self.table.relocate_segment(pass.segment, mover) {
            for entry in entries.iter_mut().skip(pass.position) {
                if let Some(parts) = mover.resume(pass.parts, |mover| entry.relocate(mover)) {
                    pass.parts = parts;
                    return false;
                }
                (pass.position, pass.parts) = (pass.position + 1, 0);
                if mover.is_exhausted() {
                    return false;
                }
            }
            (pass.segment, pass.position, pass.parts) = (pass.segment + 1, 0, 0);
        }
        true
    }

    /// Continues defragmenting the selected table's deadline indexes. Returns whether they are
    /// done.
    fn relocate_deadlines(&mut self, pass: &mut Compaction, mover: &mut Mover<'_>) -> bool {
        let parts = mover.resume(pass.parts, |mover| {
            self.deadlines.relocate(mover);
            self.part_deadlines.relocate(mover);
        });
        pass.parts = parts.unwrap_or(0);
        parts.is_none()
    }
}
