//! Stores each shard's latest status report, and derives the results of the HTTP health checks from them.

use kevy_node::reporting::{Durations, Health, Receiver};
use kevy_proto::ids::ShardId;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A shard reports at least once a second, and counts as not ready once its report is this old. This is shorter than an election lease, so
/// a stalled primary and its successor never both pass `/primary`.
const STALE_AFTER: Duration = Duration::from_secs(3);
/// A shard that has not reported for this long is considered stuck, which fails `/healthz`.
const STUCK_AFTER: Duration = Duration::from_mins(1);

/// The latest reports, shared between the shards and the HTTP thread. The lock is held only to replace or clone them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Board(Arc<Mutex<Reports>>);

#[derive(Clone, Debug, Default)]
pub(super) struct Reports {
    pub(super) shards: Vec<ShardReports>,
    pub(super) info: Arc<String>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct ShardReports {
    health: Option<(Instant, Health)>,
    pub(super) durations: Arc<Vec<Durations>>,
}

/// A copy of all shards' latest status reports.
pub(super) struct State {
    pub(super) reports: Reports,
    now: Instant,
}

impl Board {
    /// Clears the reports, before `shards` new shards start.
    pub(crate) fn reset(&self, shards: u16) {
        *self.lock() = Reports {
            shards: vec![ShardReports::default(); shards.into()],
            info: Arc::default(),
        };
    }

    pub(super) fn shards(&self) -> usize {
        self.lock().shards.len()
    }

    pub(super) fn state(&self, now: Instant) -> State {
        let reports = self.lock().clone();
        State { reports, now }
    }

    fn lock(&self) -> MutexGuard<'_, Reports> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Receiver for Board {
    fn health(&self, shard: ShardId, health: Health) {
        self.lock().shards[shard.index()].health = Some((Instant::now(), health));
    }

    fn durations(&self, shard: ShardId, durations: Vec<Durations>) {
        self.lock().shards[shard.index()].durations = Arc::new(durations);
    }

    fn info(&self, text: String) {
        self.lock().info = Arc::new(text);
    }
}

impl State {
    /// The shards that have reported, each with the time since it last did.
    pub(super) fn ages(&self) -> impl Iterator<Item = (usize, Duration)> {
        let shards = self.reports.shards.iter().enumerate();
        shards.filter_map(|(index, shard)| {
            let (at, _) = shard.health.as_ref()?;
            Some((index, self.now.saturating_duration_since(*at)))
        })
    }

    pub(super) fn not_alive(&self) -> Option<String> {
        self.silence(STUCK_AFTER)
    }

    pub(super) fn not_ready(&self) -> Option<String> {
        self.fault(|health| health.not_ready.clone())
    }

    pub(super) fn not_primary(&self) -> Option<String> {
        self.fault(|health| health.not_primary.clone())
    }

    fn silence(&self, limit: Duration) -> Option<String> {
        let (shard, age) = self.ages().find(|(_, age)| *age > limit)?;
        Some(format!(
            "shard {shard} has been busy for {} s",
            age.as_secs()
        ))
    }

    fn fault(&self, of: impl Fn(&Health) -> Option<String>) -> Option<String> {
        let shards = &self.reports.shards;
        if shards.is_empty() || shards.iter().any(|shard| shard.health.is_none()) {
            return Some("loading".into());
        }
        let mut healths = shards.iter().filter_map(|shard| shard.health.as_ref());
        self.silence(STALE_AFTER)
            .or_else(|| healths.find_map(|(_, health)| of(health)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEALTHY: Health = Health {
        not_ready: None,
        not_primary: None,
    };

    /// Whether the server is alive, ready and primary after the given number of seconds.
    fn probes(board: &Board, seconds: u64) -> [bool; 3] {
        let reported = board
            .lock()
            .shards
            .iter()
            .filter_map(|shard| Some(shard.health.as_ref()?.0))
            .min();
        let state =
            board.state(reported.unwrap_or_else(Instant::now) + Duration::from_secs(seconds));
        [state.not_alive(), state.not_ready(), state.not_primary()].map(|fault| fault.is_none())
    }

    #[test]
    fn a_server_that_loads_for_an_hour_is_alive_and_not_ready() {
        let board = Board::default();
        assert_eq!(probes(&board, 3600), [true, false, false]);
        board.reset(2);
        assert_eq!(probes(&board, 3600), [true, false, false]);
        board.health(ShardId(0), HEALTHY);
        assert_eq!(probes(&board, 0), [true, false, false]);
    }

    #[test]
    fn a_shard_that_stops_reporting_fails_the_readiness_check_and_later_the_liveness_check() {
        let board = Board::default();
        board.reset(1);
        board.health(ShardId(0), HEALTHY);
        assert_eq!(probes(&board, 3), [true, true, true]);
        assert_eq!(probes(&board, 4), [true, false, false]);
        assert_eq!(probes(&board, 61), [false, false, false]);
    }
}
