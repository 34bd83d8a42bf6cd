//! The node's replication role. Shard 0 publishes it, and the other shards read it without a lock.

use super::{Replication, SharedStreams};
use crate::base::Env;
use crossbeam_utils::CachePadded;
use kevy_proto::time::Instant;
use parking_lot::Mutex;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicU16, AtomicU64, AtomicUsize};
use std::time::Duration;

/// The role of a node, as bit flags.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeRole(u16);

#[derive(Debug, Default)]
pub(super) struct SharedRole {
    role: AtomicU16,
    /// How many replicas count for `min_replicas_to_write`.
    good_replicas: AtomicUsize,
    /// The `upstream` setting with which a new process follows the same server.
    upstream: Mutex<Option<String>>,
    /// When this replica was last up to date, in nanoseconds of the monotonic clock; 0 if it never was.
    current_at: CachePadded<AtomicU64>,
}

impl NodeRole {
    const STREAMS: u16 = 1;
    const IS_REPLICA: u16 = 1 << 1;
    const FOLLOWS_REDIS: u16 = 1 << 2;
    const IS_FENCED: u16 = 1 << 3;
    const IS_HIDDEN: u16 = 1 << 4;
    const IS_INCOMPLETE: u16 = 1 << 5;
    const IS_LINK_DOWN: u16 = 1 << 6;
    const IS_HALTED: u16 = 1 << 7;
    const WAS_NEVER_CURRENT: u16 = 1 << 8;

    /// Whether the node is a primary or a replica, rather than standalone.
    #[inline]
    pub(crate) fn streams(self) -> bool {
        self.0 & Self::STREAMS != 0
    }

    #[inline]
    pub(crate) fn is_replica(self) -> bool {
        self.0 & Self::IS_REPLICA != 0
    }

    /// Whether the node follows a Redis, or a server that has not yet been identified as a Redis or a kevy.
    #[inline]
    pub(crate) fn follows_redis(self) -> bool {
        self.0 & Self::FOLLOWS_REDIS != 0
    }

    /// Whether the node originates no writes, because it follows a primary or is about to.
    #[inline]
    pub(crate) fn writes_nothing(self) -> bool {
        self.0 & (Self::IS_REPLICA | Self::FOLLOWS_REDIS | Self::IS_FENCED) != 0
    }

    /// Whether reads are refused, because the keys may be inconsistent.
    #[inline]
    pub(crate) fn is_hidden(self) -> bool {
        self.0 & Self::IS_HIDDEN != 0
    }

    /// Whether the node is a member that started empty or with repaired files, and has not caught up since.
    pub(super) fn is_incomplete(self) -> bool {
        self.0 & Self::IS_INCOMPLETE != 0
    }

    /// Whether the node gets no writes from the primary that it follows.
    pub(crate) fn is_link_down(self) -> bool {
        self.0 & Self::IS_LINK_DOWN != 0
    }

    /// Whether replication from a Redis has halted, for example at a command or data type that kevy does not support.
    pub(crate) fn is_halted(self) -> bool {
        self.0 & Self::IS_HALTED != 0
    }

    /// Whether the node is a replica that has not caught up since it started.
    pub(crate) fn was_never_current(self) -> bool {
        self.0 & Self::WAS_NEVER_CURRENT != 0
    }
}

impl SharedStreams {
    #[inline]
    pub(crate) fn role(&self) -> NodeRole {
        NodeRole(self.role.role.load(SeqCst))
    }

    pub(crate) fn good_replicas(&self) -> usize {
        self.role.good_replicas.load(SeqCst)
    }

    /// The `upstream` setting with which a new process follows the same server.
    pub(crate) fn upstream_setting(&self) -> Option<String> {
        self.role.upstream.lock().clone()
    }

    /// The time since the replica was last known to be up to date; `None` if it never was.
    pub(super) fn staleness(&self, now: Instant) -> Option<Duration> {
        let nanos = self.role.current_at.load(Relaxed);
        (nanos > 0).then(|| now.saturating_since(Instant::from_nanos(nanos)))
    }
}

impl Replication {
    /// Publishes this node's upstream to all shards, after a role change.
    pub(crate) fn publish_upstream(&self) {
        *self.shared.role.upstream.lock() = self.upstream_setting();
    }

    /// Publishes this node's current role to all shards.
    pub(crate) fn publish_role(&mut self, env: &Env) {
        let now = env.now().monotonic;
        self.note_caught_up(now);
        let shared = &self.shared.role;
        let staleness = self.following().map(|_| self.staleness(now));
        if let Some(staleness) = staleness {
            let nanos = staleness.map_or(0, |staleness| {
                now.nanos.saturating_sub(staleness.as_nanos() as u64).max(1)
            });
            shared.current_at.store(nanos, Relaxed);
        }
        let was_never_current = staleness == Some(None);
        self.is_incomplete &= was_never_current;
        let is_link_down = match self.psync() {
            Some(psync) => !psync.is_streaming(),
            None => self.sink().is_some_and(|sink| !sink.status(now).up),
        };
        let facts = [
            (true, NodeRole::STREAMS),
            (self.is_replica(), NodeRole::IS_REPLICA),
            (self.follows_redis(), NodeRole::FOLLOWS_REDIS),
            (self.fence.is_some(), NodeRole::IS_FENCED),
            (!self.reads.are_served(), NodeRole::IS_HIDDEN),
            (
                self.is_incomplete
                    || self.has_partial_snapshot() && (env.elects() || self.is_replica()),
                NodeRole::IS_INCOMPLETE,
            ),
            (is_link_down, NodeRole::IS_LINK_DOWN),
            (self.has_halted_link(), NodeRole::IS_HALTED),
            (was_never_current, NodeRole::WAS_NEVER_CURRENT),
        ];
        let role = facts
            .iter()
            .map(|(is_so, bit)| u16::from(*is_so) * bit)
            .sum();
        // All shards read these atomics on every request. Store only changed values, to avoid invalidating their cache line.
        let good_replicas = self.source.good_replicas(now, env.max_lag());
        if shared.good_replicas.load(Relaxed) != good_replicas {
            shared.good_replicas.store(good_replicas, SeqCst);
        }
        if shared.role.load(Relaxed) != role {
            shared.role.store(role, SeqCst);
        }
    }
}
