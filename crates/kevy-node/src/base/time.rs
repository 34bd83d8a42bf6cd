//! The clocks of a shard, and the primary's write lease.

use super::Env;
use kevy_log::history::Limits;
use kevy_proto::time::{Instant, Now, UnixMillis};
use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;
use std::time::Duration;

/// A longer gap between two clock readings counts as a stall, since even an idle shard wakes every second.
const STALL: Duration = Duration::from_millis(1500);
const NANOS_PER_MILLI: u64 = 1_000_000;
/// A wait of this length may have made a client give up on its request.
const LONG_WAIT_NANOS: u64 = 100 * NANOS_PER_MILLI;

#[inline]
pub(crate) fn is_long_wait(from: Instant, until: Instant) -> bool {
    from.nanos + LONG_WAIT_NANOS <= until.nanos
}

/// Reads the clocks.
pub trait Clock {
    /// Reads the monotonic clock and the wall clock. Called a few times per event-loop iteration.
    fn now(&self) -> Now;

    /// The wall clock in microseconds since 1970, for `TIME`.
    fn unix_micros(&self) -> i64 {
        self.now().unix.0 * 1000
    }
}

/// Until when this node may acknowledge writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lease {
    /// The node needs no lease.
    Unlimited,
    Until(Instant),
    Missing,
}

impl Lease {
    /// A lease that ends at `end`, or none.
    pub(crate) fn until(end: Option<Instant>) -> Self {
        end.map_or(Self::Missing, Self::Until)
    }

    pub(crate) fn covers(self, now: Instant) -> bool {
        match self {
            Self::Unlimited => true,
            Self::Until(end) => now < end,
            Self::Missing => false,
        }
    }

    /// Whether this node may still acknowledge writes. Unlike [`Lease::covers`] it reads the clock again, because the shard may have
    /// stalled since this event-loop iteration began.
    pub(crate) fn holds(self, env: &Env) -> bool {
        self == Self::Unlimited || self.covers(env.clock())
    }
}

/// The host's clock, if one was set, and state derived from its last readings.
#[derive(Default)]
pub(super) struct Time {
    clock: Option<Rc<RefCell<dyn Clock>>>,
    last_unix: UnixMillis,
    /// When the last unusually long gap between two clock readings ended, and how long it was.
    stall: (Instant, Duration),
    /// The offset that aligns the millisecond boundaries of the monotonic clock with those of the wall clock.
    phase_nanos: u64,
    /// The instant at which the wall clock ticks to the millisecond after its last reading.
    outdated_at: Instant,
    /// When this event-loop iteration began, or when it last finished waiting for a store's lock.
    working_since: Instant,
    turn_began: Instant,
    /// Until this time, requests may be read that have waited for a long event-loop iteration.
    backlog_until: Instant,
}

impl fmt::Debug for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Time")
            .field("last_unix", &self.last_unix)
            .finish_non_exhaustive()
    }
}

impl Env {
    /// Gives the shard a clock, so that it can read the time in the middle of an event-loop iteration.
    pub(crate) fn set_clock(&mut self, clock: Rc<RefCell<dyn Clock>>) {
        self.time.clock = Some(clock);
        self.align_clocks();
    }

    /// Measures the offset between the millisecond ticks of the wall clock and the monotonic clock. It
    /// changes only when the wall clock is set.
    pub(crate) fn align_clocks(&mut self) {
        let wall_nanos = self.read_unix_micros().rem_euclid(1000) as u64 * 1000;
        let own_nanos = self.clock().nanos % NANOS_PER_MILLI;
        self.time.phase_nanos = (NANOS_PER_MILLI + wall_nanos - own_nanos) % NANOS_PER_MILLI;
    }

    /// Whether the wall clock has moved on from its last reading by the time `at`.
    #[inline]
    pub(crate) fn is_outdated_at(&self, at: Instant) -> bool {
        at >= self.time.outdated_at
    }

    /// Records that the shard stopped waiting and began to work at its last clock reading.
    #[inline]
    pub(crate) fn end_waiting(&mut self) {
        self.time.working_since = self.now.monotonic;
    }

    /// Begins an event-loop iteration at the last clock reading.
    #[inline]
    pub(crate) fn begin_turn(&mut self) {
        self.time.turn_began = self.now.monotonic;
        self.end_waiting();
    }

