//! Starts and writes a snapshot, and adds it to the manifest.

use super::{FileJob, Journal};
use crate::manifest::{Manifest, SnapshotFile};
use crate::operation::{DiskOperation, DiskTask};
use crate::snapshot::SnapshotWriter;
use kevy_proto::domain::Note;
use kevy_proto::log::SurveyedRun;
use kevy_proto::log::{FileKind, Requests};
use kevy_proto::replication::Position;
use kevy_proto::resp::Args;
use std::sync::Arc;

impl Journal {
    /// Whether a snapshot is being written.
    pub fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Whether log writes are waiting for a new segment file to be created. False while the disk is failing.
    pub fn is_starting_segment(&self) -> bool {
        self.writer.is_rolling() && self.fault.is_none()
    }

    /// Whether a snapshot can begin now.
    pub fn may_begin_snapshot(&self) -> bool {
        self.snapshot.is_none()
            && !self.is_abandoned_busy
            && self.file_job == FileJob::None
            && self.is_open
    }

    /// Starts a snapshot of the data as of the end of the log, or of data that replaces it, as in a full sync.
    /// `replicated` is the replication position of that data.
    pub fn begin_snapshot(&mut self, replicated: Option<&Position>) {
        debug_assert!(self.may_begin_snapshot());
        (self.is_snapshot_settled, self.derived_bytes) = (false, 0);
        let position = self.roll();
        let header = self.header(FileKind::Snapshot, position);
        let shard = self.config.manifest.shard;
        let file = self.config.files.snapshot(shard, header.segment).into();
        // No transaction spans logs, so the list of runs that begins a snapshot has only this run, without transactions.
        let runs = [SurveyedRun {
            run: self.config.run,
            ..SurveyedRun::default()
        }];
        let settled = self.has_settled_earlier_runs;
        if let Some(position) = replicated {
            self.retention.index.note_position(position);
        }
        self.retention.snapshot_state = self.stream_position().cloned();
        // If the caller passed no replication position because the server is not replicating now, store the one that the log has
        // tracked.
        let replicated = replicated.or(self.retention.snapshot_state.as_ref());
        let mut snapshot = SnapshotWriter::new(file, &header, &runs, settled, replicated);
        if let Some(copies) = self.copies() {
            snapshot.push_note(&Note::All(copies.clone()));
        }
        self.snapshot = Some(snapshot);
    }

    /// Records that all of the snapshot's cross-shard transactions are durable on all shards. Only then may it replace the log, since a
    /// snapshot cannot be rolled back.
    pub fn settle_snapshot(&mut self, number: u64) {
        if self
            .snapshot
            .as_ref()
            .is_some_and(|snapshot| snapshot.number == number)
        {
            self.is_snapshot_settled = true;
        }
    }

    /// The number of the snapshot that is being written.
    pub fn snapshot_number(&self) -> Option<u64> {
        self.snapshot.as_ref().map(|snapshot| snapshot.number)
    }

    /// Whether the snapshot's write queue has room for more entries.
    pub fn wants_entries(&self) -> bool {
        self.snapshot
            .as_ref()
            .is_some_and(SnapshotWriter::wants_entries)
    }

    /// Takes the snapshot's writer out, so that the caller can fill it without holding a lock on the journal. Until
    /// [`Journal::return_snapshot`], only entries may be appended, written and synced.
    pub fn lend_snapshot(&mut self) -> Option<SnapshotWriter> {
        self.snapshot.take()
    }

    /// Takes back the writer of [`Journal::lend_snapshot`].
    ///
    /// # Panics
    /// If the journal has a snapshot.
    pub fn return_snapshot(&mut self, snapshot: SnapshotWriter) {
        assert!(self.snapshot.replace(snapshot).is_none());
    }

    /// Appends commands that rebuild keys to the snapshot.
    pub fn push_entries<'a>(&mut self, effects: impl Iterator<Item = Args<'a>>) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.push(effects);
        }
    }

    /// Appends commands that are already encoded to the snapshot.
    pub fn push_encoded_entries(&mut self, effects: &Requests<'_>) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.push_encoded(effects);
        }
    }

    /// Completes the snapshot, which holds `keys` keys.
    pub fn complete_snapshot(&mut self, keys: u64) {
        if let Some(snapshot) = &mut self.snapshot {
            snapshot.complete(keys);
        }
    }

    /// Abandons the snapshot. Returns false if it is too late: once a manifest that lists the snapshot is being
    /// written, the file must stay, even if that write fails.
    pub fn abandon_snapshot(&mut self) -> bool {
        let number = self.snapshot_number();
        if let FileJob::Backlog(_, manifest) | FileJob::Manifest(manifest) = &self.file_job
            && number.is_some()
            && manifest.snapshot.map(|snapshot| snapshot.number) == number
        {
            return false;
        }
        if let Some(snapshot) = self.snapshot.take() {
            self.is_abandoned_busy = snapshot.is_busy();
            self.remove(snapshot.file);
        }
        true
    }

    pub(super) fn adopt_snapshot_if_ready(&mut self) {
        if let Some(snapshot) = &self.snapshot
            && self.file_job == FileJob::None
            && self.is_snapshot_settled
            && snapshot.is_synced()
            && !self.awaits_empty_beginning()
        {
            let (_, last) = self.config.manifest.segments;
            let file = SnapshotFile {
                number: snapshot.number,
                position: snapshot.position,
            };
            let manifest = Manifest {
                snapshot: Some(file),
                segments: (snapshot.number, last),
                ..self.config.manifest
            };
            self.file_job = self.begin_adoption(file, manifest);
        }
    }

    pub(super) fn poll_snapshot(&mut self) -> Option<DiskOperation> {
        let snapshot = self.snapshot.as_mut()?;
        let action = snapshot.poll_action()?;
        Some(DiskOperation {
            task: DiskTask::Snapshot,
            file: Arc::clone(&snapshot.file),
            action,
        })
    }
}
