//! Adapts how long a shard polls before it sleeps, by how often polling has found work.
//!
//! Sleeping and being woken costs tens of microseconds, more than most requests. If the next event comes sooner than
//! that, polling for it is quicker and even cheaper; if not, polling burns a core for nothing, or takes it from somebody
//! who has work. So a shard polls for a while only as long as it keeps finding something:
//!
//! * after a short sleep, polling would have found the event, so the budget grows;
//! * after a long sleep it would not have, so the budget shrinks;
//! * many unsuccessful polls in a row disable polling, with exponential backoff.
//!
//! An idle server therefore does not poll at all. Nor does a shard on a contended core: see [`contention`](super::contention).

use std::time::Duration;

/// Longest time that is spent polling before a sleep.
pub(crate) const LONGEST_SPIN: Duration = Duration::from_micros(60);
/// A sleep shorter than this could probably have been avoided by polling. About half of it is the overhead of sleeping.
const SHORT_SLEEP: Duration = Duration::from_micros(150);
/// The initial polling budget. A budget that falls below it is set to zero.
const SHORTEST_SPIN: Duration = Duration::from_micros(8);
/// That many fruitless polls in a row switch polling off.
const FAILURES_ALLOWED: u32 = 8;
/// The initial and maximum backoff after fruitless busy-polling: how many times the shard sleeps at once before it tries polling again.
const WAITS_OFF: (u32, u32) = (16, 4096);
/// The adaptive polling budget for one kind of wait.
#[derive(Debug)]
pub(crate) struct Spin {
    allowed: bool,
    budget: Duration,
    failures_in_a_row: u32,
    waits_off: u32,
    next_waits_off: u32,
}

impl Spin {
    /// Starts with a budget of zero. If `allowed` is false, as with fewer cores than shards, the shard never polls.
    pub(crate) fn new(allowed: bool) -> Self {
        Self {
            allowed,
            budget: Duration::ZERO,
            failures_in_a_row: 0,
            waits_off: 0,
            next_waits_off: WAITS_OFF.0,
        }
    }

    /// How long to poll in the wait that begins now; zero: not at all.
    pub(crate) fn begin(&mut self) -> Duration {
        if !self.allowed {
            return Duration::ZERO;
        }
        if self.waits_off > 0 {
            self.waits_off -= 1;
            return Duration::ZERO;
        }
        self.budget
    }

    /// Records that polling found work.
    pub(crate) fn found(&mut self) {
        self.failures_in_a_row = 0;
        self.next_waits_off = WAITS_OFF.0;
    }

    /// Records a wait that polled for `spun` without success, then slept, and took `waited` in total.
    pub(crate) fn slept(&mut self, spun: Duration, waited: Duration) {
        if waited.saturating_sub(spun) > SHORT_SLEEP {
            self.budget /= 2;
            if self.budget < SHORTEST_SPIN {
                self.budget = Duration::ZERO;
            }
        } else {
            self.budget = (self.budget * 2).clamp(SHORTEST_SPIN, LONGEST_SPIN);
        }
        if !spun.is_zero() {
            self.count_failure();
        }
    }

    fn count_failure(&mut self) {
        self.failures_in_a_row += 1;
        if self.failures_in_a_row >= FAILURES_ALLOWED {
            self.failures_in_a_row = 0;
            self.waits_off = self.next_waits_off;
            self.next_waits_off = (self.next_waits_off * 2).min(WAITS_OFF.1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOON: Duration = Duration::from_micros(50);
    const LATE: Duration = Duration::from_millis(100);

    fn taught() -> Spin {
        let mut spin = Spin::new(true);
        (0..4).for_each(|_| spin.slept(Duration::ZERO, SOON));
        assert_eq!(spin.begin(), LONGEST_SPIN);
        spin
    }

    #[test]
    fn an_idle_shard_stops_busy_polling() {
        let mut spin = taught();
        for _ in 0..4 {
            let polled_for = spin.begin();
            spin.slept(polled_for, polled_for + LATE);
        }
        assert_eq!(spin.begin(), Duration::ZERO);
    }

    #[test]
    fn busy_polling_continues_while_it_finds_work() {
        let mut spin = taught();
        (0..1000).for_each(|_| spin.found());
        assert_eq!(spin.begin(), LONGEST_SPIN);
    }

    #[test]
    fn busy_polling_backs_off_while_it_finds_no_work() {
        let mut spin = taught();
        let mut polled = 0;
        for _ in 0..10_000 {
            // Work always arrives just after polling stops, so each sleep is short.
            let polled_for = spin.begin();
            polled += u32::from(!polled_for.is_zero());
            spin.slept(polled_for, polled_for + SOON);
        }
        assert!(polled < 100, "polled {polled} times");
    }

    #[test]
    fn busy_polling_is_disabled_with_too_few_cores() {
        let mut spin = Spin::new(false);
        (0..4).for_each(|_| spin.slept(Duration::ZERO, SOON));
        assert_eq!(spin.begin(), Duration::ZERO);
    }
}
