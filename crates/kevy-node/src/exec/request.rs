//! Executes the requests of a session, in order, as far as they have arrived.

use super::admit::prepare::Next;
use super::commands::{NodeCommand, Outcome};
use super::jobs::JobKind;
use super::parse::command_table::{Found, Handler};
use super::parse::lookahead::Window;
use super::run::keys::Call;
use crate::clients::{ReplyMode, Session, State};
use crate::exec::Unit;
use crate::metrics::Failure;
use crate::shard::Shard;
use bytes::{Buf, BytesMut};
use kevy_engine::may_block;
use kevy_proto::command::Flags;
use kevy_proto::resp::{
    Args, Decoded, Decoder, Encoder, ErrorReply, ProtocolError, is_cross_protocol,
};
use kevy_proto::time::Instant;
use std::time::Duration;

/// For how long one pipeline runs before its replies so far are sent, and other sessions have their turn. A client can then
/// work on the first replies while the server makes the next.
pub(super) const TIME_SLICE: Duration = Duration::from_micros(500);
/// A pipeline's time slice is extended by this much while it holds the global lock. Handing that lock to a sleeping shard is slow, and no
/// shard works meanwhile.
pub(super) const GLOBAL_LOCK_EXTENSION: Duration = Duration::from_micros(1500);
/// A pipeline's time slice ends after this many bytes of replies, so that output limits are checked in time.
const SLICE_BYTES: usize = 1024 * 1024;
/// The size from which the memory for a request is prepared while it arrives.
const LARGE_REQUEST_BYTES: usize = 512 * 1024;
/// The size from which copying an argument costs more than running its request apart from the next ones.
const LONG_ARGUMENT_BYTES: usize = 8 * 1024;
/// The announced length of an argument is reserved only once this part of it has arrived.
const TRUSTED_FACTOR: usize = 128;
/// The largest buffer that is kept for the next reply.
const KEPT_REPLY_BYTES: usize = 1024;

/// The limits of one pipeline's time slice.
#[derive(Clone, Copy, Debug)]
pub(super) struct Slice {
    end: Instant,
    output_end: usize,
}

impl Shard {
    /// Executes the complete requests at the start of `input`, until the session must wait. Returns the number of bytes consumed.
    pub(crate) fn execute_input(&mut self, session: &mut Session, input: &[u8]) -> usize {
        if !self.stores.has_joined() && session.state == State::Open {
            self.park(session);
        }
        self.begin_input(session);
        let mut decoder = std::mem::take(&mut session.decoder);
        let (mut window, mut position) = (self.exec.window.take().unwrap_or_default(), 0);
        let mut owned = self.exec.spare_unit.take().unwrap_or_default();
        let unit: &mut Unit = &mut owned;
        let slice = Slice {
            end: self.metrics.last_reading() + TIME_SLICE,
            output_end: session.replies.len_bytes() + SLICE_BYTES,
        };
        while session.state == State::Open && position < input.len() {
            if self.is_over(slice, session) && !self.exec.is_serving_while_busy {
                self.end_slice(session);
                break;
            }
            if window.is_empty()
                && decoder.is_idle()
                && let Some(end) =
                    self.open_window((session, &decoder), &mut window, input, position)
            {
                position = end;
                continue;
            }
            if let Some(end) = self.run_single_keys(unit, session, &mut window, input, slice) {
                position = end;
                continue;
            }
            let rest = &input[position..];
            let (found, args, end) = match window.first() {
                Some(next) => (Ok(next.found), window.args(0, input), next.end),
                None => match decoder.decode(rest) {
                    Ok(Decoded::Request { consumed }) => {
                        let args = decoder.args(rest);
                        (self.commands.find(args), args, position + consumed)
                    }
                    Ok(Decoded::Nothing { consumed }) => {
                        position += consumed;
                        continue;
                    }
                    Err(error) => {
                        self.protocol_error(session, error);
                        break;
                    }
                    Ok(Decoded::Incomplete) => break,
                },
            };
            match self.take_request(unit, session, found, args, end == input.len()) {
                Next::Unit | Next::Unlatched | Next::Busy | Next::Forward(_) => {
                    window.advance();
                    position = end;
                }
                Next::Batch(to) => {
                    position += self.queue_for_owner((session, &decoder), &mut window, input, to);
                }
                // Leave the request in the input. It is decoded again when the session resumes.
                Next::Wait => break,
            }
        }
        window.clear();
        (self.exec.window, self.exec.spare_unit) = (Some(window), Some(owned));
        self.end_input(session);
        session.decoder = decoder;
        position
    }

