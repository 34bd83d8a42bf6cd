//! The thread that samples shard load and CPU usage, and publishes how many shards should be active.
//!
//! It is separate from the shards, because reading `/proc/stat` is slow on a large machine, and any shard may be stuck in a slow command.
//! It sleeps until a loaded shard wakes it, so it costs nothing on an idle server.

use super::Shared;
use super::policy::{Policy, Sample};
use crate::glommio_host::clock::HostClock;
use rustix::time::{ClockId, clock_gettime};
use std::fs::File;
use std::io::{self, Read, Seek};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::JoinHandle;
use std::time::Duration;

/// The time between two samples.
const INTERVAL: Duration = Duration::from_millis(20);
/// The sampling interval is stretched to at least this multiple of the time that one sample takes, which bounds the overhead.
const INTERVAL_PER_SAMPLING: u32 = 50;

/// A handle to the thread that adjusts the number of active shards. Dropping it stops the thread.
pub(crate) struct Controller {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Controller {
    /// `cores` are those that the process may use, and `limit` is how many shards they can run at once.
    pub(super) fn start(
        shared: Arc<Shared>,
        cores: Vec<usize>,
        (limit, accepting): (usize, usize),
    ) -> io::Result<Self> {
        let own = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("adaptation".into())
            .spawn(move || run(&own, Cores::new(cores), || Policy::new(limit, accepting)))?;
        shared.controller.get_or_init(|| thread.thread().clone());
        Ok(Self {
            shared,
            thread: Some(thread),
        })
    }
}

impl Drop for Controller {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, SeqCst);
        if let Some(thread) = self.thread.take() {
            thread.thread().unpark();
            // The result is ignored, because a panic would already have aborted the process.
            _ = thread.join();
        }
    }
}

fn run(shared: &Shared, mut cores: Cores, new_policy: impl Fn() -> Policy) {
    let (mut policy, mut interval) = (new_policy(), INTERVAL);
    loop {
        if policy.is_settled() {
            shared.is_asleep.store(true, SeqCst);
            while shared.is_asleep.load(SeqCst) && !shared.is_stopped.load(SeqCst) {
                std::thread::park();
            }
        } else {
            std::thread::park_timeout(interval);
        }
        if shared.is_stopped.load(SeqCst) {
            return;
        }
        let (before, mut transfers) = (policy.active(), Vec::new());
        if shared.is_fixed.load(SeqCst) {
            policy = new_policy();
        } else {
            let began = process_time(ClockId::ThreadCPUTime);
            let idle = cores.idle();
            let sample = Sample {
                available: idle.map(|idle| idle + process_time(ClockId::ProcessCPUTime)),
                idle: idle.unwrap_or_default(),
                ..shared.sample(HostClock::read_now())
            };
            transfers = policy.observe(sample);
            let took = process_time(ClockId::ThreadCPUTime).saturating_sub(began);
            interval = INTERVAL.max(took * INTERVAL_PER_SAMPLING);
        }
        shared.publish(&policy, &transfers, policy.active() != before);
        if policy.active() != before {
            tracing::debug!(
                "{} shards are active: {:?}",
                policy.active(),
                policy.reason()
            );
        }
    }
}

fn process_time(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

/// Measures how much CPU time other programs leave on the cores that this process may use.
struct Cores {
    usable: Vec<usize>,
    statistics: Option<File>,
    text: String,
    /// Whether this process has a higher scheduling priority than niced processes, so that their CPU time counts as available to it.
    outranks_niced: bool,
}

impl Cores {
    fn new(usable: Vec<usize>) -> Self {
        Self {
            usable,
            statistics: File::open("/proc/stat").ok(),
            text: String::new(),
            outranks_niced: rustix::process::getpriority_process(None).is_ok_and(|nice| nice <= 0),
        }
    }

    /// The cumulative CPU time that no program has used, for [`Sample::idle`].
    fn idle(&mut self) -> Option<Duration> {
        let file = self.statistics.as_mut()?;
        self.text.clear();
        file.rewind().ok()?;
        file.read_to_string(&mut self.text).ok()?;
        let ticks = unused_ticks(&self.text, &self.usable, self.outranks_niced)?;
        Some(Duration::from_secs(ticks) / rustix::param::clock_ticks_per_second() as u32)
    }
}

/// Sums the available clock ticks of the `usable` cores (sorted) in the text of `/proc/stat`. With `counts_niced`, time spent on niced
/// processes counts as available. Returns `None` if a core is missing or the sum is zero, as in some sandboxes.
fn unused_ticks(text: &str, usable: &[usize], counts_niced: bool) -> Option<u64> {
    let of_core = |line: &str| {
        let (core, fields) = line.strip_prefix("cpu")?.split_once(' ')?;
        usable.binary_search(&core.parse().ok()?).ok()?;
        let mut ticks = fields.split(' ').map(|field| field.parse::<u64>().ok());
        let (niced, idle, io_wait) = (ticks.nth(1)??, ticks.nth(1)??, ticks.next()??);
        let niced = if counts_niced { niced } else { 0 };
        // Steal time affects all cores alike, so it does not count as use by another program.
        let stolen = ticks.nth(2).flatten().unwrap_or(0);
        Some(
            [idle, io_wait, niced, stolen]
                .into_iter()
                .fold(0, u64::saturating_add),
        )
    };
    let cores: Vec<u64> = text.lines().filter_map(of_core).collect();
    let sum = cores.iter().copied().fold(0, u64::saturating_add);
    (cores.len() == usable.len() && sum > 0).then_some(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    const STAT: &str =
        "cpu  9 9 9 9 9 9 9\ncpu0 1 2 3 40 5 6 7\ncpu1 1 20 3 400 50 6 7 1000\nintr 5 0\n";

    #[test]
    fn idle_time_is_summed_over_the_usable_cores() {
        assert_eq!(unused_ticks(STAT, &[0, 1], false), Some(1495));
        assert_eq!(unused_ticks(STAT, &[1], false), Some(1450));
        assert_eq!(unused_ticks(STAT, &[1], true), Some(1470));
    }

    #[test]
    fn proc_stat_is_ignored_if_a_core_is_missing_or_all_counters_are_zero() {
        assert_eq!(unused_ticks(STAT, &[0, 2], true), None);
        assert_eq!(unused_ticks("cpu0 0 0 0 0 0 0 0\n", &[0], true), None);
        assert_eq!(unused_ticks("cpu0 1 x\n", &[0], true), None);
    }

    #[test]
    fn the_statistics_of_this_machine_can_be_read_repeatedly() {
        let mut cores = Cores::new(crate::startup::cores::usable_cores());
        assert!(cores.idle().is_some());
        assert!(cores.idle().is_some());
    }
}
