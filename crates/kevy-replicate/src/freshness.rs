//! A replica's lag in time, from its acknowledgements.

use kevy_proto::time::Instant;

/// Tracks when a replica was last fully up to date.
#[derive(Clone, Copy, Debug, Default)]
pub struct Freshness {
    at: Option<Instant>,
    /// An offset, and the time at which it was the newest. Acknowledging it advances `at`.
    mark: Option<(u64, Instant)>,
}

impl Freshness {
    /// The replica has acknowledged `acked`, and the stream ends at `last`.
    pub fn acknowledge(&mut self, acked: u64, last: u64, now: Instant) {
        if let Some((mark, at)) = self.mark.take_if(|(mark, _)| *mark <= acked) {
            debug_assert!(mark <= last, "a stream only grows");
            self.at = self.at.max(Some(at));
        }
        // Under load a replica always lags a little. So remember the current end and time: once the replica
        // acknowledges that offset, it counts as up to date as of that time.
        if acked >= last {
            self.at = Some(now);
        } else {
            self.mark.get_or_insert((last, now));
        }
    }

    /// When the replica last had every entry; `None` if it never did.
    pub fn at(&self) -> Option<Instant> {
        self.at
    }

    pub(crate) fn begin_full_sync(&mut self) {
        self.mark = None;
    }
}
