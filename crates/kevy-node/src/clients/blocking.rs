//! Sessions that wait for keys: their deadlines, and how their waits end (decision 0006).

use super::mail::{Address, Mail};
use super::session::{Session, State};
use super::{Clients, Leftover};
use crate::base::{Env, Slot};
use crate::metrics::Metrics;
use crate::store::{BlockedRequest, DatabaseKey, KeyRef};
use bytes::BytesMut;
use kevy_elect::mark;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::{Encoder, ErrorReply};
use kevy_proto::time::Instant;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const CHANGED: ErrorReply = ErrorReply::text(
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)",
);

pub(crate) const UNBLOCKED: ErrorReply =
    ErrorReply::text("UNBLOCKED client unblocked via CLIENT UNBLOCK");

/// The state of a shard's blocked clients.
#[derive(Debug, Default)]
pub(super) struct Blocking {
    deadlines: BTreeSet<(Instant, Slot)>,
    /// Each blocked session holds a clone, so the reference count gives the number of blocked clients, however their waits end.
    counter: Arc<()>,
    /// Changed keys that have blocked clients, in the order of the changes. The number is the offset of the changing request in its
    /// pipelined batch.
    ready: VecDeque<(ShardId, DatabaseKey, u32)>,
}

impl Blocking {
    fn remove_deadline(&mut self, blocked: &Blocked, slot: Slot) {
        if let Some(deadline) = blocked.deadline {
            self.deadlines.remove(&(deadline, slot));
        }
    }

    pub(super) fn note_ready(&mut self, id: ShardId, key: KeyRef<'_>, offset: u32) {
        if self
            .ready
            .back()
            .is_none_or(|(_, last, _)| last.borrowed() != key)
        {
            self.ready.push_back((id, key.owned(), offset));
        }
    }

    pub(super) fn forget_ready(&mut self) {
        self.ready.clear();
    }
}

/// The state of a session that waits in a blocking command.
#[derive(Debug)]
pub(crate) struct Blocked {
    /// The request that waits for keys. `None` if the session waits only for its deadline.
    waiter: Option<Arc<BlockedRequest>>,
    deadline: Option<Instant>,
    reply_number: u64,
    timeout_reply: BytesMut,
    _counted: Arc<()>,
}

impl Blocked {
    /// Estimates the memory of the blocked request and of its entries in the stores' wait queues.
    pub(super) fn memory_bytes(&self) -> usize {
        /// The estimated cost of one awaited key: a wait queue with one entry, and its table slot.
        const KEY_BYTES: usize = 600;
        let words = self
            .waiter
            .iter()
            .flat_map(|waiter| waiter.request.args().iter());
        words.map(|word| KEY_BYTES + 3 * word.len()).sum()
    }
}

impl Clients {
    /// Counts the session as blocked while it waits for replicas or for the log.
    pub(crate) fn count_as_blocked(&self, session: &mut Session) {
        session.awaits_replicas = Some(Arc::clone(&self.blocking.counter));
    }

    /// Blocks a session. If `timeout` passes first, the session gets `timeout_reply`.
    pub(crate) fn block_for(
        &mut self,
        env: &Env,
        session: &mut Session,
        timeout: Option<Duration>,
        timeout_reply: BytesMut,
    ) {
        let deadline = timeout.map(|timeout| env.clock() + timeout);
        self.blocking
            .deadlines
            .extend(deadline.map(|at| (at, session.slot)));
        let reply_number = session.begin_reply();
        session.state = State::Blocked;
        session.blocked = Some(Box::new(Blocked {
            waiter: None,
            deadline,
            reply_number,
            timeout_reply,
            _counted: Arc::clone(&self.blocking.counter),
        }));
    }

    #[inline]
    pub(crate) fn has_ready_keys(&self) -> bool {
        !self.blocking.ready.is_empty()
    }

    pub(super) fn release_ready_buffer(&mut self) {
        self.blocking.ready.shrink_to_fit();
    }

    /// The next changed key that has blocked clients.
    pub(crate) fn poll_ready_key(&mut self) -> Option<(ShardId, DatabaseKey)> {
        let (id, key, offset) = self.blocking.ready.pop_front()?;
        self.post.position.ready_at = self.post.position.ready_at.max(Some(offset));
        Some((id, key))
    }

    /// Requeues ready keys whose blocked clients cannot be served now.
    pub(crate) fn postpone_ready_keys(&mut self, keys: Vec<(ShardId, DatabaseKey)>) {
        self.blocking
            .ready
            .extend(keys.into_iter().map(|(id, key)| (id, key, 0)));
    }

    /// Delivers the reply of a blocked session that has been served.
    pub(super) fn take_served(
        &mut self,
        env: &mut Env,
        metrics: &Metrics,
        connection: ConnectionId,
        reply: BytesMut,
        took: Option<Duration>,
    ) {
        let Some(&slot) = self.connections.get(&connection) else {
            return;
        };
        if let Some((session, took)) = self.session(slot).zip(took)
            && let Some(waiter) = session
                .blocked
                .as_ref()
                .and_then(|blocked| blocked.waiter.as_ref())
        {
            metrics.log_slow(
                env,
                &session.peer.address,
                &session.client.name,
                waiter.request.args(),
                took,
            );
        }
        self.unblock(env, slot, reply);
    }

