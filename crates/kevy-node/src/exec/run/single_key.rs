//! The fast path for a request that runs directly: one key, from a session in no special state.
//!
//! The checks that [`prepare`](crate::exec::admit::prepare) and [`request`](crate::exec::request) make for each request are made only
//! once for consecutive requests to the same store. Those run under one latch, unless other work must happen between them. An unusual
//! request falls back to the general path before it has any effect.

use super::keys::Call;
use crate::base::ConnectionKind;
use crate::clients::{Session, State};
use crate::exec::Unit;
use crate::exec::admit::admission::Allowed;
use crate::exec::jobs::{JobKind, Length};
use crate::exec::parse::command_table::Found;
use crate::exec::parse::lookahead::{Decoded, Window};
use crate::exec::request::Slice;
use crate::shard::Shard;
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::resp::Args;

impl Shard {
    /// Runs the requests at the front of `window` that the fast path takes. Returns where in `input` the last of them ends.
    #[inline]
    pub(in crate::exec) fn run_single_keys(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        window: &mut Window,
        input: &[u8],
        slice: Slice,
    ) -> Option<usize> {
        let mut id = window
            .single_store(0)
            .filter(|_| self.restrictions(session).allows_one_key())?;
        let mut end = None;
        while let Some(allowed) = self.begin_usual_unit(unit, session, id) {
            let is_quick = self.is_always_quick(window.get(0));
            if !((self.takes_any_key(id, allowed) && is_quick)
                || self.is_quick_and_admitted(unit, (id, allowed), window, 0, input))
            {
                self.stores.release_stores();
                break;
            }
            end = Some(self.run_usual_unit(unit, session, (id, allowed), window, (input, slice)));
            match window.single_store(0) {
                Some(next) if session.state == State::Open && !self.is_over(slice, session) => {
                    id = next;
                }
                Some(_) | None => break,
            }
        }
        end
    }

    /// Whether a request needs no look at its value before it takes the fast path.
    #[inline]
    fn is_always_quick(&self, request: &Decoded) -> bool {
        request.traits.job == JobKind::Never && !self.may_delay_pins(request.found.index)
    }

    #[inline]
    fn takes_any_key(&self, id: ShardId, allowed: Allowed) -> bool {
        allowed == Allowed::Writes
            && id == self.env.id()
            && self.scopes.is_none()
            && !self.stores.ordered_keys().any()
    }

    /// Whether a request can take the fast path: it is not refused, not better run by the store's owner, and
    /// not slow enough to stall the log or to be a job.
    #[inline(never)]
    fn is_quick_and_admitted(
        &mut self,
        unit: &mut Unit,
        (id, allowed): (ShardId, Allowed),
        window: &Window,
        at: usize,
        input: &[u8],
    ) -> bool {
        let (request, key) = (window.get(at), window.args(at, input).at(1));
        allowed.includes(request.traits.may_write)
            && self.scope_admits(key, request.traits.may_write)
            && !(request.traits.may_write && self.stores.ordered_keys().has_key(key))
            && !self.may_be_slow_on(unit, id, request.found, key)
            && !(self.may_delay_pins(request.found.index) && self.is_large(unit, id, key))
            && (request.traits.job == JobKind::Never
                || self.assess(unit, request.found, window.args(at, input), Some(id))
                    == Length::Short)
    }

    /// Latches a store for the fast path. Returns `None` if that would need waiting, eviction or a redirection.
    #[inline]
    fn begin_usual_unit(
        &mut self,
        unit: &mut Unit,
        session: &Session,
        id: ShardId,
    ) -> Option<Allowed> {
        if matches!(session.peer.door, ConnectionKind::Shard(door) if door != id)
            || self.clients.has_leftovers()
            || self.exceeds_maxmemory()
            || !self.try_latch_idle(id)
        {
            return None;
        }
        if !self.begin_unit() || self.is_closed() {
            self.stores.release_stores();
            return None;
        }
        unit.is_out_of_memory = false;
        unit.no_touch = session.client.no_touch;
        unit.selection = session.selection;
        unit.asker = session.asker();
        Some(self.allowed())
    }

    /// Runs one or more consecutive requests on the latched store, then commits and releases it. Returns the input
    /// offset after the last one.
    #[inline]
    fn run_usual_unit(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        (id, allowed): (ShardId, Allowed),
        window: &mut Window,
        (input, slice): (&[u8], Slice),
    ) -> usize {
        unit.reply_limit.bytes = self.longest_reply(session);
        let (store, effects) = self.stores.with_effects(id);
        let is_observed = store.is_observed();
        mutant!(self.env, UnobservedWrite, is_observed = false);
        // Stop after each write if it may unblock clients or call for eviction. Both are handled outside of this loop.
        let ends_at_write = is_observed || self.env.settings().server.maxmemory > 0;
        effects.want(is_observed || self.durability.has_log());
        let is_unsettled = self.durability.has_log() && self.is_unsettled(id);
        let takes_any_key = self.takes_any_key(id, allowed);
        loop {
            debug_assert!(self.general_route_admits(window, 0..1, input));
            let (request, args) = (window.get(0), window.args(0, input));
            // A write mostly waits for its own commit, so it is not worth a lookup unless the scope of its key matters.
            if is_unsettled && request.traits.may_write && self.scopes.is_none() {
                self.depend_on(unit, id);
            } else if is_unsettled {
                self.depend_on_key(unit, id, Some(session.selection.database), args.at(1));
            }
            self.run_usual(unit, session, id, request.found, args);
            if request.traits.may_write {
                self.set_sender_in(id, session);
            }
            let end = request.end;
            let is_done = (ends_at_write && request.traits.may_write)
                || unit.reply_limit.is_exceeded
                || self.metrics.is_measurement_due()
                || self.is_over(slice, session);
            if !is_done
                && window.single_store(1) == Some(id)
                && ((takes_any_key && self.is_always_quick(window.get(1)))
                    || self.is_quick_and_admitted(unit, (id, allowed), window, 1, input))
            {
                window.advance();
                continue;
            }
            if std::mem::take(&mut unit.reply_limit).is_exceeded {
                session.overflow();
            }
            self.end_unit(unit, &mut session.dependencies);
            if self.metrics.is_measurement_due() || end == input.len() {
                self.settle_request(session, args);
            }
            window.advance();
            return end;
        }
    }

    #[inline]
    fn run_usual(
        &mut self,
        unit: &mut Unit,
        session: &mut Session,
        id: ShardId,
        found: Found,
        args: Args<'_>,
    ) {
        let (command, index) = (found.on_keys(), found.index);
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
        if let Err(error) = self.run_and_record(unit, id, call, session.replies.output_mut()) {
            self.metrics.count_failed(&error);
        }
        session.replies.attach(&mut self.exec.attachments);
        session.replies.count_direct();
        self.metrics.note_run();
    }
}
