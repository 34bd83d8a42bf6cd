//! Numbers the requests for log flushes, and for barriers, which wait for running commands. One round of each kind is under way at a time,
//! and completes all requests that were made before it began.

use crate::{Action, Durability};

#[derive(Debug, Default)]
struct Rounds {
    wanted: u64,
    asked: u64,
    done: u64,
}

impl Rounds {
    fn poll(&mut self) -> Option<u64> {
        (self.asked == self.done && self.wanted > self.asked).then(|| {
            self.asked = self.wanted;
            self.asked
        })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Barriers(Rounds);

impl Barriers {
    /// Requests a barrier, which passes once all commands admitted before the last routing change have finished. Returns its number.
    pub(crate) fn request(&mut self) -> u64 {
        self.0.wanted += 1;
        self.0.wanted
    }

    pub(crate) fn has_passed(&self, number: u64) -> bool {
        number <= self.0.done
    }

    pub(crate) fn poll(&mut self) -> Option<Action> {
        self.0.poll().map(Action::Barrier)
    }

    pub(crate) fn handle_done(&mut self, number: u64) {
        self.0.done = number;
    }
}

/// The durability levels, weakest first. A flush at one level also completes the requests at weaker levels.
const KINDS: [Durability; 3] = [
    Durability::Acknowledged,
    Durability::Synced,
    Durability::Forced,
];

#[derive(Debug, Default)]
pub(crate) struct Flushes {
    changes: u64,
    rounds: [Rounds; KINDS.len()],
}

impl Flushes {
    /// Requests a flush of everything committed so far at level `kind`. Returns a number for [`Flushes::is_done`].
    pub(crate) fn request(&mut self, kind: Durability) -> u64 {
        self.changes += 1;
        self.rounds[kind as usize].wanted = self.changes;
        self.changes
    }

    pub(crate) fn is_done(&self, kind: Durability, number: u64) -> bool {
        let stronger = &self.rounds[kind as usize..];
        stronger.iter().any(|rounds| number <= rounds.done)
    }

    pub(crate) fn poll(&mut self) -> Option<Action> {
        let mut kinds = KINDS.into_iter().zip(&mut self.rounds);
        kinds.find_map(|(kind, rounds)| Some(Action::Flush(kind, rounds.poll()?)))
    }

    pub(crate) fn handle_done(&mut self, kind: Durability, number: u64) {
        self.rounds[kind as usize].done = number;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_flush_completes_only_the_flush_requests_made_before_it_began() {
        let mut flushes = Flushes::default();
        let first = flushes.request(Durability::Forced);
        assert_eq!(
            flushes.poll(),
            Some(Action::Flush(Durability::Forced, first))
        );
        let second = flushes.request(Durability::Forced);
        assert_eq!(flushes.poll(), None);
        flushes.handle_done(Durability::Forced, first);
        assert!(flushes.is_done(Durability::Acknowledged, first));
        assert!(!flushes.is_done(Durability::Forced, second));
        assert_eq!(
            flushes.poll(),
            Some(Action::Flush(Durability::Forced, second))
        );
    }
}
