//! Joins the log to the host's disk, to the store and to replication.

use super::Shard;
use crate::durability::{Commit, Log};
use crate::election::ElectionState;
use crate::replication::Replication;
use crate::scopes::Scoping;
use kevy_log::{DiskFault, DiskOperation, DiskResult, DiskTask, JournalNews};
use kevy_proto::log::Requests;
use kevy_proto::replication::Position;

impl Shard {
    /// The next thing to be done with a file, if there is one now.
    pub fn poll_disk(&mut self) -> Option<DiskOperation> {
        if let Some(operation) = self.durability.poll_read(&self.env, &self.stores) {
            return Some(operation);
        }
        let elector = self
            .election
            .as_deref_mut()
            .and_then(ElectionState::elector_mut);
        let control = self.scopes.as_deref_mut().and_then(Scoping::control_mut);
        elector
            .and_then(|elector| elector.poll_ballot(&self.env))
            .or_else(|| control.and_then(|control| control.poll_disk(&self.env)))
            .or_else(|| self.durability.poll_journal(&self.env))
            .or_else(|| self.lifecycle.keeper.poll_disk())
            .or_else(|| self.replication.as_mut()?.poll_upstream_file(&self.env))
            .or_else(|| self.replication.as_mut()?.poll_sync_files(&self.env))
    }

    /// An operation on a file has ended.
    pub fn handle_disk(&mut self, task: DiskTask, result: DiskResult) {
        if let Err(fault) = &result {
            self.durability.note_startup_fault(&self.env, fault);
        }
        let uses_sync_files = self
            .replication
            .as_deref()
            .is_some_and(Replication::uses_sync_files);
        if task == DiskTask::Load && self.durability.is_scrubbing() {
            self.durability.handle_scrub(&self.env, &result);
        } else if task == DiskTask::Scopes && uses_sync_files {
            self.with_replication(|of, cx| of.handle_sync_files(cx, result));
        } else if task == DiskTask::Load {
            self.handle_read(&result);
        } else if task == DiskTask::Ballot && !self.env.elects() {
            self.with_replication(|of, cx| of.handle_upstream_file(cx.env, &result));
        } else if task == DiskTask::Ballot {
            self.with_elector(|elector, cx| elector.handle_ballot(cx.env, &result));
        } else if task == DiskTask::Scopes && self.scopes.is_none() {
            self.handle_keeper_disk(&result);
        } else if task == DiskTask::Scopes {
            self.with_control(|control, env| control.member().handle_disk(&result, env.clock()));
        } else {
            self.handle_journal(task, result);
        }
        self.handle_local();
    }

    fn handle_read(&mut self, result: &DiskResult) {
        self.own_store();
        if self.durability.is_starting() {
            self.durability.handle_loading(
                &mut self.env,
                &mut self.stores,
                &mut self.scripts,
                result,
            );
            self.dispatch_events();
        } else {
            self.with_log(|log, env, stores, _| log.handle_reload(env, stores, result));
        }
    }

    fn handle_journal(&mut self, task: DiskTask, result: DiskResult) {
        self.durability.count_journal_end();
        let Some(log) = self.durability.log_mut() else {
            return;
        };
        let was_faulty = log.fault().is_some();
        let news = log.handle_done(&self.env, task, result);
        if was_faulty != log.fault().is_some() {
            self.publish_state();
        }
        match news {
            JournalNews::Nothing => {}
            JournalNews::Synced => self.advance_stable(),
            JournalNews::Opened => self.durability.log_has_opened(&self.env),
            JournalNews::SnapshotAdopted => self.end_snapshot(None),
            JournalNews::SnapshotFailed(fault) => self.end_snapshot(Some(&fault)),
        }
        self.durability.go_on_opening(&self.env);
        self.dispatch_events();
        self.drive_reload();
    }

    /// All shards are loaded, and know it.
    pub(super) fn begin_serving(&mut self) {
        self.own_store();
        self.stores.own().adopt_injection(&self.env);
        let recovered = self.durability.finish_loading(&self.env, &self.stores);
        self.start_replication(recovered);
        self.with_log(|log, env, stores, _| log.want_snapshot_if_due(env, stores));
        self.note_replicated();
        for (slot, peer) in std::mem::take(&mut self.lifecycle.early_peers) {
            self.handle_connected(slot, peer);
            self.env.sockets().read_again(slot);
        }
        for message in self.lifecycle.early.drain(..).rev() {
            self.lifecycle.deferred.push_front(message);
        }
        self.review_hold();
        self.unpause();
    }

    /// Logs what units have committed to this shard's store. Once a turn.
    pub(super) fn collect_log(&mut self) {
        if self
            .durability
            .log()
            .is_some_and(|log| log.is_collection_due(&self.stores))
        {
            self.latch_alone(self.env.id());
            if let Some(log) = self.durability.log_mut() {
                log.collect_latched(&self.env, &mut self.stores, self.env.id());
            }
            self.stream_log();
        }
    }

