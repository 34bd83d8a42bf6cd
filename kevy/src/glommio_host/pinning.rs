//! Keeps a shard's thread on its core, unless another thread wants that core.
//!
//! A pinned shard has to wait for other threads on its core, even while other cores are idle. So the thread is unpinned under lasting
//! contention, and pinned again after a period without contention.

use kevy_proto::time::Instant;
use rustix::process::getpid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use std::time::Duration;

/// For how long a thread must run without contention before it is pinned again, at first and at most. The time doubles when the
/// core turns out to be contended still.
const UNPINNED: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(64));

/// The minimum interval between two checks for contention.
const INTERVAL: Duration = Duration::from_millis(2);

/// Whether other threads compete for the shard's core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demand {
    None,
    /// Another thread wants this core, and some core has no busy shard.
    OwnCore,
    /// Another thread wants this core, but every core has a busy shard. Unpinned shards would end up sharing one.
    AllCores,
}

/// The CPU affinity state of a shard's thread.
#[derive(Debug)]
pub(super) struct Pinning {
    /// `None` if the thread is never pinned.
    core: Option<usize>,
    is_pinned: bool,
    /// While pinned, the time at which the thread was pinned. Otherwise, the last time that it saw contention.
    since: Instant,
    unpinned_for: Duration,
    next_update: Instant,
}

impl Pinning {
    /// Pins the calling thread to `core`, if there is one.
    pub(super) fn new(core: Option<usize>) -> Self {
        let mut pinning = Self {
            core,
            is_pinned: core.is_some(),
            since: Instant::default(),
            unpinned_for: UNPINNED.0,
            next_update: Instant::default(),
        };
        pinning.apply();
        pinning
    }

    #[inline]
    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.core.is_some() && now >= self.next_update
    }

    /// The core to which the thread is pinned now.
    pub(super) fn core(&self) -> Option<usize> {
        self.core.filter(|_| self.is_pinned)
    }

    pub(super) fn update(&mut self, now: Instant, demand: Demand) {
        self.next_update = now + INTERVAL;
        if self.decide(now, demand) {
            self.apply();
        }
    }

    /// Decides whether the thread should be pinned to its core, given the contention in `demand`. Returns whether that has changed.
    fn decide(&mut self, now: Instant, demand: Demand) -> bool {
        let lasted = now.saturating_since(self.since);
        let was_pinned = self.is_pinned;
        if demand == Demand::OwnCore {
            if was_pinned {
                let is_repeated = lasted < self.unpinned_for;
                self.unpinned_for = if is_repeated {
                    (2 * self.unpinned_for).min(UNPINNED.1)
                } else {
                    UNPINNED.0
                };
            }
            (self.is_pinned, self.since) = (false, now);
        } else if !was_pinned && (lasted >= self.unpinned_for || demand == Demand::AllCores) {
            (self.is_pinned, self.since) = (true, now);
        }
        self.is_pinned != was_pinned
    }

    #[cold]
    fn apply(&mut self) {
        let Some(core) = self.core else {
            return;
        };
        // The main thread is never pinned, so its affinity mask shows the cores that the process may currently use.
        let applied = sched_getaffinity(Some(getpid())).and_then(|mut cores| {
            self.is_pinned &= cores.is_set(core);
            if self.is_pinned {
                cores = CpuSet::new();
                cores.set(core);
            }
            sched_setaffinity(None, &cores)
        });
        if let Err(error) = applied {
            tracing::warn!("A shard is not pinned to core {core}: {error}");
            self.core = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::startup::cores::usable_cores;

    fn at(seconds: u64) -> Instant {
        Instant::default() + Duration::from_secs(seconds)
    }

    #[test]
    fn a_thread_leaves_a_contended_core_and_returns_to_it() {
        let check = || {
            let all = usable_cores();
            let mut pinning = Pinning::new(Some(all[0]));
            assert_eq!(
                (pinning.core(), usable_cores()),
                (Some(all[0]), vec![all[0]])
            );
            pinning.update(at(10), Demand::OwnCore);
            pinning.update(at(10), Demand::None);
            assert_eq!((pinning.core(), usable_cores()), (None, all.clone()));
            pinning.update(at(11), Demand::None);
            assert_eq!(
                (pinning.core(), usable_cores()),
                (Some(all[0]), vec![all[0]])
            );
        };
        std::thread::spawn(check).join().unwrap();
    }

    #[test]
    fn a_thread_is_pinned_again_at_once_when_every_core_has_a_loaded_shard() {
        let mut pinning = Pinning::new(None);
        pinning.decide(at(10), Demand::OwnCore);
        assert!(pinning.decide(at(10), Demand::AllCores) && pinning.is_pinned);
        assert!(!pinning.decide(at(11), Demand::AllCores));
    }

    #[test]
    fn pinning_to_a_contended_core_is_retried_with_exponential_backoff() {
        let mut pinning = Pinning::new(None);
        let mut tries = Vec::new();
        for second in 10..300 {
            if pinning.decide(at(second), Demand::None) {
                tries.push(second);
                pinning.decide(at(second), Demand::OwnCore);
            }
        }
        assert_eq!(tries, [10, 12, 16, 24, 40, 72, 136, 200, 264]);
    }
}
