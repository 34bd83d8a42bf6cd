//! Protects a replica's files from removal during a resync, so that it can roll back to them. The *checkpoint* file lists them.

use super::{FileJob, Journal};
use crate::checkpoint::{Checkpoint, ShardImage};
use crate::manifest::Layout;
use bytes::Bytes;
use kevy_proto::log::SEGMENT_HEADER_BYTES;
use std::sync::Arc;

#[derive(Debug, Default)]
pub(super) struct Pin {
    image: Option<ShardImage>,
    /// Obsolete files that are kept only so that an interrupted resync can roll back to them.
    kept: Vec<Arc<str>>,
    /// The checkpoint text that is waiting to be written.
    due: Option<Bytes>,
}

impl Journal {
    /// Protects the current snapshot and segments from removal until [`Journal::unpin`], so that a resync can roll back to them, and
    /// returns their list. If files are already protected, that set is kept instead.
    pub fn pin(&mut self) -> ShardImage {
        debug_assert!(self.is_open);
        if self.pin.image.is_none() {
            self.retain_no_present_segment();
        }
        let image = self.image();
        *self.pin.image.get_or_insert(image)
    }

    /// Ends the protection that [`Journal::pin`] began.
    pub fn unpin(&mut self) {
        self.pin.image = None;
        for file in std::mem::take(&mut self.pin.kept) {
            self.retire(file);
        }
    }

    pub(super) fn is_pinned(&self) -> bool {
        self.pin.image.is_some()
    }

    pub(super) fn survives_rollback(&self, number: u64) -> bool {
        self.pin
            .image
            .is_none_or(|image| number < image.manifest.segments.0)
    }

    /// Whether the manifest still lists any file that [`Journal::pin`] has protected from removal.
    pub fn uses_pinned_files(&self) -> bool {
        let first = self.config.manifest.segments.0;
        self.pin
            .image
            .is_some_and(|image| first <= image.manifest.segments.1)
    }

    /// The current manifest, and the durable length of its last segment.
    pub(crate) fn image(&self) -> ShardImage {
        ShardImage {
            manifest: self.config.manifest,
            last_segment_bytes: SEGMENT_HEADER_BYTES as u64 + self.writer.synced()
                - self.writer.durable_segment_start(),
        }
    }

    /// The directory layout to which this journal's files belong.
    pub fn layout(&self) -> Layout {
        Layout {
            generation: self.config.files.generation,
            shards: self.config.manifest.shards,
        }
    }

    pub(super) fn remove_unless_pinned(&mut self, file: String) {
        let needs = |image: ShardImage| self.config.files.named_by(&image.manifest).contains(&file);
        if self.pin.image.is_some_and(needs) {
            self.pin.kept.push(file.into());
        } else {
            self.retire(file.into());
        }
    }

    /// Schedules a write of `kevy.checkpoint`, which lists the files that an interrupted resync rolls back to. A failed write is retried.
    pub fn write_checkpoint(&mut self, checkpoint: &Checkpoint) {
        debug_assert!(!self.is_writing_checkpoint());
        self.pin.due = Some(checkpoint.to_string().into());
    }

    /// Whether a write of the checkpoint file is due or running.
    pub fn is_writing_checkpoint(&self) -> bool {
        self.pin.due.is_some() || matches!(self.file_job, FileJob::Checkpoint(_))
    }

    pub(super) fn begin_checkpoint_if_due(&mut self) {
        if self.pin.due.is_some()
            && self.file_job == FileJob::None
            && let Some(text) = self.pin.due.take()
        {
            self.file_job = FileJob::Checkpoint(text);
        }
    }
}
