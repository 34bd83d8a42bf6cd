//! Decides whether a request runs now, later or on another shard, and takes the latches that it needs.

use crate::clients::Session;
use crate::exec::commands::NodeCommand;
use crate::exec::dispatch::{can_dispatch, is_cheap_to_copy};
use crate::exec::parse::command_table::{Found, Handler};
use crate::exec::run::keys::Reach;
use crate::exec::run::unit::Busy;
use crate::shard::Shard;
use crate::store::KeyRef;
use kevy_engine::Command;
use kevy_proto::command::Flags;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::Args;

/// What becomes of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::exec) enum Next {
    /// It runs as a unit, whose latches are held.
    Unit,
    /// It runs, and needs no latch.
    Unlatched,
    /// A script is slow: it is refused, unless it is allowed beside one.
    Busy,
    /// It stays in the session's input.
    Wait,
    /// It goes to this shard, with the rest of the pipeline.
    Dispatch(ShardId),
    /// It goes to the member at this place in the table.
    Forward(usize),
}

impl Shard {
    #[inline]
    pub(in crate::exec) fn prepare(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> Next {
        if session.is_proxy && (self.clients.has_pause() || !can_dispatch(found.handler)) {
            return Next::Wait;
        }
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
        if matches!(found.handler, Handler::Node(_)) && self.wait_for_barrier(session, found, args)
        {
            return Next::Wait;
        }
        if self.clients.has_leftovers() {
            self.remove_leftovers();
        }
        self.exec.unit.is_out_of_memory = !self.make_room();
        self.exec.unit.unix_micros = None;
        self.exec.unit.wanted.clear();
        let next = match found.handler {
            Handler::Engine(_) if session.queue.is_some() => Ok(Next::Unlatched),
            Handler::Engine(command) => self.latch_for_keys(session, command, args),
            Handler::Node(command) => self.latch_for_node(session, command, args),
        };
        let next = next.unwrap_or(Next::Busy);
        if next == Next::Unit {
            while !self.begin_unit() {
                if self.acquire_with_permit().is_err() {
                    return Next::Busy;
                }
            }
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
            self.exec.unit.selection = session.selection;
            self.exec.unit.scanned_store = self.scanned_store(session);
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
    fn latch_for_keys(
        &mut self,
        session: &Session,
        command: &'static Command,
        args: Args<'_>,
    ) -> Result<Next, Busy> {
        let reach = self.plan(command, args);
        if self.is_redirected(session) {
            return Ok(Next::Unlatched);
        }
        if self.shards() == 1
            && !command.flags.contains(Flags::RUNS_SCRIPT)
            && self.stores.try_latch(self.env.id())
        {
            return Ok(Next::Unit);
        }
        if !self.want_planned(reach, command) {
            return self.acquire_with_permit().map(|()| Next::Unit);
        }
        let owner = self.exec.unit.wanted[0];
        let is_foreign = owner != self.env.id();
        let may_dispatch = || {
            is_foreign
                && session.can_dispatch()
                && can_dispatch(Handler::Engine(command))
                && is_cheap_to_copy(args)
        };
        if owner.0 >= self.env.settings().accepting_shards() && may_dispatch() {
            return Ok(Next::Dispatch(owner));
        }
        if !self.try_acquire() {
            if may_dispatch() {
                return Ok(Next::Dispatch(owner));
            }
            self.acquire()?;
        }
        if command.is_write() && self.may_serve_other_stores(session, command, args) {
            self.acquire_with_permit()?;
        }
        Ok(Next::Unit)
    }

    /// Adds the stores of the planned command to those wanted. False if it may need others, too.
    #[inline]
    fn want_planned(&mut self, reach: Reach, command: &Command) -> bool {
        let is_script = command.flags.contains(Flags::RUNS_SCRIPT);
        let wanted = &mut self.exec.unit.wanted;
        match reach {
            Reach::One(id) if !is_script => wanted.push(id),
            Reach::One(_) | Reach::Several => wanted.extend(self.exec.plan.stores()),
            Reach::Any => return false,
        }
        !is_script
    }

    /// Whether the planned write may unblock a client with keys in stores that are not latched.
    #[inline]
    fn may_serve_other_stores(
        &mut self,
        session: &Session,
        command: &Command,
        args: Args<'_>,
    ) -> bool {
        self.exec.plan.keys().iter().any(|&(position, id)| {
            let key = KeyRef::new(session.selection.database, args.at(position));
            let waiters = &self.stores.get(id).waiters;
            waiters.spans_stores()
                && (waiters.is_awaited(key) || matches!(command.name, "move" | "copy"))
        })
    }

    fn latch_for_node(
        &mut self,
        session: &Session,
        command: &NodeCommand,
        args: Args<'_>,
    ) -> Result<Next, Busy> {
        match (command.name, &session.queue) {
            ("exec", Some(_)) => self.latch_for_exec(session)?,
            (_, Some(_)) => return Ok(Next::Unlatched),
            ("watch", None) => {
                let stores = args
                    .skip(1)
                    .iter()
                    .map(|key| self.env.map().owner_of_key(key));
                self.exec.unit.wanted.extend(stores);
                if !self.try_acquire() {
                    self.acquire()?;
                }
            }
            ("publish" | "spublish", None) if self.clients.directory().is_empty() => {
                return Ok(Next::Unlatched);
            }
            // The permit orders them with scripts and transactions.
            _ if command.flags.contains(Flags::PUBSUB)
                || matches!(command.name, "flush" | "resetstat" | "populate" | "sync") =>
            {
                self.acquire_with_permit()?;
            }
            _ => return Ok(Next::Unlatched),
        }
        Ok(Next::Unit)
    }

    fn latch_for_exec(&mut self, session: &Session) -> Result<(), Busy> {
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
                    self.want_planned(reach, command)
                }
                Handler::Node(_) => false,
            };
        }
        if is_known
            && self.try_acquire()
            && !(0..self.stores.held().len()).any(|at| self.held_store(at).waiters.spans_stores())
        {
            return Ok(());
        }
        self.acquire_with_permit()
    }
}
