//! Clients that wait for keys (decision 0006).
//!
//! A command that finds nothing queues itself in the stores of its keys, under the same latches. The unit that changes such a
//! key runs the waiting commands again before it releases its latches, and mails their replies.

use super::keys::Call;
use super::{Leftover, Mail};
use crate::blocking::AWAITED_KEYS_PER_CONNECTION;
use crate::host::Slot;
use crate::session::{Session, State};
use crate::shard::Shard;
use crate::store::{BlockedRequest, Dependencies};
use crate::tracking::Asker;
use bytes::BytesMut;
use kevy_engine::Wait;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::{Encoder, ErrorReply, RequestBuffer};
use kevy_proto::time::Instant;
use parking_lot::Mutex;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

const CHANGED: ErrorReply = ErrorReply::text(
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)",
);
const UNBLOCKED: ErrorReply = ErrorReply::text("UNBLOCKED client unblocked via CLIENT UNBLOCK");

/// What a shard keeps about clients that wait.
#[derive(Debug, Default)]
pub(super) struct Blocking {
    deadlines: BTreeSet<(Instant, Slot)>,
    /// Each blocked session holds a clone, so they are counted however their waits end.
    counter: Arc<()>,
    /// Changed keys that have waiters, in the order of the changes.
    ready: VecDeque<(ShardId, Vec<u8>)>,
}

impl Blocking {
    fn remove_deadline(&mut self, blocked: &Blocked, slot: Slot) {
        if let Some(deadline) = blocked.deadline {
            self.deadlines.remove(&(deadline, slot));
        }
    }

    pub(super) fn note_ready(&mut self, id: ShardId, key: &[u8]) {
        if self.ready.back().is_none_or(|(_, last)| last != key) {
            self.ready.push_back((id, key.to_vec()));
        }
    }

    pub(super) fn forget_ready(&mut self) {
        self.ready.clear();
    }
}

/// What a blocked session waits for.
#[derive(Debug)]
pub(crate) struct Blocked {
    /// None if it waits for its deadline alone.
    waiter: Option<Arc<BlockedRequest>>,
    deadline: Option<Instant>,
    reply_number: u64,
    timeout_reply: BytesMut,
    _counted: Arc<()>,
}

impl Shard {
    /// Runs a planned command that may have to wait.
    pub(super) fn run_or_block(&mut self, session: &mut Session, call: Call<'_>) {
        if call.args.len() > AWAITED_KEYS_PER_CONNECTION {
            return self.reply_error(session, &ErrorReply::text("ERR too many keys to wait for"));
        }
        let mut reply = BytesMut::new();
        let Some(wait) = self.run_planned(call, &mut reply) else {
            return Self::finish_reply(session, reply);
        };
        reply.clear();
        Encoder::new(&mut reply, call.version).null_array();
        self.block_for(session, wait.timeout, reply);
        let waiter = self.enqueue_waiter(session, call, *wait);
        if let Some(blocked) = &mut session.blocked {
            blocked.waiter = Some(waiter);
        }
    }

    fn enqueue_waiter(
        &mut self,
        session: &Session,
        call: Call<'_>,
        wait: Wait,
    ) -> Arc<BlockedRequest> {
        let waiter = Arc::new(BlockedRequest {
            connection: session.id,
            command: call.command,
            request: wait
                .request
                .unwrap_or_else(|| RequestBuffer::from_args(call.args)),
            version: call.version,
            no_touch: session.client.no_touch,
            awaited: wait.awaited,
            stores: self.latches.held().to_vec(),
            is_waiting: Mutex::new(true),
        });
        let (args, mut positions) = (waiter.request.args(), Vec::new());
        call.command.keys.positions(args, &mut positions);
        for key in positions
            .into_iter()
            .take(wait.sources)
            .map(|at| args.at(at))
        {
            self.latches
                .get(self.map.owner_of_key(key))
                .waiters
                .add(&waiter, key);
        }
        waiter
    }

