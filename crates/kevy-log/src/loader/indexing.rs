//! Builds the index of the [backlog](crate::backlog) during the second pass.

use super::Loader;
use crate::backlog::{Index, file};
use crate::{DiskOperation, DiskTask, Files};
use kevy_proto::log::Entry;
use kevy_proto::replication::Position;

impl Loader {
    /// The read whose result [`Loader::index_backlog`] needs, if a snapshot may have superseded segments.
    #[doc(hidden)]
    pub fn backlog_read(&self, files: Files) -> Option<DiskOperation> {
        let number = self.manifest.snapshot?.number;
        Some(DiskOperation {
            task: DiskTask::Load,
            file: files.backlog(self.manifest.shard, number).into(),
            action: file::READ,
        })
    }

    /// Lets the second pass index a backlog of `limit_bytes`. `file` is what that read has given, or empty if it has failed.
    #[doc(hidden)]
    pub fn index_backlog(&mut self, limit_bytes: u64, file: &[u8]) {
        let snapshot = self.manifest.snapshot;
        let index = snapshot.and_then(|snapshot| Index::decode(file, snapshot));
        self.index = index.unwrap_or_default();
        self.index.limit_bytes = Some(limit_bytes);
    }

    /// The index up to the end of the log.
    pub(crate) fn backlog_index(&self) -> Index {
        let mut index = self.index.clone();
        index.note_position(self.replicated().unwrap_or(&Position::doubtful()));
        index
    }

    /// The frame at `position` of the log is read next.
    pub(super) fn index_frame(&mut self, position: u64) {
        let is_within_entry = self.reader.joiner.is_joining() || self.notes.pending.is_some();
        if !is_within_entry && self.index.note_boundary(position) {
            self.index.trim(position, None);
        }
    }

    pub(super) fn index_entry(&mut self, entry: &Entry<'_>, in_log: bool, is_skipped: bool) {
        // Only earlier releases wrote parts of transactions, or skipped entries. The backlog begins behind those.
        if is_skipped || matches!(entry, Entry::Part(..)) {
            self.index.note_position(&Position::doubtful());
        } else if let Entry::Position(position) = entry {
            self.index.note_position(position);
        } else if in_log && matches!(entry, Entry::Effects(_)) {
            self.index.count_entry();
        }
    }
}
