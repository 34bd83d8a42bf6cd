//! A member's operations on files, which run one at a time.

use super::Member;
use crate::Identity;
use kevy_log::{DiskOperation, DiskResult, DiskTask};
use kevy_proto::time::Instant;

impl Member {
    /// The next operation on a file. One runs at a time.
    pub fn poll_disk(&mut self, now: Instant) -> Option<DiskOperation> {
        if self.is_disk_busy() {
            return None;
        }
        let identity = self.cx.identity.as_mut();
        identity
            .and_then(|of| of.poll_disk(DiskTask::Scopes, now))
            .or_else(|| self.cx.storage.poll(now))
            .or_else(|| self.writers.poll_disk(&self.cx, now))
    }

    /// It has ended.
    pub fn handle_disk(&mut self, result: &DiskResult, now: Instant) {
        self.set_now(now);
        if let Some(identity) = self.cx.identity.as_mut().filter(|of| of.is_busy()) {
            identity.handle_disk(result, now);
            self.cx.apply_quorum();
        } else if self.writers.is_busy() {
            self.writers.handle_disk(&mut self.cx, result, now);
        } else if let Some(version) = self.cx.storage.handle_done(result, now) {
            self.cx.ownership.handle_persisted(version, now);
        }
    }

    pub(super) fn disk_deadline(&self) -> Option<Instant> {
        self.cx.storage.deadline().filter(|_| !self.is_disk_busy())
    }

    fn is_disk_busy(&self) -> bool {
        self.cx.storage.is_busy()
            || self.writers.is_busy()
            || self.cx.identity.as_ref().is_some_and(Identity::is_busy)
    }
}
