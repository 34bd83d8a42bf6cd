//! Calls the components of a shard, and carries out the events that they report.

use super::Shard;
use crate::base::Env;
use crate::clients::PauseMode;
use crate::durability::Log;
use crate::election::{ElectionState, Elector};
use crate::exec::{ControlMessage, Message};
use crate::metrics::Metrics;
use crate::replication::{Context, Replication};
use crate::scopes::{Control, Scoping};
use crate::store::Stores;
use crate::{election, scopes};
use kevy_proto::ids::ShardId;
use std::time::Duration;

/// The longest time that requests are paused at startup, until all shards know that the log is open. It normally takes almost no time.
const HOLD_MAX: Duration = Duration::from_mins(1);

impl Shard {
    /// Runs `call` under the log's lock, and then handles the resulting events. Returns `None` if the log is not open.
    #[inline]
    pub(super) fn with_log<R>(
        &mut self,
        call: impl FnOnce(&mut Log, &mut Env, &mut Stores) -> R,
    ) -> Option<R> {
        let mut log = self.durability.log()?;
        let result = call(&mut log, &mut self.env, &mut self.stores);
        let events = log.take_events();
        drop(log);
        self.durability.add_events(events);
        self.dispatch_events();
        Some(result)
    }

    /// As `with_log`, but only on shard 0.
    pub(super) fn with_own_log<R>(
        &mut self,
        call: impl FnOnce(&mut Log, &mut Env, &mut Stores) -> R,
    ) -> Option<R> {
        (self.env.id() == ShardId(0)).then(|| self.with_log(call))?
    }

