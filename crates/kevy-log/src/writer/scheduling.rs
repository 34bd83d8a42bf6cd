//! Decides when the log is written and synced, under each policy.

use super::{EARLY_SYNC_BYTES, JOINED_BYTES, LogWriter, SYNC_INTERVAL, SyncPolicy};
use kevy_proto::time::Instant;
use std::time::Duration;

const FREQUENT_SYNC_INTERVAL: Duration = Duration::from_millis(20);

impl LogWriter {
    /// Whether a write should wait. Under `always` it gains nothing until a sync can follow, so entries accumulate meanwhile.
    /// Entries whose sync was requested are written at once, since reads on a follower wait only for that.
    pub(super) fn awaits_next_sync(&self) -> bool {
        self.policy == SyncPolicy::Always
            && (self.syncing.is_some() || self.is_gathering())
            && self.written >= self.sync_up_to
            && self.end() - self.written < JOINED_BYTES
    }

    /// Whether new entries wait for more. Nothing that is written or was requested waits with them.
    fn is_gathering(&self) -> bool {
        let is_closing_segment = self.is_rolling() || self.is_switching();
        self.gathers_until.is_some() && self.written == self.synced && !is_closing_segment
    }

    /// Lets entries accumulate until `until`, or until [`LogWriter::end_gathering`].
    pub(crate) fn gather_until(&mut self, until: Instant) {
        self.gathers_until = Some(until);
    }

    pub(crate) fn end_gathering(&mut self) {
        (self.gathers_until, self.sync_after) = (None, Instant::default());
    }

    pub(super) fn sync_is_due(&self, now: Instant) -> bool {
        self.synced < self.sync_up_to
            || match self.policy {
                SyncPolicy::Always => now >= self.sync_after,
                SyncPolicy::EverySecond | SyncPolicy::Frequently => {
                    now >= self.next_periodic_sync()
                }
                SyncPolicy::Never => self.holds_too_much(),
            }
    }

    fn holds_too_much(&self) -> bool {
        self.written() - self.synced >= EARLY_SYNC_BYTES
    }

    fn next_periodic_sync(&self) -> Instant {
        if self.holds_too_much() {
            self.last_sync
        } else if self.policy == SyncPolicy::Frequently {
            self.last_sync + FREQUENT_SYNC_INTERVAL
        } else {
            self.last_sync + SYNC_INTERVAL
        }
    }

    /// The latest time at which to call [`LogWriter::poll_operation`] again, if work is pending.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        if let Some(retry_at) = self.retry_at {
            return Some(retry_at);
        }
        if self.awaits_truncation() {
            return self.syncing.is_none().then_some(self.last_sync);
        }
        let waits = self.written() > self.synced && self.syncing.is_none();
        let sync = match self.policy {
            _ if self.switch.is_some() => (self.end_of_switching_sync())
                .filter(|_| self.syncing.is_none())
                .map(|_| self.last_sync),
            SyncPolicy::EverySecond | SyncPolicy::Frequently if waits => {
                Some(self.next_periodic_sync())
            }
            SyncPolicy::Always if waits => Some(self.sync_after),
            SyncPolicy::Never if waits && self.holds_too_much() => Some(self.last_sync),
            SyncPolicy::EverySecond
            | SyncPolicy::Frequently
            | SyncPolicy::Always
            | SyncPolicy::Never => None,
        };
        let may_write =
            self.writing.is_none() && self.roll_at.is_none() && !self.awaits_next_sync();
        let write = self.collecting_since.filter(|_| may_write);
        let gathered = self.gathers_until.filter(|_| self.end() > self.written);
        Instant::earliest(&[sync, write, gathered])
    }
}
