//! Sorts the requests of a pipeline into the parts of the open batch. Nothing is counted or run here, so they can be given back.

use super::part::{Caller, Part, Share, Step};
use super::{Batch, FULL_COST, Pipeline, Request};
use crate::base::Mutation;
use crate::clients::{Session, State};
use crate::exec::parse::command_table::Class;
use crate::exec::parse::lookahead::{Decoded, Window};
use crate::shard::Shard;
use crate::store::ScopeSet;
use kevy_proto::command::{Flags, Join, Keys};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::{Decoder, Span};
use kevy_proto::slot::{SlotMap, slot_of};
use smallvec::SmallVec;

/// At this cost, or so many bytes, a session's requests in one batch end. Others wait behind them.
const PIPELINE_COST: usize = 2048;
const PIPELINE_BYTES: usize = 128 * 1024;
/// What a script costs, in lookups.
const SCRIPT_COST: usize = 4;

/// Adds one pipeline to a batch.
struct Collector<'a> {
    batch: Batch,
    pipeline: Pipeline,
    caller: Caller,
    map: SlotMap,
    input: &'a [u8],
    /// Turns a position in `input` into one in the batch, by wrapping addition.
    shift: usize,
    /// The first request and the first source of the unit at work, and whether it writes.
    unit: (usize, usize, bool),
    is_in_multi: bool,
}

impl Shard {
    /// Adds `count` selected requests to the open batch, with those behind them that can go too. The session then waits. Returns
    /// where they end in `input`.
    #[inline(never)]
    pub(in crate::exec) fn collect(
        &mut self,
        (session, decoder): (&mut Session, &Decoder),
        window: &mut Window,
        input: &[u8],
        mut count: usize,
    ) -> usize {
        self.metrics.settle_stopwatch(&self.env);
        self.stores.release();
        let start = window.get(0).start;
        let mut collector = self.begin_pipeline(session, input, start);
        let (mut end, most_cost) = (start, collector.batch.cost + PIPELINE_COST);
        while count > 0 {
            for at in 0..count {
                self.collect_request(&mut collector, window, at);
            }
            end = window.get(count - 1).end;
            if count < window.len() || end == input.len() {
                break;
            }
            if collector.batch.cost >= most_cost || end - start >= PIPELINE_BYTES {
                collector.pipeline.is_cut = true;
                break;
            }
            self.look_ahead(window, decoder, input, end);
            count = self.select_requests(session, window, input);
        }
        window.clear();
        self.exec.batches.open = Some(collector.finish(&input[start..end]));
        if !self.env.is_mutant(Mutation::ReorderedPipeline) {
            session.state = State::Blocked;
        }
        end
    }

    /// The next request would hold this shard up, so the owner of its store is to run it. Returns how many bytes were collected. If
    /// none could be, the session runs its input here after all.
    #[inline(never)]
    pub(in crate::exec) fn queue_for_owner(
        &mut self,
        (session, decoder): (&mut Session, &Decoder),
        window: &mut Window,
        input: &[u8],
        store: ShardId,
    ) -> usize {
        let count = self.select_requests(session, window, input);
        if count == 0 {
            session.may_batch = false;
            return 0;
        }
        let start = window.get(0).start;
        let end = self.collect((session, decoder), window, input, count);
        let open = self.exec.batches.open.as_mut();
        let part = open.and_then(|open| open.parts[store.index()].as_mut());
        part.expect("it has the request").cost += FULL_COST;
        end - start
    }

    fn begin_pipeline<'a>(
        &mut self,
        session: &mut Session,
        input: &'a [u8],
        start: usize,
    ) -> Collector<'a> {
        if self
            .exec
            .batches
            .open
            .as_ref()
            .is_some_and(|open| open.cost >= FULL_COST)
        {
            self.submit_batch();
        }
        let batches = &mut self.exec.batches;
        let mut batch = batches
            .open
            .take()
            .or_else(|| batches.spare.pop())
            .unwrap_or_default();
        batch.parts.resize_with(self.shards().into(), || None);
        Collector {
            pipeline: Pipeline {
                connection: session.id,
                reply_number: session.replies.begin(),
                input: batch.buffer.len()..batch.buffer.len(),
                requests: batch.requests.len()..batch.requests.len(),
                first_source: batch.sources.len(),
                cursors: SmallVec::new(),
                missing: 0,
                scopes: ScopeSet::default(),
                wide_units: 0,
                is_cut: false,
            },
            caller: Caller {
                pipeline: batch.pipelines.len(),
                steps: 0,
                connection: session.id,
                version: session.client.version,
                database: session.selection.database,
                no_touch: session.client.no_touch,
                longest_reply_bytes: self.longest_reply(session),
            },
            map: self.env.map(),
            input,
            shift: batch.buffer.len().wrapping_sub(start),
            unit: (0, 0, false),
            is_in_multi: false,
            batch,
        }
    }

    #[inline]
    fn collect_request(&mut self, collector: &mut Collector<'_>, window: &Window, at: usize) {
        let (request, positions) = (window.get(at), &mut self.exec.batches.positions);
        let args = window.args(at, collector.input);
        let router = self.env.router().filter(|_| request.may_write());
        if router.is_some() || matches!(request.class, Class::Together | Class::Script) {
            positions.clear();
            request.command().keys.positions(args, positions);
        }
        if let Some(router) = router {
            for scope in positions
                .iter()
                .filter_map(|at| router.table().lookup(args.at(*at)))
            {
                collector.pipeline.scopes.add(ScopeSet::of(scope));
                if !collector.batch.scopes.contains(&scope) {
                    collector.batch.scopes.push(scope);
                }
            }
        }
        if request.class == Class::Script {
            collector
                .batch
                .script_version
                .get_or_insert(self.scripts.known_version());
        }
        collector.add(request, window.spans(at), positions);
    }
}

