//! When a snapshot is due, and how long to wait after a failed one. Each attempt begins a segment and fills the disk again.

use super::Journal;
use kevy_proto::time::Instant;
use std::time::Duration;

/// Replaying a `DERIVE` entry recomputes a key from other keys, which takes time. So for the automatic rewrite, this many bytes of those
/// source keys count as one byte of log growth.
const DERIVED_BYTES_PER_LOG_BYTE: u64 = 8;

/// The first and the longest retry delay for an automatic snapshot. The first matches Redis's delay after a failed `BGSAVE`.
const AUTOMATIC: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(10));
/// The first and the longest retry delay for the snapshot of a full sync, without which a replica
/// cannot serve.
const FULL_SYNC: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(16));
/// A snapshot is due when the log has this many more segments than its size explains, because every startup adds a segment.
const MOST_SHORT_SEGMENTS: u64 = 32;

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
    /// Whether a rewrite is due: the log has grown to `percentage` of its snapshot's size, and to this shard's share of `min_bytes`. Never
    /// if `percentage` is 0.
    pub fn needs_rewrite(&self, percentage: u64, min_bytes: u64) -> bool {
        let (log_bytes, base_bytes) = self.sizes();
        let is_fragmented = self.segments() > log_bytes / self.segment_bytes + MOST_SHORT_SEGMENTS;
        let log_bytes = log_bytes + self.derived_bytes / DERIVED_BYTES_PER_LOG_BYTE;
        let has_grown = log_bytes >= min_bytes / u64::from(self.config.manifest.shards.max(1))
            && log_bytes.saturating_mul(100)
                >= (base_bytes + self.saved_bytes).saturating_mul(percentage);
        percentage > 0 && (has_grown || is_fragmented)
    }

    /// Brings the next log rewrite closer, because commands that read `bytes` of source keys were logged instead of their results
    /// (`DERIVE`). Such entries are short but slow to replay, so the log's size alone would not bound the recovery time.
    pub fn count_derived_bytes(&mut self, bytes: u64) {
        self.derived_bytes += bytes;
    }

    /// Whether the backoff after a failed snapshot has elapsed for automatic snapshots.
    pub fn allows_automatic_snapshot(&self, now: Instant) -> bool {
        self.backoff.is_over(AUTOMATIC, now)
    }

    /// Whether the backoff after a failed snapshot has elapsed for the snapshot of a full sync.
    pub fn allows_full_sync_snapshot(&self, now: Instant) -> bool {
        self.backoff.is_over(FULL_SYNC, now)
    }
}
