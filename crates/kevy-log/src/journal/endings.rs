//! Handles the completion of the journal's disk operations.

use super::backoff::Backoff;
use super::rolling::Spare;
use super::{FileJob, Journal, JournalEvent};
use crate::manifest::Manifest;
use crate::operation::{DiskFault, DiskResult, DiskTask};
use crate::writer::RETRY_AFTER;
use kevy_proto::time::Instant;

/// Whether some file can give way to the log on a full disk, so that a failed write is retried before writes are refused.
#[derive(Debug, Default)]
pub(super) struct Expendable {
    until: Option<Instant>,
    is_wanted: bool,
}

impl Expendable {
    fn note(&mut self, now: Instant) {
        self.is_wanted &= self.until.is_some_and(|until| now < until);
        self.until = Some(now + RETRY_AFTER * 3 / 2);
    }

    fn ask_for_room(&mut self, fault: &DiskFault, now: Instant) -> bool {
        self.is_wanted = fault.is_full() && self.until.is_some_and(|until| now < until);
        self.is_wanted
    }
}

impl Journal {
    /// Handles a completed disk operation.
    pub fn handle_done(
        &mut self,
        task: DiskTask,
        result: DiskResult,
        now: Instant,
    ) -> JournalEvent {
        let has_made_room = (result.as_ref())
            .is_err_and(|fault| self.make_room(fault) | self.expendable.ask_for_room(fault, now));
        if task == DiskTask::LogWrite
            && result.as_ref().is_err_and(DiskFault::is_lack_of_room)
            && self.writer.retry_without_zeros()
        {
            return JournalEvent::Nothing;
        }
        if task == DiskTask::Files
            && let FileJob::Backlog(_, manifest) = self.file_job
        {
            // Continue even if writing the backlog index failed. The next startup then merely removes the superseded segments.
            self.retention.next_file = Some(manifest.segments.0);
            (self.file_job, self.is_file_job_busy) = (FileJob::Manifest(manifest), false);
            return JournalEvent::Nothing;
        }
        if task == DiskTask::Files && self.end_preparing_step(result.is_ok(), now) {
            return JournalEvent::Nothing;
        }
        if task == DiskTask::Snapshot {
            // On a full disk the snapshot soon fails, and its file is removed.
            self.expendable.note(now);
            return self.handle_snapshot_done(result, now);
        }
        let succeeded = result.is_ok();
        let news = match task {
            DiskTask::LogWrite => {
                self.writer.handle_written(succeeded, now);
                JournalEvent::Nothing
            }
            DiskTask::LogSync => {
                self.writer.handle_synced(succeeded, now);
                self.end_switch_if_durable();
                JournalEvent::Synced
            }
            DiskTask::Files => self.handle_file_job_done(succeeded, now),
            DiskTask::Remove => {
                self.end_removal(result.err().as_ref());
                return JournalEvent::Nothing;
            }
            DiskTask::Snapshot
            | DiskTask::Load
            | DiskTask::Ballot
            | DiskTask::Scopes
            | DiskTask::Directory => {
                return JournalEvent::Nothing;
            }
        };
        match result {
            Ok(_) if self.writer.is_failing() || self.file_job_retry_at.is_some() => {}
            // Keep any recorded disk error: writing a header to the page cache does not show that the disk works.
            Ok(_) if self.file_job == FileJob::HeaderSync => {}
            Ok(_) => self.note_recovery(),
            // Old files are being deleted to free space. Replies wait for the retry, and writes are refused only if that fails too.
            Err(_) if has_made_room => {}
            Err(fault) => self.note_fault(fault),
        }
        news
    }

    /// Notes that the caller has a file which only saves memory or time. Returns whether it must remove that file, because the disk is
    /// full. Call it at least once a second while the file exists.
    pub fn note_expendable_file(&mut self, now: Instant) -> bool {
        self.expendable.note(now);
        std::mem::take(&mut self.expendable.is_wanted)
    }

    /// Handles the end of a step that prepares the spare segment. Returns false if the file job is another.
    fn end_preparing_step(&mut self, succeeded: bool, now: Instant) -> bool {
        (self.file_job, self.spare) = match (&self.file_job, succeeded) {
            (FileJob::Create, true) => (FileJob::CreateSync, Spare::None),
            (FileJob::CreateSync, true) => (FileJob::Announce, Spare::None),
            (FileJob::Announce, true) => (FileJob::None, Spare::Ready(now)),
            (FileJob::Create | FileJob::CreateSync | FileJob::Announce, false) => {
                (FileJob::None, Spare::Failed)
            }
            _ => return false,
        };
        self.is_file_job_busy = false;
        true
    }