    /// Lets a session wait; after `timeout` it is told `timeout_reply`.
    pub(crate) fn block_for(
        &mut self,
        session: &mut Session,
        timeout: Option<Duration>,
        timeout_reply: BytesMut,
    ) {
        let deadline = timeout.map(|timeout| self.now.monotonic + timeout);
        self.exec
            .blocking
            .deadlines
            .extend(deadline.map(|at| (at, session.slot)));
        let reply_number = Self::begin_reply(session);
        session.state = State::Blocked;
        session.blocked = Some(Box::new(Blocked {
            waiter: None,
            deadline,
            reply_number,
            timeout_reply,
            _counted: Arc::clone(&self.exec.blocking.counter),
        }));
    }

    /// Serves the waiters of the keys that the unit has changed. A write that may unblock a client holds the permit if the
    /// client needs further stores; after expiry and eviction such a client is left to [`Shard::serve_postponed`].
    #[inline]
    pub(super) fn serve_waiters(&mut self) {
        if !self.exec.blocking.ready.is_empty() {
            self.serve_ready();
        }
    }

    #[inline(never)]
    fn serve_ready(&mut self) {
        let mut postponed = Vec::new();
        while let Some((id, key)) = self.exec.blocking.ready.pop_front() {
            if !self.latches.reaches(id) || !self.serve_key(id, &key) {
                postponed.push((id, key));
            }
        }
        self.exec.blocking.ready.extend(postponed);
    }

    /// Serves the waiters of keys that changed outside of a client's write; whether there were any.
    pub(super) fn serve_postponed(&mut self) -> bool {
        if self.exec.blocking.ready.is_empty() || self.exec.claims.awaits_opening() {
            return false;
        }
        self.take_permit();
        self.begin_unit();
        if self.is_closed() {
            self.await_opening();
        } else {
            self.end_unit(&mut Dependencies::default());
        }
        self.latches.release();
        true
    }

    /// False if a waiter needs a store that is out of reach.
    fn serve_key(&mut self, id: ShardId, key: &[u8]) -> bool {
        let mut place = 0;
        loop {
            let store = self.latches.get(id);
            let Some((next, waiter)) = store.waiters.next(key, store.keyspace.held(key), place)
            else {
                return true;
            };
            if !waiter.stores.iter().all(|id| self.latches.reaches(*id)) {
                return false;
            }
            self.serve(&waiter);
            place = next;
        }
    }

    fn serve(&mut self, waiter: &BlockedRequest) {
        // No latch may be waited for under the waiter's lock.
        waiter
            .stores
            .iter()
            .for_each(|id| _ = self.latches.get(*id));
        let mut is_waiting = waiter.is_waiting.lock();
        if !*is_waiting {
            return;
        }
        let (args, began) = (waiter.request.args(), self.clock());
        let mut reply = BytesMut::new();
        self.asker = Asker {
            connection: Some(waiter.connection),
            tracks: false,
        };
        self.exec.unit.no_touch = waiter.no_touch;
        self.measure_by_name(waiter.command.name);
        // Its reply precedes the invalidations that it causes.
        let place = self.exec.post.next_place();
        if let Some(error) = self.refusal_of_command(waiter.command, args) {
            self.stats.count_error(&error);
            Encoder::new(&mut reply, waiter.version).error(&error);
        } else if self
            .run_command(waiter.command, args, waiter.version, &mut reply)
            .is_some()
        {
            return;
        }
        *is_waiting = false;
        for id in &waiter.stores {
            self.latches.get(*id).waiters.remove(waiter.connection);
        }
        let home = waiter.connection.shard(self.shards());
        self.stats.offers += u64::from(home != self.id);
        let took = self.clock().saturating_since(began);
        self.exec
            .post
            .insert(place, home, Mail::Served(waiter.connection, reply, took));
    }

    /// The reply of a blocked session has come.
    pub(super) fn take_served(
        &mut self,
        connection: ConnectionId,
        reply: BytesMut,
        took: Duration,
    ) {
        let Some(&slot) = self.connections.get(&connection) else {
            return;
        };
        if self.is_slow(took)
            && let Some(session) = self.session(slot)
            && let Some(waiter) = session
                .blocked
                .as_ref()
                .and_then(|blocked| blocked.waiter.as_ref())
        {
            self.log_slow(session, waiter.request.args(), took);
        }
        self.unblock(slot, reply);
    }

