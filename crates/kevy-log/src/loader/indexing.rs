//! Builds the index of the [backlog](crate::backlog) while the log is loaded.

use super::Loader;
use crate::backlog::{Index, file};
use crate::{DiskOperation, DiskTask, Files};
use kevy_proto::log::Entry;
use kevy_proto::replication::Position;

impl Loader {
    /// The operation that reads the snapshot's `.backlog` file for [`Loader::index_backlog`], if there is a snapshot.
    pub fn backlog_read(&self, files: Files) -> Option<DiskOperation> {
        let number = self.manifest.snapshot?.number;
        Some(DiskOperation {
            task: DiskTask::Load,
            file: files.backlog(self.manifest.shard, number).into(),
            action: file::READ,
        })
    }

    /// Makes the loader index a backlog of `limit_bytes`. `file` is the content of the `.backlog` file, or empty if unreadable.
    pub fn index_backlog(&mut self, limit_bytes: u64, file: &[u8]) {
        let snapshot = self.manifest.snapshot;
        let index = snapshot.and_then(|snapshot| Index::decode(file, snapshot));
        self.index = index.unwrap_or_default();
        self.index.limit_bytes = Some(limit_bytes);
    }

    /// The index of the replication backlog, covering the whole loaded log.
    pub(crate) fn backlog_index(&self) -> Index {
        let mut index = self.index.clone();
        index.note_position(self.replicated().unwrap_or(&Position::doubtful()));
        index
    }

    /// Lets the backlog's index use the frame at `position` as a starting point for reads, unless the frame continues a split entry.
    pub(super) fn index_frame(&mut self, position: u64) {
        let is_within_entry = self.reader.joiner.is_joining() || self.notes.pending.is_some();
        if !is_within_entry && self.index.note_boundary(position) {
            self.index.trim(position, None);
        }
    }

    pub(super) fn index_entry(&mut self, entry: &Entry<'_>, in_log: bool, is_skipped: bool) {
        // Rolled-back entries, and transactions split over several logs, cannot be sent to replicas, so the backlog begins after the last
        // of them. Only earlier releases wrote such entries.
        if is_skipped || matches!(entry, Entry::Part(..)) {
            self.index.note_position(&Position::doubtful());
        } else if let Entry::Position(position) = entry {
            self.index.note_position(position);
        } else if in_log && matches!(entry, Entry::Effects(_)) {
            self.index.count_entry();
        }
    }
}
