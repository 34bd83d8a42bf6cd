//! Decides how many shards are active, and how connections are rebalanced among them. It does no I/O.
//!
//! More shards become active when those with clients are saturated and cores are free. Fewer stay active when the work fits on
//! fewer, when other programs want the cores, or when the last increase has lowered the throughput. Decision 0028 has the
//! measurements behind the thresholds.

use std::collections::VecDeque;
use std::time::Duration;

/// A shard that is busy for this fraction of the time is saturated.
const SATURATED: f64 = 0.85;
/// Shards that are busy for less than this fraction of the time are clearly not saturated. The gap to `SATURATED` is hysteresis:
/// only below this load does a burst count as over, which resets the backoff against activating more shards.
const RELAXED: f64 = 0.75;
/// While the only active shard is below this load, the controller stops sampling and sleeps.
pub(super) const WATCHED: f64 = 0.5;
/// When deciding how many shards to keep active, the first is assumed to handle this much load, as a busy fraction. It is higher than for
/// the others, because the same requests cost less on one shard than on two.
const FIRST_SHARD_LOAD: f64 = 0.8;
/// The load that each additional shard is assumed to absorb, when deciding how many to keep active.
const FURTHER_SHARD_LOAD: f64 = 0.65;
/// The fraction of a core that other programs must leave free before another shard is activated.
const SPARE_TO_SPREAD: f64 = 0.35;
/// The last active shard is deactivated if less than this fraction of a core is free for it. The first value applies while the shards are
/// saturated, and the second otherwise.
const SPARE_TO_STAY: (f64, f64) = (0.2, 0.4);
/// A shard that shares its core with clients stays active if it adds this fraction of the throughput that each earlier shard had.
const GAIN_TO_SHARE: f64 = 0.2;
/// The granularity of the kernel's idle time. A short window can overstate idle time by this much.
const IDLE_RESOLUTION: Duration = Duration::from_millis(10);
/// The shards must be saturated for at least this long before more are activated.
const SHORT_WINDOW: Duration = Duration::from_millis(35);
/// How long added shards run before their throughput is judged.
const TRIAL: Duration = Duration::from_millis(150);
/// Newly activated shards are deactivated again if the throughput falls below this fraction of what it was before.
const TOLERATED_RATE: f64 = 0.9;
/// How long to measure after deactivating newly added shards, to see whether the throughput has recovered.
const RETRIAL: Duration = Duration::from_millis(75);
/// If adding shards lowered the throughput although all stayed busy, it is retried once after this delay.
const SECOND_TRIAL_DELAY: Duration = Duration::from_millis(100);
/// The sampling window for the decision to deactivate shards.
const LONG_WINDOW: Duration = Duration::from_millis(250);
/// Connections are transferred from a saturated shard to one whose load is lower by this much.
const IMBALANCE: f64 = 0.3;
/// The minimum time between two rebalancings of connections, so that the first can take effect.
const TRANSFER_INTERVAL: Duration = Duration::from_millis(100);
/// A change of the active shard count that is reversed within this time triggers a backoff.
const REGRET: Duration = Duration::from_secs(1);
/// The first and the longest backoff after a change had to be reversed. It grows fourfold each time.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(256));
/// If the throughput changes by this factor, the workload counts as new and the backoff is reset.
const OTHER_LOAD: f64 = 1.5;

/// Why the present number of shards is active.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    /// The current load needs no more than the active shards.
    LightLoad,
    /// The load saturated a smaller number of shards.
    HeavyLoad,
    /// Other programs want the remaining cores.
    CoresBusy,
    /// Activating more shards lowered the throughput.
    NoGain,
}

impl Reason {
    pub(super) const NAMES: [&'static str; 4] =
        ["light_load", "heavy_load", "cores_busy", "no_gain"];
}

/// The process's counters at one moment. All except `has_clients` are cumulative.
#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    pub(super) at: Duration,
    pub(super) shards: Vec<ShardSample>,
    pub(super) commands: u64,
    /// The CPU time on the usable cores that other programs have not used. `None` if the kernel does not report it.
    pub(super) available: Option<Duration>,
    /// The part of `available` that this process has not used either.
    pub(super) idle: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ShardSample {
    pub(super) busy: Duration,
    pub(super) has_clients: bool,
}

/// An order for shard `from` to move connections that carry `share` of its traffic to shard `to`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Transfer {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) share: f64,
}