    fn unblock(&mut self, env: &mut Env, slot: Slot, reply: BytesMut) {
        let Some(mut session) = self.take_session(slot) else {
            return;
        };
        self.end_wait(&mut session, reply);
        if session.state == State::Blocked {
            session.state = State::Open;
            self.resumed.push_back(slot);
        }
        self.sessions[slot.index()] = Some(session);
        self.note_delivery(env, slot);
    }

    fn end_wait(&mut self, session: &mut Session, reply: BytesMut) {
        if let Some(blocked) = session.blocked.take() {
            self.blocking.remove_deadline(&blocked, session.slot);
            session.replies.complete(blocked.reply_number, reply);
        }
    }

    /// Cancels the wait of a closing session without a reply. Returns false if it is not blocked, or was served and its
    /// reply is in transit.
    pub(crate) fn abandon_waiting(&mut self, session: &mut Session) -> bool {
        let Some(blocked) = &session.blocked else {
            return false;
        };
        // Remove the timeout even if the client was served already. It is keyed by slot, and could otherwise fire for
        // a later connection in that slot.
        self.blocking.remove_deadline(blocked, session.slot);
        let is_cancelled = blocked.cancel(&mut self.leftovers);
        if is_cancelled {
            self.end_wait(session, BytesMut::new());
        }
        is_cancelled
    }

    /// Unblocks a session with `error`, or as if it had timed out. Returns false if it is not blocked, or was served
    /// and its reply is in transit.
    fn interrupt(
        &mut self,
        env: &mut Env,
        metrics: &mut Metrics,
        slot: Slot,
        error: Option<&ErrorReply>,
    ) -> bool {
        let Some(Some(session)) = self.sessions.get_mut(slot.index()) else {
            return false;
        };
        let Some(blocked) = session
            .blocked
            .as_mut()
            .filter(|blocked| blocked.cancel(&mut self.leftovers))
        else {
            return false;
        };
        let mut reply = std::mem::take(&mut blocked.timeout_reply);
        if let Some(error) = error {
            reply.clear();
            Encoder::new(&mut reply, session.client.version).error(error);
            metrics.stats().count_error(error);
        }
        if session.is_listening() {
            // Send the reply through the shard's mailbox, so that it follows earlier published messages that are still there.
            let served = Mail::Served(session.id, reply, None);
            mark!(subscriber_times_out_while_mail_waits if error.is_none() && self.has_mail(env));
            self.mail(Address::Shard(env.id()), served);
        } else {
            self.unblock(env, slot, reply);
        }
        true
    }

    pub(crate) fn blocked_sessions(&self) -> usize {
        Arc::strong_count(&self.blocking.counter) - 1
    }

    /// When the next wait times out.
    pub(crate) fn blocking_deadline(&self) -> Option<Instant> {
        self.blocking
            .deadlines
            .first()
            .map(|(deadline, _)| *deadline)
    }

    /// Unblocks the sessions that have timed out.
    pub(crate) fn end_overdue_waits(&mut self, env: &mut Env, metrics: &mut Metrics) {
        while self
            .blocking_deadline()
            .is_some_and(|deadline| deadline <= env.now().monotonic)
            && let Some((_, slot)) = self.blocking.deadlines.pop_first()
        {
            self.interrupt(env, metrics, slot, None);
        }
    }

    /// `CLIENT UNBLOCK`: how many sessions were unblocked, 0 or 1.
    pub(crate) fn unblock_client(
        &mut self,
        env: &mut Env,
        metrics: &mut Metrics,
        connection: ConnectionId,
        with_error: bool,
    ) -> usize {
        let slot = self.connections.get(&connection).copied();
        usize::from(slot.is_some_and(|slot| {
            self.interrupt(env, metrics, slot, with_error.then_some(&UNBLOCKED))
        }))
    }

    /// Unblocks the clients that wait for keys, because this node no longer accepts writes.
    pub(crate) fn unblock_writers(&mut self, env: &mut Env, metrics: &mut Metrics) {
        for slot in self.slots() {
            let blocked = self
                .session(slot)
                .and_then(|session| session.blocked.as_ref());
            if blocked.is_some_and(|blocked| blocked.waiter.is_some()) {
                self.interrupt(env, metrics, slot, Some(&CHANGED));
            }
        }
    }
}

impl Blocked {
    pub(crate) fn set_waiter(&mut self, waiter: Arc<BlockedRequest>) {
        self.waiter = Some(waiter);
    }

    /// Cancels the wait. Returns false if the client has been served already.
    fn cancel(&self, leftovers: &mut Vec<(ShardId, Leftover)>) -> bool {
        let Some(waiter) = &self.waiter else {
            return true;
        };
        let was_waiting = std::mem::take(&mut *waiter.is_waiting.lock());
        if was_waiting {
            leftovers.extend(
                waiter
                    .stores
                    .iter()
                    .map(|id| (*id, Leftover::Waiter(waiter.connection))),
            );
        }
        was_waiting
    }
}
