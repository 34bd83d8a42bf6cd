//! Commands that wait for keys (decision 0006).
//!
//! A command that finds nothing queues itself in the stores of its keys, under the same latches. A command, transaction or script that
//! changes such a key retries the waiting commands before it releases its latches, and sends their replies.

use super::keys::Call;
use crate::base::HangUpProbe;
use crate::clients::{Asker, Mail, Selection, Session};
use crate::exec::Unit;
use crate::shard::Shard;
use crate::store::Needs;
use crate::store::{BlockedRequest, Dependencies, KeyRef};
use bytes::BytesMut;
use kevy_engine::Awaited;
use kevy_engine::{Command, Wait};
use kevy_log::commit_groups::Sender;
use kevy_proto::command::Keys;
use kevy_proto::command::Kind;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Encoder, ErrorReply, RequestBuffer};
use parking_lot::Mutex;
use std::sync::Arc;

/// How many keys one connection may wait for at once.
pub(crate) const AWAITED_KEYS_PER_CONNECTION: usize = 65_536;

const HUNG_UP: ErrorReply = ErrorReply::text(
    "ERR the client closed its connection while this command was held up, so nothing was taken",
);

impl Shard {
    /// Runs a blocking command such as `BLPOP`, and blocks the session if there is no data for it. The caller must have found the stores
    /// of its keys.
    pub(in crate::exec) fn run_or_block(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        call: Call<'_>,
    ) {
        if call.args.len() > AWAITED_KEYS_PER_CONNECTION {
            return self.reply_error(session, &ErrorReply::text("ERR too many keys to wait for"));
        }
        // A client may close its side at once and still read the reply, so a hang-up counts only after a delay.
        if self.env.was_held_up(session.heard_at)
            && (self.probe_for_pop(session, call)).is_some_and(|probe| probe.has_hung_up())
        {
            return self.reply_error(session, &HUNG_UP);
        }
        let mut reply = BytesMut::new();
        let Some(wait) = self.run_planned(unit, call, &mut reply) else {
            return session.finish_reply(reply);
        };
        reply.clear();
        Encoder::new(&mut reply, call.version).null_array();
        self.clients
            .block_for(&self.env, session, wait.timeout, reply);
        let waiter = self.enqueue_waiter(session, call, *wait);
        if let Some(blocked) = &mut session.blocked {
            blocked.set_waiter(waiter);
        }
    }

    /// A probe of the session's connection, if `call` takes something that would be lost with its reply.
    fn probe_for_pop(&self, session: &Session, call: Call<'_>) -> Option<HangUpProbe> {
        let slot = call.command.is_write().then_some(session.slot)?;
        self.env.hang_up_probe(slot)
    }

    /// Whether a blocked client needs the global lock even for one store: its reply must be ordered among
    /// push messages, or serving it may unblock others.
    pub(in crate::exec) fn waits_in_order(&self, session: &Session, command: &Command) -> bool {
        self.shards() > 1 && (session.is_listening() || command.kind == Kind::Transfer)
    }

    fn enqueue_waiter(
        &mut self,
        session: &mut Session,
        call: Call<'_>,
        wait: Wait,
    ) -> Arc<BlockedRequest> {
        let needs = match (self.stores.held().len(), wait.awaited) {
            _ if self.waits_in_order(session, call.command) => Needs::AllStores,
            (0 | 1, _) => Needs::Store,
            (_, Awaited::List | Awaited::SortedSet) => Needs::GlobalLock,
            (_, Awaited::Stream | Awaited::Group) => Needs::AllStores,
        };
        debug_assert!(needs == Needs::Store || self.stores.has_global_lock());
        let waiter = Arc::new(BlockedRequest {
            connection: session.id,
            client: Arc::clone(self.clients.logged_client(session)),
            unit_number: session.client.take_unit_numbers(1),
            home: self.env.id(),
            command: call.command,
            request: wait
                .request
                .unwrap_or_else(|| RequestBuffer::from_args(call.args)),
            version: call.version,
            database: session.selection.database,
            no_touch: session.client.no_touch,
            awaited: wait.awaited,
            stores: self.stores.held().to_vec(),
            needs,
            hang_up: self.probe_for_pop(session, call),
            is_waiting: Mutex::new(true),
        });
        let (args, mut positions) = (waiter.request.args(), Vec::new());
        call.command.keys.positions(args, &mut positions);
        for key in positions
            .into_iter()
            .take(wait.sources)
            .map(|at| args.at(at))
        {
            self.stores
                .get(self.env.map().owner_of_key(key))
                .waiters
                .add(&waiter, key);
        }
        waiter
    }

    /// Serves the clients blocked on the keys that have just changed. A client's write already holds the locks for that
    /// ([`Needs`]). Expiry and eviction may not, and leave such clients to [`Shard::serve_postponed`].
    #[inline]
    pub(in crate::exec) fn serve_waiters(&mut self, unit: &mut Unit) {
        if self.clients.has_ready_keys() {
            self.serve_ready(unit);
        }
    }

    #[inline(never)]
    fn serve_ready(&mut self, unit: &mut Unit) {
        let mut postponed = Vec::new();
        while let Some((id, key)) = self.clients.poll_ready_key() {
            if !self.stores.reaches(id) || !self.serve_key(unit, id, key.borrowed()) {
                postponed.push((id, key));
            }
        }
        self.clients.postpone_ready_keys(postponed);
    }

