//! A member's configuration.

use kevy_elect::scope::{Duties, Handback, Mutation, Timing};
use std::time::Duration;

/// A member's startup configuration, apart from the tables of members and scopes.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    /// Which scopes the member replicates.
    pub duties: Duties,
    /// The timeouts of the election.
    pub timing: Timing,
    /// What happens to the writes that a fallback accepted, once the configured writer returns.
    pub handback: Handback,
    /// Whether the host has a disk. Without one, unreplicated writes cannot be saved to a file before a resync.
    pub has_disk: bool,
    /// A deliberately injected bug, for tests.
    pub mutation: Mutation,
}

/// The settings that may change while a member runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// `min_replicas_to_write`, if it is set.
    pub min_replicas: Option<usize>,
    /// Replies wait for the sync of the log (`appendfsync always`), and so also for those of the followers that they wait for.
    pub is_always: bool,
    /// How long this member's own syncs take at present.
    pub sync_time: Duration,
    /// How many replicas outside the cluster count towards `min_replicas_to_write` now.
    pub outside_replicas: usize,
    /// `min_replicas_max_lag_ms`.
    pub max_lag: Duration,
    /// `replica_max_staleness_ms`.
    pub max_staleness: Option<Duration>,
    /// `replication_buffer_size`: how much of each scope's stream is kept for followers that lag.
    pub backlog_bytes: usize,
}

impl Policy {
    /// Whether replies wait for the in-sync set. Only `min_replicas_to_write = 0` turns that off.
    pub fn awaits_followers(&self) -> bool {
        self.min_replicas != Some(0)
    }

    /// With fewer followers than this, writes are refused. By default a writer whose in-sync set is empty goes on alone.
    pub fn least_followers(&self) -> usize {
        self.min_replicas.unwrap_or(0)
    }

    /// Whether a follower has a write only once it has synced it.
    pub fn awaits_syncs(&self) -> bool {
        self.is_always && self.awaits_followers()
    }
}
