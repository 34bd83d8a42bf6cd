//! Loads one of the per-shard logs of releases before 0.2.0, which takes two passes.

use super::{Loader, Reader};
use crate::old::recovery::Recovery;
use crate::old::survey::Survey;
use crate::{Files, LoadFault, Manifest};
use kevy_proto::log::{FileKind, Frame, SEGMENT_HEADER_BYTES};

impl Loader {
    /// A loader for one of several logs, which begins with the first pass.
    pub fn surveying(files: Files, manifest: Manifest) -> Self {
        Self {
            recovery: Recovery::surveying(),
            ..Self::new(files, manifest)
        }
    }

    /// The state of cross-shard transactions that the first pass found.
    pub fn survey(&self) -> &Survey {
        self.recovery.survey()
    }

    /// Starts the second pass, which skips entries that depend on a write lost from any log. `surveys` has one element per shard.
    pub fn recover(&mut self, surveys: &[Survey]) {
        self.recovery.begin_load(surveys, self.manifest.shards);
        (self.counting, self.notes) = Default::default();
        self.at = 0;
        self.reader = Reader::default();
        self.position = self.manifest.snapshot.map(|snapshot| snapshot.position);
        self.run = 0;
    }

    /// Whether the first pass is done with the snapshot. That pass needs only the first frame, which lists the transactions.
    pub(super) fn is_surveyed_snapshot(&self) -> bool {
        let is_snapshot = matches!(self.files.get(self.at), Some((_, FileKind::Snapshot)));
        let is_read = self.reader.offset > SEGMENT_HEADER_BYTES as u64;
        is_snapshot && is_read && self.recovery.is_surveying()
    }

    pub(super) fn survey_frame(
        &mut self,
        frame: &Frame<'_>,
        kind: FileKind,
    ) -> Result<(), LoadFault> {
        if kind == FileKind::Log {
            self.recovery.note_epoch(frame.epoch);
        }
        self.read_items(frame, |loader, item| {
            loader.recovery.survey_item(frame, kind, &item);
            Ok(())
        })
    }
}
