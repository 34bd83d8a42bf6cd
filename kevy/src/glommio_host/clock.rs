//! The clocks of the machine.

use kevy_node::host::Clock;
use kevy_proto::time::{Instant, Now, UnixMillis};
use rustix::time::{ClockId, clock_gettime};
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

/// What every monotonic reading of this process is counted from, so that they all compare: those that begin a turn with
/// those in the midst of it, and those of different shards.
static ORIGIN: LazyLock<Duration> = LazyLock::new(since_boot);

/// Time since the machine was started, also while it slept: a node that wakes up must find its
/// lease expired.
fn since_boot() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    // The casts are lossless: neither field is negative, and the nanoseconds are below one second.
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

/// Reads the machine's clocks. All shards of a process share one start, so that instants of different shards compare.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostClock {
    start: Duration,
}

impl HostClock {
    /// A clock that starts now.
    pub(crate) fn start() -> Self {
        Self { start: *ORIGIN }
    }

    /// The monotonic clock, on the same scale as [`HostClock::monotonic`].
    pub(crate) fn read_now() -> Instant {
        since(*ORIGIN)
    }

    /// The monotonic clock alone.
    pub(crate) fn monotonic(&self) -> Instant {
        since(self.start)
    }
}

fn since(start: Duration) -> Instant {
    Instant::from_nanos(since_boot().saturating_sub(start).as_nanos() as u64)
}

impl Clock for HostClock {
    fn now(&self) -> Now {
        Now {
            monotonic: self.monotonic(),
            unix: UnixMillis(self.unix_micros() / 1000),
        }
    }

    fn unix_micros(&self) -> i64 {
        // A wall clock set before 1970 counts as 1970.
        let unix = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        unix.unwrap_or_default().as_micros() as i64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_clocks_run_forward() {
        let clock = HostClock::start();
        let first = clock.now();
        let second = clock.now();
        assert!(second.monotonic >= first.monotonic);
        std::thread::sleep(Duration::from_millis(2));
        let origin = HostClock::start().monotonic();
        assert!(origin >= second.monotonic, "another start, the same scale");
        assert!(HostClock::read_now() >= origin, "within a turn, too");
        // 2020-01-01: any machine this runs on is past that.
        assert!(first.unix.0 > 1_577_836_800_000);
    }
}
