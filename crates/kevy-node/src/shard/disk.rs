//! Connects the log to the host's disk, to the stores and to replication.

use super::Shard;
use crate::base::Lease;
use crate::election::ElectionState;
use crate::replication::Replication;
use crate::scopes::Scoping;
use kevy_elect::scope::ScopeIndex;
use kevy_log::{DiskOperation, DiskResult, DiskTask, JournalEvent};
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;

/// Commits cannot be logged while queued requests belong to the same commit group, so [`Shard::log_all`] runs the queues up to this many
/// times: for the previous group, for the current one, and for requests that arrived meanwhile.
const PIN_ROUNDS: usize = 3;

impl Shard {
    /// The next disk operation to start, if any.
    pub(super) fn poll_disk(&mut self) -> Option<DiskOperation> {
        if let Some(operation) = self.durability.poll_read(&mut self.env, &self.stores) {
            return Some(operation);
        }
        let elector = self
            .election
            .as_deref_mut()
            .and_then(ElectionState::elector_mut);
        let control = self.scopes.as_deref_mut().and_then(Scoping::control_mut);
        elector
            .and_then(|elector| elector.poll_ballot(&self.env))
            .or_else(|| control.and_then(|control| control.poll_disk(&self.env, &self.durability)))
            .or_else(|| self.durability.poll_journal(&self.env))
            .or_else(|| self.lifecycle.directory_jobs.poll_disk())
            .or_else(|| self.replication.as_mut()?.poll_upstream_file(&self.env))
            .or_else(|| self.replication.as_mut()?.poll_sync_files(&self.env))
            .or_else(|| self.poll_backlog())
            .or_else(|| self.durability.poll_file_read())
            .or_else(|| self.poll_feed_read())
    }

    fn poll_backlog(&mut self) -> Option<DiskOperation> {
        let replication = self.replication.as_mut()?;
        let operation = replication
            .poll_backlog(&self.env, || self.durability.log_for_backlog())
            .or_else(|| replication.poll_unsent(&self.env, || self.durability.may_spool_now()))?;
        self.durability.begin_backlog_read();
        Some(operation)
    }

    /// Handles a completed backlog read, or an operation on the spool of a full sync.
    ///
    /// The frames are verified without the log's lock, which the other shards need for their writes.
    fn handle_backlog(&mut self, result: DiskResult) {
        let Some(replication) = &mut self.replication else {
            return;
        };
        if replication.is_unsent_busy() {
            replication.handle_unsent(result);
        } else if let Some(position) = replication.handle_backlog(&self.env, result) {
            self.with_own_log(|log, _, _| log.forget_backlog_before(position));
        }
    }

    /// Handles a completed disk operation.
    pub(super) fn handle_disk(&mut self, task: DiskTask, result: DiskResult) {
        if let Err(fault) = &result {
            self.durability.note_startup_fault(&self.env, fault);
            if matches!(task, DiskTask::Load | DiskTask::Ballot | DiskTask::Scopes) {
                self.durability.make_room(fault);
            }
        }
        let uses_sync_files = self
            .replication
            .as_deref()
            .is_some_and(Replication::uses_sync_files);
        // Several components share each `DiskTask`. The result goes to the component that has an operation in flight.
        if task == DiskTask::Load && self.durability.is_scrubbing() {
            self.durability.handle_scrub(&self.env, &result);
        } else if task == DiskTask::Load && self.durability.end_file_read(&result) {
            self.dispatch_events();
        } else if task == DiskTask::Load && self.lifecycle.feed.awaits_read() {
            self.durability.end_backlog_read();
            self.lifecycle.feed.handle_read(result);
            self.take_feed_actions();
        } else if task == DiskTask::Load && self.durability.end_backlog_read() {
            self.handle_backlog(result);
        } else if task == DiskTask::Scopes && uses_sync_files {
            self.with_replication(|replication, cx| replication.handle_sync_files(cx, result));
        } else if task == DiskTask::Load {
            self.handle_read(&result);
        } else if task == DiskTask::Ballot && !self.env.elects() {
            self.with_replication(|replication, cx| {
                replication.handle_upstream_file(cx.env, &result);
            });
        } else if task == DiskTask::Ballot {
            self.with_elector(|elector, cx| elector.handle_ballot(cx.env, &result));
        } else if task == DiskTask::Directory {
            self.handle_directory_job_disk(&result);
        } else if task == DiskTask::Scopes {
            self.with_control(|control, env| control.member().handle_disk(&result, env.clock()));
        } else {
            self.handle_journal(task, result);
        }
        self.handle_local();
    }

