//! Coordinates replication, the election and scopes, which together determine this node's role.

use super::Shard;
use crate::base::{Caller, Lease};
use crate::durability::Authority;
use crate::durability::OldestViews;
use crate::election::ElectionState;
use crate::exec::{Answer, ControlMessage, Message};
use crate::group::NOT_PRIMARY;
use crate::replication::messages::{NodeMessage, ShardMessage};
use crate::replication::{Context, ELECTED, LOADING, Replication, RoleRequest, SharedStreams};
use crate::scopes::Scoping;
use crate::scopes::messages::ScopeMessage;
use kevy_elect::mark;
use kevy_member::group::Recovered;
use kevy_proto::domain::Contents;
use kevy_proto::ids::ShardId;
use kevy_proto::replication::Position;
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::sync::Arc;
use std::time::Duration;

impl Shard {
    /// Starts replication in the role that the settings name.
    pub(super) fn start_replication(&mut self, mut recovered: Option<Position>) {
        let mut is_lost = recovered
            .as_ref()
            .is_some_and(|position| position.is_doubtful() && position.history.is_unknown());
        if self.env.id() == ShardId(0) {
            if self.env.elects() && self.has_unmerged_scopes(recovered.as_ref()) {
                tracing::warn!(
                    "This member's data was written with [cluster] scopes, and scopes.meta is lost. If no primary is elected, start all members with the former scopes"
                );
                (recovered, is_lost) = (None, true);
            }
            self.begin_stream(|cx, streams| Replication::start(cx, streams, recovered));
        }
        self.stores.effects().want_causes();
        if self.env.settings().replicates() {
            self.stores.effects().want_labels();
        }
        let (id, now) = (self.env.id().index(), self.env.clock());
        self.env.keep_alives().note_turn(id, now);
        self.with_election(|election, cx| election.tell_started(cx.replication, is_lost));
        if self.scopes.is_some() {
            let replication = self.replication.as_deref();
            let tip = replication.and_then(|replication| replication.history().tip());
            let recovered = Recovered {
                copies: (self.durability.own_log()).and_then(|log| log.journal().copies().cloned()),
                elected: replication.and_then(Replication::elected_history),
                elected_term: tip
                    .filter(|_| self.env.has_own_epochs())
                    .map_or(0, |tip| tip.epoch.0),
                known_term: self.env.epoch_at_start(),
                was_intact: self.env.was_intact(),
                has_backlog: true,
            };
            self.own_store();
            self.with_scopes(|scoping, cx| scoping.begin_scopes(cx, recovered));
        }
    }

    /// Whether scopes have had writers since the last epoch of `position`. The keys may then be stale, or only a part of the group's, and
    /// the offset cannot be compared with those of other members. The member that has gathered all keys has made itself the only voter.
    fn has_unmerged_scopes(&self, position: Option<&Position>) -> bool {
        let tip = position.and_then(|position| position.history.tip());
        !self.env.was_only_voter()
            && (self.last_scope_term() > tip.map_or(0, |tip| tip.epoch.0)
                || self.was_replacing_scope())
    }

    /// Whether the log ends in the middle of a scope's full sync, when the copy has no term.
    fn was_replacing_scope(&self) -> bool {
        let log = self.durability.own_log();
        let copies = log.as_ref().and_then(|log| log.journal().copies());
        let scopes = copies.into_iter().flat_map(|copies| &copies.0);
        let all: Vec<_> = scopes.flat_map(|(_, regions)| regions.values()).collect();
        let is_partial =
            |copy: &&Contents| copy.is_partial() || matches!(copy, Contents::Installing(_));
        all.iter().any(is_partial)
            || (!all.is_empty() && all.iter().all(|copy| **copy == Contents::Empty))
    }

    /// The newest term of any scope in the log. It is 0 if the keys were last written without scopes.
    fn last_scope_term(&self) -> u64 {
        let log = self.durability.own_log();
        let copies = log.as_ref().and_then(|log| log.journal().copies());
        let scopes = copies.into_iter().flat_map(|copies| &copies.0);
        let histories = scopes
            .flat_map(|(_, regions)| regions.values())
            .filter_map(Contents::history);
        histories
            .map(|history| history.position().term)
            .max()
            .unwrap_or(0)
    }

