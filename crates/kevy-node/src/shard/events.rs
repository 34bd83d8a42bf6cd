//! Calls the parts of a shard, and carries out the events that they report.

use super::Shard;
use crate::base::Env;
use crate::clients::PauseMode;
use crate::durability::{Commit, Log, SaveKind};
use crate::election::{ElectionState, Elector};
use crate::exec::{ControlMessage, Message};
use crate::replication::{Context, Replication};
use crate::scopes::{Control, Scoping};
use crate::scripting::Scripts;
use crate::store::{Access, Stores};
use crate::{election, scopes};
use kevy_proto::ids::ShardId;
use kevy_proto::log::Requests;
use kevy_proto::replication::Position;
use std::time::Duration;

/// How long requests are held at most until all shards know that all can serve: messages take no time to speak of.
const HOLD_MAX: Duration = Duration::from_mins(1);

impl Shard {
    /// Calls the log, if it is open.
    pub(super) fn with_log<R>(
        &mut self,
        call: impl FnOnce(&mut Log, &mut Env, &mut Stores, &mut Scripts) -> R,
    ) -> Option<R> {
        let result = call(
            self.durability.log_mut()?,
            &mut self.env,
            &mut self.stores,
            &mut self.scripts,
        );
        self.dispatch_events();
        Some(result)
    }

    pub(super) fn replication_context(
        &mut self,
    ) -> Option<(&mut Option<Box<Replication>>, Context<'_>)> {
        let catch_up = self
            .elector()
            .map(Elector::catch_up_progress)
            .unwrap_or_default();
        let cx = Context {
            env: &mut self.env,
            metrics: &mut self.metrics,
            stores: &mut self.stores,
            scripts: &mut self.scripts,
            clients: &mut self.clients,
            log: self.durability.log_mut()?,
            catch_up,
        };
        Some((&mut self.replication, cx))
    }

    /// Calls replication, if this shard takes part in it.
    pub(super) fn with_replication<R>(
        &mut self,
        call: impl FnOnce(&mut Replication, &mut Context<'_>) -> R,
    ) -> Option<R> {
        let (replication, mut cx) = self.replication_context()?;
        let result = call(replication.as_mut()?, &mut cx);
        self.dispatch_events();
        Some(result)
    }

    /// Calls this shard's part in elections, once it is loaded.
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

    /// Calls this shard's part in scopes, once its log is open.
    pub(super) fn with_scopes<R>(
        &mut self,
        call: impl FnOnce(&mut Scoping, &mut scopes::Context<'_>) -> R,
    ) -> Option<R> {
        let mut cx = scopes::Context {
            outside_replicas: self.good_replicas(),
            env: &mut self.env,
            stores: &mut self.stores,
            log: self.durability.log_mut()?,
        };
        let result = call(self.scopes.as_mut()?, &mut cx);
        self.dispatch_events();
        Some(result)
    }

    /// Calls the control of scopes, on shard 0 and once it has begun. It acts on that when it is next driven.
    pub(super) fn with_control<R>(
        &mut self,
        call: impl FnOnce(&mut Control, &mut Env) -> R,
    ) -> Option<R> {
        Some(call(self.scopes.as_mut()?.control_mut()?, &mut self.env))
    }

    pub(super) fn control(&self) -> Option<&Control> {
        self.scopes.as_ref()?.control()
    }

    /// Carries out what the parts have reported. What follows from one event is done before the next.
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
        // All are taken first: carrying one out may wait for a latch, and other handlers run meanwhile.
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
            Event::Surveyed(survey) => {
                self.tell_others(|| Message::Surveyed(survey.clone()));
            }
            Event::Opened => self.tell_others(|| Message::Opened),
            Event::Ready => {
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
        let own = self.env.id();
        match event {
            Event::ToNode(message) => self.send(ShardId(0), Message::ToNode(Box::new(message))),
            Event::ToShard(to, message) => self.send(to, Message::FromNode(Box::new(message))),
            Event::ToAllShards(message) => {
                self.broadcast(|| Message::FromNode(Box::new(message.clone())));
            }
            Event::HoldWrites => self.broadcast_control(ControlMessage::HoldWrites),
            Event::AskForOffsets(number) => self.tell_others(|| Message::HowFar(own, number)),
            Event::AskAllForOffsets(number) => self.broadcast(|| Message::HowFar(own, number)),
            Event::Reply(caller, reply) => self.reply(caller, reply),
            Event::Claim(waiting) => self.claim(waiting),
            Event::ReleaseClaim(id) => self.release_claim(id),
            Event::AskForClaim(shard, id) => self.ask_for_claim(shard, id, Access::Exclusive),
            Event::AskToRelease(shard, id) => self.send(shard, Message::Release(id)),
            Event::AdmissionChanged => self.publish_state(),
            Event::SaveInstalled => {
                self.own_store();
                // Its position is known only together with those of the other shards: when the state is shown.
                let position = Position::doubtful();
                self.with_log(|log, env, stores, scripts| {
                    log.begin_saving(env, stores, scripts, SaveKind::Rewrite, Some(&position));
                });
            }
            Event::Promoted(opening) => {
                // Not only at the end of this turn: a write may be the next message.
                self.note_replicated();
                if let Some(opening) = opening {
                    self.open_epoch(&opening);
                }
            }
            Event::Demoted => self
                .clients
                .unblock_writers(&mut self.env, &mut self.metrics),
            Event::AdoptShards(shards) => self.adopt_shards(shards),
            Event::Redis(step) => self.broadcast_control(ControlMessage::Redis(step)),
            Event::Election(notice) => {
                self.with_election(|election, cx| election.take_notice(cx, notice));
            }
        }
    }

    /// Writes the first entry of an epoch, which changes nothing. By it all shards of a replica enter the epoch at once; and replies
    /// wait for it as for any write, so nobody reads what was inherited before enough replicas have it (decision 0017).
    fn open_epoch(&mut self, opening: &Commit) {
        self.own_store();
        self.with_log(|log, _, _, _| log.note_all_keys());
        self.log_commit(opening, &Requests::none());
        self.tell_election_position();
    }

    pub(super) fn take_election_event(&mut self, event: election::Event) {
        match event {
            election::Event::AdoptShards(shards) => self.adopt_shards(shards),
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
            Event::ToAllShards(message) => {
                self.broadcast(|| Message::Scope(Box::new(message.clone())));
            }
            Event::Reply(caller, reply) => self.reply(caller, reply),
            Event::ViewChanged => {
                self.durability.look_again();
                self.retry_stalled_soon();
            }
            Event::Closed => self
                .clients
                .unblock_writers(&mut self.env, &mut self.metrics),
            Event::Superseded => self.give_up_on_replicas(),
            Event::Exit(exit) => self.leave_scopes(exit),
            Event::ExtendTable => self.extend_table(),
        }
    }
}
