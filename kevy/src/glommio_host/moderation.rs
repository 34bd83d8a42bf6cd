//! Batches a shard's wake-ups, as interrupt moderation does for a network card.
//!
//! A shard that shares its core, typically with its own clients, preempts the other thread for every request, and the two context switches
//! cost more than the request. Under such load it pauses briefly, and then serves the accumulated requests together. A pause that collects
//! few requests only adds latency, so pauses then become rare.

use std::time::Duration;

/// How long a shard pauses to let requests accumulate, excluding the kernel's timer slack.
pub(crate) const PAUSE: Duration = Duration::from_micros(100);
/// A pause to batch requests counts as productive if at least this many connections become ready during it.
const WORTHWHILE_EVENTS: usize = 6;
/// How many pauses that batch too few requests are tolerated after a series of productive ones, before pausing backs off.
const MOST_CREDIT: u32 = 8;
/// The initial and maximum backoff after unproductive pauses: how many times the shard waits for I/O until it tries
/// pausing again. The backoff doubles with each unproductive try.
const WAITS_OFF: (u32, u32) = (32, 1024);

/// Decides whether a shard pauses to batch requests, by how many events recent pauses have gathered.
#[derive(Debug)]
pub(crate) struct Moderation {
    credit: u32,
    waits_off: u32,
    next_waits_off: u32,
}

impl Moderation {
    pub(crate) fn new() -> Self {
        Self {
            credit: 0,
            waits_off: WAITS_OFF.0,
            next_waits_off: WAITS_OFF.0,
        }
    }

    /// Whether to start this wait with a short pause that batches requests. Call it when other threads compete for the core.
    pub(crate) fn begin(&mut self) -> bool {
        self.waits_off = self.waits_off.saturating_sub(1);
        self.waits_off == 0
    }

    /// Returns true, and counts down the backoff, if the next wait for I/O would skip the pause that batches requests. Otherwise changes
    /// nothing.
    pub(crate) fn skips_pause(&mut self) -> bool {
        self.waits_off > 1 && !self.begin()
    }

    /// Records the number of events that accumulated during a pause.
    pub(crate) fn gathered(&mut self, events: usize) {
        if events >= WORTHWHILE_EVENTS {
            self.credit = (self.credit + 2).min(MOST_CREDIT);
            self.next_waits_off = WAITS_OFF.0;
        } else if self.credit > 0 {
            self.credit -= 1;
        } else {
            self.waits_off = self.next_waits_off;
            self.next_waits_off = (self.next_waits_off * 2).min(WAITS_OFF.1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses(moderation: &mut Moderation, events: usize) -> usize {
        let mut count = 0;
        for _ in 0..100_000 {
            if moderation.begin() {
                moderation.gathered(events);
                count += 1;
            }
        }
        count
    }

    #[test]
    fn the_event_loop_pauses_to_batch_requests_with_many_active_clients_and_rarely_with_few() {
        let mut moderation = Moderation::new();
        assert!(pauses(&mut moderation, 10) > 99_900);
        assert!(pauses(&mut moderation, 2) < 120);
        assert!(pauses(&mut moderation, 10) > 98_900);
    }
}
