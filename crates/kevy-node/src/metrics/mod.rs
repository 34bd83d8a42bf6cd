//! What a shard counts and measures, for `INFO`, `LATENCY`, `SLOWLOG` and `HOTKEYS`.

mod heavy_keys;
pub(crate) mod histogram;
pub(crate) mod hot_keys;
pub(crate) mod latency;
mod routing;
pub(crate) mod slow_log;
pub(crate) mod stats;
mod stopwatch;

use crate::base::Env;
pub(crate) use histogram::{Histogram, Histograms};
use hot_keys::{HotKeys, SharedSurvey};
use kevy_proto::time::Now;
pub(crate) use latency::{Latencies, Sample, Series};
use parking_lot::{Mutex, MutexGuard};
pub(crate) use routing::{Exclusive, Route, Routing};
pub(crate) use slow_log::{SlowLog, SlowRequest, is_slow};
use stats::MAX_ERROR_CODES;
pub(crate) use stats::{CommandStats, Failure, Stats, UNKNOWN_COMMAND};
use std::sync::Arc;
pub(crate) use stopwatch::{Lap, Speed, Stopwatch};

/// The metrics of one shard.
#[derive(Debug)]
pub(crate) struct Metrics {
    stats: Stats,
    stopwatch: Stopwatch,
    histograms: Histograms,
    /// The expected speed of each command, by its index.
    speeds: Box<[Speed]>,
    /// All shards share the slow log and the latency spikes.
    slow_log: Arc<Mutex<SlowLog>>,
    latencies: Arc<Mutex<Latencies>>,
    hot_keys: HotKeys,
    /// A command with at least this many arguments is timed alone.
    alone_from_arguments: usize,
}

impl Metrics {
    pub(crate) fn new(now: Now, speeds: Box<[Speed]>) -> Self {
        Self {
            stats: Stats::new(now),
            stopwatch: Stopwatch::default(),
            histograms: Histograms::default(),
            latencies: Arc::default(),
            speeds,
            slow_log: Arc::default(),
            hot_keys: HotKeys::default(),
            alone_from_arguments: stopwatch::ALONE_FROM_ARGUMENTS,
        }
    }

    pub(crate) fn join(
        &mut self,
        slow_log: Arc<Mutex<SlowLog>>,
        latencies: Arc<Mutex<Latencies>>,
        survey: SharedSurvey,
    ) {
        (self.slow_log, self.latencies) = (slow_log, latencies);
        self.hot_keys.shared = survey;
    }

    #[inline]
    pub(crate) fn stats(&mut self) -> &mut Stats {
        &mut self.stats
    }

    /// Whether the command with this table index takes longer on a larger value.
    #[inline]
    pub(crate) fn grows_with_values(&self, index: usize) -> bool {
        self.speeds[index] == Speed::Other
    }

    pub(crate) fn read_stats(&self) -> &Stats {
        &self.stats
    }

    pub(crate) fn histograms(&self) -> &Histograms {
        &self.histograms
    }

    pub(crate) fn latencies(&self) -> MutexGuard<'_, Latencies> {
        self.latencies.lock()
    }

    pub(crate) fn slow_log(&self) -> MutexGuard<'_, SlowLog> {
        self.slow_log.lock()
    }

    /// Sets the counters back to zero (`CONFIG RESETSTAT`).
    pub(crate) fn reset_stats(&mut self, env: &Env) {
        self.stats = Stats::new(env.now());
        self.histograms = Histograms::default();
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self) {
        assert!(
            self.stats.commands.len() <= self.speeds.len(),
            "only known commands are counted"
        );
        assert!(self.stats.errors.len() <= MAX_ERROR_CODES);
        assert!(self.stats.errors.values().sum::<u64>() <= self.stats.error_replies);
    }
}