    /// Logs what the shard itself has done to its store, as its part of `commit`.
    pub(super) fn log_commit(&mut self, commit: &Commit, effects: &Requests<'_>) {
        self.own_store();
        if let Some(log) = self.durability.log_mut() {
            log.log_commit(&self.env, &mut self.stores, commit, effects);
        }
        self.stream_log();
    }

    pub(super) fn advance_stable(&mut self) {
        self.with_log(|log, env, stores, _| log.advance_stable(env, stores));
    }

    /// Moves the store's watermark as far as the log and the replicas allow.
    pub(super) fn advance_watermark(&mut self) {
        let is_stalled = self.with_log(|log, env, stores, _| {
            log.settle_commits(env, stores, env.id());
            log.is_stalled(stores)
        });
        if is_stalled == Some(true) {
            self.own_store();
            self.with_log(|log, env, stores, _| {
                log.tell_unstable_keys(stores);
                log.abandon_unwritten(env, stores);
            });
        }
    }

    /// Looks how far replicas are: what waited for them goes on. Once a turn.
    pub(super) fn note_replicated(&mut self) {
        let lease = self.authority().lease;
        let (Some(replication), Some(log)) = (&self.replication, self.durability.log_mut()) else {
            return;
        };
        let is_primary = !replication.is_replica();
        let is_wanted = is_primary
            && (self.env.settings().replication.min_replicas_to_write > 0
                || self.env.elects()
                || self.env.has_scopes());
        if is_wanted != log.awaits_replicas() {
            if !is_primary {
                // What has not got there is the next primary's to decide.
                self.give_up_on_replicas();
            }
            self.with_log(|log, _, _, _| log.set_awaits_replicas(is_wanted));
        } else if log.note_replicated(
            &self.env,
            (lease, self.stores.feeds().map(|of| &**of)),
            |replicas, durably| replication.acknowledged_offset(replicas, durably),
        ) {
            self.own_store();
            self.with_log(|log, env, stores, _| log.abandon_unreplicated(env, stores));
            self.note_replicated();
        }
    }

    /// This node has lost its right to write: nothing waits for replicas any more.
    pub(super) fn give_up_on_replicas(&mut self) {
        self.own_store();
        self.with_log(|log, env, stores, _| log.give_up_on_replicas(env, stores));
        self.advance_watermark();
    }

    fn replication_uses_snapshot(&self) -> bool {
        self.replication
            .as_deref()
            .is_some_and(Replication::uses_snapshot)
    }

    pub(super) fn drive_reload(&mut self) {
        if self.durability.log().is_some_and(Log::is_reloading) {
            self.own_store();
            let is_in_use = self.replication_uses_snapshot();
            self.with_log(|log, env, stores, _| log.drive_reload(env, stores, is_in_use));
        }
    }

    /// Goes on with reloads and snapshots. Once a turn.
    pub(super) fn drive_snapshots(&mut self) {
        self.drive_reload();
        let is_in_use = self.replication_uses_snapshot();
        let Some(Some(mut walk)) =
            self.with_log(|log, env, _, _| log.drive_snapshot(env, is_in_use))
        else {
            return;
        };
        loop {
            self.own_store();
            if self.with_log(|log, env, stores, _| log.write_entries(env, stores, &mut walk))
                != Some(true)
            {
                return;
            }
        }
    }

    /// Goes on with backups, and with what shard 0 does with the data directory. Once a turn.
    pub(super) fn drive_dumps(&mut self) {
        if self.durability.has_backups() {
            self.stores.release();
            let (env, stores) = (&mut self.env, &mut self.stores);
            for slot in self
                .durability
                .drive_backups(env, stores, &mut self.clients)
            {
                self.close(slot);
            }
        }
        if self.lifecycle.keeper.is_busy() {
            self.drive_keeper();
        }
    }

    pub(super) fn drive_redis_replicas(&mut self) {
        for slot in
            self.durability
                .drive_redis_replicas(&mut self.env, &self.stores, &mut self.clients)
        {
            self.close(slot);
        }
    }

    pub(super) fn begin_snapshot(&mut self) {
        let is_in_use =
            self.replication_uses_snapshot() || self.own_store().keyspace.stagings_delay_snapshot();
        let position = self
            .replication
            .as_ref()
            .map(|replication| replication.position().unwrap_or_else(Position::doubtful));
        self.with_log(|log, env, stores, scripts| {
            log.begin_snapshot_now(env, stores, scripts, is_in_use, position.as_ref());
        });
    }

    fn end_snapshot(&mut self, fault: Option<&DiskFault>) {
        self.own_store();
        self.with_log(|log, env, stores, _| log.end_snapshot(env, stores, fault));
        self.with_replication(|replication, cx| {
            replication.install_written(cx.env, fault.is_none());
        });
    }
}
