//! The short path for the usual request: one key, from a session and to a shard in no special state.
//!
//! What [`prepare`](crate::exec::admit::prepare) and [`request`](crate::exec::request) ask about each request is asked once for a batch. Requests that
//! follow each other to one store run as one unit, unless something has to happen between them. Whatever is unusual is left to the
//! general path, before it has any effect.

use super::keys::Call;
use crate::base::{Door, Mutation};
use crate::clients::{Session, State};
use crate::exec::parse::lookahead::{Batch, SingleKey};
use crate::exec::request::Slice;
use crate::shard::Shard;
use kevy_proto::ids::ShardId;

impl Shard {
    /// Runs the requests at the front of `batch` that the short path takes. Returns where in `input` the last of them ends.
    #[inline]
    pub(in crate::exec) fn run_single_keys(
        &mut self,
        session: &mut Session,
        batch: &mut Batch,
        input: &[u8],
        slice: Slice,
    ) -> Option<usize> {
        let mut id = batch.next_store().filter(|_| self.is_usual(session))?;
        let mut end = None;
        while self.begin_usual_unit(session, id) {
            end = Some(self.run_usual_unit(session, (id, batch), input, slice));
            match batch.next_store() {
                Some(next) if session.state == State::Open && !self.is_over(slice, session) => {
                    id = next;
                }
                Some(_) | None => break,
            }
        }
        end
    }

    /// Whether nothing queues, forwards, holds back or watches the session's commands. No command with one key changes that.
    #[inline]
    fn is_usual(&self, session: &Session) -> bool {
        let is_plain_session = session.queue.is_none()
            && session.replies_at_once()
            && !(session.is_sentinel || session.is_listening() || self.may_forward(session));
        is_plain_session
            && !(self.may_refuse() || self.env.has_scopes())
            && !(self.clients.has_pause() || self.clients.has_monitors())
            && !(self.exec.is_attending || self.env.config().process.scripts.is_busy())
    }

    /// Latches a store and begins a unit, if that takes no waiting, eviction, dispatch or refusal.
    #[inline]
    fn begin_usual_unit(&mut self, session: &Session, id: ShardId) -> bool {
        let runs_here = (id == self.env.id() || id.0 < self.env.settings().accepting_shards())
            && !matches!(session.peer.door, Door::Shard(door) if door != id);
        if !runs_here
            || self.clients.has_leftovers()
            || self.exceeds_maxmemory()
            || self.env.is_contended(&[id])
            || !self.stores.try_latch(id)
        {
            return false;
        }
        if !self.begin_unit()
            || self.may_refuse()
            || self.is_closed()
            || self.stores.get(id).waiters.spans_stores()
        {
            self.stores.release_stores();
            return false;
        }
        self.exec.unit.is_out_of_memory = false;
        self.exec.unit.no_touch = session.client.no_touch;
        self.exec.unit.selection = session.selection;
        self.exec.asker = session.asker();
        self.exec.reply_limit.bytes = self.longest_reply(session);
        true
    }

    /// Runs the next requests that go to the latched store, at least one, and ends the unit. Returns where the last one ends.
    #[inline]
    fn run_usual_unit(
        &mut self,
        session: &mut Session,
        (id, batch): (ShardId, &mut Batch),
        input: &[u8],
        slice: Slice,
    ) -> usize {
        let (store, effects) = self.stores.with_effects(id);
        let is_observed = store.is_observed() && !self.env.is_mutant(Mutation::UnobservedWrite);
        // Blocked clients are served, and keys evicted, between units.
        let ends_at_write = is_observed || self.env.settings().server.maxmemory > 0;
        effects.want(is_observed || self.durability.has_log());
        if self.durability.has_log() {
            self.depend_on(id);
        }
        loop {
            let request = batch.take_single_key(input);
            self.run_usual(session, id, &request);
            let end = request.end;
            let is_done = (ends_at_write && request.command.is_write())
                || self.exec.reply_limit.is_exceeded
                || self.metrics.is_measurement_due()
                || self.is_over(slice, session);
            if !is_done && batch.next_store() == Some(id) {
                continue;
            }
            if std::mem::take(&mut self.exec.reply_limit).is_exceeded {
                session.overflow();
            }
            self.end_unit(&mut session.dependencies);
            if self.metrics.is_measurement_due() || end == input.len() {
                self.settle_request(session, batch.last_args(input));
            }
            return end;
        }
    }

    #[inline]
    fn run_usual(&mut self, session: &mut Session, id: ShardId, request: &SingleKey<'_>) {
        let SingleKey {
            command,
            index,
            args,
            ..
        } = *request;
        session.client.last_request = self.env.now().monotonic;
        session.client.requests += 1;
        session.client.last_command = command.name;
        self.metrics.stats().count_call(index);
        self.metrics.measure(&self.env, index, args.len());
        let call = Call {
            command,
            args,
            version: session.client.version,
            may_attach: self.exec.allows_attachments,
        };
        if let Err(error) = self.run_and_record(id, call, session.replies.output_mut()) {
            self.metrics.count_failed(&error);
        }
        session.replies.attach(&mut self.exec.attachments);
        session.replies.count_direct();
        self.metrics.note_run();
    }
}
