//! What a node refuses because of what it is to others. Nothing of what is refused was done.

use super::{Replication, Role};
use crate::base::{Env, Lease};
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use kevy_replicate::psync::Psync;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(super) const READONLY: ErrorReply =
    ErrorReply::text("READONLY You can't write against a read only replica.");
pub(crate) const NOREPLICAS: ErrorReply =
    ErrorReply::text("NOREPLICAS Not enough good replicas to write.");
const FENCED: ErrorReply = ErrorReply::text("NOREPLICAS primary lost quorum; writes fenced");
pub(crate) const LOADING: ErrorReply =
    ErrorReply::text("LOADING Redis is loading the dataset in memory");

impl Replication {
    /// Why reads, or writes, are refused now, if they are.
    #[inline]
    pub(crate) fn refusal_of_replication(
        &self,
        env: &Env,
        writes: bool,
        lease: Lease,
    ) -> Option<ErrorReply> {
        match &self.role {
            Role::Replica(_) if writes => Some(READONLY),
            Role::Primary if writes && self.fence.is_some() => self.fence_refusal(),
            Role::Primary if writes && self.follows_redis() => Some(READONLY),
            Role::Replica(_) if !self.is_shown => Some(LOADING),
            Role::Replica(_) if self.is_incomplete && self.was_never_current() => Some(LOADING),
            Role::Replica(_) => self.refusal_of_the_stale(env),
            Role::Primary if writes && !lease.covers(env.now().monotonic) => Some(FENCED),
            Role::Primary if writes => self.refusal_without_replicas(env),
            Role::Primary => refusal_of_the_fenced(env, lease),
        }
    }

    /// `replica_max_staleness_ms`.
    fn refusal_of_the_stale(&self, env: &Env) -> Option<ErrorReply> {
        let most = env.settings().replication.replica_max_staleness_ms;
        if most == 0 {
            return None;
        }
        let now = env.now().monotonic;
        let elsewhere = env.other_shards().map(|id| {
            self.shared.by_shard[id.index()]
                .current_at
                .load(Ordering::Relaxed)
        });
        // The process is as stale as its stalest stream.
        let staleness = match elsewhere.min().unwrap_or(u64::MAX) {
            0 => None,
            nanos => {
                let own = self.staleness(now);
                own.map(|own| own.max(now.saturating_since(Instant::from_nanos(nanos))))
            }
        };
        if staleness.is_some_and(|staleness| staleness <= Duration::from_millis(most)) {
            return None;
        }
        let text = match staleness {
            Some(staleness) => format!(
                "STALE replica is stale; it was last known to have everything {} ms ago, replica_max_staleness_ms is {most}",
                staleness.as_millis()
            ),
            None => "STALE replica is stale; it has not caught up with its primary yet".into(),
        };
        Some(ErrorReply::Other(text.into()))
    }

    /// Whether this is a replica of which some stream has not had everything since the start.
    pub(crate) fn was_never_current(&self) -> bool {
        let mut shards = self.shared.by_shard.iter();
        self.is_replica() && shards.any(|of| of.current_at.load(Ordering::Relaxed) == 0)
    }

    /// Whether some shard gets no writes from the primary that this node follows.
    pub(crate) fn is_link_down(&self) -> bool {
        let mut shards = self.shared.by_shard.iter();
        (self.is_replica() || self.follows_redis())
            && !shards.all(|of| of.is_linked.load(Ordering::Relaxed))
    }

    /// Tells the other shards when this one last had everything, and whether its link is up.
    pub(crate) fn publish_staleness(&mut self, env: &Env) {
        let now = env.now().monotonic;
        let nanos = self.following().map_or(u64::MAX, |_| {
            self.staleness(now).map_or(0, |staleness| {
                now.nanos.saturating_sub(staleness.as_nanos() as u64)
            })
        });
        let is_linked = if self.follows_redis() {
            // Only shard 0 has a link to a Redis.
            self.psync().is_none_or(Psync::is_streaming)
        } else {
            self.sink().is_some_and(|sink| sink.status(now).up)
        };
        let status = &self.shared.by_shard[env.id().index()];
        status.current_at.store(nanos, Ordering::Relaxed);
        status.is_linked.store(is_linked, Ordering::Relaxed);
        self.is_incomplete = self.is_incomplete && self.was_never_current();
    }

    /// Why nobody may read this shard's store, if it is no state that the primary had.
    pub(crate) fn refusal_while_hidden(&self) -> Option<ErrorReply> {
        (!self.is_shown).then_some(LOADING)
    }

    /// `min_replicas_to_write`.
    fn refusal_without_replicas(&self, env: &Env) -> Option<ErrorReply> {
        let wanted = env.settings().replication.min_replicas_to_write as usize;
        // With scopes it depends on the keys.
        (wanted > 0 && !env.has_scopes() && self.good_replicas(env) < wanted).then_some(NOREPLICAS)
    }

    pub(crate) fn good_replicas(&self, env: &Env) -> usize {
        self.source
            .good_replicas(env.now().monotonic, env.max_lag())
    }
}

/// `replica_max_staleness_ms` of a primary that hears no majority: another one may have been elected.
fn refusal_of_the_fenced(env: &Env, lease: Lease) -> Option<ErrorReply> {
    let most = env.settings().replication.replica_max_staleness_ms;
    let Lease::Until(end) = lease else {
        return None;
    };
    let without = env.now().monotonic.saturating_since(end);
    if most == 0 || without <= Duration::from_millis(most) {
        return None;
    }
    let text = format!(
        "STALE primary is stale; it lost its quorum {} ms ago, replica_max_staleness_ms is {most}",
        without.as_millis()
    );
    Some(ErrorReply::Other(text.into()))
}
