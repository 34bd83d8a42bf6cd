//! The send times of a member's recent heartbeat rounds.
//!
//! A lease is measured from the time that an acknowledged heartbeat was sent, never from the arrival of the acknowledgement.

use crate::time::Instant;
use alloc::collections::VecDeque;

/// The numbers and send times of the most recent heartbeat rounds.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Rounds {
    /// The number of the newest round.
    last: u64,
    /// When each round was sent, the newest last.
    sent: VecDeque<Instant>,
    /// How many rounds are remembered.
    limit: usize,
}

impl Rounds {
    /// Creates an empty record. `before` is the number before the first round, and should differ from those of earlier
    /// runs. `limit` is how many rounds are remembered, at least 1.
    pub fn new(before: u64, limit: usize) -> Self {
        Self {
            last: before,
            sent: VecDeque::new(),
            limit,
        }
    }

    /// Records that a new round is sent at `now`.
    pub(crate) fn begin(&mut self, now: Instant) {
        if self.sent.len() == self.limit {
            self.sent.pop_front();
        }
        self.sent.push_back(now);
        self.last = self.last.wrapping_add(1);
    }

    /// The number of the newest round.
    pub fn last(&self) -> u64 {
        self.last
    }

    /// When a round was sent, if this run sent it and it is remembered.
    pub fn sent_at(&self, round: u64) -> Option<Instant> {
        let back = usize::try_from(self.last.wrapping_sub(round)).ok()?;
        let at = self.sent.len().checked_sub(back.checked_add(1)?)?;
        self.sent.get(at).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_most_recent_heartbeat_rounds_are_remembered() {
        let mut rounds = Rounds::new(u64::MAX - 1, 3);
        assert_eq!(rounds.sent_at(u64::MAX - 1), None);
        for nanos in 10..15 {
            rounds.begin(Instant::from_nanos(nanos));
        }
        assert_eq!(rounds.last(), 3);
        let of = |round| rounds.sent_at(round).map(|at| at.nanos);
        assert_eq!([of(3), of(2), of(1)], [Some(14), Some(13), Some(12)]);
        assert_eq!([of(0), of(u64::MAX), of(4), of(77)], [None; 4]);
    }

    #[test]
    fn send_times_are_kept_for_the_last_128_heartbeats_even_when_the_counter_wraps() {
        let mut rounds = Rounds::new(u64::MAX - 1, 128);
        for nanos in 0..130 {
            rounds.begin(Instant::from_nanos(nanos));
        }
        assert_eq!(rounds.last(), 128);
        let of = |round| rounds.sent_at(round).map(|at| at.nanos);
        assert_eq!([of(128), of(1)], [Some(129), Some(2)]);
        assert_eq!([of(0), of(129), of(u64::MAX)], [None; 3]);
    }
}
