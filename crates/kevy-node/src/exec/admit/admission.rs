//! Decides whether this shard allows reads and writes, and publishes the result to the other shards.

use super::refusal::STOPPING;
use crate::exec::ControlMessage;
use crate::exec::Intent;
use crate::group::Group;
use crate::replication::{LOADING, NodeRole};
use crate::shard::Shard;
use crate::store::Admission;
use kevy_elect::scope::ScopeIndex;
use kevy_engine::keyspace::ExpiryMode;
use kevy_proto::ids::ShardId;

/// The kinds of command, reads or writes, that the node's current state allows on every key. They need no further check each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::exec) enum Allowed {
    Nothing,
    Reads,
    Writes,
}

impl Allowed {
    #[inline]
    pub(in crate::exec) fn includes(self, writes: bool) -> bool {
        self == Self::Writes || (self == Self::Reads && !writes)
    }
}

impl Shard {
    /// Returns the kinds of command that the node's state allows on any key. Other commands take the general path,
    /// which finds the error to return.
    #[inline]
    pub(in crate::exec) fn allowed(&self) -> Allowed {
        if !self.may_refuse() && !self.has_write_backpressure() {
            return Allowed::Writes;
        }
        match self.allowed_apart_from_backpressure() {
            Allowed::Writes if self.has_write_backpressure() => Allowed::Reads,
            allowed @ (Allowed::Nothing | Allowed::Reads | Allowed::Writes) => allowed,
        }
    }

    /// Like [`Shard::allowed`], for a request that has already waited out any backpressure.
    #[inline]
    pub(in crate::exec) fn allowed_apart_from_backpressure(&self) -> Allowed {
        // While the log is stalled, each read is checked separately, so that reads of unchanged keys need not wait.
        let is_stalled = self.durability.has_log_fault()
            || self.stores.watermark().hides_abandoned()
            || (self.stores.feeds()).is_some_and(|feeds| feeds.has_hidden_writes());
        if is_stalled
            || self.durability.is_starting()
            || self.lacks_lease()
            || self.refusal(Intent::Read).is_some()
        {
            Allowed::Nothing
        } else if self.refusal(Intent::Write).is_some() {
            Allowed::Reads
        } else {
            Allowed::Writes
        }
    }

    /// Whether writes may have to wait, because the log, a snapshot, eviction or compaction cannot keep up with them.
    #[inline]
    pub(in crate::exec) fn has_write_backpressure(&self) -> bool {
        self.durability.may_hold_writes()
            || self.stores.admission_elsewhere().is_congested
            || self.exec.pacing.is_active(self.env.now().monotonic)
    }

    /// Whether writes wait because a sync or the followers are overdue. A node that may not write refuses or redirects them instead.
    pub(super) fn awaits_overdue_writes(&self) -> bool {
        self.durability.is_overdue()
            && self.role_refusal(true).is_none()
            && (self.scopes.as_ref())
                .is_none_or(|scoping| scoping.writes_any(self.env.now().monotonic))
    }

    /// Whether the log or a snapshot has buffered so much that all writes must wait.
    #[inline]
    pub(super) fn is_disk_behind(&self) -> bool {
        self.durability.is_log_congested() || self.stores.admission_elsewhere().is_congested
    }

    /// Whether this member may read, or write, `key`. That depends on its role for the key's scope (a key prefix with its own writer).
    #[inline]
    pub(in crate::exec) fn scope_admits(&self, key: &[u8], writes: bool) -> bool {
        self.scopes.as_ref().is_none_or(|scoping| {
            if !writes {
                return scoping.is_readable(key);
            }
            let scope = scoping.writable_scope(key, self.env.now().monotonic);
            scope.is_some_and(|scope| !self.lacks_followers(scope))
        })
    }

    /// Whether a scope has too few good followers and replicas for `min_replicas_to_write`.
    pub(super) fn lacks_followers(&self, scope: ScopeIndex) -> bool {
        let wanted = self.env.min_replicas();
        wanted > 0
            && self
                .stores
                .feeds()
                .is_some_and(|feeds| feeds.good_followers(scope) + self.good_replicas() < wanted)
    }

    /// The node's role, as shard 0 has last published it.
    #[inline]
    pub(crate) fn role(&self) -> NodeRole {
        self.shared.streams.role()
    }

    /// Whether this shard's node follows a primary.
    #[inline]
    pub(crate) fn is_replica(&self) -> bool {
        self.role().is_replica()
    }

    /// Whether this node's primary is a Redis or a Valkey.
    pub(crate) fn follows_redis(&self) -> bool {
        self.role().follows_redis()
    }

    /// Whether this node follows a Redis, or is a replica that is still loading and may do so.
    pub(in crate::exec) fn may_follow_redis(&self) -> bool {
        self.follows_redis() || self.durability.is_starting() && self.env.starts_as_replica()
    }

