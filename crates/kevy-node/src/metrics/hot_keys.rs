//! The time and the traffic of commands by key, for `HOTKEYS`.
//!
//! Each shard counts the commands of its own clients, whichever stores have their keys. A report adds the counts of all shards.

use super::Metrics;
use super::heavy_keys::HeavyKeys;
use crate::base::Env;
use crossbeam_utils::CachePadded;
use kevy_proto::resp::Args;
use kevy_proto::slot::slot_of;
use kevy_proto::time::{Instant, Now};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// The options of `HOTKEYS START`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Options {
    pub(crate) by_time: bool,
    pub(crate) by_bytes: bool,
    /// How many keys a report lists.
    pub(crate) count: usize,
    pub(crate) duration: Option<Duration>,
    /// One in this many commands counts for its keys.
    pub(crate) sample_ratio: u64,
    /// Only the keys of these slots count, or all if there are none.
    pub(crate) slots: BTreeSet<u16>,
}

/// The time and the traffic of some commands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Load {
    pub(crate) nanos: u64,
    /// The size of the requests and their replies.
    pub(crate) bytes: u64,
}

/// The load of the commands that have keys.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Totals {
    pub(crate) all: Load,
    /// The part of `all` in the selected slots.
    pub(crate) selected: Load,
    /// The part of `selected` that was sampled.
    pub(crate) sampled: Load,
    /// The bytes that keys have got, which are those of `sampled` less what could not be divided evenly.
    pub(crate) shared_bytes: u64,
    /// The time that the counting itself has taken.
    pub(crate) overhead: Duration,
}

/// One run of `HOTKEYS`, from its start until its results are dropped.
#[derive(Debug)]
pub(crate) struct Survey {
    pub(crate) options: Options,
    pub(crate) start: Now,
    start_cpu: CpuTime,
    end: OnceLock<(Instant, CpuTime)>,
    /// The counts of each shard. Only a report contends for these locks.
    counts: Box<[CachePadded<Mutex<Counts>>]>,
}

/// The user and the system time of the process.
type CpuTime = [Duration; 2];

#[derive(Debug, Default)]
struct Counts {
    totals: Totals,
    by_time: HeavyKeys,
    by_bytes: HeavyKeys,
}

/// The survey that runs or ran last, which all shards share.
pub(crate) type SharedSurvey = Arc<Mutex<Option<Arc<Survey>>>>;

/// A shard's part in the surveys.
#[derive(Debug, Default)]
pub(super) struct HotKeys {
    pub(super) shared: SharedSurvey,
    /// The survey for which this shard counts.
    running: Option<Arc<Survey>>,
}

impl Load {
    fn add(&mut self, other: Self) {
        self.nanos += other.nanos;
        self.bytes += other.bytes;
    }

    /// The share of `part` among `whole` keys.
    fn share(self, part: usize, whole: usize) -> Self {
        let of = |amount: u64| (u128::from(amount) * part as u128 / whole as u128) as u64;
        Self {
            nanos: of(self.nanos),
            bytes: of(self.bytes),
        }
    }
}

impl Survey {
    pub(crate) fn start(env: &Env, options: Options) -> Self {
        Self {
            options,
            start: Now {
                monotonic: env.clock(),
                ..env.now()
            },
            start_cpu: env.config().process.cpu_time(),
            end: OnceLock::new(),
            counts: (0..env.shards()).map(|_| CachePadded::default()).collect(),
        }
    }

    /// Whether commands are still counted. It ends the survey if its duration is over.
    pub(crate) fn is_running(&self, env: &Env) -> bool {
        let deadline = self.options.duration.map(|of| self.start.monotonic + of);
        if let Some(deadline) = deadline.filter(|deadline| env.clock() >= *deadline) {
            self.end
                .get_or_init(|| (deadline, env.config().process.cpu_time()));
        }
        self.end.get().is_none()
    }

    /// Ends the survey, and returns whether it was running.
    pub(crate) fn stop(&self, env: &Env) -> bool {
        self.is_running(env)
            && self
                .end
                .set((env.clock(), env.config().process.cpu_time()))
                .is_ok()
    }

    /// For how long the survey has run, and the user and the system time of the process meanwhile.
    pub(crate) fn elapsed(&self, env: &Env) -> (Duration, CpuTime) {
        let now = || (env.clock(), env.config().process.cpu_time());
        let (end, cpu) = self.end.get().copied().unwrap_or_else(now);
        let used = [0, 1].map(|at| cpu[at].saturating_sub(self.start_cpu[at]));
        (end.saturating_since(self.start.monotonic), used)
    }

