//! Rate-limits sends to replicas while no client waits for them, so that writes are batched. Each send costs every replica a log write
//! and an acknowledgement.

use crate::time::Instant;
use core::time::Duration;

/// The time between two sends under steady load.
pub const SEND_INTERVAL: Duration = Duration::from_millis(5);

/// How far a replication backlog may exceed its limit during a full sync, in addition to the bytes that the sync has sent. It applies to
/// all shards together, or to one scope.
pub const SYNC_RESERVE_BYTES: usize = 256 << 20;

/// This many sends may follow each other at once after a quiet time.
const BURST: u32 = 8;

/// A token bucket.
#[derive(Clone, Copy, Debug, Default)]
pub struct Pacer {
    full_at: Instant,
    ready_at: Instant,
}

impl Pacer {
    /// Takes a token for a send. Call this also for urgent sends that did not wait for [`Pacer::ready_at`].
    pub fn note_send(&mut self, now: Instant) {
        let owed = (self.full_at.saturating_since(now) + SEND_INTERVAL).min(SEND_INTERVAL * BURST);
        self.full_at = now + owed;
        self.ready_at = now + owed.saturating_sub(SEND_INTERVAL * (BURST - 1));
    }

    /// When the next send may go.
    pub fn ready_at(&self) -> Instant {
        self.ready_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_of_sends_is_not_delayed_and_later_sends_wait_at_most_one_interval() {
        let (mut pacer, mut now) = (Pacer::default(), Instant::default());
        for _ in 0..2 {
            for sent in 1..100 {
                pacer.note_send(now);
                assert_eq!(
                    pacer.ready_at(),
                    now + SEND_INTERVAL * u32::from(sent >= BURST)
                );
            }
            now = now + SEND_INTERVAL * BURST;
        }
    }
}
