//! Shard 0 connects the change feed to the log, to replication, to the stores and to the workers.

use super::Shard;
use crate::base::Caller;
use crate::changes::{Action, Request, View};
use crate::durability::SaveKind;
use crate::exec::{Answer, Intent};
use crate::replication::Replication;
use kevy_engine::keyspace::Scratch;
use kevy_log::DiskOperation;
use kevy_log::history::feed::SharedValues;
use kevy_proto::changes::LogCursor;
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use std::sync::Arc;

impl Shard {
    pub(super) fn begin_changes(&mut self, caller: Caller, request: Arc<Request>) {
        if let Some(error) = self.refusal_of_changes() {
            return self.reply(caller, Answer::Failed(error));
        }
        // A cursor is a place in the replication stream, which a standalone server begins only when it is needed.
        self.ensure_replication();
        self.log_all();
        let last = self
            .replication
            .as_deref()
            .map_or(0, Replication::last_offset);
        (self.lifecycle.feed).begin(caller, request, last, self.env.now().monotonic);
        self.take_feed_actions();
    }

    pub(super) fn stop_changes(&mut self, caller: Caller) {
        self.lifecycle.feed.stop(caller);
        self.take_feed_actions();
    }

    /// Moves the commit point, and advances the calls. Called once per event-loop iteration, after replication.
    #[inline]
    pub(super) fn drive_changes(&mut self) {
        let lease = self.authority().lease;
        if let Some(replication) = &mut self.replication {
            replication.advance_commit_point(&self.env, lease);
        }
        if !self.lifecycle.feed.is_idle() {
            self.advance_feed();
        }
    }

    #[inline(never)]
    fn advance_feed(&mut self) {
        let (now, lease) = (self.env.now().monotonic, self.authority().lease);
        if let Some(error) = self.refusal_of_changes() {
            self.lifecycle.feed.refuse(&error);
        }
        let replication = self.replication.as_deref().filter(|it| it.is_consistent());
        let view = replication.and_then(|replication| {
            let (log, is_current) = (
                self.durability.own_log()?,
                replication.is_current(&self.env, lease),
            );
            let committed = replication.committed();
            mutant!(
                self.env,
                UncommittedChanges,
                committed = Some(replication.durable_offset()).filter(|it| *it > 0)
            );
            Some(View {
                head: log.journal().head(0)?,
                history: replication.history(),
                last: replication.last_offset(),
                committed,
                leads: is_current && !replication.is_replica(),
                is_current,
                is_saving: log.is_saving(),
                may_save: log.journal().allows_automatic_snapshot(now),
            })
        });
        self.lifecycle.feed.advance(view.as_ref(), now);
        if self.lifecycle.feed.wants_values(now) {
            self.share_changed_values();
        }
        self.take_feed_actions();
        self.handle_local();
    }

    /// Takes the values that calls want. They are those at the end of the log, whose commit the replies then wait for.
    fn share_changed_values(&mut self) {
        let is_latched = self.refusal(Intent::Read).is_none() && self.latch_at_frame_boundary();
        let replication = self
            .replication
            .as_deref()
            .filter(|it| is_latched && it.is_consistent());
        let end = replication.and_then(|it| LogCursor::after(it.history(), it.last_offset()));
        let (stores, map, now) = (&mut self.stores, self.env.map(), self.env.now());
        self.lifecycle.feed.share_values(now.monotonic, |batch| {
            let end = end?;
            let scratch = Scratch::like(&mut stores.get(ShardId(0)).keyspace);
            let values = SharedValues::share(batch, (scratch, now), |scratch, database, key| {
                scratch.add(
                    stores.get(map.owner_of_key(key)).database(database),
                    key,
                    now,
                )
            });
            Some((values?, end))
        });
        self.stores.release();
    }

    pub(super) fn take_feed_actions(&mut self) {
        while let Some(action) = self.lifecycle.feed.poll_action() {
            match action {
                Action::Reply(caller, reply) => self.reply(caller, reply),
                Action::Run(task) => self.jobs.start_changes(task),
                Action::TakeSnapshot => {
                    self.with_own_log(|log, _, _| log.want_snapshot(SaveKind::Rewrite, None));
                }
            }
        }
    }

    #[inline]
    pub(super) fn poll_feed_read(&mut self) -> Option<DiskOperation> {
        let feed = &mut self.lifecycle.feed;
        if feed.is_idle() || !feed.wants_read() || !self.durability.may_read_history() {
            return None;
        }
        self.durability.begin_backlog_read();
        feed.poll_read()
    }

    /// Measures the readers' lag, and frees what they no longer need. Called by the cron.
    pub(super) fn look_after_feed(&mut self) {
        if self.env.id() != ShardId(0) {
            return;
        }
        let (now, feed) = (self.env.now(), &mut self.lifecycle.feed);
        let committed = self.replication.as_deref().and_then(Replication::committed);
        self.shared
            .change_lags
            .measure(committed, now.unix.0.max(0).cast_unsigned());
        feed.trim_cache(now.monotonic);
        if !self.env.settings().persistence.changes {
            feed.forget_log();
        }
    }
}
