//! Keeps a full sync within the memory limit: once the old keys and the arriving ones do not both fit, the old ones leave memory.
//!
//! That happens only while a crash would roll back to them (`visibility`). If the sync then fails, the node rolls back in the same way,
//! by restarting its shards.

use super::dataset::Integrity;
use super::install::replace_keys;
use super::{Context, Replication};
use crate::base::Env;
use crate::store::{allowance_bytes, empty_keyspace};
use kevy_elect::mark;
use kevy_proto::mutant;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long a node without its old keys waits for another snapshot before it reloads them.
const ROLLBACK_AFTER: Duration = Duration::from_secs(3);

/// The memory of both copies of the keys during a full sync. Every shard that loads keys adds to it.
#[derive(Debug, Default)]
pub(crate) struct SyncMemory {
    /// It is 0 if there are no old keys in memory.
    old_bytes: AtomicU64,
    new_bytes: AtomicU64,
}

impl SyncMemory {
    /// Notes how the size of one store's arriving keys has changed.
    pub(crate) fn note_loaded(&self, before: usize, after: usize) {
        self.new_bytes
            .fetch_add(after.wrapping_sub(before) as u64, Relaxed);
    }

    /// Begins to count for a new snapshot. The caller must hold the latches of all stores.
    pub(super) fn begin(&self, cx: &Context<'_>) {
        let keyspaces = cx
            .env
            .all_shards()
            .map(|id| &cx.stores.latched(id).keyspace);
        let filled = keyspaces.filter(|keyspace| !keyspace.is_empty());
        let old_bytes = filled.map(|keyspace| keyspace.used_bytes() as u64).sum();
        self.old_bytes.store(old_bytes, Relaxed);
        self.new_bytes.store(0, Relaxed);
    }

    /// Whether the old keys are in the way of the new ones.
    pub(super) fn is_short(&self, env: &Env) -> bool {
        let old_bytes = self.old_bytes.load(Relaxed);
        let bytes = old_bytes.wrapping_add(self.new_bytes.load(Relaxed));
        let overhead_bytes = allowance_bytes(bytes, true) + env.shard_reserve_bytes();
        let exceeds = |limit| bytes.saturating_add(overhead_bytes) > limit;
        old_bytes > 0 && env.memory_limit_bytes().is_some_and(exceeds)
    }
}

impl Replication {
    /// Whether the old keys must leave memory now.
    pub(crate) fn is_unload_due(&self, env: &Env) -> bool {
        self.reads.allows_replacement()
            && self.is_loading_snapshot()
            && self.shared.sync_memory.is_short(env)
    }

    /// Frees the old keys. The caller must hold the latches of all stores.
    pub(crate) fn unload(&mut self, cx: &mut Context<'_>) {
        mark!(full_sync_unloads_the_old_keys);
        tracing::info!("Both copies do not fit into memory, so the old one stays only on disk");
        if cx.log.is_file_snapshot_under_way() {
            cx.log.abandon_saving();
        }
        for id in cx.env.all_shards() {
            let empty = empty_keyspace(cx.env, id);
            replace_keys(cx, id, empty);
        }
        self.shared.sync_memory.old_bytes.store(0, Relaxed);
        self.pending.clear();
        mutant!(cx.env, ShownUnloaded => return);
        // No primary may continue from the old position, since its keys are gone.
        if let Some(sink) = self.sink_mut() {
            sink.forget_position();
        }
        self.integrity = Integrity::Unloaded {
            rollback_at: cx.env.now().monotonic,
        };
    }

    /// Gives the primary some time to begin another snapshot, after one has failed. None follows one that was declined.
    pub(super) fn postpone_rollback(&mut self, env: &Env) {
        if self.links.declined_until.is_none()
            && let Integrity::Unloaded { rollback_at } = &mut self.integrity
        {
            *rollback_at = env.now().monotonic + ROLLBACK_AFTER;
        }
    }

    /// Whether the node must restart its shards to get its old keys back. A member does so only when its election needs them, since a
    /// restart would delay its vote.
    pub(crate) fn is_rollback_due(&self, env: &Env) -> bool {
        let Integrity::Unloaded { rollback_at } = self.integrity else {
            return false;
        };
        // A sync from a Redis must see the old keys, to tell whether they have to be set aside.
        let has_waited = rollback_at <= env.now().monotonic || self.follows_redis();
        has_waited && !env.elects() && self.install.is_none() && !self.is_changing()
    }
}
