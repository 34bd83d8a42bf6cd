//! Distributes a pipeline's requests over the per-store parts of the open batch. Nothing is counted or run yet, so the
//! requests can still be returned to their session.

mod steps;

use super::delegate::select_scripts;
use super::part::{Caller, Share};
use super::{Batch, FULL_COST, Pipeline, Reply, Request};
use crate::clients::{Session, State};
use crate::exec::admit::prepare::Handoff;
use crate::exec::parse::command_table::Class;
use crate::exec::parse::lookahead::{Decoded, Window};
use crate::shard::Shard;
use crate::store::ScopeSet;
use bytes::BytesMut;
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::resp::{Args, Decoder, Span};
use kevy_proto::slot::SlotMap;
use smallvec::SmallVec;
use std::time::Duration;

/// The limits on one session's requests in a batch, as estimated key lookups and as bytes. Other sessions wait behind them.
const PIPELINE_COST: usize = 2048;
const PIPELINE_BYTES: usize = 128 * 1024;
/// The extra cost of a script, in key lookups.
const SCRIPT_COST: usize = 3;

/// What a batch holds: commands that run on the stores of their keys, scripts that are sent to shard 0, or search queries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Ordered,
    Delegated,
    Queries,
}

/// Adds one pipeline to a batch.
pub(super) struct Collector<'a> {
    pub(super) batch: Batch,
    pipeline: Pipeline,
    caller: Caller,
    map: SlotMap,
    input: &'a [u8],
    /// The requests are copied from `input` into the batch's buffer. Adding this (with wrapping) to
    /// an offset in `input` gives the offset of the copy.
    shift: usize,
    /// The index in `batch.requests` of the `MULTI` whose commands are being added.
    multi: Option<usize>,
    /// The stores that the current transaction or multi-key command has used so far, and whether it writes.
    unit_stores: SmallVec<[ShardId; 8]>,
    unit_writes: bool,
    /// Some request may write.
    writes: bool,
}

impl Shard {
    /// Adds the first `count` decoded requests of `window` to the batch that is being filled, plus any following requests
    /// that can be batched. The session then waits. Returns the offset in `input` where they end.
    #[inline(never)]
    pub(super) fn collect(
        &mut self,
        (session, decoder): (&mut Session, &Decoder),
        window: &mut Window,
        input: &[u8],
        mut count: usize,
        kind: Kind,
    ) -> usize {
        self.metrics.settle_stopwatch(&self.env);
        self.stores.release();
        mutant!(self.env, ReorderedPipeline if window.get(0).traits.class != Class::Multi
            => count = 1);
        let start = window.get(0).start;
        let mut collector = self.begin_pipeline(session, input, start, kind);
        let (mut end, most_cost) = (start, collector.batch.cost() + PIPELINE_COST);
        while count > 0 {
            for (request, spans) in window.iter().take(count) {
                let reply = if request.traits.class == Class::OneKey && collector.multi.is_none() {
                    if let Some(router) = self.env.router() {
                        collector.note_scopes(router, request, spans, &[1]);
                    }
                    collector.add_whole(request, spans, &[1], (Share::All, true))
                } else {
                    self.collect_request(&mut collector, request, spans)
                };
                collector.batch.grows |= request.traits.may_grow;
                collector.writes |= request.traits.may_write;
                collector.batch.requests.push(Request {
                    start: collector.start_of(request),
                    index: request.found.index as u16,
                    reply,
                });
            }
            end = window.get(count - 1).end;
            // The batch ends at the first request that cannot join it, or at the end of the input.
            if count < window.len() || end == input.len() {
                break;
            }
            if collector.batch.cost() >= most_cost || end - start >= PIPELINE_BYTES {
                collector.pipeline.is_cut = true;
                break;
            }
            self.look_ahead(window, decoder, input, end);
            count = match kind {
                Kind::Ordered => self.select_requests(session, window, input),
                Kind::Delegated => select_scripts(window, input),
                Kind::Queries => unreachable!("`collect_queries` collects them"),
            };
        }
        window.clear();
        // A pipeline's writes to several stores must be logged in one commit group. Otherwise a crash could
        // keep a later write and lose an earlier one.
        let needs_pin = collector.writes && self.durability.has_log() && kind == Kind::Ordered;
        mutant!(self.env, UngroupedPipeline, needs_pin = false);
        collector.tie_parts(needs_pin);
        // Only a script on shard 0 can flush, which the server's log reports even if writes are not logged.
        if kind == Kind::Delegated || (collector.writes && self.durability.has_log()) {
            collector.set_client(self.clients.logged_client(session));
            session.client.take_unit_numbers((end - start) as u32);
        }
        self.exec.batches.open = Some(collector.finish(&input[start..end]));
        mutant!(self.env, ReorderedPipeline => return end);
        session.state = State::Blocked;
        end
    }