/// The load and the throughput between two samples.
struct Window {
    length: Duration,
    /// The fraction of the time that each shard was busy.
    loads: Vec<f64>,
    /// The mean load of the active shards that have clients.
    client_load: f64,
    commands_per_second: f64,
    available_cores: f64,
    idle_cores: f64,
}

/// Delays the next increase (or decrease) of the active shard count after one had to be reversed.
#[derive(Debug, Default)]
struct Backoff {
    until: Duration,
    last: Duration,
    /// The throughput after the last reversal. A large change from it means a new workload.
    rate: Option<f64>,
}

/// The last change of the number of active shards.
#[derive(Clone, Copy, Debug)]
struct Change {
    at: Duration,
    from: usize,
    /// The throughput before shards were added, kept until the effect of adding them is evaluated.
    rate_before: Option<f64>,
}

/// The number of active shards, and the measurements and backoff state that determine it.
#[derive(Debug)]
pub(super) struct Policy {
    /// No more shards than this become active.
    limit: usize,
    /// The number of shards, counted from shard 0, that may have connections.
    accepting: usize,
    active: usize,
    reason: Reason,
    /// The samples since the last change, oldest first, as far back as [`LONG_WINDOW`].
    samples: VecDeque<Sample>,
    change: Option<Change>,
    /// Set if newly added shards were just deactivated for lowering the throughput: the commands per second with them. It is
    /// compared with the throughput without them, to check that decision.
    undone_rate: Option<f64>,
    /// Set if the last shards were added only because cores were idle, while other programs also ran on the active shards' cores: the
    /// commands per second above which they stay, however little of their cores they get.
    sharing_rate: Option<f64>,
    spreading: Backoff,
    gathering: Backoff,
    next_transfer: Duration,
}

impl Policy {
    pub(super) fn new(limit: usize, accepting: usize) -> Self {
        assert!(limit >= 1 && accepting >= 1);
        Self {
            limit,
            accepting,
            active: 1,
            reason: Reason::LightLoad,
            samples: VecDeque::new(),
            change: None,
            undone_rate: None,
            sharing_rate: None,
            spreading: Backoff::default(),
            gathering: Backoff::default(),
            next_transfer: Duration::ZERO,
        }
    }

    pub(super) fn active(&self) -> usize {
        self.active
    }

    pub(super) fn reason(&self) -> Reason {
        self.reason
    }

    /// Whether sampling can pause, because one shard handles the load easily. It resumes when that load exceeds [`WATCHED`].
    pub(super) fn is_settled(&self) -> bool {
        self.active == 1 && self.reason == Reason::LightLoad && self.samples.is_empty()
    }

    /// Records a sample and may change the number of active shards. Returns the connection transfers to make now.
    pub(super) fn observe(&mut self, sample: Sample) -> Vec<Transfer> {
        let now = sample.at;
        while (self.samples.get(1)).is_some_and(|second| second.at + LONG_WINDOW <= now) {
            self.samples.pop_front();
        }
        self.samples.push_back(sample);
        let Some(whole) = self
            .window_from(0)
            .filter(|window| window.length >= SHORT_WINDOW)
        else {
            return Vec::new();
        };
        if self.active == 1 && whole.client_load < WATCHED {
            // The workload that caused the backoff has ended, so allow adding shards again at once.
            (self.reason, self.spreading) = (Reason::LightLoad, Backoff::default());
            self.undone_rate = None;
            self.samples.clear();
            return Vec::new();
        }
        if whole.length >= TRIAL && self.undo_slower_increase(&whole, now) {
            return Vec::new();
        }
        if let Some(undone) = self.undone_rate.take_if(|_| whole.length >= RETRIAL) {
            // The added shards were deactivated because throughput had fallen. If it is even lower without them, the cause was a
            // change in the workload, so allow adding shards again at once.
            if whole.commands_per_second < undone {
                self.spreading.until = now;
            }
            // Record the throughput now, as the baseline for detecting a new workload, which ends the backoff. A later measurement might
            // already include that new workload.
            self.spreading.note_rate(now, whole.commands_per_second);
        }
        if self.active < self.limit
            && now >= self.spreading.until
            && let Some(saturated) = self.saturated_window()
            && self.spread(&saturated, now)
        {
            return self.transfers(&saturated, now);
        }
        if whole.length >= LONG_WINDOW {
            if whole.client_load < RELAXED {
                self.spreading = Backoff::default();
            }
            self.spreading.note_rate(now, whole.commands_per_second);
            self.gathering.note_rate(now, whole.commands_per_second);
            if self.gather(&whole, now) {
                return Vec::new();
            }
        }
        if now < self.next_transfer {
            return Vec::new();
        }
        let mut later = self.samples.iter();
        let first = later.rposition(|sample| sample.at + SHORT_WINDOW <= now);
        let recent = first.and_then(|first| self.window_from(first));
        recent.map_or(Vec::new(), |recent| self.transfers(&recent, now))
    }

