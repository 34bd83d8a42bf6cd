//! `WATCH` and `EXEC`. The queued commands run one after the other, atomically.

use super::keys::Call;
use crate::clients::{Queue, Queued, ReplyMode, Session, State};
use crate::exec::Unit;
use crate::exec::admit::queue::aborted_because;
use crate::exec::admit::refusal::STOPPING;
use crate::exec::commands::{Answered, NodeCommand, Outcome};
use crate::exec::control::questions::Asking;
use crate::exec::jobs::{JobKind, Length, Queried};
use crate::exec::parse::command_table::{Found, Handler};
use crate::jobs::reading::Read;
use crate::shard::Shard;
use crate::store::KeyRef;
use bytes::BytesMut;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::mutant;
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use std::collections::VecDeque;

/// The estimated memory of a watched key, excluding the copies of its name.
const WATCH_BYTES: usize = 400;
const TOO_MANY_WATCHES: ErrorReply = ErrorReply::text(
    "ERR too many watched keys for client-query-buffer-limit; the next EXEC will fail",
);
const NO_MONITOR: ErrorReply =
    ErrorReply::text("ERR MONITOR isn't allowed for DENY BLOCKING client");

impl Shard {
    /// Makes the session watch `keys`. During a slow script, which may be changing them, they count as changed.
    pub(in crate::exec) fn watch(
        &mut self,
        session: &mut Session,
        keys: Args<'_>,
    ) -> Result<(), ErrorReply> {
        let is_latched = !self.exec.is_serving_while_busy && !self.stores.held().is_empty();
        for key in keys.iter() {
            let key = KeyRef::new(session.selection.database, key);
            if !session.watched.insert(key.owned()) {
                continue;
            }
            session.watched_bytes += WATCH_BYTES + 3 * key.key.len();
            if session.watched_bytes as u64 > self.env.settings().server.client_query_buffer_limit {
                // The client may ignore this error, so its next `EXEC` must fail.
                self.clients.unwatch_all(&self.env, session);
                session.has_failed_watch = true;
                return Err(TOO_MANY_WATCHES);
            }
            if is_latched {
                let store = self.stores.get(self.env.map().owner_of_key(key.key));
                let exists = store.exists(key, self.env.now());
                store.watches.add(session.id, key, exists);
            }
        }
        session.has_failed_watch |= !is_latched;
        Ok(())
    }

    /// Ends all watches of the session during its `EXEC`. Returns whether a watched key has changed.
    fn end_watches(&mut self, session: &mut Session) -> bool {
        let mut is_hit = session.has_failed_watch;
        for id in session.take_watched_stores(&self.env) {
            let store = self.stores.get(id);
            is_hit |= store.is_watch_hit(session.id, self.env.now());
            store.watches.remove(session.id);
        }
        is_hit
    }

    /// Runs the queued commands.
    pub(in crate::exec) fn exec(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        queue: &Queue,
        reply: &mut BytesMut,
    ) -> Answered {
        let is_hit = self.end_watches(session);
        let handlers = queue
            .iter()
            .map(|queued| self.commands.found(queued.index).handler);
        let mut flags = handlers.map(Handler::flags).fold(Flags::NONE, Flags::with);
        if unit.is_out_of_memory
            && (queue.iter())
                .any(|it| self.needs_memory(self.commands.found(it.index), it.request.args()))
        {
            flags = flags.with(Flags::DENYOOM);
        }
        if let Err(error) = self.admit_access(flags, unit.is_out_of_memory) {
            return Err(aborted_because(&error.to_string()));
        }
        if is_hit {
            Encoder::new(reply, session.client.version).null_array();
            return Ok(Outcome::Replied);
        }
        Encoder::new(reply, session.client.version).array(queue.len());
        let (index, reply_number) = (self.metrics.current_command(), session.begin_reply());
        // This state tells the queued commands that they must not block.
        session.state = State::Blocked;
        let mut questions = VecDeque::new();
        // A reply waits either for jobs or for other shards, which only a command of the node asks.
        let mut handlers = queue
            .iter()
            .map(|queued| self.commands.found(queued.index).handler);
        let mut reads = Vec::new();
        let may_defer =
            session.may_use_jobs() && handlers.all(|handler| matches!(handler, Handler::Engine(_)));
        let number = session.client.take_unit_numbers(1);
        for queued in queue.iter() {
            let reads = may_defer.then_some(&mut reads);
            questions.extend(self.run_queued(unit, session, queued, (reply, reads)));
            let command = self.commands.all()[queued.index].full_name;
            self.set_session_as_sender(unit, session, command, Some(number));
            if self.exec.is_stopped {
                // A shutdown has abandoned a script, which discards the whole transaction.
                questions.clear();
                reply.clear();
                Encoder::new(reply, session.client.version).error(&STOPPING);
                break;
            }
        }
        self.metrics.measure(&self.env, index, 0);
        if !(reads.is_empty() || self.exec.is_stopped || unit.reply_limit.is_exceeded) {
            mutant!(self.env, LateJob => self.share_again(&mut reads));
            self.start_reading(
                session,
                reply_number,
                (std::mem::take(reply), Vec::new()),
                reads,
            );
        } else if questions.is_empty() {
            session
                .replies
                .complete(reply_number, std::mem::take(reply));
            if session.state == State::Blocked {
                session.state = State::Open;
            }
        } else {
            session.begin_reading();
            self.ask_in_turn(session, reply_number, questions, std::mem::take(reply));
        }
        Ok(Outcome::Later)
    }

