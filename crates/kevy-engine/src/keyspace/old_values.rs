//! Compressed values that changed before a snapshot or a dump had reached them.
//!
//! They wait in their compressed form. Writers are held up only between commands, so one script could otherwise expand the whole dataset.

use super::Entry;
use alloc::vec::Vec;

/// One step writes old values until they have this many bytes when expanded.
const STEP_BYTES: usize = 128 * 1024;

/// Copies of compressed entries, with their database numbers.
#[derive(Debug, Default)]
pub(super) struct OldValues {
    entries: Vec<(u32, Entry)>,
    plain_bytes: usize,
    stored_bytes: usize,
}

impl OldValues {
    /// Keeps a copy of `entry` if it is compressed, and returns whether it is.
    pub(super) fn keep(&mut self, database: u32, entry: &Entry) -> bool {
        let is_compressed = entry.compressed_kind().is_some();
        if is_compressed {
            self.plain_bytes += entry.plain_bytes();
            self.stored_bytes += entry.memory_bytes();
            self.entries.push((database, entry.clone()));
        }
        is_compressed
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// About how many bytes remain to be written.
    pub(super) fn plain_bytes(&self) -> usize {
        self.plain_bytes
    }

    pub(super) fn stored_bytes(&self) -> usize {
        self.stored_bytes
    }

    /// Removes the entries for one step.
    pub(super) fn take_step(&mut self) -> Vec<(u32, Entry)> {
        let (mut step, rest_bytes) = (Vec::new(), self.plain_bytes.saturating_sub(STEP_BYTES));
        while self.plain_bytes > rest_bytes
            && let Some((database, entry)) = self.entries.pop()
        {
            self.plain_bytes -= entry.plain_bytes();
            self.stored_bytes -= entry.memory_bytes();
            step.push((database, entry));
        }
        step
    }
}