    fn unblock(&mut self, slot: Slot, reply: BytesMut) {
        let Some(mut session) = self.take_session(slot) else {
            return;
        };
        self.end_wait(&mut session, reply);
        if session.state == State::Blocked {
            session.state = State::Open;
            self.exec.resumed.push_back(slot);
        }
        self.sessions[slot.index()] = Some(session);
        self.note_delivery(slot);
    }

    fn end_wait(&mut self, session: &mut Session, reply: BytesMut) {
        if let Some(blocked) = session.blocked.take() {
            self.exec.blocking.remove_deadline(&blocked, session.slot);
            session.replies.complete(blocked.reply_number, reply);
        }
    }

    /// Ends the wait of a session that is about to go, without a reply. False if it does not wait, or its reply is in the mail.
    pub(crate) fn abandon_waiting(&mut self, session: &mut Session) -> bool {
        let Some(blocked) = &session.blocked else {
            return false;
        };
        // Also if its reply is in the mail: the slot may have a new session by the deadline.
        self.exec.blocking.remove_deadline(blocked, session.slot);
        let is_cancelled = blocked.cancel(&mut self.exec.leftovers);
        if is_cancelled {
            self.end_wait(session, BytesMut::new());
        }
        is_cancelled
    }

    /// Unblocks a session with `error`, or as if its time were over. False if it does not wait, or its reply is in the mail.
    fn interrupt(&mut self, slot: Slot, error: Option<&ErrorReply>) -> bool {
        let Some(Some(session)) = self.sessions.get_mut(slot.index()) else {
            return false;
        };
        let Some(blocked) = session
            .blocked
            .as_mut()
            .filter(|blocked| blocked.cancel(&mut self.exec.leftovers))
        else {
            return false;
        };
        let mut reply = std::mem::take(&mut blocked.timeout_reply);
        if let Some(error) = error {
            reply.clear();
            Encoder::new(&mut reply, session.client.version).error(error);
            self.stats.count_error(error);
        }
        self.unblock(slot, reply);
        true
    }

    pub(crate) fn blocked_sessions(&self) -> usize {
        Arc::strong_count(&self.exec.blocking.counter) - 1
    }

    /// When the next wait times out.
    pub(crate) fn blocking_deadline(&self) -> Option<Instant> {
        self.exec
            .blocking
            .deadlines
            .first()
            .map(|(deadline, _)| *deadline)
    }

    /// Unblocks sessions whose time is over.
    pub(crate) fn end_overdue_waits(&mut self) {
        // A message published before the timeout precedes the timeout's reply.
        if self.blocking_deadline().is_some() && self.has_mail() {
            self.deliver_mail();
        }
        while self
            .blocking_deadline()
            .is_some_and(|deadline| deadline <= self.now.monotonic)
            && let Some((_, slot)) = self.exec.blocking.deadlines.pop_first()
        {
            self.interrupt(slot, None);
        }
    }

    /// `CLIENT UNBLOCK`: how many sessions were unblocked, 0 or 1.
    pub(crate) fn unblock_client(&mut self, connection: ConnectionId, with_error: bool) -> usize {
        let slot = self.connections.get(&connection).copied();
        usize::from(slot.is_some_and(|slot| self.interrupt(slot, with_error.then_some(&UNBLOCKED))))
    }

    /// Nobody waits for keys any more: this node no longer writes.
    pub(crate) fn unblock_writers(&mut self) {
        for slot in self.slots() {
            let blocked = self
                .session(slot)
                .and_then(|session| session.blocked.as_ref());
            if blocked.is_some_and(|blocked| blocked.waiter.is_some()) {
                self.interrupt(slot, Some(&CHANGED));
            }
        }
    }
}

impl Blocked {
    /// False if it has been served already.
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