    /// Why this node cannot apply the writes of the nodes that it follows, if it cannot.
    pub(crate) fn follower_fault(&self) -> Option<&'static str> {
        let follows_scopes = || {
            let view = self.shared.group.as_ref().map(Group::view);
            self.env.has_scopes() && view.is_some_and(|view| view.members().len() > 1)
        };
        let is_follower = self.is_replica() || self.may_follow_redis() || follows_scopes();
        if is_follower && (self.env.is_unhealthy() || self.durability.has_log_fault()) {
            return Some("its disk is full, failing or hung, or a command is stuck");
        }
        let is_halted = self.role().is_halted();
        is_halted.then_some("its link has stopped, as master_link_error in INFO explains")
    }

    /// Whether this node must not originate writes, because it is a replica or is about to become one.
    #[inline]
    pub(crate) fn writes_nothing(&self) -> bool {
        self.role().writes_nothing()
    }

    /// How many replicas count for `min_replicas_to_write`.
    pub(crate) fn good_replicas(&self) -> usize {
        self.shared.streams.good_replicas()
    }

    /// Publishes which commands this shard refuses, if that has changed. On return, no command admitted
    /// earlier can still write to its store.
    pub(crate) fn publish_admission(&mut self) {
        if self.env.id() == ShardId(0) {
            self.publish_node_state();
        }
        let admission = self.own_admission();
        if admission == *self.stores.published_admission() {
            return;
        }
        // Commands are checked against this state under the global lock (batches) or under their store's latch (all others). Taking both
        // locks waits for those that passed the old check.
        self.take_global_lock();
        if admission.writes != self.stores.published_admission().writes {
            self.metrics.stats().mark_stale();
        }
        self.stores.set_admission(&mut self.env, admission);
        self.stores.release();
        self.own_store();
    }

    /// As [`Shard::publish_admission`], after a change that may also stop or resume expiry.
    pub(crate) fn publish_state(&mut self) {
        self.publish_admission();
        if self.is_replica() || self.follows_redis() {
            self.stores
                .redis_feed()
                .close("this server is no primary any more");
        }
        if self.refusal(Intent::Write).is_some() {
            self.exec.renames.cancel();
        }
        if self.role().streams() {
            self.stores.effects().want_labels();
        }
        self.metrics.stats().mark_stale();
        self.restore_expiry_mode();
    }

    /// On shard 0: publishes the role, and tells the other shards if their keys have to stop or resume expiring.
    fn publish_node_state(&mut self) {
        if let Some(replication) = &mut self.replication {
            replication.publish_role(&self.env);
        }
        let role = self.role();
        let state = (
            role.streams(),
            role.writes_nothing() || self.durability.has_log_fault(),
        );
        if std::mem::replace(&mut self.exec.node_state, state) == state {
            return;
        }
        if role.writes_nothing() {
            // Stop the removal of expired keys in all stores now, instead of waiting for each shard to do it: a replica must not log
            // removals of its own.
            self.latch_all();
            for id in self.env.all_shards() {
                self.stores
                    .get(id)
                    .keyspace
                    .set_expiry_mode(ExpiryMode::Hide);
            }
            self.stores.release();
        }
        self.broadcast_control(ControlMessage::StateChanged);
    }

    /// Permanently refuses all commands on keys, for shutdown.
    pub(crate) fn stop_admitting(&mut self) {
        self.exec.is_stopped = true;
        self.publish_admission();
    }

    /// Like `stop_admitting`, but called from a running command or script that still holds its latches.
    pub(in crate::exec) fn stop_admitting_within_unit(&mut self) {
        self.exec.is_stopped = true;
        let admission = self.own_admission();
        self.stores.set_admission(&mut self.env, admission);
    }

    /// Computes this shard's restrictions on commands. Shard 0 also accounts for the node's role and its log.
    fn own_admission(&self) -> Admission {
        let stopped = self.exec.is_stopped.then_some(STOPPING);
        let (writes, reads) = if self.env.id() == ShardId(0) {
            (
                self.own_refusal(Intent::Write),
                stopped.or_else(|| self.role().is_hidden().then_some(LOADING)),
            )
        } else {
            (stopped.clone(), stopped)
        };
        Admission {
            writes,
            reads,
            is_closed: self.durability.is_starting() || self.stores.is_store_claimed(),
            is_congested: self.durability.is_walk_congested(),
        }
    }

    /// Whether commands must wait for a store that is being loaded or reloaded. False while this shard is
    /// loading, since the commands allowed then do not depend on the data.
    #[inline]
    pub(in crate::exec) fn is_closed(&self) -> bool {
        (self.stores.published_admission().is_closed || self.stores.admission_elsewhere().is_closed)
            && !self.durability.is_starting()
    }

    /// Whether the node's role or another shard forbids writes. Writes applied from a Redis primary are exempt.
    pub(in crate::exec) fn refuses_writes(&self) -> bool {
        (self.stores.admission_elsewhere().writes.is_some() || self.writes_nothing())
            && !self.exec.upstream.is_at_work
    }

    /// Whether the stores hold a complete dataset that clients could read. The caller must hold the latches of all stores.
    pub(crate) fn is_whole(&self) -> bool {
        !self.is_closed() && self.refusal(Intent::Read).is_none()
    }
}
