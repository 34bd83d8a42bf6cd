//! The table of sessions, and how they begin and end.

use super::Shard;
use crate::host::Peer;
use crate::host::Slot;
use crate::reply_order::ReplyOrder;
use crate::session::{Session, State};
use kevy_proto::ids::ConnectionId;

impl Shard {
    /// A connection was accepted.
    pub fn handle_connected(&mut self, slot: Slot, peer: Peer) {
        if !peer.door.is_for_clients() {
            return self.link_connected(slot, &peer);
        }
        let id = ConnectionId::new(self.next_connection, self.id, self.shards());
        self.next_connection += 1;
        self.stats.connections_received += 1;
        let limits = self.request_limits();
        let rejected = peer.connected_total > self.settings.server.maxclients as usize;
        let mut session = Box::new(Session::new(id, slot, peer, limits, self.now));
        if rejected {
            self.stats.rejected_connections += 1;
            session
                .replies
                .push_out_of_band(b"-ERR max number of clients reached\r\n");
            session.drain();
        }
        if self.sessions.len() <= slot.index() {
            self.sessions.resize_with(slot.index() + 1, || None);
        }
        self.connections.insert(id, slot);
        self.sessions[slot.index()] = Some(session);
        if rejected {
            self.announce_output(slot);
        }
    }

    /// The client has closed its side: what it sent still runs, and is answered. Said again, it means that the client is gone.
    pub fn handle_disconnected(&mut self, slot: Slot) {
        if self.is_link(slot) {
            return self.link_closed(slot);
        }
        let Some(mut session) = self.take_session(slot) else {
            return;
        };
        session.is_output_closed |= std::mem::replace(&mut session.is_input_closed, true);
        self.return_session(session);
        if self.session(slot).is_some_and(Session::is_drained) {
            self.close(slot);
        }
        self.handle_local();
    }

    /// Nothing can be sent to `slot` any more. Requests that are still in the socket are read and run.
    pub(crate) fn handle_send_failed(&mut self, slot: Slot) {
        if self.is_link(slot) {
            return self.link_closed(slot);
        }
        if let Some(mut session) = self.take_session(slot) {
            session.is_output_closed = true;
            self.readable.push_back(slot);
            self.return_session(session);
        }
    }

    pub(crate) fn session(&self, slot: Slot) -> Option<&Session> {
        self.sessions.get(slot.index())?.as_deref()
    }

    pub(crate) fn session_mut(&mut self, slot: Slot) -> Option<&mut Session> {
        self.sessions.get_mut(slot.index())?.as_deref_mut()
    }

    /// Takes a session out of the table while it is worked on, so that the rest of the shard stays free to use.
    pub(crate) fn take_session(&mut self, slot: Slot) -> Option<Box<Session>> {
        self.sessions.get_mut(slot.index())?.take()
    }

    /// Puts a session back and notices what has become of it.
    pub(crate) fn return_session(&mut self, mut session: Box<Session>) {
        let slot = session.slot;
        if session.is_input_closed {
            // As in Redis, a client that has closed its side does not wait for keys or replicas.
            if session.state == State::Open || self.abandon_waiting(&mut session) {
                session.drain();
            }
            self.stop_asking(&session);
        }
        if session.state == State::Draining {
            self.unsubscribe_all(&mut session);
        }
        if session.is_output_closed {
            self.discard_output(&mut session);
        }
        let announce = !session.replies.output().is_empty() || session.is_drained();
        self.sessions[slot.index()] = Some(session);
        if announce {
            self.announce_output(slot);
        }
        self.close_if_overflowing(slot);
    }

    /// Drops what is known of a session's output.
    pub(crate) fn discard_output(&mut self, session: &mut Session) {
        session.replies = ReplyOrder::default();
        session.awaits_writable = false;
        self.gate.forget(session.slot);
    }

    pub(crate) fn announce_output(&mut self, slot: Slot) {
        if let Some(session) = self.session_mut(slot)
            && !session.in_output_list
        {
            session.in_output_list = true;
            self.with_output.push_back(slot);
        }
    }

    /// Slots of all sessions, lowest first.
    pub(crate) fn slots(&self) -> Vec<Slot> {
        self.sessions
            .iter()
            .flatten()
            .map(|session| session.slot)
            .collect()
    }

    /// Forgets a session and lets the host close its connection.
    pub(crate) fn close(&mut self, slot: Slot) {
        if let Some(mut session) = self.take_session(slot) {
            self.forget(&mut session);
            self.to_close.push_back(slot);
        }
    }

    pub(super) fn close_idle_clients(&mut self) {
        let timeout = u64::from(self.settings.server.timeout);
        if timeout == 0 {
            return;
        }
        let now = self.now.monotonic;
        let idle = |session: &Session| {
            session.state == State::Open
                && !session.subscribed.any()
                && now.saturating_since(session.client.last_request).as_secs() >= timeout
        };
        let slots: Vec<Slot> = self
            .sessions
            .iter()
            .flatten()
            .filter(|s| idle(s))
            .map(|s| s.slot)
            .collect();
        slots.into_iter().for_each(|slot| self.close(slot));
    }
}