    /// Prepares to run a session's input. When called from within a slow script, it must not release that script's locks or advance its
    /// clock.
    #[inline]
    fn begin_input(&mut self, session: &mut Session) {
        session.routed_requests = session.client.requests;
        self.metrics.start_stopwatch(&self.env);
        self.metrics.take_time();
        if !self.exec.is_serving_while_busy {
            self.stores.release();
            self.advance_time_to(self.metrics.last_reading());
        }
    }

    #[inline]
    fn end_input(&mut self, session: &mut Session) {
        self.count_direct(session);
        if !self.exec.is_serving_while_busy {
            self.stores.release();
        }
        if self.metrics.has_unsettled() {
            self.metrics.settle_stopwatch(&self.env);
        }
        session.client.time += self.metrics.take_time();
    }

    /// Updates the routing statistics of `INFO` with the session's requests that ran outside a batch and are not counted yet.
    #[inline]
    fn count_direct(&mut self, session: &mut Session) {
        let before = std::mem::replace(&mut session.routed_requests, session.client.requests);
        let route = std::mem::take(&mut self.exec.batches.route);
        self.metrics
            .stats()
            .routing
            .count(route, session.client.requests.saturating_sub(before));
    }

    #[inline]
    pub(super) fn is_over(&self, slice: Slice, session: &Session) -> bool {
        let now = self.metrics.last_reading();
        (now > slice.end
            && (self.shards() == 1
                || !self.stores.has_global_lock()
                || now > slice.end + GLOBAL_LOCK_EXTENSION))
            || session.replies.len_bytes() > slice.output_end
    }

    /// Decodes the next requests of the pipeline in advance. If they are queued for their stores as a batch, returns the input offset
    /// where they end.
    #[inline]
    fn open_window(
        &mut self,
        (session, decoder): (&mut Session, &Decoder),
        window: &mut Window,
        input: &[u8],
        position: usize,
    ) -> Option<usize> {
        self.count_direct(session);
        self.look_ahead(window, decoder, input, position);
        if self.shards() > 1
            && let Some(end) = self.batch_window((session, decoder), window, input)
        {
            return Some(end);
        }
        if window.len() > 1 {
            self.prefetch_window(session, window, input);
        }
        None
    }

    /// Ends the session's time slice. It resumes in the next event-loop iteration.
    pub(super) fn end_slice(&mut self, session: &mut Session) {
        session.state = State::Parked;
        self.exec.yielded.push(session.slot);
    }

    /// Runs a request if it can run here and now.
    #[inline]
    fn take_request(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        found: Result<Found, ErrorReply>,
        args: Args<'_>,
        is_last: bool,
    ) -> Next {
        let next = match found {
            Ok(found) => self.prepare(unit, session, found, args),
            Err(_) => Next::Unlatched,
        };
        if matches!(next, Next::Wait | Next::Batch(_)) {
            return next;
        }
        let wants_reply = session.client.reply_mode == ReplyMode::On;
        if next == Next::Unit {
            unit.reply_limit.bytes = self.longest_reply(session);
        }
        self.execute(unit, session, found, args, next);
        if next == Next::Unit {
            if std::mem::take(&mut unit.reply_limit).is_exceeded && wants_reply {
                session.overflow();
            }
            self.set_session_as_sender(unit, session, session.client.last_command, None);
            self.end_unit(unit, &mut session.dependencies);
        }
        if session.has_job {
            self.end_job_of(session);
        }
        if session.is_blocked() {
            // A blocked request goes into the slow log when it is served.
            self.metrics.settle_stopwatch(&self.env);
        } else if self.metrics.is_measurement_due() || is_last {
            self.settle_request(session, args);
        }
        next
    }

