//! The clock that a script sees while it runs as a job.
//!
//! A script's writes take effect when its result is committed, so that is the time which it must see. A script that is known to read the
//! clock and to write therefore gets a time that lies ahead by a little more than the rest of its run takes. Its result waits for that
//! time, and is dropped if it comes later.
//!
//! The time is chosen at the first command that reads the clock. Earlier commands depend on the time only through expiry, and the result
//! is dropped if one of its keys or fields expires before the commit.

use super::task::Clock;
use kevy_proto::time::{Instant, Now, UnixMillis};
use std::time::Duration;

const MICROS_PER_MILLI: i64 = 1000;

/// The clocks of the shard when a script's job starts.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Start {
    /// The time at which the keys were shared.
    pub(crate) now: Now,
    /// A fine reading of the monotonic clock, and the wall clock at that moment.
    pub(crate) at: Instant,
    pub(crate) unix_micros: i64,
    /// How far the script's time must lie ahead of the moment at which it first reads the clock.
    pub(crate) lead: Option<Duration>,
}

/// The time that a script has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SeenTime {
    pub(crate) unix: UnixMillis,
    /// The reply of `TIME`, if the script has called that.
    pub(crate) unix_micros: Option<i64>,
    /// When the script first read the clock.
    pub(super) read_at: Instant,
    pub(crate) lead: Option<Duration>,
    /// `TIME` has shown more than one time, because the script has exceeded `busy-reply-threshold`.
    pub(super) has_advanced: bool,
}

#[derive(Debug)]
pub(super) struct ScriptClock {
    start: Start,
    fine: Clock,
    seen: Option<SeenTime>,
}

impl ScriptClock {
    pub(super) fn new(start: Start, fine: Clock) -> Self {
        Self {
            start,
            fine,
            seen: None,
        }
    }

    pub(super) fn seen(&self) -> Option<SeenTime> {
        self.seen
    }

    /// The time for a command. `reads_clock` is asked only until the time is fixed.
    pub(super) fn now(&mut self, reads_clock: impl FnOnce() -> bool) -> Now {
        if self.seen.is_none() && reads_clock() {
            self.fix();
        }
        Now {
            unix: self.seen.map_or(self.start.now.unix, |seen| seen.unix),
            ..self.start.now
        }
    }

    /// The reply of `TIME` in microseconds, once it has advanced by `elapsed`.
    pub(super) fn unix_micros(&mut self, elapsed: Duration) -> i64 {
        // A commit can wait for the end of its millisecond, but cannot go back. Without a fine clock, a millisecond has only one time.
        let last = if self.fine.read().is_some() {
            MICROS_PER_MILLI - 1
        } else {
            0
        };
        let (at_start, seen) = (self.start.unix_micros, self.fix());
        let micros = (seen.lead).map_or(at_start, |_| seen.unix.0 * MICROS_PER_MILLI + last);
        seen.unix_micros = Some(micros);
        seen.has_advanced |= !elapsed.is_zero();
        micros + elapsed.as_micros() as i64
    }

    fn fix(&mut self) -> &mut SeenTime {
        let (start, fine) = (self.start, self.fine);
        self.seen.get_or_insert_with(|| {
            let read_at = fine.read().unwrap_or(start.at);
            let ahead = |lead: Duration| {
                let micros = (read_at.saturating_since(start.at) + lead).as_micros() as i64;
                UnixMillis((start.unix_micros + micros).div_euclid(MICROS_PER_MILLI) + 1)
            };
            SeenTime {
                unix: start.lead.map_or(start.now.unix, ahead),
                unix_micros: None,
                read_at,
                lead: start.lead,
                has_advanced: false,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn clock(lead: Option<Duration>) -> ScriptClock {
        let start = Start {
            now: Now {
                unix: UnixMillis(5000),
                ..Now::default()
            },
            unix_micros: 5_000_700,
            lead,
            ..Start::default()
        };
        ScriptClock::new(start, Clock::default())
    }

    #[test]
    fn the_time_moves_ahead_at_the_first_command_that_reads_it_and_then_stands_still() {
        let mut clock = clock(Some(Duration::from_micros(2500)));
        let times = [false, true, false].map(|reads| clock.now(|| reads).unix.0);
        assert_eq!(times, [5000, 5004, 5004]);
        assert_eq!(clock.unix_micros(Duration::ZERO), 5_004_000);
    }

    #[test]
    fn a_script_without_a_lead_sees_the_time_of_its_start() {
        let mut clock = clock(None);
        assert_eq!(clock.now(|| true).unix.0, 5000);
        assert_eq!(clock.unix_micros(Duration::ZERO), 5_000_700);
    }
}