    /// Computes the statistics from the sample at index `first` to the newest. `None` if no time has passed between them.
    fn window_from(&self, first: usize) -> Option<Window> {
        let (first, last) = (&self.samples[first], self.samples.back()?);
        let length = last
            .at
            .checked_sub(first.at)
            .filter(|length| !length.is_zero())?;
        let part =
            |then: Duration, now: Duration| now.saturating_sub(then).div_duration_f64(length);
        let shards = first.shards.iter().zip(&last.shards);
        let loads: Vec<f64> = shards
            .map(|(then, now)| part(then.busy, now.busy))
            .collect();
        let with_clients = (0..self.active).filter(|shard| last.shards[*shard].has_clients);
        let (sum, count) = with_clients.fold((0.0, 0.0), |(sum, count), shard| {
            (sum + loads[shard], count + 1.0)
        });
        let available = first.available.zip(last.available);
        Some(Window {
            length,
            loads,
            client_load: sum / f64::max(count, 1.0),
            commands_per_second: (last.commands - first.commands) as f64 / length.as_secs_f64(),
            available_cores: available.map_or(f64::INFINITY, |(then, now)| part(then, now)),
            idle_cores: part(first.idle, last.idle),
        })
    }

    /// The longest recent window throughout which the average load is saturated. It excludes the idle time
    /// before the load began, which would look like a free core.
    fn saturated_window(&self) -> Option<Window> {
        let windows = (0..self.samples.len())
            .rev()
            .filter_map(|first| self.window_from(first));
        let saturated = windows.take_while(|window| window.client_load >= SATURATED);
        saturated
            .last()
            .filter(|window| window.length >= SHORT_WINDOW)
    }

    /// Makes more shards active if cores are free, at most twice as many.
    fn spread(&mut self, saturated: &Window, now: Duration) -> bool {
        let fitting = |cores: f64| {
            let cores = cores - IDLE_RESOLUTION.div_duration_f64(saturated.length);
            shards_on(cores, SPARE_TO_SPREAD).min(self.limit.min(2 * self.active))
        };
        // Clients that are pinned to every core take a part of the active shards' cores too. A further shard can still use the idle time.
        let is_sharing = fitting(saturated.available_cores) <= self.active;
        let count = fitting(if is_sharing {
            saturated.loads.iter().sum::<f64>() + saturated.idle_cores
        } else {
            saturated.available_cores
        });
        if count <= self.active {
            if saturated.length >= TRIAL {
                self.reason = Reason::CoresBusy;
            }
            return false;
        }
        if self.regrets(now, |from| from > self.active) {
            self.gathering.note_mistake(now);
        }
        let (rate, added) = (
            saturated.commands_per_second,
            (count - self.active) as f64 / self.active as f64,
        );
        self.change_to(count, Reason::HeavyLoad, now, Some(rate));
        self.sharing_rate = is_sharing.then_some(rate * (1.0 + GAIN_TO_SHARE * added));
        true
    }

    fn undo_slower_increase(&mut self, window: &Window, now: Duration) -> bool {
        let Some((from, before)) = (self.change.as_mut())
            .and_then(|change| Some((change.from, change.rate_before.take()?)))
        else {
            return false;
        };
        // If the load has ended, the lower throughput says nothing about the added shards.
        let is_slower = window.commands_per_second < before * TOLERATED_RATE
            && window.loads.iter().sum::<f64>() >= WATCHED;
        if !is_slower {
            return false;
        }
        if window.client_load >= RELAXED && self.spreading.last.is_zero() {
            // Throughput fell although the added shards were busy too. Probably the commands became costlier as the data grew,
            // and the shards were not the cause. So try adding them again soon, without the full backoff.
            self.spreading.note_doubt(now);
        } else {
            self.spreading.note_mistake(now);
            self.undone_rate = Some(window.commands_per_second);
        }
        self.change_to(from, Reason::NoGain, now, None);
        // Do not record this deactivation as a change, or adding shards again would count as a reversal and trigger a backoff.
        self.change = None;
        true
    }

