//! How long to wait before trying again.

use kevy_proto::rng::Rng;
use std::time::Duration;

/// Exponential backoff with jitter, so that the replicas of a restarted primary do not all
/// reconnect at once.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    attempts: u32,
    rng: Rng,
}

impl Backoff {
    /// The first wait is about `min`.
    pub fn new(min: Duration, max: Duration, rng: Rng) -> Self {
        Self {
            min,
            max: max.max(min),
            attempts: 0,
            rng,
        }
    }

    /// The next delay: a random time between half of the current backoff and all of it.
    #[expect(clippy::should_implement_trait, reason = "there is no last wait")]
    pub fn next(&mut self) -> Duration {
        let doubled = self.min.saturating_mul(1 << self.attempts.min(20));
        self.attempts += 1;
        let full = doubled.min(self.max);
        let half = full / 2;
        let chance = self.rng.below(half.as_nanos() as u64 + 1);
        half + Duration::from_nanos(chance)
    }

    /// Returns to the shortest delay, after a successful attempt.
    pub fn reset(&mut self) {
        self.attempts = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delays_double_up_to_the_maximum_and_can_be_reset() {
        let (min, max) = (Duration::from_millis(100), Duration::from_secs(5));
        let mut backoff = Backoff::new(min, max, Rng::from_seed(1));
        for attempt in 0..40_u32 {
            let due = max.min(min * (1 << attempt.min(10)));
            let wait = backoff.next();
            assert!(due / 2 <= wait && wait <= due, "{attempt}: {wait:?}");
        }
        backoff.reset();
        assert!(backoff.next() <= min);
    }
}