impl Collector<'_> {
    /// `positions` are those of its keys, if it needs several together.
    #[inline]
    fn add(&mut self, request: &Decoded, spans: &[Span], positions: &[usize]) {
        let first_source = self.batch.sources.len();
        if !self.is_in_multi {
            self.unit = (self.batch.requests.len(), first_source, false);
        }
        self.unit.2 |= request.may_write();
        self.batch.grows |= request.found.handler.flags().contains(Flags::DENYOOM)
            || matches!(request.class, Class::Script | Class::Multi);
        match request.class {
            Class::OneKey => self.add_whole(request, spans, &[1]),
            Class::Together | Class::Script => self.add_whole(request, spans, positions),
            Class::Split(how) => self.add_shares(request, spans, how),
            Class::Multi => self.is_in_multi = true,
            Class::Exec => {
                let commands = self.batch.requests.len() - self.unit.0 - 1;
                self.batch.requests[self.unit.0].count = commands as u16;
                self.is_in_multi = false;
            }
            Class::Other => unreachable!("it was not selected"),
        }
        if !self.is_in_multi && matches!(request.class, Class::Split(_) | Class::Exec) {
            self.couple_parts();
        }
        self.batch.requests.push(Request {
            start: request.start.wrapping_add(self.shift) as u32,
            index: request.found.index as u16,
            count: (self.batch.sources.len() - first_source) as u16,
        });
    }

    #[inline]
    fn add_whole(&mut self, request: &Decoded, spans: &[Span], positions: &[usize]) {
        let (store, shift) = (request.store.expect("it was located"), self.shift);
        let share = if self.is_in_multi {
            Share::First
        } else {
            Share::All
        };
        let cost = if request.class == Class::Script {
            SCRIPT_COST
        } else {
            1
        };
        self.batch.sources.push(store);
        self.batch.cost += cost;
        let part = self.begin_step(store, request, share, (spans.len(), positions.len()));
        for position in positions {
            part.keys.push((part.spans.len() + position) as u32);
        }
        part.spans
            .extend(spans.iter().map(|span| shifted(*span, shift)));
        part.reply_count += 1;
        part.cost += cost;
    }

    /// Gives each store the command with its own keys.
    fn add_shares(&mut self, request: &Decoded, spans: &[Span], how: Join) {
        let Keys::Range { step, .. } = request.command().keys else {
            unreachable!("its class says so");
        };
        let (number, shift) = (self.batch.requests.len() as u32, self.shift);
        let mut share = Share::First;
        for key in spans[1..].chunks(step as usize) {
            let store = self
                .map
                .owner(slot_of(&self.input[key[0].start..][..key[0].length]));
            let last = self.batch.parts[store.index()]
                .as_ref()
                .and_then(|of| of.steps.last());
            let is_first = last.is_none_or(|step| step.request != number);
            if is_first {
                let part = self.begin_step(store, request, share, (1, 0));
                part.spans.push(shifted(spans[0], shift));
                share = Share::Further;
            }
            let part = self.batch.parts[store.index()]
                .as_mut()
                .expect("it has a step");
            let step = part.steps.last_mut().expect("it has a step");
            step.spans += key.len() as u16;
            step.keys += 1;
            part.keys.push(part.spans.len() as u32);
            key.iter()
                .for_each(|span| part.spans.push(shifted(*span, shift)));
            part.cost += 1;
            self.batch.cost += 1;
            if is_first || how == Join::ByPosition {
                part.reply_count += 1;
                self.batch.sources.push(store);
            }
        }
    }

    #[inline]
    fn begin_step(
        &mut self,
        store: ShardId,
        request: &Decoded,
        share: Share,
        (spans, keys): (usize, usize),
    ) -> &mut Part {
        let part = self.batch.parts[store.index()].get_or_insert_default();
        match part.callers.last_mut() {
            Some(caller) if caller.pipeline == self.caller.pipeline => caller.steps += 1,
            last => {
                if last.is_none() {
                    part.store = store;
                    self.batch.stores.push(store);
                }
                part.callers.push(Caller {
                    steps: 1,
                    ..self.caller
                });
                self.pipeline.cursors.push((store, part.reply_count));
            }
        }
        part.writes |= request.may_write();
        let is_earlier = |step: &Step| (step.request as usize) < self.unit.0;
        part.steps.push(Step {
            request: self.batch.requests.len() as u32,
            index: request.found.index as u16,
            spans: spans as u16,
            keys: keys as u16,
            share,
            begins_unit: !self.is_in_multi || part.steps.last().is_none_or(is_earlier),
        });
        part
    }

    /// A unit of several steps is complete.
    fn couple_parts(&mut self) {
        let (_, first_source, writes) = self.unit;
        let stores = &self.batch.sources[first_source..];
        let is_wide = stores.iter().any(|store| *store != stores[0]);
        self.pipeline.wide_units += u64::from(is_wide);
        for store in stores {
            let part = self.batch.parts[store.index()]
                .as_mut()
                .expect("it has a step");
            part.has_shares = true;
            part.needs_group |= is_wide && writes;
        }
    }

    fn finish(mut self, requests: &[u8]) -> Batch {
        assert!(!self.is_in_multi, "only whole transactions are selected");
        self.batch.buffer.extend_from_slice(requests);
        self.pipeline.input.end = self.batch.buffer.len();
        self.pipeline.requests.end = self.batch.requests.len();
        self.pipeline.missing = self.pipeline.cursors.len();
        self.batch.pipelines.push(self.pipeline);
        self.batch
    }
}

#[inline]
fn shifted(span: Span, shift: usize) -> Span {
    let start = span.start.wrapping_add(shift);
    Span { start, ..span }
}
