//! Begins the next segment.
//!
//! While clients write, the segment is prepared ahead: its empty file is made durable, and the manifest announces it. The log then
//! goes on there without waiting for a sync, and the manifest lists it afterwards. After a crash in between, `successor` decides whether
//! it belongs to the log.
//!
//! Without such a spare, as at startup and shutdown, writes wait: the log drains, and the new segment gets its header and is listed.

use super::{FileJob, Journal, SEGMENT_BYTES};
use crate::manifest::Manifest;
use crate::operation::DiskAction;
use bytes::Bytes;
use kevy_proto::log::FileKind;
use kevy_proto::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// How long a spare segment is kept for a snapshot that cannot begin, while the current segment is full.
const RESERVED_FOR: Duration = Duration::from_secs(1);

/// The state of the segment after the current one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Spare {
    None,
    /// The manifest has announced it since this time.
    Ready(Instant),
    /// It could not be prepared. The roll then goes without a spare, and retries and reports the failure.
    Failed,
}

impl Journal {
    /// Sets whether a snapshot is waiting to begin. A segment is then prepared for it.
    pub fn reserve_segment(&mut self, is_wanted: bool) {
        self.is_spare_reserved = is_wanted;
    }

    /// Whether the preparation that [`Journal::reserve_segment`] asks for has ended.
    pub fn has_prepared_segment(&self) -> bool {
        self.spare != Spare::None
    }

    /// The position at which the segment of the next entry begins.
    #[inline]
    pub fn open_segment_start(&self) -> u64 {
        self.writer.open_segment_start()
    }

    fn segment_length(&self) -> u64 {
        self.writer.end() - self.writer.segment_start()
    }

    fn may_roll(&self) -> bool {
        self.file_job == FileJob::None && self.is_open
    }

    pub(super) fn prepare_spare_if_due(&mut self) {
        let is_needed = self.is_spare_reserved || self.segment_length() >= self.segment_bytes;
        if is_needed && self.spare == Spare::None && self.may_roll() && !self.is_closed {
            self.file_job = FileJob::Create;
        }
    }

    /// Goes on in the spare segment if the current one is long.
    #[inline]
    pub(super) fn switch_if_long(&mut self, now: Instant) {
        // The segment ends only between two syncs, so that the next one covers all of it.
        if let Spare::Ready(since) = self.spare
            && self.segment_length() >= self.segment_bytes
            && self.may_roll()
            && !self.writer.is_syncing()
            && (!self.is_spare_reserved || since + RESERVED_FOR <= now)
        {
            self.roll();
        }
    }

    /// Begins the next segment if the current one is long, if need be without a spare.
    pub(super) fn roll_if_long(&mut self, now: Instant) {
        self.switch_if_long(now);
        // Under a limit on the size of files, a segment must not grow for as long as a spare takes.
        let is_urgent = self.spare == Spare::Failed || self.segment_bytes < SEGMENT_BYTES;
        if is_urgent && self.segment_length() >= self.segment_bytes && self.may_roll() {
            self.roll();
        }
    }

    /// Ends the current segment after all appended entries. Returns where the next one begins.
    pub(super) fn roll(&mut self) -> u64 {
        assert_eq!(self.file_job, FileJob::None, "files change one at a time");
        let position = self.writer.roll();
        self.file_job = FileJob::Drain;
        if let Spare::Ready(_) = std::mem::replace(&mut self.spare, Spare::None) {
            let header = self.header(FileKind::Log, position);
            (self.writer).switch_to(header.segment, Bytes::copy_from_slice(&header.encode()));
            self.retention.index.note_segment(header.segment, position);
            self.file_job = FileJob::Switch;
        }
        position
    }

    /// Counts the segment in use as part of the log, if a sync has just made its header durable.
    pub(super) fn end_switch_if_durable(&mut self) {
        if self.file_job == FileJob::Switch && !self.writer.is_switching() {
            self.config.manifest.segments.1 += 1;
            self.file_job = FileJob::List;
        }
    }

    /// The operation that stores `manifest`, with the announcement of the spare segment if there is one.
    pub(super) fn replace_manifest(&self, manifest: &Manifest) -> (Arc<str>, DiskAction) {
        let announces = self.file_job == FileJob::Announce || matches!(self.spare, Spare::Ready(_));
        let name = self.config.files.manifest(manifest.shard);
        let text = manifest.encode(announces);
        (name.into(), DiskAction::Replace(text.into()))
    }
}

#[cfg(test)]
mod tests;
