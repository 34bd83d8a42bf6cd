//! The timeouts of an election, and the rule that relates them.
//!
//! A primary may acknowledge writes until `lease` after it *sent* the heartbeat round that a majority answered. Each of that majority
//! gives its vote to nobody else until `down_after` after it *received* that round, which is later. Two clocks that run at different rates
//! measure these two spans. If every clock gains or loses at most `MAX_CLOCK_DRIFT_PPM` against true time, then
//!
//! ```text
//! true length of a lease   <=  lease      / (1 - drift)
//! true length of a promise >=  down_after / (1 + drift)
//! ```
//!
//! and leases of two primaries never overlap if `lease * (1 + drift) < down_after * (1 - drift)`. That is what [`Timing::check`]
//! demands.

use core::time::Duration;

/// The maximum supported clock drift in parts per million (10 %). Crystals stay below 200, and a slewed clock below 1000.
pub(crate) const MAX_CLOCK_DRIFT_PPM: u64 = 100_000;
/// The minimum number of heartbeats within the shortest timeout.
const MIN_ROUNDS: u32 = 2;
/// The maximum number of heartbeat rounds whose send times are remembered.
const MAX_ROUNDS: u32 = 1024;

/// The timeouts of an election. In production they are [`Timing::default`]; a simulation may pass
/// others.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Timing {
    /// The interval between heartbeats.
    pub heartbeat: Duration,
    /// How long a member may be silent before it counts as down. Also how long a member refuses to vote after hearing the primary.
    pub down_after: Duration,
    /// How long a candidate collects votes.
    pub election_timeout: Duration,
    /// How long a primary may acknowledge writes after sending a heartbeat that a majority answered.
    pub lease: Duration,
    /// How long an election winner tries to fetch the newest data before it settles for a majority's. After twice as long it resigns.
    pub catch_up: Duration,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(200),
            down_after: Duration::from_secs(5),
            election_timeout: Duration::from_secs(3),
            lease: Duration::from_secs(4),
            catch_up: Duration::from_secs(10),
        }
    }
}

/// Why a set of timeouts is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimingFault {
    /// With clock drift, the lease may outlast `down_after`, when the members become free to elect another primary.
    #[error("with clock drift the lease may outlast down_after")]
    LeaseTooLong,
    /// With clock drift, a candidacy may outlast the time for which a restarted member refuses to vote.
    #[error("with clock drift the election timeout may outlast down_after")]
    ElectionTooLong,
    /// The heartbeat interval is zero, or too long for the lease or the election timeout.
    #[error("the heartbeat is zero or longer than half of the lease or the election timeout")]
    HeartbeatTooLong,
    /// The heartbeat is too short for `down_after`: too many rounds would have to be remembered.
    #[error("the heartbeat is shorter than a thousandth of down_after")]
    HeartbeatTooShort,
}

impl Timing {
    /// Checks that the timeouts are consistent.
    ///
    /// # Errors
    /// The first rule that they break.
    pub fn check(&self) -> Result<(), TimingFault> {
        if !outlasts(self.down_after, self.lease) {
            return Err(TimingFault::LeaseTooLong);
        }
        if !outlasts(self.down_after, self.election_timeout) {
            return Err(TimingFault::ElectionTooLong);
        }
        let shortest = self.lease.min(self.election_timeout);
        if self.heartbeat.is_zero() || self.heartbeat * MIN_ROUNDS > shortest {
            return Err(TimingFault::HeartbeatTooLong);
        }
        if self.heartbeat * MAX_ROUNDS < self.down_after {
            return Err(TimingFault::HeartbeatTooShort);
        }
        Ok(())
    }

    /// How many heartbeat rounds are remembered: all whose answers can still matter.
    pub(crate) fn rounds(&self) -> usize {
        let rounds = self.down_after.as_nanos() / self.heartbeat.as_nanos().max(1);
        (rounds as usize + 2).min(MAX_ROUNDS as usize)
    }
}

/// Whether `long` measured on the fastest allowed clock still exceeds `short` measured on the slowest.
fn outlasts(long: Duration, short: Duration) -> bool {
    let million = 1_000_000;
    let drift = u128::from(MAX_CLOCK_DRIFT_PPM);
    short.as_nanos() * (million + drift) < long.as_nanos() * (million - drift)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lease_plus_clock_drift_must_be_shorter_than_the_failure_timeout() {
        assert_eq!(Timing::default().check(), Ok(()));
        let with = |lease| Timing {
            lease: Duration::from_millis(lease),
            ..Timing::default()
        };
        // With 10 % clock drift, the longest valid lease is 5 s * 0.9 / 1.1 = 4.0909... s.
        assert_eq!(with(4090).check(), Ok(()));
        assert_eq!(with(4091).check(), Err(TimingFault::LeaseTooLong));
        assert_eq!(with(5000).check(), Err(TimingFault::LeaseTooLong));
    }

    #[test]
    fn the_election_timeout_must_be_shorter_than_the_startup_wait() {
        let timing = Timing {
            election_timeout: Duration::from_secs(5),
            ..Timing::default()
        };
        assert_eq!(timing.check(), Err(TimingFault::ElectionTooLong));
    }

    #[test]
    fn a_heartbeat_interval_that_is_too_long_or_too_short_is_refused() {
        let with = |heartbeat| Timing {
            heartbeat,
            ..Timing::default()
        };
        assert_eq!(
            with(Duration::ZERO).check(),
            Err(TimingFault::HeartbeatTooLong)
        );
        let long = Duration::from_secs(2);
        assert_eq!(with(long).check(), Err(TimingFault::HeartbeatTooLong));
        let short = Duration::from_millis(1);
        assert_eq!(with(short).check(), Err(TimingFault::HeartbeatTooShort));
        assert_eq!(Timing::default().rounds(), 27);
    }
}
