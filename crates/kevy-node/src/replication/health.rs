//! Reports the node's copy for its [health](kevy_member::health), and how far its replicas have come.

use super::Replication;
use crate::base::Env;
use kevy_member::health::{CopyState, Replica, Writer};
use kevy_proto::time::Instant;

impl Replication {
    /// The state of this node's copy. A member's election knows more about its writer.
    pub(crate) fn replica(&self, env: &Env) -> Replica {
        let link =
            (self.redis_status(env)).or_else(|| Some(self.sink()?.status(env.now().monotonic)));
        let is_syncing = link.as_ref().is_some_and(|link| link.syncing);
        let state = if is_syncing || !self.is_consistent() || self.has_partial_snapshot() {
            CopyState::Syncing
        } else if self.is_incomplete || self.integrity.has_diverged() {
            CopyState::Missing
        } else {
            CopyState::Intact
        };
        Replica {
            state,
            writer: link.map_or(Writer::Own, |_| Writer::Other),
            has_caught_up: self.must_reach.is_none(),
        }
    }

    /// Notes whether the node has caught up since its start. It stays so when it falls behind later.
    pub(super) fn note_caught_up(&mut self, now: Instant) {
        let Some(since) = self.must_reach.filter(|_| !self.is_changing()) else {
            return;
        };
        let is_primary = !(self.is_replica() || self.follows_redis());
        let has_reached = |staleness| staleness <= now.saturating_since(since);
        if is_primary || self.staleness(now).is_some_and(has_reached) {
            self.must_reach = None;
        }
    }

    /// When the oldest request for an echo arrived that waits for this member's scopes to catch up.
    pub(crate) fn oldest_held_echo(&self) -> Option<Instant> {
        self.source.oldest_held_echo()
    }

    /// Lets replicas know that the stream has all that the writers of all scopes had at `current_at`.
    pub(crate) fn release_echoes(&mut self, current_at: Instant) {
        self.source.release_echoes(current_at);
    }

    /// The highest offset that a replica with a whole copy has acknowledged. One that has disconnected counts only with `counts_gone`.
    pub(crate) fn best_acknowledged(&self, env: &Env, counts_gone: bool) -> Option<u64> {
        let replicas = self.source.replicas(env.now().monotonic);
        let whole = replicas.filter(|replica| {
            replica.state == "online" || (counts_gone && replica.peer.is_empty())
        });
        whole.map(|replica| replica.offset).max()
    }

    /// A number that changes whenever a replica makes progress.
    pub(crate) fn transferred(&self) -> u64 {
        self.source.transferred()
    }

    /// Whether a member of the group has acknowledged this node's stream at or after `since`.
    pub(crate) fn has_heard_member(&self, since: Instant) -> bool {
        self.source.has_heard_member(since)
    }
}
