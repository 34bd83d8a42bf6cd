//! Decides whether a request runs now, later or in a batch, and takes the latches that it needs.

use crate::clients::{Session, notifies};
use crate::exec::commands::NodeCommand;
use crate::exec::parse::command_table::{Class, Found, Handler};
use crate::exec::route::forward::may_write;
use crate::exec::run::latching::Unavailable;
use crate::scripting::Confinement;
use crate::shard::Shard;
use crate::store::KeyRef;
use kevy_engine::Command;
use kevy_engine::executor::Reach;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::Args;
use kevy_proto::slot::slot_of;

/// What becomes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
// Every request compares this several times, and a tag of its own is cheaper than a niche.
#[repr(u8)]
pub(in crate::exec) enum Next {
    /// It runs as a unit, whose latches are held.
    Unit,
    /// It runs, and needs no latch.
    Unlatched,
    /// A script is slow: it is refused, unless it is allowed beside one.
    Busy,
    /// It stays in the session's input.
    Wait,
    /// It is to be queued for its store, with the rest of the pipeline.
    Batch(Handoff),
    /// It goes to the member at this place in the table.
    Forward(usize),
}

/// A request that is left to the owner of its store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::exec) struct Handoff {
    pub(in crate::exec) store: ShardId,
    /// The request is known to loop or to walk a large value. Otherwise the store was only in use.
    pub(in crate::exec) may_take_long: bool,
}

