//! Detects a full, failing, hung or very slow disk, while ignoring single errors and brief slowness.

use super::Journal;
use kevy_proto::time::Instant;
use std::time::Duration;

/// How long the log must keep failing before the disk counts as unhealthy. This outlasts the first retry.
const FAILING_FOR: Duration = Duration::from_millis(1500);
/// How long a write or a sync must hang before the disk counts as unhealthy.
const HANGING_FOR: Duration = Duration::from_secs(4);
/// The disk counts as unhealthy while consecutive syncs take this long. A vote must be stored within the 3 s of an election.
const SLOW_SYNC: Duration = Duration::from_millis(2500);
/// How long a disk without work still counts as slow.
const SLOW_FOR: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct Health {
    slowness: Slowness,
    failing: Stall,
    writing: Stall,
    syncing: Stall,
}

/// The position at which progress has stopped, and since when.
#[derive(Debug, Default)]
pub(super) struct Stall(Option<(u64, Instant)>);

impl Stall {
    /// Whether the position `at` has not moved for `limit`. It is `None` while no work is pending.
    pub(super) fn lasts(&mut self, at: Option<u64>, limit: Duration, now: Instant) -> bool {
        let known = self.0.filter(|(known, _)| Some(*known) == at);
        self.0 = known.or(at.map(|at| (at, now)));
        self.0.is_some_and(|(_, since)| since + limit <= now)
    }
}

/// Notices consecutive slow syncs.
#[derive(Debug, Default)]
struct Slowness {
    running: Stall,
    /// The number of the last slow sync, and when it was last seen running.
    last: Option<(u64, Instant)>,
    /// The sync before that one was slow too.
    is_repeated: bool,
}

impl Slowness {
    /// Whether the disk is slow. `ended` counts the syncs that have ended, and so is the number of a running one.
    fn poll(&mut self, ended: u64, is_syncing: bool, now: Instant) -> bool {
        if (self.running).lasts(is_syncing.then_some(ended), SLOW_SYNC, now) {
            let before = self.last.replace((ended, now)).map(|(number, _)| number);
            if before != Some(ended) {
                self.is_repeated = before.is_some_and(|number| number + 1 == ended);
            }
        }
        let is_current = |(number, at): (u64, Instant)| ended <= number + 1 && now < at + SLOW_FOR;
        self.is_repeated && self.last.is_some_and(is_current)
    }
}

impl Journal {
    /// Whether the disk has been failing, hanging or slow for too long. Call this several times a second.
    pub fn poll_unhealthy(&mut self, now: Instant) -> bool {
        // Frames that wait for the truncation of a segment do not count as a hanging write, because the truncation is timed as a sync.
        let writing =
            Some(self.written()).filter(|at| *at < self.end() && !self.writer.awaits_truncation());
        let syncing = Some(self.writer.syncs()).filter(|_| self.writer.is_syncing());
        let health = &mut self.health;
        health
            .failing
            .lasts(self.fault.as_ref().map(|_| 0), FAILING_FOR, now)
            | health.writing.lasts(writing, HANGING_FOR, now)
            | health.syncing.lasts(syncing, HANGING_FOR, now)
            | (health.slowness).poll(self.writer.syncs(), syncing.is_some(), now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For each of consecutive syncs of these durations, whether the disk counts as slow just before its end.
    fn verdicts(millis: &[u64]) -> Vec<bool> {
        let (mut slowness, mut now) = (Slowness::default(), Instant::default());
        let verdict = |(number, millis): (u64, &u64)| {
            let polls = (0..millis / 100).map(|_| {
                now = now + Duration::from_millis(100);
                slowness.poll(number, true, now)
            });
            polls.fold(false, |_, is_slow| is_slow)
        };
        let verdicts = (0..).zip(millis).map(verdict).collect();
        assert!(!slowness.poll(millis.len() as u64, false, now + SLOW_FOR));
        verdicts
    }

    #[test]
    fn the_disk_counts_as_slow_from_its_second_slow_sync_until_a_quick_one_has_ended() {
        assert_eq!(verdicts(&[2000; 3]), [false; 3]);
        assert_eq!(verdicts(&[3000, 100, 3000, 100]), [false; 4]);
        assert_eq!(
            verdicts(&[3000, 3000, 3000, 100, 100, 3000, 3000]),
            [false, true, true, true, false, false, true]
        );
    }

    #[test]
    fn the_disk_counts_as_stalled_only_while_pending_work_makes_no_progress() {
        let mut stall = Stall::default();
        let places = [Some(1), Some(1), Some(2), Some(2), Some(2), None, Some(2)];
        let verdicts: Vec<_> = (0..)
            .zip(places)
            .map(|(second, at)| {
                let now = Instant::default() + Duration::from_secs(second);
                stall.lasts(at, Duration::from_secs(2), now)
            })
            .collect();
        assert_eq!(verdicts, [false, false, false, false, true, false, false]);
    }
}
