//! A replica's lag in time, from its acknowledgements.

use kevy_proto::time::Instant;

/// When a replica last had every entry that there was.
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
        // Under load a replica is always a little behind. So the current end is marked, and the
        // replica counts as current at this time once it reaches the mark.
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
