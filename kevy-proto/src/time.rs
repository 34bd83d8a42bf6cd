//! Time types. The caller supplies the current time, because the I/O-free crates never read a clock.

use core::ops::{Add, Sub};
use core::time::Duration;

/// A moment on the host's monotonic clock, in nanoseconds since a start that the host chose. Measures durations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Instant {
    /// Nanoseconds since the host's start.
    pub nanos: u64,
}

impl Instant {
    /// Builds an instant `nanos` nanoseconds after the host's start.
    pub const fn from_nanos(nanos: u64) -> Self {
        Self { nanos }
    }

    /// The earliest of the deadlines that are set; none if none is.
    ///
    /// ```
    /// # use kevy_proto::time::Instant;
    /// let [soon, late] = [1, 2].map(|nanos| Some(Instant::from_nanos(nanos)));
    /// assert_eq!(Instant::earliest(&[late, None, soon]), soon);
    /// assert_eq!(Instant::earliest(&[None, None]), None);
    /// ```
    #[inline]
    pub fn earliest(deadlines: &[Option<Self>]) -> Option<Self> {
        // This runs in every event-loop iteration. The fold stays in registers, whereas `into_iter().flatten().min()` copies the array.
        deadlines
            .iter()
            .fold(None, |earliest, due| match (earliest, *due) {
                (Some(one), Some(other)) => Some(one.min(other)),
                (one, other) => one.or(other),
            })
    }

    /// The duration since `earlier`, or zero if `earlier` is later.
    pub fn saturating_since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.nanos.saturating_sub(earlier.nanos))
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self {
            nanos: self
                .nanos
                .saturating_add(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)),
        }
    }
}

impl Sub<Instant> for Instant {
    type Output = Duration;

    fn sub(self, earlier: Instant) -> Duration {
        self.saturating_since(earlier)
    }
}

/// Wall-clock time: milliseconds since 1970-01-01 UTC. Only expiry deadlines and what clients see use it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct UnixMillis(pub i64);

impl UnixMillis {
    /// The time between two readings, in either order, since the clock may have been set back.
    pub fn distance(self, other: Self) -> Duration {
        Duration::from_millis(self.0.abs_diff(other.0))
    }
}

/// A reading of both clocks, which a shard takes at the start of an event-loop iteration and shares among the work in it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Now {
    /// For durations and deadlines inside the process.
    pub monotonic: Instant,
    /// For expiry and for clients.
    pub unix: UnixMillis,
}
