//! Moves the old values that a snapshot or a dump has buffered to a temporary file.
//!
//! Writers wait for the disk only between commands. One script or transaction could otherwise make the buffer as large as the dataset.

use super::Keyspace;
use crate::spill::{Batch, SpillFiles, SpillQueue};
use alloc::string::String;

/// A buffer overflows at the keys' memory divided by this number. That is twice the size at which writers begin to wait.
const DATASET_PART: usize = 128;
/// The buffers of all shards may together hold so many pieces of a large value, and each at least one.
const LEAST_PIECES: usize = 32;

/// The part of a buffer that waits in a file. It is older than the part in memory.
#[derive(Debug)]
pub(super) struct Overflow {
    files: Option<SpillFiles>,
    limit_bytes: usize,
    queue: Option<SpillQueue>,
}

impl Keyspace {
    /// Sets where the snapshots and dumps that begin from now on put old values that take too much memory.
    pub fn set_spill_files(&mut self, files: Option<SpillFiles>) {
        self.spill_files = files;
    }

    pub(super) fn empty_overflow(&self) -> Overflow {
        let pieces = (LEAST_PIECES / usize::from(self.partition.count)).max(1);
        Overflow {
            files: self.spill_files.clone(),
            limit_bytes: (self.used_bytes() / DATASET_PART).max(pieces * self.piece_bytes()),
            queue: None,
        }
    }
}

impl Overflow {
    /// The queue to which a buffer with `bytes` in memory must move them, if any.
    pub(super) fn queue_for(&mut self, bytes: usize) -> Option<&mut SpillQueue> {
        let files = self.files.as_ref().filter(|_| bytes > self.limit_bytes)?;
        Some((self.queue).get_or_insert_with(|| SpillQueue::new(files.create())))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_none()
    }

    pub(super) fn bytes(&self) -> usize {
        (self.queue.as_ref()).map_or(0, |queue| queue.bytes() as usize)
    }

    /// Takes the oldest batch. The file is removed with the last one.
    pub(super) fn pop(&mut self) -> Result<Option<Batch>, String> {
        let batch = self.queue.as_mut().map_or(Ok(None), SpillQueue::pop)?;
        self.queue.take_if(|queue| queue.bytes() == 0);
        Ok(batch)
    }
}
