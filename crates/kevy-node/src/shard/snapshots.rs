//! Shard 0 starts snapshots, for a file or for replicas, and every shard serializes its own keys.

use super::Shard;
use crate::durability::{Purpose, SaveKind};
use crate::replication::Replication;
use kevy_log::DiskFault;
use kevy_proto::ids::ShardId;
use kevy_proto::replication::Position;
use std::time::Duration;

/// The delay before retrying a snapshot that a slow command has blocked. Each attempt holds the other stores for a few
/// milliseconds.
const LATCH_AGAIN_AFTER: Duration = Duration::from_millis(50);

impl Shard {
    /// Sets the archive for superseded log files, which the host has to trim. Must be called on every shard before its first event-loop
    /// iteration.
    pub fn set_archive(&mut self, archive: std::sync::Arc<kevy_log::history::Archive>) {
        self.durability.set_archive(archive);
    }

    pub(super) fn replication_uses_snapshot(&self) -> bool {
        self.replication
            .as_deref()
            .is_some_and(Replication::uses_snapshot)
    }

    /// Continues reloads and snapshots. Called once per event-loop iteration.
    #[inline]
    pub(super) fn drive_snapshots(&mut self) {
        if self.durability.is_walk_due(self.env.now().monotonic) {
            self.walk_own_store();
        }
        self.lifecycle
            .snapshot_at
            .take_if(|at| *at <= self.env.now().monotonic);
        if self.env.id() == ShardId(0) && self.durability.has_work_on_files() {
            self.drive_files();
        }
    }

    #[inline(never)]
    fn walk_own_store(&mut self) {
        // To tell whether clients are active, count the store's key accesses too, since other shards may run commands on this store.
        self.own_store();
        let (stats, store) = (self.metrics.read_stats(), self.stores.own());
        let accesses =
            store.changes() + store.keyspace.stats().hits + store.keyspace.stats().misses;
        let mut walk_budget = self
            .durability
            .walk_budget(&self.env, stats.reads + stats.foreign_parts + accesses);
        loop {
            self.own_store();
            if !self
                .durability
                .take_step(&mut self.env, &mut self.stores, &mut walk_budget)
            {
                return;
            }
        }
    }

    #[inline(never)]
    pub(super) fn drive_files(&mut self) {
        self.drive_reload();
        self.durability.write_snapshot_entries();
        let due = self.with_own_log(|log, _, _| log.due_snapshot());
        if due.flatten().is_none()
            || self.replication_uses_snapshot()
            || !self.latch_at_frame_boundary()
        {
            return;
        }
        let mut stores = self.env.all_shards();
        if !stores.any(|id| self.stores.get(id).keyspace.stagings_delay_snapshot())
            && let Some(Some(kind)) = self.with_own_log(|log, _, _| log.take_due_snapshot())
        {
            let position = (self.replication.as_deref()).map(|replication| {
                replication
                    .stored_position()
                    .unwrap_or_else(Position::doubtful)
            });
            self.begin_saving(kind, position.as_ref());
        } else {
            self.lifecycle.snapshot_at = Some(self.env.now().monotonic + LATCH_AGAIN_AFTER);
        }
        self.stores.release();
    }

    /// Latches all stores, and logs all commits. False if a slow command or a reload is in the way.
    pub(super) fn latch_at_frame_boundary(&mut self) -> bool {
        if self.lifecycle.snapshot_at.is_some() || self.stores.is_store_claimed() {
            return false;
        }
        // A script that a shutdown has killed leaves unlogged partial writes, which must not get into a snapshot.
        let is_ready = self.try_latch_all()
            && !self
                .env
                .all_shards()
                .any(|id| self.stores.latched(id).is_abandoned)
            && self.with_own_log(|log, env, stores| log.collect(env, stores)) == Some(true);
        if is_ready {
            // Even an empty call moves the new log entries into the replication stream.
            self.with_replication(|_, _| {});
        } else {
            self.stores.release();
            self.lifecycle.snapshot_at = Some(self.env.clock() + LATCH_AGAIN_AFTER);
        }
        is_ready
    }

    /// Begins to write a snapshot of the current keys to disk. All stores must be latched, and all commits must be in the log.
    pub(super) fn begin_saving(&mut self, kind: SaveKind, position: Option<&Position>) {
        let (changes, mut libraries) =
            (self.changes_of_all_stores(), self.scripts.library_effects());
        libraries.extend(self.stores.index_definitions());
        let walk =
            self.durability
                .walks()
                .begin(&mut self.env, &mut self.stores, None, Purpose::File);
        self.with_own_log(|log, env, _| {
            log.begin_saving(env, (walk, changes), &libraries, kind, position);
        });
    }

    pub(super) fn end_snapshot(&mut self, fault: Option<&DiskFault>) {
        self.with_own_log(|log, env, _| log.end_snapshot(env, fault));
        self.with_replication(|replication, cx| {
            replication.install_written(cx.env, fault.is_none());
        });
    }

    /// Continues snapshots for replicas. Called once per event-loop iteration.
    pub(super) fn drive_full_syncs(&mut self) {
        if (self.replication.as_deref()).is_some_and(Replication::has_spool_file) {
            self.with_replication(Replication::let_spool_give_way);
        }
        let Some(replication) = self.replication.as_deref_mut() else {
            return;
        };
        replication.drive_full_sync(&self.env);
        // If a replica needs the results of commands such as `COPY`, start logging those before its snapshot, so that
        // it can apply all later entries.
        if let Some(needs_values) = replication.poll_needs_values() {
            self.latch_all();
            self.env
                .all_shards()
                .for_each(|id| self.stores.get(id).set_needs_values(needs_values));
            self.stores.release();
        }
        if self
            .replication
            .as_deref()
            .is_some_and(Replication::is_full_sync_due)
            && self
                .durability
                .own_log()
                .is_some_and(|log| !log.is_file_snapshot_under_way())
            && self.latch_at_frame_boundary()
        {
            let walks = self.durability.walks();
            self.with_replication(|replication, cx| {
                replication.begin_full_sync(cx, |cx, only, purpose| {
                    walks.begin(cx.env, cx.stores, only, purpose)
                });
            });
            self.stores.release();
        }
    }
}
