//! The entries that a journal logs at startup and at shutdown.

use super::{FileJob, Journal, JournalConfig};
use crate::{Loader, SyncPolicy};
use bytes::BytesMut;
use kevy_proto::log::push_earlier_runs_settled;
use kevy_proto::time::Instant;

/// The maximum number of new segments that a shutdown starts while entries keep arriving.
const CLOSING_ROLLS: u8 = 3;

/// Appends the entries that mark a clean shutdown.
pub(crate) fn push_closing(out: &mut BytesMut) {
    // The entry is written twice, to distinguish a clean shutdown from a start, which writes it once.
    push_earlier_runs_settled(out);
    push_earlier_runs_settled(out);
}

impl Journal {
    /// Continues the log that `loader` has loaded.
    pub fn resume(
        config: JournalConfig,
        policy: SyncPolicy,
        loader: &Loader,
        now: Instant,
    ) -> Self {
        let mut journal =
            Self::starting_at(config, policy, loader.end(), loader.snapshot_bytes(), now);
        journal.retention.index = loader.backlog_index();
        journal.unsaved.first = loader.first_write;
        journal.saved_bytes = loader.saved_bytes;
        journal.notes.copies = loader.copies().cloned();
        let snapshot = journal.config.manifest.segments.0;
        journal.retention.file = journal.has_superseded().then_some(snapshot);
        journal
    }

    /// Logs that crash recovery is final. Call it once the first segment of this run, with any rollbacks, is durable.
    pub fn settle_earlier_runs(&mut self, now: Instant, timestamp: u64) {
        self.append(now, timestamp, push_earlier_runs_settled);
        self.has_settled_earlier_runs = true;
        self.confirming.skip_to(self.writer.end());
    }

    /// Takes the next step of a clean shutdown; returns whether it is complete.
    ///
    /// The log ends with an empty segment. Only the last segment can be torn, so any change to the data is then detected as damage. In
    /// case the disk has no room for that segment, a final frame first records that all earlier frames are durable.
    pub fn close(&mut self, now: Instant, timestamp: u64) -> bool {
        if self.synced() != self.end() {
            self.request_sync();
            return false;
        }
        if !std::mem::replace(&mut self.is_closed, true) {
            self.append(now, timestamp, push_closing);
            self.request_sync();
            return false;
        }
        if self.file_job != FileJob::None {
            let has_failed = self.file_job_retry_at.is_some() || self.writer.is_failing();
            return has_failed && !self.is_file_job_busy;
        }
        if self.end() == self.writer.segment_start() || self.closing_rolls == CLOSING_ROLLS {
            return true;
        }
        self.closing_rolls += 1;
        self.roll();
        false
    }

    /// Whether [`Journal::close`] has appended the last frame.
    pub fn is_closed(&self) -> bool {
        self.is_closed
    }
}