    /// Starts replication through `start`, with all stores latched and all their commits logged.
    fn begin_stream(
        &mut self,
        start: impl FnOnce(&mut Context<'_>, Arc<SharedStreams>) -> Option<Replication>,
    ) {
        let streams = Arc::clone(&self.shared.streams);
        if let Some(directory) = self.durability.saving().directory.get() {
            directory.note_replication();
        }
        self.latch_all();
        self.with_stream(|replication, cx| {
            cx.log.collect(cx.env, cx.stores);
            *replication = start(cx, streams).map(Box::new);
            Some(())
        });
        self.publish_admission();
        self.stores.release();
    }

    /// On shard 0: makes a standalone node a primary, if replication is not running yet.
    pub(super) fn ensure_replication(&mut self) {
        if self.replication.is_none() && self.env.id() == ShardId(0) {
            self.begin_stream(|cx, streams| {
                let counted = cx.log.journal().stream_position().cloned();
                Some(Replication::start_as_primary(cx, streams, counted))
            });
            let start = self.replication.as_deref().map(Replication::last_offset);
            self.lifecycle.waits.begin_stream(start.unwrap_or(0));
        }
    }

    /// On shard 0: accepts or refuses a replica on the client port. Shard 0 decides, because it also switches the log on and off.
    pub(super) fn admit_replica(&mut self, caller: Caller) {
        if self.durability.is_starting() {
            self.reply(caller, Answer::Failed(LOADING));
        } else if self.durability.has_save_points(&self.env) {
            self.await_log(caller, None);
        } else if let Some(refusal) = self.refusal_without_log() {
            self.refuse_caller(caller, refusal);
        } else {
            self.ensure_replication();
            self.reply(caller, Answer::Done);
        }
    }

    /// Advances replication, the election and scopes. Called on shard 0 once per event-loop iteration, after all input has been read.
    pub(super) fn drive_roles(&mut self) {
        let has_waits = !self.lifecycle.waits.is_empty();
        self.with_replication(|replication, cx| replication.handle_time(cx, has_waits));
        self.take_sink_effects();
        self.follow_redis();
        self.go_on_installing();
        self.drive_full_syncs();
        self.with_replication_unlocked(Replication::take_source_events);
        self.drive_scopes();
        self.release_echoes();
        self.note_replicated();
        self.with_replication_unlocked(|replication, env, _| replication.finish_waits(env));
        if let (Some(election), Some(replication)) = (&mut self.election, &self.replication)
            && self.env.needs_resync()
            && let Some(mut log) = self.durability.own_log()
        {
            election.sync_resynced(replication.shard_position(), &mut log);
        }
        if let Some(Some(event)) = self.with_election(ElectionState::drive) {
            self.take_election_event(event);
        }
        self.update_group();
        self.with_elector(|elector, cx| {
            elector.describe_members(cx);
        });
        self.with_replication_unlocked(|replication, env, _| replication.drive_finder(env));
        if self.clients.has_relayed() {
            self.relay_publications();
        }
        self.with_replication(Replication::drive_publications);
        self.publish_admission();
        self.review_hold();
        self.review_waits();
        self.drive_changes();
        self.handle_local();
        self.with_replication_unlocked(|replication, env, _| replication.announce_links(env));
    }

    /// A replica of a member with scopes is only as up to date as the member's own copies, so its requests for echoes wait for those.
    fn release_echoes(&mut self) {
        let Some((control, replication)) = self.control().zip(self.replication.as_ref()) else {
            return;
        };
        let Some(asked_at) = replication.oldest_held_echo() else {
            return;
        };
        let current_at = control.state().current_at(self.env.now().monotonic);
        mark!(replica_awaits_a_scope_that_was_never_current if current_at.is_none());
        if let Some(current_at) = current_at.filter(|at| asked_at <= *at) {
            // What the member has applied may still wait in the stores.
            self.log_all();
            self.with_replication(|replication, _| replication.release_echoes(current_at));
        }
    }

    fn relay_publications(&mut self) {
        if self.control().is_some() {
            self.send_publications_to_members();
        }
        let publications = self.clients.take_relayed(&self.stores);
        self.log_all();
        self.with_replication(|replication, cx| replication.send_publications(cx, publications));
    }

    /// On shard 0: tells all shards to pause or resume writes during a change of primary.
    pub(super) fn review_hold(&mut self) {
        if let Some(replication) = &mut self.replication {
            let owes_disconnect = replication.owes_disconnect();
            let is_held = replication.poll_hold(&self.env, &self.stores);
            let was_held = std::mem::replace(&mut self.lifecycle.is_holding, is_held);
            if owes_disconnect && !is_held {
                self.broadcast_control(ControlMessage::ReleaseClients);
            } else if is_held != was_held {
                self.pause_for_failover(is_held);
                self.broadcast_control(ControlMessage::Hold(is_held));
            }
        }
    }

    fn follow_redis(&mut self) {
        if self.follows_redis() {
            if self.may_apply_from_redis() {
                self.apply_from_redis();
            }
            self.with_replication(Replication::drive_redis);
        }
    }

    fn may_apply_from_redis(&self) -> bool {
        let may_write =
            || self.authority().lease.covers(self.env.now().monotonic) && !self.clients.has_pause();
        self.has_work_from_redis() && !self.is_shutting_down() && (self.is_replica() || may_write())
    }

    pub(super) fn drive_scopes(&mut self) {
        self.with_scopes(Scoping::drive);
        if self.work_for_member() {
            self.with_scopes(Scoping::drive);
        }
    }

    /// The earliest time at which replication, the election or the scopes need [`Shard::drive_roles`] to run.
    pub(super) fn roles_deadline(&self) -> Option<Instant> {
        let replication = self.replication.as_ref()?;
        Instant::earliest(&[
            replication.deadline(&self.env),
            replication.hold_deadline(),
            (self.durability.awaits_replicas())
                .then(|| self.durability.log()?.replicated_deadline(&self.env))
                .flatten(),
            self.election.as_deref().and_then(ElectionState::deadline),
            self.control().map(|control| control.deadline(&self.env)),
            (self.has_work_for_member()
                || self.may_apply_from_redis()
                || self.clients.has_relayed())
            .then_some(self.env.now().monotonic),
        ])
    }

    /// This node's role and its right to acknowledge writes (its lease). They are checked just before a delayed reply is sent.
    pub(super) fn authority(&self) -> Authority {
        let (lease, oldest_views) = match (&self.scopes, &self.election) {
            (Some(scoping), _) => (scoping.lease(), scoping.oldest_valid_views()),
            (None, Some(election)) => (election.lease(), OldestViews::default()),
            (None, None) => (Lease::Unlimited, OldestViews::default()),
        };
        Authority {
            lease,
            oldest_views,
            is_replica: self.is_replica(),
        }
    }

    pub(super) fn tell_election_position(&mut self) {
        self.with_election(ElectionState::tell_election_position);
    }

    /// Passes the report of a completed replication step to the election or to replication.
    #[expect(
        clippy::wildcard_enum_match_arm,
        reason = "all others are for replication"
    )]
    pub(super) fn take_node_message(&mut self, message: &NodeMessage) {
        match *message {
            NodeMessage::Started(position, is_lost) => {
                let term = self.last_scope_term();
                self.with_election(|election, cx| {
                    election.note_started(cx, position, is_lost, term);
                })
            }
            NodeMessage::Reached(position) => {
                self.with_elector(|elector, cx| elector.note_reached(cx.env, position))
            }
            _ => self.with_replication(|replication, cx| {
                replication.take_node_message(cx, message);
            }),
        };
    }

    /// Runs a replication step, or applies a change of the lease.
    pub(super) fn take_shard_message(&mut self, message: ShardMessage) {
        if let ShardMessage::Lease(end) = message {
            if let Some(replication) = &mut self.replication {
                replication.apply_voters(&self.env);
            }
            return self.take_lease(end);
        }
        if let ShardMessage::Deposed { for_good } = message {
            return self.take_deposition(for_good);
        }
        if matches!(
            message,
            ShardMessage::Fence(_) | ShardMessage::Follow { .. }
        ) {
            self.ensure_replication();
        }
        // Commands from a Redis primary may be committed but not logged yet.
        self.log_all();
        let leads = matches!(message, ShardMessage::Lead { .. });
        let stops = matches!(message, ShardMessage::StopFollowing);
        self.with_replication(|replication, cx| replication.take_shard_message(cx, message));
        self.with_replication(Replication::advance_node);
        if stops {
            self.take_sink_effects();
            self.with_replication(|replication, _| replication.tell_stopped());
        }
        if leads {
            self.review_hold();
        }
    }

    pub(super) fn hold_writes(&mut self, limit: Duration) {
        self.ensure_replication();
        self.pause_for_failover(true);
        self.lifecycle.is_holding = true;
        self.with_replication(|replication, _| replication.hold_for_handover());
        let held = Box::new(ControlMessage::WritesHeld);
        self.confirm_when_drained(Message::Control(held), limit);
    }

    fn take_lease(&mut self, end: Option<Instant>) {
        if let Some(election) = &mut self.election {
            election.take_lease(end.map(|end| self.env.lease_end(end)));
        }
        self.durability.look_again();
    }

    /// Unblocks the clients that wait for keys. If the role is lost `for_good`, writes that wait
    /// for replicas are abandoned too.
    fn take_deposition(&mut self, for_good: bool) {
        self.stop_promising_changes(true);
        if for_good {
            self.with_replication(|replication, cx| replication.hold_for_successor(cx.env));
            self.take_lease(None);
            self.give_up_on_replicas();
            for slot in self.durability.unacknowledged_clients(&self.clients) {
                self.close(slot);
            }
        }
    }

    /// Unblocks the clients that wait for keys, which may now change elsewhere. If this member `may_miss` those changes, the clients that
    /// cache keys must drop them too.
    pub(super) fn stop_promising_changes(&mut self, may_miss: bool) {
        self.clients
            .unblock_writers(&mut self.env, &mut self.metrics);
        if may_miss && self.env.id() == ShardId(0) {
            self.clients.invalidate_all_caches(&self.env);
            self.flush_mail();
        }
    }

    pub(super) fn take_scope_message(&mut self, message: ScopeMessage) {
        if matches!(message, ScopeMessage::Flush(..)) {
            self.log_all();
        }
        self.with_scopes(|scoping, cx| scoping.take_message(cx, message));
    }

    /// `REPLICAOF` and `FAILOVER`, on shard 0.
    pub(super) fn change_role(&mut self, caller: Caller, role_request: &RoleRequest) {
        if self.has_unlogged_evictions() {
            self.reply(caller, Answer::Failed(LOADING));
        } else if self.durability.has_save_points(&self.env) {
            self.change_role_with_log(caller, role_request);
        } else if let Some(refusal) = self.refusal_without_log() {
            self.refuse_caller(caller, refusal);
        } else if self.env.has_scopes() {
            self.change_role_with_scopes(caller, role_request);
        } else if matches!(role_request, RoleRequest::Follow { .. })
            && let Some(Some(why)) =
                self.with_replication(|replication, cx| replication.refusal_to_follow(cx))
        {
            // The group may not follow a Redis now. This is checked again once writes have stopped, but refusing early avoids pausing
            // them.
            self.reply(
                caller,
                Answer::Failed(ErrorReply::Other(format!("ERR {ELECTED}; {why}").into())),
            );
        } else if self.env.elects() {
            self.with_election(|election, cx| election.request_role(cx, caller, role_request));
        } else {
            self.ensure_replication();
            self.with_replication(|replication, cx| {
                replication.request_role(cx.env, caller, role_request);
            });
        }
    }

    fn change_role_with_scopes(&mut self, caller: Caller, role_request: &RoleRequest) {
        match role_request {
            RoleRequest::FailOver {
                host,
                port,
                timeout,
            } => {
                let target = Some((host.as_str(), *port));
                self.ask_scopes(caller, |scoping, env| {
                    scoping.fail_over(env, caller, target, *timeout);
                });
            }
            RoleRequest::Abort => {
                self.ask_scopes(caller, |scoping, env| scoping.abort_failover(env, caller));
            }
            RoleRequest::Follow { .. } | RoleRequest::Lead { .. } | RoleRequest::Decided => self
                .refuse_caller(
                    caller,
                    "ERR a member with [cluster] scopes cannot be a replica: use MOVE-SCOPE",
                ),
        }
    }

    /// `FAILOVER` without a target.
    pub(super) fn fail_over_to_any(&mut self, caller: Caller, timeout: Duration) {
        if self.env.has_scopes() {
            return self.ask_scopes(caller, |scoping, env| {
                scoping.fail_over(env, caller, None, timeout);
            });
        }
        if self.is_replica() {
            return self.refuse_caller(caller, NOT_PRIMARY);
        }
        let target = if self.env.elects() {
            self.elector()
                .and_then(crate::election::Elector::best_member)
        } else {
            self.replication
                .as_ref()
                .and_then(|replication| replication.furthest_replica(&self.env))
        };
        let Some((host, port)) = target else {
            return self.refuse_caller(caller, "ERR FAILOVER requires connected replicas.");
        };
        let role_request = RoleRequest::FailOver {
            host,
            port,
            timeout,
        };
        self.change_role(caller, &role_request);
    }
}