    pub(crate) fn totals(&self) -> Totals {
        let mut sum = Totals::default();
        for totals in self.counts.iter().map(|counts| counts.lock().totals) {
            sum.all.add(totals.all);
            sum.selected.add(totals.selected);
            sum.sampled.add(totals.sampled);
            sum.shared_bytes += totals.shared_bytes;
            sum.overhead += totals.overhead;
        }
        sum
    }

    /// The keys that have taken the most time, with their nanoseconds.
    pub(crate) fn by_time(&self) -> Vec<(Arc<[u8]>, u64)> {
        let tables = self.counts.iter().map(|of| of.lock().by_time.clone());
        HeavyKeys::heaviest(tables, self.options.count)
    }

    /// The keys that have had the most traffic, with their bytes.
    pub(crate) fn by_bytes(&self) -> Vec<(Arc<[u8]>, u64)> {
        let tables = self.counts.iter().map(|of| of.lock().by_bytes.clone());
        HeavyKeys::heaviest(tables, self.options.count)
    }

    /// Counts a command, whose `keys` get equal shares of its load.
    fn count(&self, env: &mut Env, keys: &[&[u8]], load: Load) {
        let (options, began) = (&self.options, env.clock());
        let is_selected =
            |key: &&&[u8]| options.slots.is_empty() || options.slots.contains(&slot_of(key));
        let selected = load.share(keys.iter().filter(is_selected).count(), keys.len());
        let counts = &mut *self.counts[env.id().index()].lock();
        counts.totals.all.add(load);
        counts.totals.selected.add(selected);
        if options.sample_ratio > 1 && env.rng().below(options.sample_ratio) > 0 {
            return;
        }
        counts.totals.sampled.add(selected);
        let share = load.share(1, keys.len());
        for key in keys.iter().filter(is_selected) {
            if options.by_time {
                counts.by_time.add(key, share.nanos);
            }
            if options.by_bytes {
                counts.by_bytes.add(key, share.bytes);
                counts.totals.shared_bytes += share.bytes;
            }
        }
        counts.totals.overhead += env.clock().saturating_since(began);
    }
}

/// The size of a request as clients send it: an array of bulk strings.
fn request_bytes(args: Args<'_>) -> usize {
    let header = |number: usize| number.checked_ilog10().unwrap_or(0) as usize + "*0\r\n".len();
    let bulk = |arg: &[u8]| header(arg.len()) + arg.len() + "\r\n".len();
    header(args.len()) + args.iter().map(bulk).sum::<usize>()
}

impl Metrics {
    pub(crate) fn shared_survey(&self) -> SharedSurvey {
        Arc::clone(&self.hot_keys.shared)
    }

    /// Begins or ends counting for the shared survey, and returns whether this shard counts now.
    pub(crate) fn follow_survey(&mut self, env: &Env) -> bool {
        let survey = self.hot_keys.shared.lock().clone();
        self.hot_keys.running = survey.filter(|survey| survey.is_running(env));
        self.measure_each_alone(self.counts_hot_keys());
        self.counts_hot_keys()
    }

    #[inline]
    pub(crate) fn counts_hot_keys(&self) -> bool {
        self.hot_keys.running.is_some()
    }

    /// Counts a command that has run on `keys`, if a survey runs.
    pub(crate) fn count_for_keys(
        &self,
        env: &mut Env,
        (args, keys): (Args<'_>, &[&[u8]]),
        took: Duration,
        reply_bytes: usize,
    ) {
        if let Some(survey) = &self.hot_keys.running
            && !keys.is_empty()
            && survey.is_running(env)
        {
            let load = Load {
                nanos: took.as_nanos() as u64,
                bytes: (request_bytes(args) + reply_bytes) as u64,
            };
            survey.count(env, keys, load);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::resp::{RequestBuffer, encode_request};

    #[test]
    fn the_size_of_a_request_is_that_of_its_encoding() {
        for (count, length) in [(1, 0), (9, 9), (10, 10), (100, 1000)] {
            let (arg, mut encoded) = (vec![b'x'; length], bytes::BytesMut::new());
            let request = RequestBuffer::from_slices(vec![&arg[..]; count]);
            encode_request(request.args().iter(), &mut encoded);
            assert_eq!(request_bytes(request.args()), encoded.len());
        }
    }
}
