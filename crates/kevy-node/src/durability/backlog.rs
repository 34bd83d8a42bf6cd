//! The log as the replication backlog.

use super::Durability;
use super::log::Log;
use super::shared_log::LogGuard;
use crate::base::Env;
use kevy_log::{DiskFault, Journal};
use kevy_proto::domain::Note;
use kevy_proto::replication::Position;

impl Log {
    pub(crate) fn journal(&self) -> &Journal {
        &self.journal
    }

    /// Logs the current replication position.
    pub(crate) fn append_position(&mut self, env: &Env, position: &Position) {
        self.journal
            .append_position(env.now().monotonic, Self::time_of_frame(env), position);
    }

    pub(crate) fn append_note(&mut self, env: &Env, note: &Note) {
        self.journal
            .append_note(env.now().monotonic, Self::time_of_frame(env), note);
    }

    /// Forgets the replication positions of all scopes after the keys were replaced, so that the next snapshot does not record them.
    pub(crate) fn forget_copies(&mut self) {
        self.journal.forget_copies();
    }

    /// The offset of the last entry, if a backlog is kept.
    pub(super) fn backlog_offset(&self) -> Option<u64> {
        Some(self.journal.stream_position()?.offset)
    }

    /// The number of logged entries that have not been passed to replication yet.
    pub(crate) fn unstreamed_entries(&self) -> u64 {
        self.appended.len() as u64
    }

    /// Drops the oldest entries until the backlog fits `limit_bytes`. `reserve` is `(offset, bytes)`: to keep the entries from that
    /// offset on, the backlog may exceed its limit by that many bytes.
    pub(crate) fn trim_backlog(&mut self, limit_bytes: u64, reserve: Option<(u64, u64)>) {
        self.journal.trim_backlog(limit_bytes, reserve);
    }

    pub(crate) fn forget_backlog_before(&mut self, position: u64) {
        self.journal.forget_backlog_before(position);
    }

    pub(crate) fn expire_backlog(&mut self) {
        self.journal.expire_backlog();
    }

    /// Trims the backlog of a standalone server, and drops it once no replica of the previous run could resume from it.
    /// The cron calls this.
    pub(crate) fn trim_unstreamed_backlog(&mut self, env: &Env) {
        if self.is_streamed || !self.is_serving {
            return;
        }
        self.trim_backlog(env.settings().replication.replication_buffer_size, None);
        self.drop_outrun_backlog();
    }

    /// Keeps no superseded segments once no replica of the previous run could resume from them. The offsets are still counted, so
    /// that such a replica can tell that this server has all its writes.
    pub(crate) fn drop_outrun_backlog(&mut self) {
        if let Some(snapshot) = self.journal.config().manifest.snapshot
            && self.has_outrun_earlier_replicas()
        {
            self.journal.forget_backlog_before(snapshot.position);
        }
    }

    /// Whether the backlog has lost the first entry that this node wrote as primary, so that earlier replicas cannot resume.
    fn has_outrun_earlier_replicas(&self) -> bool {
        let Some(position) = self.journal.stream_position() else {
            return false;
        };
        position.history.tip().is_some_and(|own| {
            position.offset > own.start
                && self
                    .journal
                    .backlog()
                    .is_none_or(|range| range.first > own.start + 1)
        })
    }
}

impl Durability {
    /// Locks the log if a backlog read may begin. It cannot overlap with another one, the background file check or `DEBUG RELOAD`.
    pub(crate) fn log_for_backlog(&self) -> Option<LogGuard<'_>> {
        let is_free = !self.is_reading_backlog && !self.is_scrubbing();
        is_free.then(|| self.own_log().filter(|log| !log.is_reloading()))?
    }

    /// Whether no operation with `DiskTask::Load` is running. Unlike a backlog read, the spool of a full sync must not wait for a whole
    /// `DEBUG RELOAD`, because that waits for the full sync.
    pub(crate) fn may_spool_now(&self) -> bool {
        !(self.is_reading_backlog || self.is_scrubbing() || self.is_starting())
            && (self.own_log()).is_none_or(|log| !log.is_reading_for_reload())
    }

    /// Records that an operation has begun on the backlog, on the spool of a full sync, or for the change feed.
    pub(crate) fn begin_backlog_read(&mut self) {
        self.is_reading_backlog = true;
    }

    /// Handles a completed disk read. Returns whether it was a read of the backlog.
    pub(crate) fn end_backlog_read(&mut self) -> bool {
        std::mem::take(&mut self.is_reading_backlog)
    }

    /// Deletes old segments that recovery no longer needs, if `fault` shows that a write to some other file found the disk full.
    pub(crate) fn make_room(&self, fault: &DiskFault) {
        if let Some(mut log) = self.own_log() {
            log.journal.make_room(fault);
        }
    }
}
