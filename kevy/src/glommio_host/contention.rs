//! Detects whether another thread wants this shard's core. Polling would then take time from that thread, or wait behind it.
//!
//! The kernel counts, per thread, the time it was ready to run but did not (`/proc/thread-self/schedstat`). A shard with
//! a core for itself is never kept waiting for long. Giving up the core to find out (`sched_yield`) was tried: the thread
//! then waits for the other's whole time slice, while one that sleeps is scheduled as soon as it is woken.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// The kernel's scheduling statistics of the calling thread.
const SCHEDSTAT: &str = "/proc/thread-self/schedstat";
/// The minimum interval between reads of `schedstat`, each of which takes a microsecond or two.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(2);
/// The sampling interval under lasting contention.
const LASTING_INTERVAL: Duration = Duration::from_millis(20);
/// The longest gap between two readings of `schedstat` that can still show contention. Over a longer gap, the thread's waits for
/// its core may be long past.
const SAMPLE_AGE: Duration = Duration::from_millis(50);
/// The core counts as contended if the thread waits for it for more than 1/N of the time, for this N.
const CONTENDED_ONE_IN: u64 = 10;
/// How long the core counts as contended after one sample has shown contention: initially, and at most after repeated doubling.
const HOLD: (Duration, Duration) = (Duration::from_millis(16), Duration::from_millis(512));
/// Each contended sample in quick succession doubles how long the core counts as contended. Once that reaches this value, after four
/// samples, the contention counts as lasting. Fewer may be caused by a short kernel task.
const LASTING_HOLD: Duration = Duration::from_millis(256);

/// Detects whether other threads compete for one thread's core. It must be used on that thread only. Times are nanoseconds on the caller's
/// monotonic clock.
#[derive(Debug)]
pub(crate) struct Contention {
    counts: Option<File>,
    sampled_at: u64,
    waited: u64,
    contended_until: u64,
    hold: Duration,
}

impl Contention {
    /// Watches the calling thread. If the kernel provides no `schedstat`, contention is never reported.
    pub(crate) fn of_this_thread() -> Self {
        Self {
            counts: File::open(SCHEDSTAT).ok(),
            sampled_at: 0,
            waited: 0,
            contended_until: 0,
            hold: HOLD.0,
        }
    }

    /// Whether the core is contended at `now`.
    pub(crate) fn is_contended(&mut self, now: u64) -> bool {
        // Once contention is known to last, it is sampled less often.
        let interval = if self.hold >= LASTING_HOLD && self.was_contended(now) {
            LASTING_INTERVAL
        } else {
            SAMPLE_INTERVAL
        };
        if now.saturating_sub(self.sampled_at) >= interval.as_nanos() as u64
            && let Some(waited) = self.counts.as_ref().and_then(read_waited)
        {
            self.sample(now, waited);
        }
        self.was_contended(now)
    }

    /// Whether the core is contended at `now`, without taking a new sample.
    #[inline]
    pub(crate) fn was_contended(&self, now: u64) -> bool {
        now < self.contended_until
    }

    /// Whether the core is contended at `now`, and has been for some time.
    pub(crate) fn is_lasting(&mut self, now: u64) -> bool {
        self.is_contended(now) && self.hold >= LASTING_HOLD
    }

    /// Records that the thread was kept waiting for `waited` nanoseconds since it started.
    fn sample(&mut self, now: u64, waited: u64) {
        let elapsed = now.saturating_sub(self.sampled_at);
        let kept_waiting = waited.saturating_sub(self.waited);
        let is_recent = elapsed <= SAMPLE_AGE.as_nanos() as u64;
        self.sampled_at = now;
        self.waited = waited;
        if is_recent && kept_waiting > elapsed / CONTENDED_ONE_IN {
            self.contended_until = now + self.hold.as_nanos() as u64;
            self.hold = (self.hold * 2).min(HOLD.1);
        } else if now > self.contended_until + self.hold.as_nanos() as u64 {
            // No other thread has competed for the core for a while, so reset `hold`, the time for which the next contended
            // sample counts.
            self.hold = HOLD.0;
        }
    }
}

/// Reads the second field of `schedstat`: the nanoseconds spent runnable but not running.
fn read_waited(counts: &File) -> Option<u64> {
    let mut buffer = [0; 96];
    let count = counts.read_at(&mut buffer, 0).ok()?;
    let text = std::str::from_utf8(&buffer[..count]).ok()?;
    text.split_ascii_whitespace().nth(1)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    fn watched() -> Contention {
        let mut contention = Contention {
            counts: None,
            ..Contention::of_this_thread()
        };
        contention.sample(1000 * MS, 0);
        contention
    }

    #[test]
    fn a_core_counts_as_contended_for_a_while_after_the_thread_waited_in_its_run_queue() {
        let mut contention = watched();
        contention.sample(1010 * MS, MS / 10);
        assert!(
            !contention.is_contended(1010 * MS),
            "one percent is no contention"
        );
        contention.sample(1020 * MS, 5 * MS);
        assert!(contention.is_contended(1021 * MS));
        assert!(!contention.is_contended(1020 * MS + HOLD.0.as_nanos() as u64));
    }

    #[test]
    fn repeated_run_queue_waits_extend_how_long_a_core_counts_as_contended_up_to_a_maximum() {
        let mut contention = watched();
        let (mut now, mut waited) = (1000 * MS, 0);
        for _ in 0..20 {
            now = (now + 10 * MS).max(contention.contended_until);
            waited += 10 * MS;
            // Waiting time from before a long gap between samples is ignored.
            contention.sample(now, waited);
            now += 10 * MS;
            waited += 10 * MS;
            contention.sample(now, waited);
        }
        assert_eq!(contention.contended_until - now, HOLD.1.as_nanos() as u64);
        contention.sample(now + 2000 * MS, waited);
        assert_eq!(contention.hold, HOLD.0);
    }

    #[test]
    fn scheduler_statistics_are_readable_on_this_machine() {
        let counts = File::open(SCHEDSTAT).unwrap();
        assert!(read_waited(&counts).is_some());
    }
}
