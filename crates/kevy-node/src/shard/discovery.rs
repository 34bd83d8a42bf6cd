//! Keeps the view of the group up to date, and tells clients when the primary changes.

use super::Shard;
use crate::base::{Caller, ConnectionKind};
use crate::clients::Session;
use crate::election::Elector;
use crate::exec::{Answer, ControlMessage};
use crate::scopes::STARTING;
use kevy_member::health::Readiness;
use kevy_proto::command::Kind;
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::time::Instant;

impl Shard {
    /// Judges whether the server is ready, and passes the verdict on to the other members. The cron calls this.
    pub(super) fn announce_readiness(&mut self) {
        self.review_readiness(self.is_shutting_down() || self.lifecycle.pending_shutdown.is_some());
        let is_ready = *self.readiness() == Readiness::Ready;
        self.with_control(|control, _| control.set_ready(is_ready));
        if let Some(elector) = self.election.as_mut().and_then(|state| state.elector_mut()) {
            elector.set_ready(is_ready);
        }
    }

    /// Updates the shared view of the group. Shard 0 calls this after driving the election or the scopes.
    pub(super) fn update_group(&mut self) {
        let now = self.env.now().monotonic;
        let status = match (self.elector(), self.control()) {
            (Some(elector), _) => Some(elector.group_status(self.is_replica(), now)),
            (None, Some(control)) => Some(control.group_status()),
            (None, None) => None,
        };
        let status = status.map(|mut status| {
            status.is_ready = *self.readiness() == Readiness::Ready;
            status.is_handing_over |= self.is_giving_role_away(status.primary.is_some());
            status
        });
        let status = status.filter(|status| *status != self.lifecycle.group_status);
        let (Some(status), Some(group)) = (status, &self.shared.group) else {
            return;
        };
        mutant!(self.env, StaleDiscovery if group.view().primary().is_some() => return);
        let announced = match self.control() {
            Some(control) => control.state().discovery().heard(),
            None => self.elector().map_or(&[][..], Elector::announcements),
        };
        let change = group.update(&status, announced, now);
        self.lifecycle.group_status = status;
        for (channel, message) in change.events(&self.env.settings().cluster.service_name) {
            self.clients
                .publish(channel.as_bytes(), message.as_bytes(), false);
        }
        // Subscribers get the events before they are disconnected.
        self.flush_mail();
        if change.is_deposition() {
            tracing::info!("Closing client connections, so that clients look for the new primary");
            self.send_control(ShardId(0), ControlMessage::NoteSuccessor);
        } else if change.is_promotion() && self.env.elects() {
            tracing::info!("Closing client connections, so that clients see the new role");
            // Clients that came after the promotion were sent here by the old primary, and may have used up their one retry.
            let promoted_at = self.lifecycle.promoted_at.take().unwrap_or(now);
            self.broadcast_control(ControlMessage::DisconnectClients(Some(promoted_at)));
        }
    }

    /// Whether this member is handing the primary role to another. Paused writes indicate that only while no primary is known, since a
    /// new primary also pauses writes until its replicas connect.
    fn is_giving_role_away(&self, has_primary: bool) -> bool {
        let now = self.env.now().monotonic;
        match &self.scopes {
            Some(scoping) => {
                scoping.has_waits(now) && (!has_primary || scoping.failover_state().is_some())
            }
            None if has_primary => {
                let replication = self.replication.as_ref();
                replication.is_some_and(|replication| replication.failover_state().is_some())
            }
            None => self.clients.has_failover_pause(),
        }
    }

    /// Disconnects the clients after this member has been replaced, either now or when the write pause ends.
    pub(super) fn note_successor(&mut self) {
        if self.with_replication(|replication, _| replication.note_successor()) == Some(true) {
            self.review_hold();
        } else {
            self.broadcast_control(ControlMessage::DisconnectClients(None));
        }
    }

    /// Closes this shard's sessions after their pending replies. Sessions that may be used to find the primary, such as
    /// Sentinel clients, stay open. So do those that began at `spared_since` or later.
    pub(super) fn end_sessions(&mut self, spared_since: Option<Instant>) {
        self.with_scopes(|scoping, _| scoping.note_disconnect());
        self.forget_clients_of_primary();
        for slot in self.clients.slots() {
            let is_spared = |session: &Session| {
                let last = self
                    .commands
                    .kind_of(session.client.last_command.as_bytes());
                // The links of forwarding members are spared too, since those members find the writer themselves.
                session.is_sentinel
                    || session.client.last_command.starts_with("sentinel")
                    || session.forwarded.is_off
                    || last == Kind::StepDown
                    || spared_since.is_some_and(|at| session.client.since.monotonic >= at)
            };
            if self
                .clients
                .session(slot)
                .is_some_and(|session| !is_spared(session))
            {
                self.end_session(slot);
            }
        }
    }

    /// Ends the write pause after a hand-over. Paused client libraries, recognized by `CLIENT SETINFO`, are disconnected first: they retry
    /// a write after a disconnect, but report `-READONLY` to the application. On shard ports they follow `-MOVED` instead.
    pub(super) fn release_clients(&mut self) {
        let is_meant = |session: &&Session| {
            session.is_paused()
                && !session.client.library_name.is_empty()
                && !matches!(session.peer.door, ConnectionKind::Shard(_))
        };
        let slots: Vec<_> = self
            .clients
            .sessions()
            .filter(is_meant)
            .map(|session| session.slot)
            .collect();
        slots.into_iter().for_each(|slot| self.end_session(slot));
        // The remaining paused writes are refused, so their clients know that they had no effect.
        self.pause_for_failover(false);
        self.end_sessions(None);
    }

    /// `SENTINEL FAILOVER`, on shard 0.
    pub(super) fn request_failover(&mut self, caller: Caller) {
        if self.env.has_scopes() {
            self.ask_scopes(caller, |scoping, env| scoping.request_failover(env, caller));
            return;
        }
        let result = self.with_elector(Elector::request_failover);
        let result = result.unwrap_or(Err(STARTING));
        self.reply(
            caller,
            result.map_or_else(Answer::Failed, |()| Answer::Done),
        );
    }
}
