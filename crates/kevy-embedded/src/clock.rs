//! Reads the monotonic clock and the wall clock, in the types that the engine uses.

use kevy_proto::time::{Instant, Now, UnixMillis};
use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The clock for timeouts and leases. `CLOCK_BOOTTIME` keeps running during a suspend, so a cluster member that wakes up finds
/// its write lease expired.
#[cfg(target_os = "linux")]
const MONOTONIC: ClockId = ClockId::Boottime;
#[cfg(not(target_os = "linux"))]
const MONOTONIC: ClockId = ClockId::Monotonic;

fn since_boot() -> Duration {
    let time = clock_gettime(MONOTONIC);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

/// Reads a monotonic clock that needs no state, for the time limits of queries.
pub(crate) fn read_monotonic() -> Instant {
    Instant::from_nanos(since_boot().as_nanos() as u64)
}

/// Reads the clocks. Monotonic time is measured from the creation of this value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    start: Duration,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self {
            start: since_boot(),
        }
    }

    pub(crate) fn now(self) -> Now {
        let unix = SystemTime::now().duration_since(UNIX_EPOCH);
        Now {
            monotonic: self.monotonic(),
            unix: UnixMillis(unix.map_or(0, |since| since.as_millis() as i64)),
        }
    }

    pub(crate) fn monotonic(self) -> Instant {
        Instant::from_nanos(since_boot().saturating_sub(self.start).as_nanos() as u64)
    }
}