    /// Serves the clients blocked on keys that changed outside of a client's write. Returns whether there were any such keys.
    pub(in crate::exec) fn serve_postponed(&mut self) -> bool {
        if !self.clients.has_ready_keys() || self.exec.parking.awaits_opening() {
            return false;
        }
        self.latch_all();
        self.begin_unit();
        if self.is_closed() {
            self.await_opening();
        } else {
            self.end_unit(&mut Unit::default(), &mut Dependencies::default());
        }
        self.stores.release();
        true
    }

    /// Retries the blocked `XREADGROUP ... CLAIM` commands for which pending entries have now been idle long enough. The cron calls this.
    pub(crate) fn wake_claimers(&mut self) {
        let (id, now) = (self.env.id(), self.env.now());
        let store = self.own_store();
        let keys = store.waiters.keys_to_claim_from(&mut store.keyspace, now);
        self.clients
            .postpone_ready_keys(keys.into_iter().map(|key| (id, key)).collect());
    }

    /// Serves the clients blocked on one key. Returns false if one of them needs locks that this shard does not hold.
    fn serve_key(&mut self, unit: &mut Unit, id: ShardId, key: KeyRef<'_>) -> bool {
        let (store, now) = (self.stores.get(id), self.env.now());
        store.keyspace.select(key.database);
        let mut suited = store.waiters.suited(key, store.keyspace.held(key.key), now);
        loop {
            let store = self.stores.get(id);
            store.keyspace.select(key.database);
            let entry = store.keyspace.held(key.key);
            let Some(waiter) = store.waiters.next(&mut suited, key, entry, now) else {
                if entry.is_some() && store.waiters.has_wide_pops(key) {
                    self.stores.ordered_keys().note_wrong_type();
                }
                return true;
            };
            if waiter.needs > self.serving_reach() {
                return false;
            }
            self.serve(unit, id, &waiter);
        }
    }

    fn serving_reach(&self) -> Needs {
        if self.stores.is_exclusive() {
            Needs::AllStores
        } else if self.stores.has_global_lock() {
            Needs::GlobalLock
        } else {
            Needs::Store
        }
    }

    /// Rebuilds a blocked request with only the keys whose stores this shard has locked, so that it can be retried without more locks.
    /// Returns `None` if all of its stores are locked.
    fn narrow_request(&self, waiter: &BlockedRequest) -> Option<RequestBuffer> {
        if waiter.stores.iter().all(|id| self.stores.reaches(*id)) {
            return None;
        }
        let (args, mut positions) = (waiter.request.args(), Vec::new());
        waiter.command.keys.positions(args, &mut positions);
        let all = positions.len();
        positions.retain(|at| {
            !self
                .stores
                .reaches(self.env.map().owner_of_key(args.at(*at)))
        });
        let count = (all - positions.len()).to_string();
        let kept = (0..args.len()).filter(|at| positions.binary_search(at).is_err());
        let mut words: Vec<_> = kept.map(|at| args.at(at)).collect();
        if let Keys::Counted { count_at, .. } = waiter.command.keys {
            words[count_at as usize] = count.as_bytes();
        }
        Some(RequestBuffer::from_slices(words))
    }

    fn serve(&mut self, unit: &mut Unit, id: ShardId, waiter: &BlockedRequest) {
        let mut is_waiting = waiter.is_waiting.lock();
        // A client that has hung up stays marked as waiting, so that its own shard cancels the wait when it reads the end of the input.
        if !*is_waiting || (waiter.hang_up.as_ref()).is_some_and(HangUpProbe::has_hung_up) {
            return self.stores.get(id).waiters.remove(waiter.connection);
        }
        if self.stores.is_exclusive() {
            waiter.stores.iter().for_each(|id| _ = self.stores.get(*id));
        }
        let narrowed = self.narrow_request(waiter);
        let reached = narrowed.as_ref().unwrap_or(&waiter.request).args();
        let (args, began) = (waiter.request.args(), self.env.clock());
        let mut reply = BytesMut::new();
        unit.asker = Asker {
            connection: Some(waiter.connection),
            tracks: false,
        };
        unit.no_touch = waiter.no_touch;
        unit.selection = Selection {
            database: waiter.database,
            is_refused: false,
        };
        self.measure_by_name(waiter.command.name);
        let index = self.metrics.current_command();
        // Note the position in the outgoing messages now, so that the client's reply can be
        // inserted before the invalidations that its command causes.
        let place = self.clients.next_mail_place();
        let admitted = self.admit_access(waiter.command.flags, false);
        if let Err(error) = admitted.and_then(|()| self.admit_keys(waiter.command, args)) {
            self.metrics.stats().count_error(&error);
            Encoder::new(&mut reply, waiter.version).error(&error);
        } else if self
            .run_command(unit, waiter.command, reached, waiter.version, &mut reply)
            .is_some()
        {
            return;
        }
        let sender = Sender {
            client: &waiter.client,
            command: waiter.command.name,
            number: Some(waiter.unit_number),
            is_transaction: false,
        };
        self.set_sender(unit, sender);
        *is_waiting = false;
        for id in &waiter.stores {
            if self.stores.reaches(*id) {
                self.stores.get(*id).waiters.remove(waiter.connection);
            } else {
                self.stores
                    .ordered_keys()
                    .note_served(*id, waiter.connection);
            }
        }
        let home = waiter.home;
        self.metrics.stats().offers += u64::from(home != self.env.id());
        let took = self.env.clock().saturating_since(began);
        self.count_for_keys(index, args, took, reply.len());
        self.clients.insert_mail(
            place,
            home,
            Mail::Served(waiter.connection, reply, Some(took)),
        );
    }
}
