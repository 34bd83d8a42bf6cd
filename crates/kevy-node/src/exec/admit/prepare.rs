//! Decides whether a request runs now, later or in a batch, and takes the latches that it needs.

use crate::clients::{Session, notifies};
use crate::exec::Unit;
use crate::exec::commands::NodeCommand;
use crate::exec::parse::command_table::{Class, Found, Handler};
use crate::exec::route::forward::may_write;
use crate::exec::run::latching::Unavailable;
use crate::metrics::Exclusive;
use crate::scripting::Confinement;
use crate::shard::Shard;
use crate::store::KeyRef;
use crate::store::Needs;
use kevy_engine::Command;
use kevy_engine::executor::Reach;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::resp::Args;

/// The next step for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
// Every request matches on this enum several times, and an explicit tag is cheaper to test than a niche.
#[repr(u8)]
pub(in crate::exec) enum Next {
    /// The request runs now. The latches of its stores are held.
    Unit,
    /// The request runs, and needs no latch.
    Unlatched,
    /// A slow script is running. The request is refused, unless its command is allowed then.
    Busy,
    /// The request waits in the session's input.
    Wait,
    /// The request and the rest of its pipeline are queued for the shards that own their keys.
    Batch(Handoff),
    /// The request is forwarded to the member with this index.
    Forward(usize),
}

/// A request that is handed to the shard that owns its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::exec) struct Handoff {
    pub(in crate::exec) store: ShardId,
    /// Whether the request may loop or traverse a large value. If false, it is handed off only because the store was busy.
    pub(in crate::exec) may_take_long: bool,
}