    /// Runs one queued command and appends its reply, or returns the query that other shards must answer first. A long read is added to
    /// `reads` instead, if that is given.
    fn run_queued(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        queued: &Queued,
        (reply, reads): (&mut BytesMut, Option<&mut Vec<Read>>),
    ) -> Option<Asking> {
        let (found, args, mark) = (
            self.commands.found(queued.index),
            queued.request.args(),
            reply.len(),
        );
        self.metrics.stats().count_call(found.index);
        if self.clients.has_observers() {
            self.observe_start(session, found, args, mark);
        }
        self.metrics.measure(&self.env, found.index, args.len());
        let mut asking = None;
        match found.handler {
            Handler::Engine(command) => {
                let call = Call {
                    command,
                    args,
                    version: session.client.version,
                    may_attach: false,
                };
                let reads = reads.filter(|reads| {
                    session.client.reply_mode != ReplyMode::Off
                        && (reads.is_empty() || self.may_hold_more(unit, reads.iter()))
                });
                let deferred =
                    self.run_or_defer(unit, session, (found, call), (reply, reads.is_some()));
                if let Some((reads, read)) = reads.zip(deferred) {
                    reads.push(read);
                    self.observe_end(session, found, args, None);
                    return None;
                }
            }
            Handler::Node(command) => {
                asking = self.run_queued_on_node(unit, session, command, args, reply);
                unit.asker = session.asker();
                unit.selection = session.selection;
            }
        }
        if self.clients.has_observers() {
            self.observe_end(session, found, args, Some(reply.len()));
        }
        if session.client.reply_mode == ReplyMode::Off {
            reply.truncate(mark);
        }
        let limit = &mut unit.reply_limit;
        limit.is_exceeded |= reply.len() > limit.bytes;
        if limit.is_exceeded {
            limit.bytes = 0;
            reply.clear();
        }
        self.metrics.note_run();
        if self.metrics.is_measurement_due() {
            self.settle_request(session, args);
        }
        asking
    }

    /// Runs a queued command on keys and appends its reply, unless it is a long read and `may_defer` is set.
    #[inline]
    fn run_or_defer(
        &mut self,
        unit: &mut Unit,
        session: &Session,
        (found, call): (Found, Call<'_>),
        (reply, may_defer): (&mut BytesMut, bool),
    ) -> Option<Read> {
        let mut length = Length::Short;
        match self.commands.traits(found.index).job {
            JobKind::Read if may_defer => {
                length = self.assess(unit, found, call.args, None);
                let read = self.defer_read(unit, (found, length), call, (None, reply.len()));
                if read.is_some() {
                    return read;
                }
            }
            JobKind::Query if may_defer => {
                match self.start_query(unit, session, found, (call, reply.len())) {
                    Some(Queried::Deferred(read)) => return Some(*read),
                    Some(Queried::Answered(own)) => {
                        reply.extend_from_slice(&own);
                        return None;
                    }
                    None => {}
                }
            }
            JobKind::Never | JobKind::Read | JobKind::Query | JobKind::Write | JobKind::Script => {}
        }
        self.run_timed(length, |shard| {
            shard.run_command(unit, call.command, call.args, call.version, reply)
        });
        None
    }

    fn run_queued_on_node(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        command: &NodeCommand,
        args: Args<'_>,
        reply: &mut BytesMut,
    ) -> Option<Asking> {
        if matches!(command.kind, Kind::Subscribe | Kind::Unsubscribe) {
            self.clients.address_own_messages(&self.env, session);
        }
        let mut own = BytesMut::new();
        let answered = if command.kind == Kind::Monitor {
            Err(NO_MONITOR)
        } else {
            self.run_node_command(unit, command, session, args, &mut own)
        };
        let version = session.client.version;
        match answered {
            Ok(Outcome::Replied) => reply.extend_from_slice(&own),
            Ok(Outcome::Silent | Outcome::Later) => {}
            Ok(Outcome::Ask(query, finish)) => {
                return self.ask_within_exec(unit, session, query, finish, reply);
            }
            Err(error) => {
                self.metrics.count_failed(&error);
                Encoder::new(reply, version).error(&error);
            }
        }
        None
    }
}
