//! How long to wait after a failed snapshot. Each attempt begins a segment and fills the disk again.

use super::Journal;
use kevy_proto::time::Instant;
use std::time::Duration;

/// The first and the longest delay of an automatic snapshot. The first is Redis's delay after a failed `BGSAVE`.
const AUTOMATIC: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(10));
/// The same for the snapshot of a full sync, without which a replica cannot serve.
const FULL_SYNC: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(16));

/// Consecutive failed snapshots.
#[derive(Debug, Default)]
pub(super) struct Backoff {
    failures: u32,
    last_failure: Instant,
}

impl Backoff {
    pub(super) fn note_failure(&mut self, now: Instant) {
        self.failures = self.failures.saturating_add(1);
        self.last_failure = now;
    }

    fn is_over(&self, (first, longest): (Duration, Duration), now: Instant) -> bool {
        self.failures.checked_sub(1).is_none_or(|doublings| {
            let delay = first.saturating_mul(2_u32.saturating_pow(doublings));
            now >= self.last_failure + delay.min(longest)
        })
    }
}

impl Journal {
    /// Whether the last failed snapshot was long enough ago to take one that no client asked for.
    pub fn allows_automatic_snapshot(&self, now: Instant) -> bool {
        self.backoff.is_over(AUTOMATIC, now)
    }

    /// Whether the last failed snapshot was long enough ago to write that of a full sync.
    #[doc(hidden)]
    pub fn allows_full_sync_snapshot(&self, now: Instant) -> bool {
        self.backoff.is_over(FULL_SYNC, now)
    }
}