impl Shard {
    #[inline]
    pub(in crate::exec) fn prepare(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> Next {
        if self.clients.has_pause() && self.wait_for_pause(session, found, args) {
            return Next::Wait;
        }
        if self.exec.is_attending || self.env.config().process.scripts.is_busy() {
            return Next::Busy;
        }
        if self.may_forward(session)
            && let Some(next) = self.prepare_forwarding(session, found, args)
        {
            return next;
        }
        if self.scopes.is_some() && self.wait_for_scope(session, found, args) {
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
        self.exec.unit.is_out_of_memory = !self.make_room();
        self.exec.unit.unix_micros = None;
        self.exec.unit.selection = session.selection;
        self.exec.unit.wanted.clear();
        let next = match found.handler {
            Handler::Engine(_) if session.queue.is_some() => Ok(Next::Unlatched),
            Handler::Engine(_) => self.latch_for_keys(session, found, args),
            Handler::Node(command) => self.latch_for_node(session, command, args),
        };
        let next = match next.and_then(|next| self.take_place(next, session, found, args)) {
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
            if self.wait_for_staging(session, found, args) {
                return Next::Wait;
            }
            self.exec.asker = session.asker();
            self.exec.unit.no_touch = session.client.no_touch;
            self.exec.unit.scanned_store = self.scanned_store(session);
            self.exec.unit.is_node_local = self.is_node_local(session);
        }
        // What earlier units have sent precedes this reply, and must not reach a subscription that begins now.
        let may_subscribe = next == Next::Unit && matches!(found.handler, Handler::Node(_));
        if (session.is_listening() || may_subscribe) && self.clients.has_mail(&self.env) {
            self.clients
                .deliver_mail_beside(&mut self.env, &self.metrics, &self.stores, session);
        }
        session.has_own_mail = false;
        next
    }

    #[inline]
    fn take_place(
        &mut self,
        next: Next,
        session: &Session,
        found: Found,
        args: Args<'_>,
    ) -> Result<Next, Unavailable> {
        if next == Next::Unit && self.may_delay_pins(found.index) {
            self.announce_if_long(session, found, args);
        }
        while next == Next::Unit && !self.begin_unit() {
            self.acquire_in_order()?;
        }
        Ok(next)
    }

    #[inline]
    fn latch_for_keys(
        &mut self,
        session: &Session,
        found: Found,
        args: Args<'_>,
    ) -> Result<Next, Unavailable> {
        let command = found.on_keys();
        let reach = self.plan(command, args);
        if self.decide_redirection(session) {
            return Ok(Next::Unlatched);
        }
        if self.shards() == 1
            && !command.flags.contains(Flags::RUNS_SCRIPT)
            && self.stores.try_latch(self.env.id())
        {
            return Ok(Next::Unit);
        }
        // Otherwise the first call of each script would hold all stores.
        if command.flags.contains(Flags::RUNS_SCRIPT)
            && !self.stores.is_exclusive()
            && self.may_batch(session)
        {
            self.scripts.learn_ahead(command, args);
        }
        if !self.want_planned(reach, command, args) {
            if command.flags.contains(Flags::RUNS_SCRIPT) && !self.stores.try_permit() {
                self.note_contended_script();
            }
            return self.acquire_all().map(|()| Next::Unit);
        }
        let may_wait = command.flags.contains(Flags::BLOCKING);
        if let Reach::One(id) = reach
            && self.exec.unit.wanted.iter().all(|other| *other == id)
            && self.commands.class(found.index) != Class::Other
            && self.may_batch(session)
        {
            let is_latched = self.try_latch_idle(id);
            let may_take_long = is_latched && self.may_be_slow(id, found, args);
            if !is_latched || may_take_long {
                self.stores.release();
                return Ok(Next::Batch(Handoff {
                    store: id,
                    may_take_long,
                }));
            }
        } else if may_wait && self.waits_in_order(session, command) {
            // An ordered waiter is registered under the permit.
            self.acquire_in_order()?;
        } else {
            self.acquire(may_write(command) || may_wait)?;
        }
        if self.stores.ordered_slots().any()
            && may_write(command)
            && self.may_serve_ordered(session, command, args)
        {
            self.acquire_all()?;
        }
        Ok(Next::Unit)
    }

    /// As [`Shard::may_be_slow_on`], for the planned command.
    fn may_be_slow(&mut self, id: ShardId, found: Found, args: Args<'_>) -> bool {
        let command = found.on_keys();
        if command.flags.contains(Flags::RUNS_SCRIPT) {
            return self.spares_clients(id) && self.scripts.analysis(command, args).may_loop;
        }
        (0..self.exec.plan.keys().len())
            .any(|at| self.may_be_slow_on(id, found, args.at(self.exec.plan.keys()[at].0)))
    }

    /// Adds the stores of the planned command to those wanted. False if it may need others, too.
    #[inline]
    fn want_planned(&mut self, reach: Reach, command: &Command, args: Args<'_>) -> bool {
        // A shard that holds all stores anyway need not look at the script.
        let is_known = !command.flags.contains(Flags::RUNS_SCRIPT)
            || (self.shards() > 1
                && !self.stores.is_exclusive()
                && self.scripts.analysis(command, args).confinement != Confinement::None);
        let wanted = &mut self.exec.unit.wanted;
        match reach {
            Reach::One(id) if is_known => wanted.push(id),
            Reach::One(_) | Reach::Several => wanted.extend(self.exec.plan.stores()),
            Reach::Any => return false,
        }
        is_known
    }

    /// Whether the planned write may unblock a client that only an exclusive unit can serve.
    #[inline]
    fn may_serve_ordered(&mut self, session: &Session, command: &Command, args: Args<'_>) -> bool {
        // A confined script may `COPY` a key into another database.
        let reaches_databases = matches!(command.kind(), Kind::Move | Kind::Copy)
            || command.flags.contains(Flags::RUNS_SCRIPT);
        self.exec.plan.keys().iter().any(|&(position, id)| {
            let key = KeyRef::new(session.selection.database, args.at(position));
            if reaches_databases {
                return self.stores.ordered_slots().contains(slot_of(key.key));
            }
            let waiters = &self.stores.get(id).waiters;
            waiters.has_ordered() && waiters.is_awaited(key)
        })
    }

    fn latch_for_node(
        &mut self,
        session: &Session,
        command: &NodeCommand,
        args: Args<'_>,
    ) -> Result<Next, Unavailable> {
        match (command.kind(), &session.queue) {
            (Kind::Exec, Some(_)) => self.latch_for_exec(session)?,
            (_, Some(_)) => return Ok(Next::Unlatched),
            (Kind::Watch, None) => {
                let stores = args
                    .skip(1)
                    .iter()
                    .map(|key| self.env.map().owner_of_key(key));
                self.exec.unit.wanted.extend(stores);
                self.acquire(false)?;
            }
            (Kind::Publish | Kind::ShardPublish, None) if self.clients.directory().is_empty() => {
                return Ok(Next::Unlatched);
            }
            // Keyspace events of parts that are queued must not reach a later subscription.
            (Kind::Subscribe, None) if notifies(&self.env) => self.acquire_all()?,
            (Kind::Exclusive, None)
                if command.name == "psync"
                    && self.durability.awaits_redis_version(&self.env, session) =>
            {
                return Err(Unavailable::Stalled);
            }
            (Kind::Exclusive, None) => self.acquire_all()?,
            // The permit orders them with scripts and transactions.
            _ if command.flags.contains(Flags::PUBSUB) => self.acquire_permit()?,
            _ => return Ok(Next::Unlatched),
        }
        Ok(Next::Unit)
    }

    fn latch_for_exec(&mut self, session: &Session) -> Result<(), Unavailable> {
        let watched = session
            .watched
            .iter()
            .map(|key| self.env.map().owner_of_key(&key.key));
        self.exec.unit.wanted.extend(watched);
        let mut is_known = true;
        for queued in session.queue.iter().flat_map(|queue| queue.iter()) {
            is_known &= match self.commands.found(queued.index).handler {
                Handler::Engine(command) => {
                    let reach = self.plan(command, queued.request.args());
                    self.want_planned(reach, command, queued.request.args())
                }
                Handler::Node(_) => false,
            };
        }
        if is_known {
            self.acquire(true)?;
            if !(0..self.stores.held().len()).any(|at| self.held_store(at).waiters.has_ordered()) {
                return Ok(());
            }
        }
        self.acquire_all()
    }
}
