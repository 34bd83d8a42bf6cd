//! Clocks and dice of a simulated node: simulated time, possibly at a slightly wrong rate, and numbers from the seed.

use kevy_node::host::Entropy;
use kevy_proto::rng::Rng;
use kevy_proto::time::{Instant, Now, UnixMillis};
use std::time::Duration;

/// What the wall clock says when a simulation starts: 2030-01-01 00:00 UTC, so that no date of today matters.
pub(crate) const UNIX_START_MILLIS: i64 = 1_893_456_000_000;

/// What the monotonic clock says when a simulation starts: not 0, so that code which takes 0 for "never" is found out.
const MONOTONIC_START: Duration = Duration::from_hours(1);

const MILLION: u64 = 1_000_000;

/// The clocks of one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NodeClock {
    drift_ppm: i64,
    unix_offset_millis: i64,
}

impl NodeClock {
    /// Clocks that run `drift_ppm` millionths too fast (negative: too slow), the wall clock `unix_offset_millis` off.
    pub(crate) fn new(drift_ppm: i64, unix_offset_millis: i64) -> Self {
        Self {
            drift_ppm,
            unix_offset_millis,
        }
    }

    /// What both clocks say at `elapsed` of true time.
    pub(crate) fn at(&self, elapsed: Duration) -> Now {
        let (millis, nanos) = (
            elapsed.as_millis() as u64,
            u64::from(elapsed.subsec_nanos()) % MILLION,
        );
        let seen_nanos = millis * self.rate_ppm() + nanos * self.rate_ppm() / MILLION;
        let unix = UNIX_START_MILLIS + self.unix_offset_millis + (seen_nanos / MILLION) as i64;
        Now {
            monotonic: Instant::from_nanos(MONOTONIC_START.as_nanos() as u64 + seen_nanos),
            unix: UnixMillis(unix),
        }
    }

    /// True time from `now` until the monotonic clock says `deadline`, rounded up to the millisecond that timers know.
    pub(crate) fn true_time_until(&self, deadline: Instant, now: Now) -> Duration {
        let seen_nanos = deadline.nanos.saturating_sub(now.monotonic.nanos);
        Duration::from_millis(seen_nanos.div_ceil(self.rate_ppm()))
    }

    /// Nanoseconds on these clocks in one true millisecond.
    fn rate_ppm(&self) -> u64 {
        MILLION.saturating_add_signed(self.drift_ppm)
    }
}

/// Dice that roll what the seed says.
#[derive(Clone, Debug)]
pub struct SeededEntropy(Rng);

impl SeededEntropy {
    /// Starts the sequence of `seed`.
    pub(crate) fn from_seed(seed: u64) -> Self {
        Self(Rng::from_seed(seed))
    }
}

impl Entropy for SeededEntropy {
    fn next_u64(&mut self) -> u64 {
        self.0.next_u64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_clock_gains() {
        let true_clock = NodeClock::new(0, 0);
        let fast = NodeClock::new(50_000, 7);
        let hour = Duration::from_secs(1000);
        let gained = fast.at(hour).monotonic - true_clock.at(hour).monotonic;
        assert_eq!(gained, Duration::from_secs(50));
        let ahead = fast.at(hour).unix.0 - true_clock.at(hour).unix.0;
        assert_eq!(ahead, 50_007);
    }

    #[test]
    fn waiting_reaches_the_deadline_at_any_drift() {
        for drift in [0, 200, -200, 50_000, -50_000] {
            let clock = NodeClock::new(drift, 0);
            let start = Duration::from_millis(5);
            let now = clock.at(start);
            for wait in [0, 1, 999_999, 1_000_000, 123_456_789] {
                let deadline = now.monotonic + Duration::from_nanos(wait);
                let slept = clock.true_time_until(deadline, now);
                assert!(clock.at(start + slept).monotonic >= deadline);
            }
        }
    }
}
