//! Slows writes down while eviction or compaction cannot keep up with them.
//!
//! Eviction catches up within milliseconds, so all writes wait for it. Compaction may need a whole pass over the keys, so each client may
//! go on writing at a low rate meanwhile. Then only the clients that write much are delayed.

use crate::clients::Session;
use kevy_proto::time::Instant;
use std::time::Duration;

/// How long all writes wait when eviction is behind.
const EVICTION_PAUSE: Duration = Duration::from_millis(1);
/// While compaction is behind, each client may write 250 KB/s.
const NANOS_PER_BYTE: u64 = 4000;
/// The clients of a shard together may write this many times as much.
const SHARD_RATE_FACTOR: u32 = 8;
/// A client that stays within its rate divided by this number need not wait for the others.
const LIGHT_RATE_PART: u32 = 32;
/// The shard's rate can be used this far in advance, since waiting writes are retried only at intervals.
const SHARD_BURST: Duration = Duration::from_millis(4);
/// A write counts with this many bytes more than its arguments have, as its key does in memory.
const WRITE_OVERHEAD_BYTES: u64 = 64;
const NEVER: Instant = Instant::from_nanos(u64::MAX);

/// A shard's limits on writes.
#[derive(Debug, Default)]
pub(crate) struct Pacing {
    /// The end of all limits. With this field, the check that every request needs is a single comparison.
    until: Instant,
    paused_until: Instant,
    limited_since: Option<Instant>,
    /// The time up to which the clients have used up the shard's rate.
    spent_until: Instant,
}

impl Pacing {
    /// Whether writes may have to wait.
    #[inline]
    pub(super) fn is_active(&self, now: Instant) -> bool {
        now < self.until
    }

    /// Whether all writes have to wait.
    pub(super) fn is_paused(&self, now: Instant) -> bool {
        now < self.paused_until
    }

    /// Makes all writes wait briefly.
    pub(super) fn pause(&mut self, now: Instant) {
        self.paused_until = now + EVICTION_PAUSE;
        self.until = self.until.max(self.paused_until);
    }

    /// Begins, continues or ends the limit on the rate of each client.
    pub(crate) fn set_rate_limited(&mut self, is_limited: bool, now: Instant) {
        (self.limited_since, self.until) = if is_limited {
            (self.limited_since.or(Some(now)), NEVER)
        } else {
            self.spent_until = now;
            (None, self.paused_until)
        };
    }

    /// Whether the session's next request, a write of this size, may run now.
    pub(super) fn admit(&mut self, session: &mut Session, bytes: usize, now: Instant) -> bool {
        if self.is_paused(now) {
            return false;
        }
        // A request may have to wait for something else after it was admitted, and is then not charged again.
        let (request, (spent_until, charged)) =
            (Some(session.client.requests), session.spent_write_rate);
        let Some(since) = self.limited_since.filter(|_| charged != request) else {
            return true;
        };
        let cost = Duration::from_nanos((bytes as u64 + WRITE_OVERHEAD_BYTES) * NANOS_PER_BYTE);
        // A client saves nothing up from before the limit began, so that its first large write waits too.
        let from = since.max(spent_until);
        let charged_until = if from + cost <= now && self.spent_until <= now + SHARD_BURST {
            self.spent_until = self.spent_until.max(now) + cost / SHARD_RATE_FACTOR;
            from + cost
        } else {
            from + cost.saturating_mul(LIGHT_RATE_PART)
        };
        if charged_until <= now {
            session.spent_write_rate = (charged_until, request);
        }
        charged_until <= now
    }
}