    /// On shard 0: calls `call` under the log's lock with the replication state, which `call` may create.
    pub(super) fn with_stream<R>(
        &mut self,
        call: impl FnOnce(&mut Option<Box<Replication>>, &mut Context<'_>) -> Option<R>,
    ) -> Option<R> {
        let catch_up = self
            .elector()
            .map(Elector::catch_up_progress)
            .unwrap_or_default();
        let mut log = self.durability.own_log()?;
        if let Some(replication) = &mut self.replication {
            replication.stream_appended(&mut log);
        }
        let mut cx = Context {
            env: &mut self.env,
            metrics: &mut self.metrics,
            stores: &mut self.stores,
            scripts: &mut self.scripts,
            clients: &mut self.clients,
            log: &mut log,
            catch_up,
        };
        let result = call(&mut self.replication, &mut cx);
        drop(log);
        self.dispatch_events();
        result
    }

    /// Runs `call` with the replication state. Returns `None` except on shard 0 of a primary or replica.
    pub(super) fn with_replication<R>(
        &mut self,
        call: impl FnOnce(&mut Replication, &mut Context<'_>) -> R,
    ) -> Option<R> {
        self.replication.as_ref()?;
        self.with_stream(|replication, cx| Some(call(replication.as_mut()?, cx)))
    }

    /// Calls a step of replication that does not need the log, whose lock stays free for the writes of other shards.
    pub(super) fn with_replication_unlocked(
        &mut self,
        call: impl FnOnce(&mut Replication, &mut Env, &mut Metrics),
    ) {
        if let Some(replication) = &mut self.replication {
            call(replication, &mut self.env, &mut self.metrics);
            self.dispatch_events();
        }
    }

    /// Calls the election component, on shard 0 and once the data is loaded.
    pub(super) fn with_election<R>(
        &mut self,
        call: impl FnOnce(&mut ElectionState, &mut election::Context<'_>) -> R,
    ) -> Option<R> {
        let mut cx = election::Context {
            env: &mut self.env,
            peers: &mut self.peers,
            replication: self.replication.as_mut()?,
        };
        let result = call(self.election.as_mut()?, &mut cx);
        self.dispatch_events();
        Some(result)
    }

    /// Calls the election, on shard 0 and once it has begun.
    pub(super) fn with_elector<R>(
        &mut self,
        call: impl FnOnce(&mut Elector, &mut election::Context<'_>) -> R,
    ) -> Option<R> {
        self.with_election(|election, cx| Some(call(election.elector_mut()?, cx)))?
    }

    pub(super) fn elector(&self) -> Option<&Elector> {
        self.election.as_ref()?.elector()
    }

    /// Calls this shard's scope component, once the log is open.
    pub(super) fn with_scopes<R>(
        &mut self,
        call: impl FnOnce(&mut Scoping, &mut scopes::Context<'_>) -> R,
    ) -> Option<R> {
        if self.scopes.is_none() || self.durability.is_starting() {
            return None;
        }
        let outside_replicas = self.good_replicas();
        let mut log = self.durability.own_log();
        let mut cx = scopes::Context {
            outside_replicas,
            peers: &mut self.peers,
            env: &mut self.env,
            stores: &mut self.stores,
            log: log.as_deref_mut(),
        };
        let result = call(self.scopes.as_mut()?, &mut cx);
        drop(log);
        self.dispatch_events();
        Some(result)
    }

    /// Calls the member's scope controller, on shard 0 after startup. The call takes effect when the controller is next driven.
    pub(super) fn with_control<R>(
        &mut self,
        call: impl FnOnce(&mut Control, &mut Env) -> R,
    ) -> Option<R> {
        Some(call(self.scopes.as_mut()?.control_mut()?, &mut self.env))
    }

    pub(super) fn control(&self) -> Option<&Control> {
        self.scopes.as_ref()?.control()
    }

    /// Handles the events that the components have emitted. The consequences of one event are handled before the next event.
    #[inline]
    pub(super) fn dispatch_events(&mut self) {
        if self.durability.has_events()
            || self
                .replication
                .as_deref()
                .is_some_and(Replication::has_events)
            || self.scopes.as_deref().is_some_and(Scoping::has_events)
        {
            self.dispatch_pending_events();
        }
    }

    #[inline(never)]
    fn dispatch_pending_events(&mut self) {
        // Take all events first: handling one may wait for a latch, during which other handlers run.
        let of_log = self.durability.take_events();
        let of_replication = self
            .replication
            .as_deref_mut()
            .map(Replication::take_events);
        let of_scopes = self.scopes.as_deref_mut().map(Scoping::take_events);
        for event in of_log {
            self.take_log_event(event);
        }
        for event in of_replication.unwrap_or_default() {
            self.take_replication_event(event);
        }
        for event in of_scopes.unwrap_or_default() {
            self.take_scope_event(event);
        }
    }

    fn take_log_event(&mut self, event: crate::durability::Event) {
        use crate::durability::Event;
        match event {
            Event::Opened => self.tell_others(|| Message::Opened),
            Event::Ready => {
                // Count the loaded keys now: once all shards are ready, another one may write to this store.
                let store = self.own_store();
                store.loaded_keys = store.keyspace.len();
                self.tell_others(|| Message::Ready);
                self.pause(PauseMode::All, self.env.now().monotonic + HOLD_MAX);
            }
            Event::Loaded => self.begin_serving(),
            Event::Claim(waiting) => self.claim(waiting),
            Event::ReleaseClaim(id) => self.release_claim(id),
            Event::Reply(caller, reply) => self.reply(caller, reply),
        }
    }

    fn tell_others(&mut self, message: impl Fn() -> Message) {
        self.env
            .other_shards()
            .for_each(|to| self.send(to, message()));
    }

    fn take_replication_event(&mut self, event: crate::replication::Event) {
        use crate::replication::Event;
        match event {
            Event::ToNode(message) => self.send(ShardId(0), Message::ToNode(Box::new(message))),
            Event::Step(message) => self.send(ShardId(0), Message::FromNode(Box::new(message))),
            Event::ToAllShards(message) => {
                self.broadcast(|| Message::FromNode(Box::new(message.clone())));
            }
            Event::HoldWrites => {
                self.broadcast_control(ControlMessage::HoldWrites(self.drain_limit()));
            }
            Event::Reply(caller, reply) => self.reply(caller, reply),
            Event::AdmissionChanged => {
                self.replication
                    .iter()
                    .for_each(|replication| replication.publish_upstream());
                self.publish_state();
            }
            Event::Quiesce => {
                self.latch_all();
                self.log_all();
                self.with_replication(|replication, _| replication.quiesced());
            }
            Event::Promoted => {
                // Enforce `min_replicas_to_write` now, not at the end of this event-loop iteration: the next message may be a write.
                self.note_replicated();
                if self.env.elects() {
                    self.lifecycle.promoted_at = Some(self.env.now().monotonic);
                    self.open_epoch();
                }
            }
            Event::Demoted => self.broadcast_control(ControlMessage::Demoted),
            Event::Redis(step) => self.send_control(ShardId(0), ControlMessage::Redis(step)),
            Event::Election(notice) => {
                self.with_election(|election, cx| election.take_notice(cx, notice));
            }
        }
    }

    /// Writes the no-op entry with which an elected primary begins its epoch. Replies wait for it as for any write, so
    /// no client reads inherited data before enough replicas have it (decision 0017).
    fn open_epoch(&mut self) {
        self.latch_all();
        if let Some(commit_group) = self.with_log(|log, env, stores| log.log_opening(env, stores)) {
            self.env
                .all_shards()
                .for_each(|id| self.stores.get(id).log.shown.add_all(commit_group));
        }
        self.stores.release();
        self.log_all();
        self.tell_election_position();
    }

    pub(super) fn take_election_event(&mut self, event: election::Event) {
        match event {
            election::Event::ExtendTable => self.extend_table(),
            election::Event::RollBack => {
                if self.restart(self.env.settings().clone()) {
                    tracing::warn!(
                        "The primary was lost during a resync: reloading the previous copy to take part in elections"
                    );
                }
            }
        }
    }

    fn take_scope_event(&mut self, event: scopes::Event) {
        use crate::scopes::Event;
        match event {
            Event::ToShard(to, message) => self.send(to, Message::Scope(Box::new(message))),
            Event::ConfirmWhenDrained(message) => {
                self.confirm_when_drained(Message::Scope(Box::new(message)), self.drain_limit());
            }
            Event::ToAllShards(message) => {
                self.broadcast(|| Message::Scope(Box::new(message.clone())));
            }
            Event::Reply(caller, reply) => self.reply(caller, reply),
            Event::ViewChanged => {
                self.durability.look_again();
                self.retry_stalled_soon();
            }
            Event::Closed => self.stop_promising_changes(self.lacks_lease()),
            Event::Superseded(scopes) => self.give_up_on_scopes(&scopes),
            Event::Exit(exit) => self.leave_scopes(exit),
            Event::ExtendTable => self.extend_table(),
        }
    }
}
