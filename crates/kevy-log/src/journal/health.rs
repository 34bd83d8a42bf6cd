//! Detects a full, failing or hung disk, while ignoring single errors and brief slowness.

use super::Journal;
use kevy_proto::time::Instant;
use std::time::Duration;

/// How long the log must keep failing before the disk counts as unhealthy. This outlasts the first retry.
const FAILING_FOR: Duration = Duration::from_millis(1500);
/// How long a write or a sync must hang before the disk counts as unhealthy.
const HANGING_FOR: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub(super) struct Health {
    failing: Stall,
    writing: Stall,
    syncing: Stall,
}

/// The position at which progress has stopped, and since when.
#[derive(Debug, Default)]
struct Stall(Option<(u64, Instant)>);

impl Stall {
    /// Whether the position `at` has not moved for `limit`. It is `None` while no work is pending.
    fn lasts(&mut self, at: Option<u64>, limit: Duration, now: Instant) -> bool {
        let known = self.0.filter(|(known, _)| Some(*known) == at);
        self.0 = known.or(at.map(|at| (at, now)));
        self.0.is_some_and(|(_, since)| since + limit <= now)
    }
}

impl Journal {
    /// Whether the disk has been failing or hanging for too long. Call this several times a second.
    pub fn poll_unhealthy(&mut self, now: Instant) -> bool {
        let writing = Some(self.written()).filter(|at| *at < self.end());
        let syncing = Some(self.synced()).filter(|_| self.writer.is_syncing());
        let health = &mut self.health;
        health
            .failing
            .lasts(self.fault.as_ref().map(|_| 0), FAILING_FOR, now)
            | health.writing.lasts(writing, HANGING_FOR, now)
            | health.syncing.lasts(syncing, HANGING_FOR, now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
