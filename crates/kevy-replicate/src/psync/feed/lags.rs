//! How much of the stream is kept for a replica of Redis.

use std::time::Duration;

/// How long a disconnected replica can still get a partial resync: Redis's default `repl-backlog-ttl`.
const AWAY_MAX: Duration = Duration::from_hours(1);

/// How far behind the stream's end a replica may be, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Lags {
    pub(super) connected: u64,
    pub(super) away: u64,
    pub(super) away_for: Duration,
}

impl Lags {
    /// Sets the limits for a connected replica, and for a disconnected one that may resume later.
    pub fn new(connected: u64, away: u64) -> Self {
        Self {
            connected,
            away,
            away_for: AWAY_MAX,
        }
    }

    /// Keeps the stream for a disconnected replica for at most `period`, since it may hold deleted values.
    #[must_use]
    pub fn away_for(self, period: Duration) -> Self {
        Self {
            away_for: period.min(AWAY_MAX),
            ..self
        }
    }
}
