//! Measures command durations without reading the clock for each command.
//!
//! Reading the clock costs tens of nanoseconds, and a `GET` a few hundred. So consecutive commands that take constant
//! or logarithmic time and have few arguments are timed together, and each gets an equal share. Any other command is
//! timed alone. Decision record 0009 has the reasons and the trade-offs.

use super::Metrics;
use super::latency::Event;
use super::stats::{Failure, UNKNOWN_COMMAND};
use crate::base::Env;
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::time::Duration;

/// Most commands that are measured together.
const MAX_TOGETHER: usize = 64;
/// A command with at least this many arguments is timed alone, even if it is flagged as fast.
pub(super) const ALONE_FROM_ARGUMENTS: usize = 17;
/// With a `slowlog-log-slower-than` below this, in microseconds, each command is measured alone.
const EXACT_BELOW_MICROS: i64 = 1000;

/// A flag on a command index, for a multi-key command that was split over several stores. It marks every fragment but the first, so that
/// they add to the command's time but not to its calls.
const FURTHER_SHARE: usize = 1 << (usize::BITS - 1);

/// How long a command is expected to take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Speed {
    /// Flagged as fast.
    Fast,
    /// Not flagged, but of constant complexity.
    Constant,
    Other,
}

/// Measures the commands that a shard runs.
#[derive(Debug, Default)]
pub(crate) struct Stopwatch {
    /// The running command, by its number in the command table.
    current: usize,
    /// Whether the command is to be measured alone.
    alone: bool,
    /// The last clock reading.
    mark: Instant,
    /// The commands that have run since the last clock reading.
    unsettled: Vec<usize>,
    /// Set if the last of them is a script: when that began.
    script_began: Option<Instant>,
    /// The start of the running command, while `HOTKEYS` counts it.
    lap: Option<Lap>,
    /// The time of the commands that were measured since [`Metrics::take_time`].
    time: Duration,
}

/// The start of a client's command. Unlike the last clock reading, it stays while a script calls other commands.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Lap {
    pub(crate) began: Instant,
    /// The time that the command has taken on a worker thread before.
    pub(crate) job_time: Duration,
    /// The size of the output to which the reply is appended.
    pub(crate) output_bytes: usize,
}

impl Metrics {
    /// Reads the clock to start a new measurement.
    #[inline]
    pub(crate) fn start_stopwatch(&mut self, env: &Env) {
        self.stopwatch.mark = env.clock();
    }

    #[inline]
    pub(crate) fn last_reading(&self) -> Instant {
        self.stopwatch.mark
    }

    /// The time of the commands that were measured since the last call, which the caller adds to that of their client.
    #[inline]
    pub(crate) fn take_time(&mut self) -> Duration {
        std::mem::take(&mut self.stopwatch.time)
    }

    /// Puts back the result of [`Metrics::take_time`], after other clients' commands have run in between.
    #[inline]
    pub(crate) fn set_time(&mut self, time: Duration) {
        self.stopwatch.time = time;
    }

    /// The running command, by its number in the command table.
    #[inline]
    pub(crate) fn current_command(&self) -> usize {
        self.stopwatch.current
    }

    pub(crate) fn set_current_command(&mut self, index: usize) {
        self.stopwatch.current = index;
    }

    /// Records that the current command has run on this shard.
    #[inline]
    pub(crate) fn note_run(&mut self) {
        if self.stopwatch.current != UNKNOWN_COMMAND {
            self.stopwatch.unsettled.push(self.stopwatch.current);
        }
    }

    /// As `note_run`, for a command whose call is counted in another store. Only its time is added.
    #[inline]
    pub(crate) fn note_further_share(&mut self) {
        self.stopwatch
            .unsettled
            .push(self.stopwatch.current | FURTHER_SHARE);
    }

    #[inline]
    pub(crate) fn has_unsettled(&self) -> bool {
        !self.stopwatch.unsettled.is_empty()
    }

    /// Whether the clock must be read, and the pending commands timed, before the next command runs.
    #[inline]
    pub(crate) fn is_measurement_due(&self) -> bool {
        let length = self.stopwatch.unsettled.len();
        length > 0 && (self.stopwatch.alone || length >= MAX_TOGETHER)
    }