    /// Handles a completed operation of the journal, which another shard may have started.
    fn handle_journal(&mut self, task: DiskTask, result: DiskResult) {
        let (lease, was_congested) = (self.authority().lease, self.durability.is_log_congested());
        self.stores.release();
        if task == DiskTask::LogWrite && self.durability.end_write() {
            self.stores.owe_collection();
        }
        let handled = self.with_log(|log, env, stores| {
            let was_faulty = log.fault().is_some();
            let news = log.handle_done(env, task, result);
            let has_changed = was_faulty != log.fault().is_some();
            // Shard 0 may need a wake-up, since it feeds the replicas and owns all other work that waits for the disk.
            if env.id() != ShardId(0)
                && (has_changed || task != DiskTask::LogWrite || log.has_news_for_stream())
            {
                env.wake(ShardId(0));
            }
            log.note_leased(env, lease);
            log.settle(env, stores);
            (news, has_changed)
        });
        let Some((news, has_changed)) = handled else {
            return;
        };
        self.durability.note_log_work();
        if has_changed {
            self.publish_state();
        }
        if was_congested && !self.durability.is_log_congested() {
            self.env.other_shards().for_each(|id| self.env.wake(id));
        }
        match news {
            JournalEvent::Nothing | JournalEvent::Synced => {}
            JournalEvent::Opened => self.durability.log_has_opened(),
            JournalEvent::SnapshotAdopted => self.end_snapshot(None),
            JournalEvent::SnapshotFailed(fault) => self.end_snapshot(Some(&fault)),
        }
        self.durability.go_on_opening(&self.env);
        self.dispatch_events();
    }

    /// Logs the commits of all stores, and releases the replies that no longer have to wait. No latch may be held.
    ///
    /// Every shard calls this after it has committed, and while its replies wait. So the log's progress depends on no particular shard.
    pub(super) fn advance_log(&mut self) {
        let is_first = self.env.id() == ShardId(0);
        let must_look = self.stores.owes_collection() || self.durability.is_gate_due();
        if !(must_look
            || (is_first && (self.replication.is_some() || self.durability.has_callers())))
        {
            return;
        }

        self.stores.begin_collection();
        // If another shard is writing the log, return: it logs this shard's buffered commits too
        // when its write ends.
        if !is_first && !self.durability.has_log_fault() && self.durability.leave_to_writer() {
            return;
        }
        let lease = self.authority().lease;
        self.with_log(|log, env, stores| {
            log.collect(env, stores);
            log.note_leased(env, lease);
            log.settle(env, stores);
        });
        self.durability.note_log_work();
    }

    /// On shard 0: logs all commits so far, and passes them to replication. May release latches.
    pub(super) fn log_all(&mut self) {
        let commit_group = self.stores.lanes().open();
        for _ in 0..PIN_ROUNDS {
            let is_logged = self.with_own_log(|log, env, stores| {
                log.collect(env, stores) || log.has_logged(stores, commit_group)
            });
            if is_logged != Some(false) {
                break;
            }
            // The log is waiting for writes that are still queued at some store. Locking each store runs its queue.
            for id in self.env.all_shards() {
                self.latch_alone(id);
            }
            self.stores.release();
        }
        // Even an empty call moves the new log entries into the replication stream.
        self.with_replication(|_, _| {});
    }

    /// Releases the replies whose writes enough replicas have acknowledged. Called once per event-loop iteration.
    pub(super) fn note_replicated(&mut self) {
        let lease = self.authority().lease;
        let Some(is_primary) = self
            .replication
            .as_deref()
            .map(|replication| !replication.is_replica())
        else {
            return;
        };
        let is_wanted = is_primary
            && (self.env.awaits_followers() || self.env.elects() || self.env.has_scopes());
        if is_wanted != self.durability.awaits_replicas() {
            if !is_primary {
                // This node has become a replica, so it cannot acknowledge the writes that still
                // wait for replicas. They survive only if the new primary has them.
                self.give_up_on_replicas();
            }
            self.with_log(|log, _, _| log.set_awaits_replicas(is_wanted));
        } else if is_wanted && self.release_replicated(lease) {
            self.abandon_unreplicated();
            self.release_replicated(lease);
        }
    }

    /// Returns whether a write has timed out.
    fn release_replicated(&mut self, lease: Lease) -> bool {
        let has_timed_out = self.with_replication(|replication, cx| {
            let feeds = cx.stores.feeds().map(|feeds| &**feeds);
            let acknowledged = |count| replication.acknowledged_offset(cx.env, count);
            cx.log.note_replicated(cx.env, (lease, feeds), acknowledged)
        });
        has_timed_out == Some(true)
    }

    /// Gives up on the writes that wait for replicas. With scopes only their keys stay hidden, so that the other scopes go on.
    fn abandon_unreplicated(&mut self) {
        let hides = self.env.has_scopes() && self.env.awaits_followers();
        mutant!(self.env, ShownAbandoned, hides = false);
        if hides {
            // The latches wait for the reads that have passed their check for hidden keys.
            self.latch_all();
            self.stores.index_shown();
        }
        self.with_replication(|_, cx| {
            if hides {
                cx.log.hide_unreplicated(cx.stores);
            }
            cx.log.abandon_unreplicated(cx.env, cx.stores);
        });
        self.stores.release();
    }

    /// Stops waiting for replicas, because this node has lost its right to write.
    pub(super) fn give_up_on_replicas(&mut self) {
        self.log_all();
        self.with_own_log(|log, env, stores| {
            log.give_up_on_replicas(env, stores);
            log.settle(env, stores);
        });
    }

    /// Gives up on the writes to `scopes`, which another member may write by now.
    pub(super) fn give_up_on_scopes(&mut self, scopes: &[ScopeIndex]) {
        self.log_all();
        self.with_own_log(|log, env, stores| log.give_up_on_scopes(env, stores, scopes));
    }

    /// Advances backups, RDB saves and log switches. Called once per event-loop iteration.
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
        if self.lifecycle.directory_jobs.is_busy() {
            self.drive_directory_jobs();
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
}