    /// Ends an event-loop iteration. Returns [`Env::time_at_work`].
    #[inline]
    pub(crate) fn end_turn(&mut self) -> Duration {
        let now = self.clock();
        if is_long_wait(self.time.turn_began, now) {
            self.time.backlog_until = Instant::from_nanos(now.nanos + LONG_WAIT_NANOS);
        }
        now.saturating_since(self.time.working_since)
    }

    /// Whether a request that was read at `read_at`, and runs now, may have waited long: in its socket, in its session or for a latch.
    pub(crate) fn was_held_up(&self, read_at: Instant) -> bool {
        let began = self.time.turn_began;
        began < self.time.backlog_until || is_long_wait(began.min(read_at), self.clock())
    }

    /// How long the shard has worked since it last waited.
    #[inline]
    pub(crate) fn time_at_work(&self) -> Duration {
        self.clock().saturating_since(self.time.working_since)
    }

    /// Reads the monotonic clock. Falls back to the time of the current event-loop iteration if the host has no fine clock.
    pub(crate) fn clock(&self) -> Instant {
        let read = self.config.process.fine_clock;
        read.map_or(self.now.monotonic, |read| read())
    }

    /// The wall clock at this very moment, in microseconds since 1970.
    pub(crate) fn read_unix_micros(&self) -> i64 {
        let clock = self.time.clock.as_ref();
        clock.map_or(self.now.unix.0 * 1000, |clock| clock.borrow().unix_micros())
    }

    /// Returns when the wall clock has reached `unix_micros`, or after a millisecond at most.
    pub(crate) fn spin_until(&self, unix_micros: i64) {
        let Some(read) = self.config.process.fine_clock else {
            return;
        };
        let end = read() + Duration::from_millis(1);
        while self.read_unix_micros() < unix_micros && read() < end {
            std::hint::spin_loop();
        }
    }

    /// Stores a new clock reading, and returns the previous wall-clock time.
    pub(crate) fn set_now(&mut self, now: Now) -> UnixMillis {
        let before = std::mem::replace(&mut self.now, now).monotonic;
        if before + STALL < now.monotonic {
            self.time.stall = (now.monotonic, now.monotonic.saturating_since(before));
        }
        let passed_nanos = (now.monotonic.nanos + self.time.phase_nanos) % NANOS_PER_MILLI;
        self.time.outdated_at =
            Instant::from_nanos(now.monotonic.nanos + NANOS_PER_MILLI - passed_nanos);
        std::mem::replace(&mut self.time.last_unix, now.unix)
    }

    /// Whether the shard stalled between its last two clock readings.
    pub(crate) fn has_just_stalled(&self) -> bool {
        self.time.stall.0 == self.now.monotonic
    }

    /// The limits of the history in the settings.
    pub(crate) fn history_limits(&self) -> Limits {
        let settings = &self.settings.persistence;
        Limits {
            seconds: settings.history_seconds,
            bytes: settings.history_max_size,
            is_pinned: settings.history_pinned,
        }
    }

    /// See [`Limits::erasure_period`].
    pub(crate) fn erasure_period(&self) -> Option<Duration> {
        self.history_limits().erasure_period()
    }

    /// Returns `min_replicas_max_lag_ms`, extended by a recent stall, so that a slow local command does not count as replica lag.
    pub(crate) fn max_lag(&self) -> Duration {
        let lag = Duration::from_millis(self.settings.replication.min_replicas_max_lag_ms);
        let (end, length) = self.time.stall;
        if self.now.monotonic < end + lag {
            lag + length
        } else {
            lag
        }
    }

    /// When the primary's write lease expires, given that shard 0 last announced `end`. The lease may have been extended since, while
    /// shard 0 was too busy to announce it.
    #[inline]
    pub(crate) fn lease_end(&self, end: Instant) -> Instant {
        if self.now.monotonic < end {
            end
        } else {
            self.keep_alives().lease_end(end)
        }
    }

    /// Sets the wall-clock time that the next command, transaction or script sees.
    #[inline]
    pub(crate) fn set_unix(&mut self, unix: UnixMillis) {
        self.now.unix = unix;
    }

    /// Reads both clocks, if the host has set a clock.
    pub(crate) fn read_clocks(&self) -> Option<Now> {
        self.time.clock.as_ref().map(|clock| clock.borrow().now())
    }
}
