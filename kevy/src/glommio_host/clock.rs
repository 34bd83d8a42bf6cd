//! The operating system's monotonic and wall clocks.

use kevy_node::host::Clock;
use kevy_proto::time::{Instant, Now, UnixMillis};
use rustix::time::{ClockId, clock_gettime};
use std::sync::LazyLock;
use std::time::SystemTime;

/// The origin of all monotonic readings in this process, so that any two are comparable, even across shards.
static ORIGIN: LazyLock<u64> = LazyLock::new(since_boot);

/// The nanoseconds since boot, including suspend, so that a node that resumes sees that its lease has expired.
fn since_boot() -> u64 {
    let time = clock_gettime(ClockId::Boottime);
    // Neither field is negative, and 64 bits hold 584 years.
    time.tv_sec.cast_unsigned() * 1_000_000_000 + time.tv_nsec.cast_unsigned()
}

/// Reads the machine's clocks. All shards of a process share one start, so that instants of different shards compare.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostClock {
    start: u64,
}

impl HostClock {
    /// Creates a clock on the process-wide origin, which the first use sets.
    pub(crate) fn start() -> Self {
        Self { start: *ORIGIN }
    }

    /// The monotonic clock, on the same scale as [`HostClock::monotonic`].
    pub(crate) fn read_now() -> Instant {
        since(*ORIGIN)
    }

    /// The monotonic clock alone.
    pub(crate) fn monotonic(self) -> Instant {
        since(self.start)
    }
}

fn since(start: u64) -> Instant {
    Instant::from_nanos(since_boot().saturating_sub(start))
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
    use std::time::Duration;

    #[test]
    fn the_monotonic_clock_never_goes_back_and_the_wall_clock_is_past_2020() {
        let clock = HostClock::start();
        let first = clock.now();
        let second = clock.now();
        assert!(second.monotonic >= first.monotonic);
        std::thread::sleep(Duration::from_millis(2));
        let origin = HostClock::start().monotonic();
        assert!(origin >= second.monotonic, "another start, the same scale");
        assert!(HostClock::read_now() >= origin, "within a turn, too");
        // The constant is 2020-01-01, which any correctly set clock is past.
        assert!(first.unix.0 > 1_577_836_800_000);
    }
}