    /// Deactivates shards that the load does not need, or for which other programs leave no core. Returns whether it deactivated any.
    fn gather(&mut self, window: &Window, now: Duration) -> bool {
        let is_saturated = window.client_load >= SATURATED;
        let beyond_first = window.loads.iter().sum::<f64>() - FIRST_SHARD_LOAD;
        let (needed, spare) = if is_saturated {
            (self.active, SPARE_TO_STAY.0)
        } else {
            let further = (beyond_first / FURTHER_SHARD_LOAD).ceil().max(0.0);
            (1 + further as usize, SPARE_TO_STAY.1)
        };
        let pays = (self.sharing_rate).is_some_and(|rate| window.commands_per_second >= rate);
        let (count, reason) = match shards_on(window.available_cores, spare) {
            fitting if fitting < needed && !pays => (fitting, Reason::CoresBusy),
            _ => (needed, Reason::LightLoad),
        };
        if count >= self.active || now < self.gathering.until {
            if !is_saturated && reason == Reason::LightLoad && now >= self.spreading.until {
                self.reason = [Reason::LightLoad, Reason::HeavyLoad][usize::from(self.active > 1)];
            }
            return false;
        }
        if reason == Reason::CoresBusy && self.regrets(now, |from| from < self.active) {
            self.spreading.note_mistake(now);
        }
        self.change_to(count, reason, now, None);
        true
    }

    /// Whether a change now would reverse a recent one. `is_opposite` receives the shard count from before that change.
    fn regrets(&self, now: Duration, is_opposite: impl FnOnce(usize) -> bool) -> bool {
        (self.change).is_some_and(|change| now < change.at + REGRET && is_opposite(change.from))
    }

    fn change_to(&mut self, count: usize, reason: Reason, at: Duration, rate_before: Option<f64>) {
        assert!(count != self.active && (1..=self.limit).contains(&count));
        let from = std::mem::replace(&mut self.active, count);
        self.change = Some(Change {
            at,
            from,
            rate_before,
        });
        (self.reason, self.sharing_rate) = (reason, None);
        // Discard the old samples, so that the next window begins after the connections have moved.
        self.samples.clear();
    }

    /// Plans connection transfers from the busiest active shards to the least busy.
    fn transfers(&mut self, window: &Window, now: Duration) -> Vec<Transfer> {
        let loads = &window.loads;
        let mut shards: Vec<usize> = (0..self.active.min(self.accepting)).collect();
        shards.sort_by(|one, other| loads[*other].total_cmp(&loads[*one]));
        let pairs = shards.iter().zip(shards.iter().rev());
        let transfers: Vec<_> = pairs
            .filter(|(from, to)| loads[**from] >= SATURATED.max(loads[**to] + IMBALANCE))
            .map(|(&from, &to)| Transfer {
                from,
                to,
                share: (loads[from] - loads[to]) / (2.0 * loads[from]),
            })
            .collect();
        if !transfers.is_empty() {
            self.next_transfer = now + TRANSFER_INTERVAL;
        }
        transfers
    }
}

/// How many shards `cores` cores can run, if the last shard needs only the fraction `spare` of a
/// core.
fn shards_on(cores: f64, spare: f64) -> usize {
    ((cores + 1.0 - spare) as usize).max(1)
}

impl Backoff {
    fn note_mistake(&mut self, now: Duration) {
        self.last = (self.last * 4).clamp(BACKOFF.0, BACKOFF.1);
        (self.until, self.rate) = (now + self.last, None);
    }

    /// Delays the next attempt to add shards only briefly. The full backoff starts if that attempt is reversed too.
    fn note_doubt(&mut self, now: Duration) {
        (self.last, self.until) = (SECOND_TRIAL_DELAY, now + SECOND_TRIAL_DELAY);
    }

    /// Resets the backoff once the throughput shows a different workload.
    fn note_rate(&mut self, now: Duration, rate: f64) {
        // Once the backoff has expired, the shard count may have changed again, so the throughputs are no longer comparable.
        if now >= self.until {
            return;
        }
        let known = *self.rate.get_or_insert(rate);
        if rate > known * OTHER_LOAD || rate * OTHER_LOAD < known {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests;
