//! The clock by which the log's disk is judged to hang.
//!
//! A shard in a slow command takes no results of disk operations. That delay is not the disk's, so the clock stands still meanwhile.

use kevy_elect::mark;
use kevy_log::DiskTask;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Instant;
use std::time::Duration;

/// The cron's longest interval. A longer gap between two readings was a slow command, and counts only this much.
const LONGEST_STEP: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct DiskClock {
    /// The shard that has started the write in flight.
    writer: Option<ShardId>,
    /// The shard that has started the sync in flight.
    syncer: Option<ShardId>,
    /// The real time up to which `reading` is counted.
    counted_until: Instant,
    reading: Instant,
}

impl DiskClock {
    /// Records which shard waits for the result of `task`, or with `None` that the result has arrived.
    #[inline]
    pub(super) fn set_waiter(&mut self, task: DiskTask, shard: Option<ShardId>) {
        if task == DiskTask::LogWrite {
            self.writer = shard;
        } else if task == DiskTask::LogSync {
            self.syncer = shard;
        }
    }

    /// Advances the clock, and returns its reading. `polled_at` says when a shard last looked for results.
    pub(super) fn read(&mut self, now: Instant, polled_at: impl Fn(ShardId) -> Instant) -> Instant {
        let waiters = self.writer.into_iter().chain(self.syncer);
        let until = waiters.map(polled_at).fold(now, Instant::min);
        mark!(slow_command_delays_a_disk_result if now.saturating_since(until) > LONGEST_STEP * 4);
        self.reading = self.reading + until.saturating_since(self.counted_until).min(LONGEST_STEP);
        self.counted_until = self.counted_until.max(until);
        self.reading
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_that_a_waiting_shard_spends_in_a_slow_command_does_not_count() {
        let at = |seconds| Instant::default() + Duration::from_secs(seconds);
        for task in [DiskTask::LogWrite, DiskTask::LogSync] {
            let mut clock = DiskClock::default();
            clock.set_waiter(task, Some(ShardId(2)));
            for (now, polled, reading) in
                [(1, 1, 1), (2, 1, 1), (9, 1, 1), (10, 10, 2), (11, 11, 3)]
            {
                assert_eq!(clock.read(at(now), |_| at(polled)), at(reading));
            }
            clock.set_waiter(task, None);
            assert_eq!(clock.read(at(12), |_| at(11)), at(4));
        }
    }
}
