//! Measures the syncs of the log, and reports a slow disk in `INFO`, `LATENCY` and the server's log.

use super::{Durability, Log};
use crate::base::Env;
use crate::metrics::{Sample, Series};
use kevy_proto::time::Instant;
use parking_lot::MutexGuard;
use std::time::Duration;

/// The upper bounds of the buckets in which syncs are counted.
pub(crate) const SYNC_BOUNDS_MICROS: [u64; 13] = [
    250, 1000, 2500, 5000, 10_000, 25_000, 100_000, 250_000, 500_000, 1_000_000, 2_000_000,
    5_000_000, 10_000_000,
];
/// With syncs of this duration, writes under `everysec` begin to wait: one that just misses a sync needs the next one too.
const SLOW_SYNC: Duration = Duration::from_secs(1);
/// How long a slow sync is reported if no other follows, and the shortest interval between two warnings.
const REPORTED_FOR: Duration = Duration::from_mins(1);

/// Counters of syncs.
#[derive(Clone, Debug, Default)]
pub(crate) struct SyncCounts {
    /// How many syncs took at most each of [`SYNC_BOUNDS_MICROS`].
    pub(crate) up_to: [u64; SYNC_BOUNDS_MICROS.len()],
    pub(crate) count: u64,
    pub(crate) total: Duration,
    /// How often acknowledgements under `everysec` began to wait for a sync.
    pub(crate) delays: u64,
}

/// The measurements that are kept with the log, under its lock.
#[derive(Debug, Default)]
pub(super) struct Syncs {
    running_since: Option<Instant>,
    /// When the last sync ended, and how long it took.
    last: (Instant, Duration),
    /// What has happened since the last report.
    counts: SyncCounts,
    longest: Duration,
}

/// What every shard can read about syncs. Shard 0's cron updates it.
#[derive(Debug, Default)]
pub(crate) struct SyncStats {
    pub(crate) counts: SyncCounts,
    /// A moving average of the syncs' durations, in which the latest weigh most.
    pub(crate) recent: Duration,
    /// The last sync or the running one is slow.
    pub(crate) is_slow: bool,
    /// The syncs that reached `latency-monitor-threshold`.
    pub(crate) latencies: Series,
    warns_from: Instant,
}

impl Syncs {
    pub(super) fn begin(&mut self, now: Instant) {
        self.running_since = Some(now);
    }

    /// Returns how long the sync has taken.
    pub(super) fn end(&mut self, now: Instant) -> Duration {
        let took = now.saturating_since(self.running_since.take().unwrap_or(now));
        (self.last, self.longest) = ((now, took), self.longest.max(took));
        (self.counts.count, self.counts.total) = (self.counts.count + 1, self.counts.total + took);
        for (count, bound) in self.counts.up_to.iter_mut().zip(SYNC_BOUNDS_MICROS) {
            *count += u64::from(took <= Duration::from_micros(bound));
        }
        took
    }

    pub(super) fn count_delay(&mut self) {
        self.counts.delays += 1;
    }

    /// Whether the running sync or a recent last one is slow.
    pub(super) fn is_slow(&self, now: Instant) -> bool {
        self.current(now) >= SLOW_SYNC
    }

    /// The duration of the running sync so far, or of a recent last one if that is longer.
    fn current(&self, now: Instant) -> Duration {
        let last = Some(self.last.1).filter(|_| now < self.last.0 + REPORTED_FOR);
        let running = self.running_since.map(|since| now.saturating_since(since));
        last.max(running).unwrap_or_default()
    }
}

impl Log {
    /// How long the last sync took.
    pub(crate) fn last_sync_time(&self) -> Duration {
        self.syncs.last.1
    }
}

impl SyncCounts {
    fn add(&mut self, other: &Self) {
        for (count, more) in self.up_to.iter_mut().zip(other.up_to) {
            *count += more;
        }
        (self.count, self.total) = (self.count + other.count, self.total + other.total);
        self.delays += other.delays;
    }
}

impl Durability {
    pub(crate) fn sync_stats(&self) -> MutexGuard<'_, SyncStats> {
        self.shared.syncs.lock()
    }

    /// On shard 0: publishes the latest measurements. Called by the cron.
    pub(crate) fn report_syncs(&self, env: &Env) {
        let (now, Some(mut log)) = (env.now(), self.own_log()) else {
            return;
        };
        let current = log.syncs.current(now.monotonic);
        let counts = std::mem::take(&mut log.syncs.counts);
        let longest = std::mem::take(&mut log.syncs.longest);
        drop(log);
        let mut stats = self.sync_stats();
        if let Some(mean) = counts.total.checked_div(counts.count as u32) {
            let earlier = if stats.counts.count == 0 {
                mean
            } else {
                stats.recent
            };
            stats.recent = (earlier * 3 + mean) / 4;
        }
        stats.counts.add(&counts);
        stats.is_slow = current >= SLOW_SYNC;
        if let Some(sample) = Sample::reaching_threshold(env, longest) {
            stats.latencies.add(sample);
        }
        if current.max(longest) >= SLOW_SYNC && stats.warns_from <= now.monotonic {
            stats.warns_from = now.monotonic + REPORTED_FOR;
            drop(stats);
            tracing::warn!(
                "The disk is slow: a sync of the log has taken {:.1} s or more. Writes wait for it where appendfsync requires that. Check the disk's load and its I/O limits",
                current.max(longest).as_secs_f64()
            );
        }
    }
}
