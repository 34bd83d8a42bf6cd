//! Turns the requests of a pipeline into steps in the parts of their stores.

use super::{Collector, SCRIPT_COST};
use crate::exec::batch::part::{Argument, Caller, Part, Share, Step};
use crate::exec::batch::{Batch, Reply};
use crate::exec::parse::command_table::Class;
use crate::exec::parse::lookahead::Decoded;
use crate::exec::route::forward::may_write;
use crate::store::ScopeSet;
use kevy_log::clients::Client;
use kevy_member::Router;
use kevy_proto::command::{Join, Keys};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Args, Span, reserve_rounded};
use kevy_proto::slot::slot_of;
use std::sync::Arc;

impl Collector<'_> {
    /// Records the scopes that a request may write. `positions` holds its keys' argument indexes.
    #[inline]
    pub(super) fn note_scopes(
        &mut self,
        router: &Router,
        request: &Decoded,
        spans: &[Span],
        positions: &[usize],
    ) {
        if request.traits.may_write {
            self.pipeline.has_written |= may_write(request.command());
            let keys = positions
                .iter()
                .map(|at| Args::new(self.input, spans).at(*at));
            for scope in keys.filter_map(|key| router.table().lookup(key)) {
                self.pipeline.scopes.add(ScopeSet::of(scope));
            }
        }
    }

    /// Adds a request to the batch, under each store that has one of its keys. `positions` holds its keys'
    /// argument indexes, for scripts and unsplittable multi-key commands.
    pub(super) fn add(&mut self, request: &Decoded, spans: &[Span], positions: &[usize]) -> Reply {
        let reply = match request.traits.class {
            class @ (Class::OneKey | Class::Together | Class::Script) => {
                let store = request.store.expect("it was located");
                let role = match self.multi {
                    Some(_) => (Share::First, self.join_unit(store, request)),
                    None => (Share::All, true),
                };
                let reply = self.add_whole(
                    request,
                    spans,
                    if class == Class::OneKey {
                        &[1]
                    } else {
                        positions
                    },
                    role,
                );
                if class == Class::Script {
                    self.part(store).extra_cost += SCRIPT_COST;
                    self.batch.extra_cost += SCRIPT_COST;
                }
                reply
            }
            Class::Split(how) => self.add_shares(request, spans, how),
            Class::Multi => {
                self.multi = Some(self.batch.requests.len());
                Reply::Multi(0)
            }
            Class::Exec => {
                let multi = self
                    .multi
                    .take()
                    .expect("only whole transactions are selected");
                let commands = self.batch.requests.len() - multi - 1;
                self.batch.requests[multi].reply = Reply::Multi(commands as u16);
                let range = self.batch.requests[multi].start..self.start_of(request);
                for at in 0..self.unit_stores.len() {
                    self.part(self.unit_stores[at])
                        .transactions
                        .push(range.clone());
                }
                Reply::Exec
            }
            Class::Other => unreachable!("it was not selected"),
        };
        if self.multi.is_none() {
            self.end_unit();
        }
        reply
    }

    #[expect(clippy::inline_always, reason = "the call costs as much as the body")]
    #[inline(always)]
    pub(super) fn add_whole(
        &mut self,
        request: &Decoded,
        spans: &[Span],
        keys: &[usize],
        role: (Share, bool),
    ) -> Reply {
        let store = request.store.expect("it was located");
        let arguments = &mut self.add_step(store, request, spans.len(), role).arguments;
        let first = arguments.len();
        arguments.extend(spans.iter().map(|span| Argument::new(*span, request.start)));
        for position in keys {
            arguments[first + position].mark_as_key();
        }
        Reply::Whole(store)
    }

    /// Splits a command such as `MGET` or `DEL` into one command for each store, with only that store's keys.
    fn add_shares(&mut self, request: &Decoded, spans: &[Span], how: Join) -> Reply {
        let Keys::Range { step, .. } = request.command().keys else {
            unreachable!("its class says so");
        };
        let (start, first_source) = (self.start_of(request), self.batch.sources.len());
        let mut share = Share::First;
        for key in spans[1..].chunks(step as usize) {
            let store = self
                .map
                .owner(slot_of(&self.input[key[0].start..][..key[0].length]));
            let is_first = self
                .part(store)
                .steps
                .last()
                .is_none_or(|step| step.start != start);
            if is_first {
                let role = (share, self.join_unit(store, request));
                self.add_step(store, request, 1, role)
                    .arguments
                    .push(Argument::new(spans[0], request.start));
                share = Share::Further;
            }
            let part = self.part(store);
            part.steps.last_mut().expect("it has a step").arguments += key.len() as u16;
            let mut name = Argument::new(key[0], request.start);
            name.mark_as_key();
            part.arguments.push(name);
            for value in &key[1..] {
                part.arguments.push(Argument::new(*value, request.start));
            }
            part.extra_cost += usize::from(!is_first);
            if is_first || how == Join::ByPosition {
                part.extra_replies += usize::from(!is_first);
                self.batch.sources.push(store);
            }
            self.batch.extra_cost += 1;
        }
        Reply::Joined(how, (self.batch.sources.len() - first_source) as u16)
    }

    #[expect(clippy::inline_always, reason = "the call costs as much as the body")]
    #[inline(always)]
    pub(in crate::exec::batch) fn add_step(
        &mut self,
        store: ShardId,
        request: &Decoded,
        arguments: usize,
        (share, begins_unit): (Share, bool),
    ) -> &mut Part {
        let (start, pipeline) = (self.start_of(request), self.caller.pipeline);
        if self
            .part(store)
            .callers
            .last()
            .is_none_or(|last| last.pipeline != pipeline)
        {
            self.add_caller(store);
        }
        let part = self.part(store);
        part.writes |= request.traits.may_write;
        part.steps.push(Step {
            start,
            index: request.found.index as u16,
            arguments: arguments as u16,
            share,
            begins_unit,
        });
        part
    }

    #[cold]
    fn add_caller(&mut self, store: ShardId) {
        let part = self.batch.parts[store.index()].get_or_insert_default();
        if part.callers.is_empty() {
            part.store = store;
            self.batch.stores.push(store);
        }
        let first_step = part.steps.len();
        part.callers.push(Caller {
            first_step,
            client: None,
            ..self.caller
        });
        self.pipeline
            .cursors
            .push((store, first_step + part.extra_replies));
    }

    #[inline]
    pub(super) fn part(&mut self, store: ShardId) -> &mut Part {
        self.batch.parts[store.index()]
            .as_mut()
            .expect("an open batch has all parts")
    }

    #[inline]
    pub(in crate::exec::batch) fn start_of(&self, request: &Decoded) -> u32 {
        request.start.wrapping_add(self.shift) as u32
    }

    /// Records that the current transaction or multi-key command uses `store`. Returns whether this is its first use.
    fn join_unit(&mut self, store: ShardId, request: &Decoded) -> bool {
        self.unit_writes |= request.traits.may_write;
        let is_new = !self.unit_stores.contains(&store);
        if is_new {
            self.unit_stores.push(store);
        }
        is_new
    }

    fn end_unit(&mut self) {
        let is_wide = self.unit_stores.len() > 1;
        self.pipeline.wide_units += u64::from(is_wide);
        let needs_pin = std::mem::take(&mut self.unit_writes) && is_wide;
        while let Some(store) = self.unit_stores.pop() {
            let part = self.part(store);
            part.has_shares = true;
            part.needs_pin |= needs_pin;
        }
    }

    /// Marks a pipeline's requests for different stores as all-or-nothing. If one store refused its share during a slow script while the
    /// others ran, requests in the middle of the pipeline would be skipped.
    pub(in crate::exec::batch) fn tie_parts(&mut self, needs_pin: bool) {
        if self.pipeline.cursors.len() > 1 {
            for at in 0..self.pipeline.cursors.len() {
                let part = self.part(self.pipeline.cursors[at].0);
                part.has_shares = true;
                part.needs_pin |= needs_pin;
            }
        }
    }

    /// Names the client of the pipeline's writes in each of its stores.
    pub(super) fn set_client(&mut self, client: &Arc<Client>) {
        for at in 0..self.pipeline.cursors.len() {
            let caller = self.part(self.pipeline.cursors[at].0).callers.last_mut();
            caller.expect("the pipeline was added last").client = Some(Arc::clone(client));
        }
    }

    pub(in crate::exec::batch) fn finish(mut self, requests: &[u8]) -> Batch {
        assert!(self.multi.is_none(), "only whole transactions are selected");
        reserve_rounded(&mut self.batch.buffer, requests.len());
        self.batch.buffer.extend_from_slice(requests);
        self.pipeline.input.end = self.batch.buffer.len();
        self.pipeline.requests.end = self.batch.requests.len();
        self.pipeline.missing = self.pipeline.cursors.len();
        self.batch.pipelines.push(self.pipeline);
        self.batch
    }
}
