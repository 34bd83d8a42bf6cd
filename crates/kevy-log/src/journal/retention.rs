//! Indexes new entries for the replication [backlog](crate::backlog), and keeps superseded segments while the backlog needs them.

use super::{FileJob, Journal};
use crate::DiskFault;
use crate::backlog::{BacklogRange, Index};
use crate::manifest::{Manifest, SnapshotFile};
use kevy_proto::log::push_position;
use kevy_proto::replication::Position;
use kevy_proto::time::Instant;

#[derive(Debug, Default)]
pub(super) struct Retention {
    pub(super) index: Index,
    /// The number of the snapshot whose `.backlog` file is on disk.
    pub(super) file: Option<u64>,
    /// The number of the snapshot about to enter the manifest, once its `.backlog` file is written.
    pub(super) next_file: Option<u64>,
    /// The replication position of the snapshot that is being written.
    pub(super) snapshot_state: Option<Position>,
    /// Segments before this number are not kept for the replication backlog once a snapshot has replaced them.
    first_keepable: u64,
    /// Replaying the segments before this number would miss keys that were created without logging.
    first_complete: u64,
}

impl Journal {
    /// Logs the current replication position.
    pub fn append_position(&mut self, now: Instant, timestamp: u64, position: &Position) {
        self.append(now, timestamp, |out| push_position(out, position));
        self.retention.index.note_position(position);
    }

    /// Advances the replication offset. Call it before appending each entry that contains writes.
    #[inline]
    pub fn count_entry(&mut self) {
        // Let backlog reads start at this entry, unless replication metadata about it was logged just before (`pending`). A read
        // that started here would miss that metadata.
        if self.notes.pending.is_none() {
            self.offer_seek_point();
        }
        self.unsaved.last = Some(self.writer.end());
        self.notes.count_entry();
        self.retention.index.count_entry();
    }

    #[inline]
    pub(super) fn offer_seek_point(&mut self) {
        if self.retention.index.note_boundary(self.writer.end()) {
            self.writer.close_frame();
        }
    }

    /// The replication position at the end of the log, if a backlog is kept and the history is known.
    pub fn stream_position(&self) -> Option<&Position> {
        self.retention.index.state()
    }

    /// The range of replication offsets that a [`BacklogReader`](crate::BacklogReader) can read, once their entries are written.
    #[inline]
    pub fn backlog(&self) -> Option<BacklogRange> {
        self.retention.index.range(self.end())
    }

    /// The size of the frames in the segments that only the backlog needs.
    pub fn superseded_bytes(&self) -> u64 {
        let first = self.retention.index.first_segment();
        let both = self.config.manifest.snapshot.zip(first);
        both.map_or(0, |(snapshot, (_, start))| {
            snapshot.position.saturating_sub(start)
        })
    }

    /// Drops the oldest entries until the backlog fits `limit_bytes`. `reserve` is `(offset, bytes)`: to keep the entries from that
    /// offset on, the backlog may exceed its limit by that many bytes.
    pub fn trim_backlog(&mut self, limit_bytes: u64, reserve: Option<(u64, u64)>) {
        self.retention.index.limit_bytes = Some(limit_bytes);
        self.retention.index.trim(self.writer.end(), reserve);
        self.release_segments();
    }

    /// Drops the entries before `position` of the log from the backlog.
    pub fn forget_backlog_before(&mut self, position: u64) {
        self.retention.index.forget_before(position);
        self.release_segments();
    }

    /// Makes the next snapshot drop all current segments from the replication backlog. Call it when a segment is damaged, or when a full
    /// sync may move the segments to `kevy.replaced.*`.
    pub fn retain_no_present_segment(&mut self) {
        self.retention.first_keepable = self.next_segment();
    }

    /// Records that keys were created without logging, so that point-in-time recovery must keep the next snapshot.
    pub fn note_unlogged_keys(&mut self) {
        self.retention.first_complete = self.next_segment();
    }

    /// If `fault` means a full disk, schedules the deletion of history files and superseded segments. Returns whether there were any.
    pub fn make_room(&mut self, fault: &DiskFault) -> bool {
        let is_full = fault.is_full();
        let had_history = is_full
            && self
                .archive
                .as_ref()
                .is_some_and(|archive| archive.ask_for_room());
        if !is_full || !self.has_superseded() {
            return had_history;
        }
        tracing::warn!(
            "The disk is full: removing {} bytes of old segments that were kept for replicas. Free some space",
            self.superseded_bytes()
        );
        self.forget_backlog_before_segment(self.config.manifest.segments.0);
        true
    }
}

impl Journal {
    pub(crate) fn backlog_index(&self) -> &Index {
        &self.retention.index
    }

    /// Whether the manifest's files are intact, and replaying them yields the keys in memory.
    pub(super) fn is_continuous(&self) -> bool {
        self.retention
            .first_keepable
            .max(self.retention.first_complete)
            <= self.config.manifest.segments.0
    }

    pub(super) fn forget_backlog_before_segment(&mut self, number: u64) {
        self.retention.index.forget_before_segment(number);
        self.release_segments();
    }

    pub(super) fn has_superseded(&self) -> bool {
        let first = self.retention.index.first_segment();
        first.is_some_and(|(number, _)| number < self.config.manifest.segments.0)
    }

    /// Returns the first step in switching to `manifest`, which lists the new `snapshot`: the backlog index if needed, else the manifest.
    pub(super) fn begin_adoption(&mut self, snapshot: SnapshotFile, manifest: Manifest) -> FileJob {
        self.forget_unkeepable(snapshot.number);
        let state = self.retention.snapshot_state.take();
        match state.and_then(|state| self.retention.index.encode(snapshot, &state)) {
            Some(text) => FileJob::Backlog(text.into(), manifest),
            None => FileJob::Manifest(manifest),
        }
    }

    /// After a new snapshot, removes the superseded segments from `old_first` on, except those that the backlog needs.
    pub(super) fn supersede_segments(&mut self, old_first: u64) {
        let first_live = self.config.manifest.segments.0;
        // The backlog's index lacks the older segments if this journal was started without loading the log. Remove those here.
        let indexed = self.retention.index.first_segment();
        for number in old_first..indexed.map_or(first_live, |(number, _)| number) {
            self.remove_segment(number);
        }
        self.remove_index_file();
        self.retention.file = self.retention.next_file.take();
        self.forget_unkeepable(first_live);
        self.release_segments();
    }

    fn forget_unkeepable(&mut self, first_live: u64) {
        let Retention {
            index,
            first_keepable,
            ..
        } = &mut self.retention;
        index.forget_before_segment(first_live.min(*first_keepable));
        index.limit_superseded(first_live);
    }

    fn release_segments(&mut self) {
        let first_live = self.config.manifest.segments.0;
        while let Some(number) = self.retention.index.pop_unneeded(first_live) {
            self.remove_segment(number);
        }
        if !self.has_superseded() {
            self.remove_index_file();
        }
    }

    fn remove_segment(&mut self, number: u64) {
        let shard = self.config.manifest.shard;
        self.remove_unless_pinned(self.config.files.segment(shard, number));
    }

    fn remove_index_file(&mut self) {
        if let Some(number) = self.retention.file.take() {
            let shard = self.config.manifest.shard;
            let file = self.config.files.backlog(shard, number);
            self.remove(file.into());
        }
    }
}
