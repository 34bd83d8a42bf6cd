//! Puts sessions back into the table after their requests have run, and closes them.

use crate::base::Slot;
use crate::clients::{ReplyOrder, Session, State};
use crate::shard::Shard;

impl Shard {
    pub(in crate::exec) fn close_if_overflowing(&mut self, slot: Slot) {
        if self.clients.is_overflowing(&self.env, slot) {
            self.close_slow(slot);
        }
        if self.clients.count_memory(&self.env, slot) {
            self.evict_clients();
        }
    }

    /// Closes clients while they hold more than `maxmemory-clients`.
    #[inline]
    pub(crate) fn evict_clients(&mut self) {
        while self.env.client_memory_bytes() > 0
            && let Some(slot) = self.clients.poll_evicted(&mut self.env)
        {
            self.evict_client(slot);
        }
    }

    #[cold]
    fn evict_client(&mut self, slot: Slot) {
        if let Some(session) = self.clients.session(slot) {
            let (address, held) = (&session.peer.address, session.memory_bytes());
            tracing::warn!(client = %session.id, address, held, "closing a client: clients exceed maxmemory-clients");
            self.metrics.stats().evicted_clients += 1;
            self.close(slot);
        }
    }

    pub(crate) fn close_slow(&mut self, slot: Slot) {
        if (self.clients.session(slot)).is_some_and(|session| session.has_outgrown_all(&self.env)) {
            self.evict_client(slot);
        } else if let Some(session) = self.clients.session(slot) {
            let held = session.replies.len_bytes();
            tracing::warn!(client = %session.id, held, "closing a client: its replies exceed client_output_buffer_limit");
            self.metrics.stats().output_buffer_limit_disconnections += 1;
            self.close(slot);
        }
    }

    /// Puts a session back into the table, and sends its output or closes it as needed.
    pub(crate) fn return_session(&mut self, mut session: Box<Session>) {
        let slot = session.slot;
        if session.is_input_closed || session.state == State::Draining {
            self.cancel_forwarded_wait(&mut session);
        }
        if session.is_input_closed {
            // As in Redis, a client that has closed its side does not wait for keys, for replicas or for the end of a pause.
            let is_done = session.state == State::Open
                && !self.is_released(slot)
                && !session.replies.has_fences();
            if is_done
                || self.clients.abandon_paused(&session)
                || self.clients.abandon_waiting(&mut session)
                || (session.may_have_given_up && self.abandon_held(&session))
            {
                session.drain();
            }
            if session.may_have_given_up && session.input.is_empty() {
                self.end_forwarded_input(&session);
            }
            self.stop_asking(session.id);
        } else if session.state == State::Draining && session.awaits_replicas.is_some() {
            // Cancel the `WAIT` of a closing session. Otherwise a shutdown would wait for replicas that may never come.
            self.stop_asking(session.id);
        }
        if session.state == State::Draining {
            self.clients.unsubscribe_all(&self.env, &mut session);
            if session.has_job {
                self.end_job_of(&mut session);
            }
        }
        if session.is_output_closed {
            self.discard_output(&mut session);
        }
        let announce = !session.replies.output().is_empty() || session.is_drained();
        let is_leaving = session.is_leaving;
        self.clients.put_session(session);
        if is_leaving {
            self.clients.ask_to_leave(slot);
        }
        if announce {
            self.clients.announce_output(&mut self.env, slot);
        }
        self.close_if_overflowing(slot);
    }

    /// Stops a session from running more requests. It is closed once its pending replies are sent.
    pub(crate) fn end_session(&mut self, slot: Slot) {
        if let Some(mut session) = self.clients.take_session(slot) {
            self.clients.abandon_waiting(&mut session);
            session.drain();
            self.return_session(session);
        }
    }

    /// Drops a session's pending output.
    pub(in crate::exec) fn discard_output(&mut self, session: &mut Session) {
        session.replies = ReplyOrder::default();
        session.awaits_writable = false;
        self.durability.forget_output(session.slot);
    }

    /// Forgets a session and lets the host close its connection.
    pub(crate) fn close(&mut self, slot: Slot) {
        if let Some(mut session) = self.clients.take_session(slot) {
            self.clients
                .remove_session(&self.env, &mut self.metrics, &mut session);
            self.durability.forget_output(slot);
            self.stop_asking(session.id);
            self.cancel_job(session.id);
            self.cancel_forwarded_wait(&mut session);
            self.close_links_of(session.id);
            if let Some(to) = session.sync.stream.filter(|_| session.is_drained()) {
                self.env.sockets().pass_on(slot, to, session.peer.clone());
            }
            self.env.sockets().close(slot);
        }
    }
}