    /// Adds `bytes` to a session's buffered input. While a large argument arrives, the memory for it is obtained read by read, because
    /// doing that at once would hold up the shard.
    pub(crate) fn buffer_input(&mut self, session: &mut Session, bytes: &[u8]) {
        let (before, after) = (session.input.len(), session.input.len() + bytes.len());
        if after >= LARGE_REQUEST_BYTES
            && let Some(total) = session.decoder.awaited_bytes(&session.input)
            && (after..after * TRUSTED_FACTOR).contains(&total)
        {
            session.input.reserve(total + LARGE_REQUEST_BYTES - before);
            if self.durability.has_log() {
                self.stores.effects().prepare(total, before..after);
            }
        }
        session.input.extend_from_slice(bytes);
    }

    /// If the buffered input ends within a long argument, completes and executes it, and returns the rest of `bytes`. The later requests
    /// of such a pipeline are probably long too, and can then run without being copied to the buffer.
    pub(crate) fn finish_long_argument<'a>(
        &mut self,
        session: &mut Session,
        bytes: &'a [u8],
    ) -> &'a [u8] {
        let awaited = session.decoder.awaited_bytes(&session.input);
        let missing = (awaited.filter(|total| *total >= LONG_ARGUMENT_BYTES))
            .and_then(|total| total.checked_sub(session.input.len()));
        match missing.filter(|missing| *missing < bytes.len() && session.state == State::Open) {
            Some(missing) => {
                self.buffer_input(session, &bytes[..missing]);
                self.execute_buffered(session);
                &bytes[missing..]
            }
            None => bytes,
        }
    }

    /// Executes a session's buffered input.
    pub(crate) fn execute_buffered(&mut self, session: &mut Session) {
        if session.input.is_empty() {
            return;
        }
        let mut input = std::mem::take(&mut session.input);
        let consumed = self.execute_input(session, &input);
        input.advance(consumed);
        if input.is_empty() {
            input = BytesMut::new();
        }
        if session.state != State::Draining {
            session.input = input;
        }
    }

    pub(crate) fn check_query_buffer(&mut self, session: &mut Session) {
        if session.request_bytes() as u64 > self.env.settings().server.client_query_buffer_limit {
            tracing::warn!(client = %session.id, "closing a client: its query buffer exceeds client_query_buffer_limit");
            self.metrics.stats().query_buffer_limit_disconnections += 1;
            self.discard_output(session);
            session.drain();
        }
    }

    fn protocol_error(&mut self, session: &mut Session, error: ProtocolError) {
        tracing::info!(client = %session.id, address = session.peer.address, "closing a client: {error}");
        self.metrics.stats().protocol_errors += 1;
        let mut reply = BytesMut::new();
        error.encode(&mut reply);
        session.replies.push(reply);
        session.drain();
    }

    #[inline]
    fn execute(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        found: Result<Found, ErrorReply>,
        args: Args<'_>,
        next: Next,
    ) {
        session.client.last_request = self.env.now().monotonic;
        session.client.requests += 1;
        if found.is_err() && is_cross_protocol(args) {
            tracing::warn!(
                address = session.peer.address,
                "possible SECURITY ATTACK: a client speaks HTTP to kevy; connection closed"
            );
            self.discard_output(session);
            return session.drain();
        }
        match found {
            Ok(found) if let Err(error) = self.admit(session, found, args, next) => {
                self.refuse(session, Some(found.index), &error);
            }
            Ok(found) if let Next::Forward(member) = next => {
                self.forward(session, member, found, args);
            }
            Ok(found) => self.execute_found(unit, session, found, args),
            Err(error) => {
                let mut index = None;
                if let ErrorReply::WrongArity(name) = &error {
                    index = self.commands.position_of_full_name(name);
                }
                self.refuse(session, index, &error);
            }
        }
    }

    fn execute_found(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) {
        if self.queue(unit, session, found, args) {
            return;
        }
        self.metrics.stats().count_call(found.index);
        session.client.last_command = self.commands.all()[found.index].full_name;
        self.metrics.measure(&self.env, found.index, args.len());
        if self.clients.has_observers() {
            self.observe_start(session, found, args, session.replies.len_bytes());
        }
        match found.handler {
            Handler::Engine(_) => {
                self.execute_on_keys(unit, session, found, args);
                session.forget_caching();
            }
            Handler::Node(command) => {
                self.execute_on_node(unit, session, command, args);
                // Any command but `CLIENT` resets the `CLIENT CACHING` flag.
                if session.tracking.is_some() && !args.at(0).eq_ignore_ascii_case(b"client") {
                    session.forget_caching();
                }
            }
        }
        if self.clients.has_observers() {
            // A command that waits for keys or for a job is counted when it gets its reply.
            let has_replied = !(session.is_blocked() || session.waits_for_shards());
            let output_bytes = has_replied.then(|| session.replies.len_bytes());
            self.observe_end(session, found, args, output_bytes);
        }
        if session.waits_for_shards() && !session.has_job {
            self.measure_waiting(found, session, args);
        }
    }

    /// Runs a command on keys. The caller must have found the keys' stores and taken their latches.
    #[inline]
    fn execute_on_keys(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) {
        let command = found.on_keys();
        if unit.is_redirected(session) {
            return self.reply_error(session, &self.redirection(unit, session, args));
        }
        if (self.may_refuse() || unit.is_out_of_memory)
            && let Some(error) = self
                .admit_access(command.flags, unit.is_out_of_memory)
                .err()
                .or_else(|| self.refusal_of_abandoned(command, args))
        {
            return self.refuse(session, Some(self.metrics.current_command()), &error);
        }
        let call = Call {
            command,
            args,
            version: session.client.version,
            may_attach: false,
        };
        if self.commands.traits(found.index).job == JobKind::Never {
            self.run_for(unit, session, call);
        } else {
            self.run_or_use_job(unit, session, found, call);
        }
    }

    /// Runs an admitted command on this shard, and adds its reply to the session's.
    #[inline]
    pub(super) fn run_for(&mut self, unit: &mut Unit, session: &mut Session, call: Call<'_>) {
        let command = call.command;
        if may_block(command, call.args) {
            self.run_or_block(unit, session, call);
        } else if session.client.readonly && command.flags.contains(Flags::RUNS_SCRIPT) {
            self.run_script_or_redirect(unit, session, call);
        } else if session.replies_at_once() {
            // No earlier reply is outstanding, so this one is written straight to the output.
            let may_attach = self.exec.allows_attachments;
            self.run_planned(
                unit,
                Call { may_attach, ..call },
                session.replies.output_mut(),
            );
            session.replies.attach(&mut self.exec.attachments);
            session.replies.count_direct();
        } else {
            let mut reply = BytesMut::new();
            self.run_planned(unit, call, &mut reply);
            session.finish_reply(reply);
        }
        self.metrics.note_run();
    }

    fn execute_on_node(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        command: &NodeCommand,
        args: Args<'_>,
    ) {
        let mut reply = self.exec.reply.take().unwrap_or_default();
        let outcome = self.run_node_command(unit, command, session, args, &mut reply);
        match outcome {
            Ok(Outcome::Replied)
                if reply.capacity() <= KEPT_REPLY_BYTES && session.replies_at_once() =>
            {
                session.replies.output_mut().extend_from_slice(&reply);
                session.replies.count_direct();
                reply.clear();
                self.exec.reply = Some(reply);
            }
            Ok(Outcome::Replied) => session.finish_reply(reply),
            Ok(Outcome::Silent) => session.replies.push(BytesMut::new()),
            Ok(Outcome::Ask(query, finish)) => {
                self.begin_asking(session, query, finish);
            }
            Ok(Outcome::Later) => {}
            Err(error) => {
                reply.clear();
                let index = self.metrics.current_command();
                self.metrics.stats().count_failure(index, Failure::Failed);
                self.reply_error(session, &error);
            }
        }
        if !session.waits_for_shards() || session.has_job {
            self.metrics.note_run();
        }
    }

    /// Adds an error as the reply of the session's next request.
    pub(super) fn reply_error(&mut self, session: &mut Session, error: &ErrorReply) {
        self.metrics.stats().count_error(error);
        // A command that is refused or redirected has not used its keys.
        *self.metrics.lap() = None;
        let mut reply = BytesMut::new();
        Encoder::new(&mut reply, session.client.version).error(error);
        session.finish_reply(reply);
    }
}