    /// Batches a request that would stall this shard, so that the shard owning its store runs it. Returns the number of
    /// input bytes batched. If that is 0, the session runs its input on this shard after all.
    #[inline(never)]
    pub(in crate::exec) fn queue_for_owner(
        &mut self,
        (session, decoder): (&mut Session, &Decoder),
        window: &mut Window,
        input: &[u8],
        Handoff {
            store,
            may_take_long,
        }: Handoff,
    ) -> usize {
        if let Some(first) = window.first().copied()
            && first.found.handler.kind() == kevy_proto::command::Kind::Query
        {
            let end = self.collect_queries(session, window, input);
            session.may_batch &= end.is_some();
            return end.map_or(0, |end| end - first.start);
        }
        if may_take_long {
            // Submit the requests collected so far, so that they do not share a batch with this slow one. If they write to several
            // stores, all logging waits until their batch has finished.
            self.submit_batch();
        }
        let count = self.select_requests(session, window, input);
        if count == 0 {
            session.may_batch = false;
            return 0;
        }
        let start = window.get(0).start;
        let end = self.collect((session, decoder), window, input, count, Kind::Ordered);
        let open = self.exec.batches.open.as_mut();
        let part = open.and_then(|open| open.parts[store.index()].as_mut());
        let part = part.expect("it has the request");
        (part.extra_cost, part.is_slow) = (part.extra_cost + FULL_COST, true);
        part.may_take_long |= may_take_long;
        end - start
    }

    pub(super) fn begin_pipeline<'a>(
        &mut self,
        session: &mut Session,
        input: &'a [u8],
        start: usize,
        kind: Kind,
    ) -> Collector<'a> {
        let is_closed =
            |open: &Batch| open.is_full() || open.queries.is_empty() == (kind == Kind::Queries);
        if self.exec.batches.open.as_ref().is_some_and(is_closed) {
            self.submit_batch();
        }
        let batches = &mut self.exec.batches;
        let mut batch = batches
            .open
            .take()
            .or_else(|| batches.spare.pop())
            .unwrap_or_default();
        batch
            .parts
            .resize_with(self.shards().into(), || Some(Box::default()));
        let fence = session
            .tracking
            .is_some()
            .then(|| session.replies.begin_fence());
        let reply_number = session.replies.begin();
        if fence.is_some() {
            // Push messages are placed after the last completed reply. So add an empty completed reply, which makes later invalidations
            // follow this pipeline's replies.
            session.replies.push(BytesMut::new());
        }
        Collector {
            pipeline: Pipeline {
                connection: session.id,
                reply_number,
                fence,
                has_written: false,
                input: batch.buffer.len()..batch.buffer.len(),
                requests: batch.requests.len()..batch.requests.len(),
                first_source: batch.sources.len(),
                cursors: SmallVec::new(),
                missing: 0,
                scopes: ScopeSet::default(),
                wide_units: 0,
                is_cut: false,
                time: Duration::ZERO,
            },
            caller: Caller {
                pipeline: batch.pipelines.len(),
                first_step: 0,
                connection: session.id,
                version: session.client.version,
                selection: session.selection,
                no_touch: session.client.no_touch,
                tracks: session.tracks_reads(),
                longest_reply_bytes: self.longest_reply(session),
                client: None,
                unit_base: (session.client.take_unit_numbers(0))
                    .wrapping_sub(batch.buffer.len() as u32),
            },
            map: self.env.map(),
            input,
            shift: batch.buffer.len().wrapping_sub(start),
            multi: None,
            unit_stores: SmallVec::new(),
            unit_writes: false,
            writes: false,
            batch,
        }
    }

    #[inline(never)]
    fn collect_request(
        &mut self,
        collector: &mut Collector<'_>,
        request: &Decoded,
        spans: &[Span],
    ) -> Reply {
        let (args, positions) = (
            Args::new(collector.input, spans),
            &mut self.exec.batches.positions,
        );
        let router = self.env.router().filter(|_| request.traits.may_write);
        if router.is_some() || matches!(request.traits.class, Class::Together | Class::Script) {
            positions.clear();
            request.command().keys.positions(args, positions);
        }
        if let Some(router) = router {
            collector.note_scopes(router, request, spans, positions);
        }
        if request.traits.class == Class::Script {
            collector
                .batch
                .script_version
                .get_or_insert(self.exec.batches.script_version);
            let part = collector.part(request.store.expect("it was located"));
            // Flag a script with a loop as possibly slow, so that writes that the log waits for do not queue behind it. This is needless
            // without a log, if the flag is already set, or if the log waits for these requests anyway.
            if self.durability.has_log() && !(part.may_take_long || part.needs_pin) {
                part.may_take_long = self.scripts.analysis(request.command(), args).may_loop;
            }
        }
        collector.add(request, spans, positions)
    }
}