    fn note_fault(&mut self, fault: DiskFault) {
        if self.fault.is_none() {
            tracing::error!(
                shard = self.config.manifest.shard.0,
                "Error writing the log: {fault}; writes are refused until a retry succeeds. {}",
                fault.remedy()
            );
        }
        self.fault = Some(fault);
    }

    fn note_recovery(&mut self) {
        if self.fault.take().is_some() {
            let shard = self.config.manifest.shard.0;
            tracing::warn!(shard, "Writing the log works again");
        }
    }

    fn handle_file_job_done(&mut self, succeeded: bool, now: Instant) -> JournalEvent {
        self.is_file_job_busy = false;
        if !succeeded {
            if self.file_job == FileJob::HeaderSync {
                // Rewrite the header: after a failed sync the kernel may drop the page, and a second sync would succeed without it.
                self.file_job = FileJob::Header;
            }
            self.file_job_retry_at = Some(now + RETRY_AFTER);
            return JournalEvent::Nothing;
        }
        self.file_job_retry_at = None;
        match std::mem::replace(&mut self.file_job, FileJob::None) {
            FileJob::List => {
                // The archive compresses only the segments that the stored manifest shows as closed.
                self.archive.iter().for_each(|archive| archive.wake());
                JournalEvent::Nothing
            }
            FileJob::None
            | FileJob::Drain
            | FileJob::Create
            | FileJob::CreateSync
            | FileJob::Announce
            | FileJob::Switch
            | FileJob::Checkpoint(_)
            | FileJob::Backlog(..) => JournalEvent::Nothing,
            FileJob::Header => {
                self.file_job = FileJob::HeaderSync;
                JournalEvent::Nothing
            }
            FileJob::HeaderSync => {
                let (first, _) = self.config.manifest.segments;
                self.file_job = FileJob::Manifest(Manifest {
                    segments: (first, self.next_segment()),
                    ..self.config.manifest
                });
                JournalEvent::Nothing
            }
            FileJob::Manifest(manifest) => self.take_over(manifest),
        }
    }

    /// Switches to a manifest that has become durable.
    fn take_over(&mut self, manifest: Manifest) -> JournalEvent {
        let old = std::mem::replace(&mut self.config.manifest, manifest);
        if manifest.segments.1 != old.segments.1 {
            let last = manifest.segments.1;
            self.note_closed_segment(self.writer.synced() - self.writer.segment_start());
            self.writer.begin_segment(last);
            let start = self.writer.segment_start();
            self.retention.index.note_segment(last, start);
            let was_open = std::mem::replace(&mut self.is_open, true);
            return if was_open {
                JournalEvent::Nothing
            } else {
                JournalEvent::Opened
            };
        }
        if let Some(snapshot) = self.snapshot.take() {
            // A complete snapshot cannot give way.
            self.expendable = Expendable::default();
            (self.base_bytes, self.saved_bytes) = (snapshot.len_bytes(), snapshot.saved_bytes);
        }
        self.backoff = Backoff::default();
        self.supersede_segments(old.segments.0);
        if let Some(old) = old.snapshot {
            self.remove_unless_pinned(self.config.files.snapshot(manifest.shard, old.number));
        }
        // The archive watches the age of superseded segments. If a file goes, the end of that operation wakes it.
        if let Some(archive) = self.archive.as_ref().filter(|_| self.unneeded.is_empty()) {
            archive.wake();
        }
        JournalEvent::SnapshotAdopted
    }

    fn handle_snapshot_done(&mut self, result: DiskResult, now: Instant) -> JournalEvent {
        match (result, &mut self.snapshot) {
            (Ok(_), Some(snapshot)) => {
                snapshot.handle_done();
                JournalEvent::Nothing
            }
            (Err(fault), Some(_)) => {
                self.backoff.note_failure(now);
                self.abandon_snapshot();
                self.is_abandoned_busy = false;
                JournalEvent::SnapshotFailed(fault)
            }
            (_, None) => {
                self.is_abandoned_busy = false;
                JournalEvent::Nothing
            }
        }
    }
}