    /// Swaps the stopwatch, so that other commands can be timed in the middle of a slow script.
    pub(crate) fn replace_stopwatch(&mut self, stopwatch: Stopwatch) -> Stopwatch {
        std::mem::replace(&mut self.stopwatch, stopwatch)
    }

    /// Counts the current command as failed during execution, along with its error.
    pub(crate) fn count_failed(&mut self, error: &ErrorReply) {
        self.stats
            .count_command_error(self.stopwatch.current, Failure::Failed, error);
    }

    /// Makes every command be timed alone, or only the slow kinds again.
    pub(super) fn measure_each_alone(&mut self, is_on: bool) {
        self.alone_from_arguments = if is_on { 0 } else { ALONE_FROM_ARGUMENTS };
    }

    pub(crate) fn lap(&mut self) -> &mut Option<Lap> {
        &mut self.stopwatch.lap
    }

    /// Prepares to time a command that is about to run.
    #[inline]
    pub(crate) fn measure(&mut self, env: &Env, index: usize, arguments: usize) {
        let threshold = env.settings().monitoring.slowlog_log_slower_than;
        let exact = (0..EXACT_BELOW_MICROS).contains(&threshold);
        let alone =
            exact || arguments >= self.alone_from_arguments || self.speeds[index] == Speed::Other;
        if alone && !self.stopwatch.unsettled.is_empty() {
            self.settle_stopwatch(env);
        }
        self.stopwatch.current = index;
        self.stopwatch.alone = alone;
    }

    /// Notes that the current command is a script that has run since `began`. As in Redis, its time includes that of its calls.
    #[inline]
    pub(crate) fn end_script(&mut self, began: Instant) {
        (self.stopwatch.alone, self.stopwatch.script_began) = (true, Some(began));
    }

    /// Attributes the time since the last clock reading to the commands that have run. Returns the duration if there
    /// was only one, or if they are a script and its calls.
    pub(crate) fn settle_stopwatch(&mut self, env: &Env) -> Option<Duration> {
        let now = env.clock();
        let elapsed = now.saturating_since(self.stopwatch.mark);
        self.stopwatch.mark = now;
        let (count, script_began) = (
            self.stopwatch.unsettled.len(),
            self.stopwatch.script_began.take(),
        );
        if count == 0 {
            return None;
        }
        self.stopwatch.time += elapsed;
        let share = elapsed / count as u32;
        let mut unsettled = std::mem::take(&mut self.stopwatch.unsettled);
        let mut took = (count == 1).then_some(elapsed);
        if let Some(began) = script_began
            && let Some(script) = unsettled.pop_if(|last| *last == self.stopwatch.current)
        {
            let whole = *took.insert(now.saturating_since(began));
            self.count_duration(env, script, whole, 1);
        }
        for alike in unsettled.chunk_by(|one, other| one == other) {
            let (index, times) = (alike[0] & !FURTHER_SHARE, alike.len() as u64);
            if index == alike[0] {
                self.count_duration(env, index, share, times);
            } else {
                self.stats
                    .count_time(index, share.as_nanos() as u64 * times);
            }
        }
        unsettled.clear();
        self.stopwatch.unsettled = unsettled;
        took
    }

    /// Records `times` calls of a command that took `share` each, wherever they ran.
    #[inline]
    pub(crate) fn count_time_of(&mut self, env: &Env, index: usize, share: Duration, times: u64) {
        let nanos = share.as_nanos() as u64;
        self.stats.count_time(index, nanos * times);
        if env.settings().monitoring.latency_tracking {
            self.histograms.record(index, nanos, times);
        }
    }

    /// As [`Metrics::count_time_of`], for calls that have held up the shard, and so may be latency events.
    pub(crate) fn count_duration(&mut self, env: &Env, index: usize, share: Duration, times: u64) {
        self.count_time_of(env, index, share, times);
        if env.settings().monitoring.latency_monitor_threshold > 0 {
            let event = if self.speeds[index] == Speed::Fast {
                Event::FastCommand
            } else {
                Event::Command
            };
            self.note_latency(env, event, share);
        }
    }
}