impl Shard {
    #[inline]
    pub(in crate::exec) fn prepare(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> Next {
        if self.clients.has_pause() && self.wait_for_pause(session, found, args) {
            return Next::Wait;
        }
        if self.exec.is_serving_while_busy || self.env.config().process.scripts.is_busy() {
            return Next::Busy;
        }
        if self.has_write_backpressure() && self.wait_for_backpressure(session, found, args) {
            return Next::Wait;
        }
        if self.may_forward(session)
            && let Some(next) = self.prepare_forwarding(session, found, args)
        {
            return next;
        }
        if (self.scopes.is_some() && self.wait_for_scope(session, found, args))
            || (self.lacks_lease() && self.wait_for_lease(session, found, args))
        {
            return Next::Wait;
        }
        if let Handler::Node(command) = found.handler
            && (self.wait_for_barrier(session, found, args)
                || command.group == "sentinel" && self.wait_for_successor(session, found))
        {
            return Next::Wait;
        }
        if self.clients.has_leftovers() {
            self.remove_leftovers();
        }
        unit.is_out_of_memory = false;
        if self.exceeds_maxmemory() {
            unit.is_out_of_memory = self.evict().is_none();
            // The time slice must see how long that took, or a pipeline would evict for each of its commands in one turn.
            self.metrics.settle_stopwatch(&self.env);
            // Eviction may have found that it is behind.
            if self.exec.pacing.is_paused(self.env.now().monotonic)
                && self.wait_for_backpressure(session, found, args)
            {
                return Next::Wait;
            }
        }
        unit.unix_micros = None;
        unit.selection = session.selection;

        let next = match self.take_place(unit, session, found, args) {
            Ok(next) => next,
            Err(Unavailable::Busy) => Next::Busy,
            Err(Unavailable::Stalled) => {
                self.park_stalled(session);
                return Next::Wait;
            }
        };
        if next == Next::Unit {
            if self.is_closed() {
                self.stores.release();
                self.park(session);
                return Next::Wait;
            }
            if self.wait_for_index(session, found, args)
                || self.wait_for_staging(session, found, args)
            {
                return Next::Wait;
            }
            self.assign_unit(unit, session);
            if self.wait_for_job(unit, session, found, args) {
                return Next::Wait;
            }
        }
        let may_subscribe = next == Next::Unit && matches!(found.handler, Handler::Node(_));
        if session.is_listening() || may_subscribe {
            self.follow_earlier_mail(session, next);
        }
        next
    }

    /// Tells the unit on whose behalf it runs.
    #[inline]
    fn assign_unit(&self, unit: &mut Unit, session: &Session) {
        unit.asker = session.asker();
        unit.no_touch = session.client.no_touch;
        unit.accepts_stale_reads = session.client.readonly;
        unit.scanned_store = self.scanned_store(session);
        unit.is_node_local = self.is_node_local(session);
    }

    /// Delivers pending messages and invalidations first. They must precede the next reply, and must not reach a
    /// subscription that begins now.
    fn follow_earlier_mail(&mut self, session: &mut Session, next: Next) {
        // Check for unfinished batches before reading the mailbox. In the other order, a batch could finish in between, and the reply
        // would overtake the push messages that it produced.
        let needs_fence = session.is_listening()
            && matches!(next, Next::Unit | Next::Unlatched)
            && self.clients.has_open_tickets();
        mutant!(self.env, UnfencedReply, needs_fence = false);
        if self.clients.has_mail(&self.env) {
            self.clients
                .deliver_mail_beside(&mut self.env, &self.metrics, &self.stores, session);
        }
        session.has_own_mail = false;
        if needs_fence {
            self.clients.fence_replies(session);
            if next == Next::Unlatched {
                self.flush_mail();
            }
        }
    }

    #[inline]
    fn take_place(
        &mut self,
        unit: &mut Unit,
        session: &Session,
        found: Found,
        args: Args<'_>,
    ) -> Result<Next, Unavailable> {
        loop {
            unit.wanted.clear();
            let next = match found.handler {
                Handler::Engine(_) if session.queue.is_some() => Next::Unlatched,
                Handler::Engine(_) => self.latch_for_keys(unit, session, found, args)?,
                Handler::Node(command) => self.latch_for_node(unit, session, command, args)?,
            };
            if next == Next::Unit && self.may_delay_pins(found.index) {
                self.announce_if_long(unit, session, found, args);
            }
            if next != Next::Unit || self.begin_unit() {
                return Ok(next);
            }
            // The request also needs the global lock, and taking it releases the latches. Clients may block and functions may change
            // meanwhile, so the loop determines the required locks again.
            self.acquire_in_order(&unit.wanted)?;
        }
    }

    #[inline]
    fn latch_for_keys(
        &mut self,
        unit: &mut Unit,
        session: &Session,
        found: Found,
        args: Args<'_>,
    ) -> Result<Next, Unavailable> {
        let command = found.on_keys();
        let reach = self.plan(unit, command, args);
        if self.decide_redirection(unit, session) {
            return Ok(Next::Unlatched);
        }
        if self.shards() == 1
            && !command.flags.contains(Flags::RUNS_SCRIPT)
            && self.stores.try_latch(self.env.id())
        {
            return Ok(Next::Unit);
        }
        // Analyze the script now, to learn whether it uses only its declared keys. Otherwise its first call would have to lock all
        // stores.
        if command.kind == Kind::Eval && !self.stores.is_exclusive() && self.may_batch(session) {
            self.scripts.learn_ahead(command, args);
        }
        let version = self.scripts.version();
        if !self.want_planned(unit, reach, command, args) {
            // A search query needs every store. Batching it lets all shards search in parallel, so `store` below is only a
            // placeholder. `CLIENT TRACKING` clients are excluded: a batched query is retried if its index changes, which would
            // reorder their replies and invalidations.
            if command.kind == Kind::Query
                && session.selection.database == 0
                && session.tracking.is_none()
                && self.may_batch(session)
            {
                return Ok(Next::Batch(Handoff {
                    store: self.env.id(),
                    may_take_long: false,
                }));
            }
            if command.flags.contains(Flags::RUNS_SCRIPT) && !self.stores.try_global_lock() {
                self.note_contended_script();
            }
            let why = if command.kind.is_script() {
                Exclusive::Script
            } else {
                Exclusive::Command
            };
            return self.acquire_all_for(unit, why).map(|()| Next::Unit);
        }
        let may_wait = command.flags.contains(Flags::BLOCKING);
        if let Reach::One(id) = reach
            && unit.wanted.iter().all(|other| *other == id)
            && self.commands.class(found.index) != Class::Other
            && self.may_batch(session)
        {
            let is_latched = self.try_latch_idle(id);
            let may_take_long = is_latched && self.may_be_slow(unit, id, found, args);
            if !is_latched || may_take_long {
                self.stores.release();
                return Ok(Next::Batch(Handoff {
                    store: id,
                    may_take_long,
                }));
            }
        } else if may_wait && self.waits_in_order(session, command) {
            // The command may block. Serving it later must be ordered with events in other stores, so take the global lock to register
            // it.
            self.acquire_in_order(&unit.wanted)?;
        } else {
            self.acquire(&unit.wanted, may_wait)?;
        }
        if self.stores.ordered_keys().any() {
            self.acquire_for_waiters(unit, |shard, unit| {
                shard.needs_of_waiters(unit, session, command, args)
            })?;
        }
        // Before the latches were taken, the function may have been replaced by one that can access undeclared keys.
        if command.kind == Kind::Function && version != self.scripts.version() {
            self.acquire_all_for(unit, Exclusive::Script)?;
        }
        Ok(Next::Unit)
    }

    fn acquire_all_for(&mut self, unit: &Unit, why: Exclusive) -> Result<(), Unavailable> {
        self.acquire_all(&unit.wanted)?;
        self.metrics.stats().routing.count_exclusive(why);
        Ok(())
    }

    /// Acquires the further locks needed to serve the clients that the command may unblock. The command's own stores are already latched.
    fn acquire_for_waiters(
        &mut self,
        unit: &mut Unit,
        needs: impl Fn(&Self, &mut Unit) -> Needs,
    ) -> Result<(), Unavailable> {
        loop {
            match needs(self, unit) {
                Needs::Store => return Ok(()),
                // This briefly releases the latches, so more clients may block and the loop checks again.
                Needs::GlobalLock if !self.stores.try_global_lock() => {
                    self.acquire_in_order(&unit.wanted)?;
                }
                Needs::GlobalLock if !self.stores.ordered_keys().has_wrong_type() => return Ok(()),
                Needs::GlobalLock | Needs::AllStores => {
                    return self.acquire_all_for(unit, Exclusive::Waiter);
                }
            }
        }
    }

    /// Whether the current command may be so slow that the shard that owns store `id` should run it.
    fn may_be_slow(&mut self, unit: &mut Unit, id: ShardId, found: Found, args: Args<'_>) -> bool {
        let command = found.on_keys();
        if command.flags.contains(Flags::RUNS_SCRIPT) {
            return self.spares_clients(id) && self.scripts.analysis(command, args).may_loop;
        }
        self.metrics.grows_with_values(found.index)
            && self.spares_clients(id)
            && self.has_large_value(unit, args)
    }

    /// Adds the current command's stores to the list of stores to latch. Returns false if the command may access other stores too.
    #[inline]
    fn want_planned(
        &mut self,
        unit: &mut Unit,
        reach: Reach,
        command: &Command,
        args: Args<'_>,
    ) -> bool {
        // A script needs only its keys' stores if analysis shows that it uses no other keys. Skip the analysis if this shard has locked
        // all stores anyway.
        let is_known = !command.flags.contains(Flags::RUNS_SCRIPT)
            || (self.shards() > 1
                && !self.stores.is_exclusive()
                && self.scripts.analysis(command, args).confinement != Confinement::None);
        let wanted = &mut unit.wanted;
        match reach {
            Reach::One(id) if is_known => wanted.push(id),
            Reach::One(_) | Reach::Several => wanted.extend(unit.plan.stores()),
            Reach::Any => return false,
        }
        is_known
    }

    /// The locks needed to serve the clients that the current command may unblock.
    fn needs_of_waiters(
        &self,
        unit: &Unit,
        session: &Session,
        command: &Command,
        args: Args<'_>,
    ) -> Needs {
        // These commands may write the key in another database, and unblock clients there. That
        // includes every script, since it may `COPY` a declared key.
        let reaches_databases = matches!(command.kind, Kind::Move | Kind::Copy)
            || command.flags.contains(Flags::RUNS_SCRIPT);
        let needs = |&(position, id): &(usize, ShardId)| {
            let key = KeyRef::new(session.selection.database, args.at(position));
            if reaches_databases && self.stores.ordered_keys().has_key(key.key) {
                return Needs::AllStores;
            }
            self.stores.latched(id).waiters.needs(key)
        };
        let written = unit.plan.keys().iter().take_while(|_| may_write(command));
        written.map(needs).max().unwrap_or(Needs::Store)
    }

    fn latch_for_node(
        &mut self,
        unit: &mut Unit,
        session: &Session,
        command: &NodeCommand,
        args: Args<'_>,
    ) -> Result<Next, Unavailable> {
        match (command.kind, &session.queue) {
            (Kind::Exec, Some(_)) => self.latch_for_exec(unit, session)?,
            (_, Some(_)) => return Ok(Next::Unlatched),
            (Kind::Watch, None) => {
                let stores = args
                    .skip(1)
                    .iter()
                    .map(|key| self.env.map().owner_of_key(key));
                unit.wanted.extend(stores);
                self.acquire(&unit.wanted, false)?;
            }
            (Kind::Publish | Kind::ShardPublish, None) if self.clients.directory().is_empty() => {
                return Ok(Next::Unlatched);
            }
            // Publishers share the global lock. One that can receive messages itself takes it exclusively below, because its reply must
            // be ordered among the messages of other publishers.
            (Kind::Publish | Kind::ShardPublish, None)
                if !session.is_listening() && self.shards() > 1 =>
            {
                self.share_global_lock()?;
            }
            // Keyspace events of earlier writes must not reach this subscription. Locking all stores runs
            // their queued writes first.
            (Kind::Subscribe, None) if notifies(&self.env) => {
                self.acquire_all_for(unit, Exclusive::Command)?;
            }
            (Kind::Subscribe | Kind::Unsubscribe, None) => self.close_tickets(unit)?,
            _ if session.is_listening()
                && self.clients.has_open_tickets()
                && matches!(command.name, "hello" | "quit" | "reset" | "tracking") =>
            {
                self.close_tickets(unit)?;
            }
            (Kind::Exclusive, None)
                if command.name == "psync"
                    && self.durability.awaits_redis_version(&self.env, session) =>
            {
                return Err(Unavailable::Stalled);
            }
            (Kind::Exclusive, None) => self.acquire_all_for(unit, Exclusive::Command)?,
            // The global lock serializes pub/sub commands with scripts and transactions.
            _ if command.flags.contains(Flags::PUBSUB) => self.acquire_global_lock()?,
            _ => return Ok(Next::Unlatched),
        }
        Ok(Next::Unit)
    }

    /// Takes the global lock and posts the notifications of all earlier batches. A command that changes a
    /// session's subscriptions needs that.
    fn close_tickets(&mut self, unit: &Unit) -> Result<(), Unavailable> {
        self.acquire_global_lock()?;
        if self.clients.has_open_tickets() {
            self.acquire_all_for(unit, Exclusive::Command)?;
        }
        Ok(())
    }

    fn latch_for_exec(&mut self, unit: &mut Unit, session: &Session) -> Result<(), Unavailable> {
        let watched = session
            .watched
            .iter()
            .map(|key| self.env.map().owner_of_key(&key.key));
        unit.wanted.extend(watched);
        let (mut is_known, version) = (true, self.scripts.version());
        for queued in session.queue.iter().flat_map(|queue| queue.iter()) {
            is_known &= match self.commands.found(queued.index).handler {
                Handler::Engine(command) => {
                    let reach = self.plan(unit, command, queued.request.args());
                    self.want_planned(unit, reach, command, queued.request.args())
                }
                Handler::Node(_) => false,
            };
        }
        if is_known {
            self.acquire(&unit.wanted, false)?;
            if self.stores.ordered_keys().any() {
                self.acquire_for_waiters(unit, |shard, unit| shard.needs_of_queue(unit, session))?;
            }
            if version == self.scripts.version() {
                return Ok(());
            }
        }
        self.acquire_all_for(unit, Exclusive::Transaction)
    }

    /// The locks needed to serve the clients that the session's queued transaction may unblock.
    fn needs_of_queue(&self, unit: &mut Unit, session: &Session) -> Needs {
        let mut needs = Needs::Store;
        for queued in session.queue.iter().flat_map(|queue| queue.iter()) {
            let (command, args) = (
                self.commands.found(queued.index).on_keys(),
                queued.request.args(),
            );
            self.plan(unit, command, args);
            needs = needs.max(self.needs_of_waiters(unit, session, command, args));
        }
        needs
    }
}
