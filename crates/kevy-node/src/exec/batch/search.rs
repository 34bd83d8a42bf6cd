//! Runs search queries on all cores (decision 0032).
//!
//! A batch of queries has a part for every store, so they see one point in the order of all writes. Each store finds its hits,
//! and the sending shard merges them. A query that cannot run this way runs under all latches instead, or as a job if it is long.

use super::collect::Kind;
use super::part::{InternalWork, Part, Share};
use super::{Batch, FULL_COST, Reply, Request};
use crate::clients::{Session, State};
use crate::exec::Unit;
use crate::exec::jobs::{JobKind, hash_of_query};
use crate::exec::parse::lookahead::Window;
use crate::shard::Shard;
use kevy_engine::search::{Hits, Query};
use kevy_proto::command;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::Encoder;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

/// The search results of all stores are merged into one reply, which is written to this store's
/// reply buffer.
const MERGED: ShardId = ShardId(0);
/// Once a batch has this many search queries, no other connection adds to it, since each query waits for all the others.
const QUERIES_PER_BATCH: usize = 8;
/// Queries that are expected to take this long in one store are worth waking that store's sleeping shard for.
const SLOW: Duration = Duration::from_micros(40);
/// Queries that are expected to take this long flag their store as busy, so that writes that the log waits for do not queue behind them.
const LONG: Duration = Duration::from_millis(2);
/// The time of one key lookup. The cost of queued requests is measured in lookups, so this converts a query's duration to a cost.
const LOOKUP: Duration = Duration::from_nanos(125);
/// About how long the merge takes for one row.
const MERGED_ROW: Duration = Duration::from_nanos(400);

/// A query of a batch.
#[derive(Debug)]
pub(super) struct Parsed {
    query: Query,
    /// The hash under which the history knows the query, if it can be a job.
    hash: Option<u64>,
}

impl Shard {
    /// Adds the search queries at the front of the decoded requests to a batch that runs on all stores in parallel. Returns the offset in
    /// `input` where they end, if there are any.
    pub(super) fn collect_queries(
        &mut self,
        session: &mut Session,
        window: &mut Window,
        input: &[u8],
    ) -> Option<usize> {
        self.metrics.settle_stopwatch(&self.env);
        let queries = self.parse_queries(window, input);
        self.stores.release();
        let (start, end) = (
            window.get(0).start,
            window.get(queries.len().checked_sub(1)?).end,
        );
        let mut collector = self.begin_pipeline(session, input, start, Kind::Queries);
        for (request, _) in window.iter().take(queries.len()) {
            for store in self.env.all_shards() {
                let share = if store == MERGED {
                    Share::First
                } else {
                    Share::Further
                };
                collector.add_step(store, request, 0, (share, true));
            }
            collector.batch.requests.push(Request {
                start: collector.start_of(request),
                index: request.found.index as u16,
                reply: Reply::Whole(MERGED),
            });
            collector.batch.extra_cost +=
                FULL_COST * usize::from(self.shards()) / QUERIES_PER_BATCH;
        }
        window.clear();
        collector
            .batch
            .queries
            .extend(queries.into_iter().map(Arc::new));
        collector.tie_parts(false);
        self.exec.batches.open = Some(collector.finish(&input[start..end]));
        session.state = State::Blocked;
        Some(end)
    }

    /// Parses the search queries at the front of the decoded requests, using this shard's index definitions. Stops at the first request
    /// that is not a query, or cannot run on the stores in parallel.
    fn parse_queries(&mut self, window: &Window, input: &[u8]) -> Vec<Parsed> {
        self.stores.release();
        if !self.allowed().includes(false) || self.wait_for_store(self.env.id()).is_err() {
            return Vec::new();
        }
        let (keyspace, options) = (
            &self.stores.latched(self.env.id()).keyspace,
            self.query_options(),
        );
        let parse = |at| {
            let args = (window.get(at).found.handler.kind() == command::Kind::Query)
                .then(|| window.args(at, input))?;
            self.admit_query(args).ok()?;
            let request = window.get(at);
            let hash = (request.traits.job == JobKind::Query)
                .then(|| hash_of_query(request.found.index, args));
            if hash.is_some_and(|hash| self.was_long_query(hash)) {
                return None;
            }
            let query = Query::parse(keyspace, args, options).ok()?;
            (query.suits(keyspace) && query.runs_in_parallel()).then_some(Parsed { query, hash })
        };
        // If key prefixes have their own writers (scopes), take one query at a time, since each may have to be forwarded to another
        // member.
        let most = if self.env.has_scopes() {
            1
        } else {
            QUERIES_PER_BATCH
        };
        (0..window.len().min(most)).map_while(parse).collect()
    }

    /// Takes the global lock for a batch of search queries, and assigns all the queries to every store. Returns false if the batch cannot
    /// be queued.
    #[inline(never)]
    pub(super) fn prepare_queries(&mut self, batch: &mut Batch) -> bool {
        let is_ready = if (batch.queries.iter()).any(|parsed| parsed.query.needs_statistics()) {
            self.count_words(batch)
        } else {
            self.share_global_lock().is_ok()
        };
        let expected = self.exec.batches.query_time * batch.queries.len() as u32;
        for part in batch.parts.iter_mut().flatten() {
            part.internal_work = Some(InternalWork::Search(batch.queries.clone()));
            part.extra_cost = expected.div_duration_f32(LOOKUP) as usize;
            (part.is_slow, part.may_take_long) = (expected >= SLOW, expected >= LONG);
        }
        is_ready
    }

    /// Collects from all stores the term statistics that relevance scores need. The stores stay locked until the queries are queued, so
    /// no write comes in between.
    fn count_words(&mut self, batch: &mut Batch) -> bool {
        if self.acquire_all(&[]).is_err() || !self.begin_unit() {
            return false;
        }
        let mut scored = batch
            .queries
            .iter_mut()
            .filter(|parsed| parsed.query.needs_statistics());
        scored.all(|parsed| {
            let Parsed { query, hash } = Arc::get_mut(parsed).expect("no part has the query yet");
            let (now, allowance) = (self.env.now().unix, self.allowance());
            let is_counted = self.env.all_shards().all(|id| {
                let keyspace = &mut self.stores.get(id).keyspace;
                query.suits(keyspace)
                    && (query.add_statistics(keyspace, now, &|| allowance.is_spent())).is_ok()
            });
            if let Some(hash) = hash.filter(|_| !is_counted && allowance.is_spent()) {
                self.note_long_query(hash);
            }
            is_counted
        })
    }

    /// Runs search queries on one store, whose latch the caller must hold. Stops at a query whose index has changed since it was parsed,
    /// or is not built yet in this store, and at one that turns out to be long.
    pub(super) fn run_queries(
        &mut self,
        unit: &mut Unit,
        part: &mut Part,
        queries: &[Arc<Parsed>],
    ) {
        let (id, replies) = (part.store, &mut part.replies);
        (unit.is_admitted, unit.admitted_view) = (true, part.stamp.view);
        if self.durability.has_log() && self.is_unsettled(id) {
            for parsed in queries {
                self.depend_on_documents(unit, id, parsed.query.index());
            }
        }
        self.metrics.start_stopwatch(&self.env);
        let began = self.metrics.last_reading();
        for (step, parsed) in part.steps.iter().zip(queries) {
            let (Parsed { query, hash }, allowance) = (&**parsed, self.allowance());
            let store = self.stores.get(id);
            if store.is_abandoned || !query.suits(&store.keyspace) {
                break;
            }
            self.metrics.measure(&self.env, step.index.into(), 0);
            let is_long = || hash.is_some() && allowance.is_spent();
            let hits = query.search(&mut store.keyspace, part.stamp.unix, &is_long);
            if let Some(hash) = hash.filter(|_| hits.is_err() && is_long()) {
                self.note_long_query(hash);
                break;
            }
            if self.jobs.threshold(&self.env).is_none() {
                self.env.keep_alives().note_progress(self.env.clock());
            }
            replies.hits.push(hits);
            replies.end();
            self.end_step(*step, replies);
        }
        replies.search_time = self.metrics.last_reading().saturating_since(began);
        replies.dependencies = self.end_part(unit, id, None);
    }

    /// Whether the merge of some query would take long enough for a job. The history then notes it.
    fn has_long_merge(&self, batch: &Batch) -> bool {
        let Some(threshold) = self.jobs.threshold(&self.env) else {
            return false;
        };
        let long = batch.queries.iter().enumerate().find_map(|(at, parsed)| {
            let hits = batch.parts().flat_map(|part| &part.replies.hits[at]);
            let rows = hits.map(Hits::size).sum::<usize>();
            let time = MERGED_ROW * u32::try_from(rows).unwrap_or(u32::MAX);
            parsed.hash.filter(|_| time >= threshold)
        });
        long.inspect(|hash| self.note_long_query(*hash)).is_some()
    }

    /// Turns the hits of all stores into replies. The requests go back to their sessions if a store has not run every query, or if one
    /// is long.
    #[inline(never)]
    pub(super) fn merge_hits(&mut self, mut batch: Batch) -> Option<Batch> {
        if batch
            .parts()
            .any(|part| part.replies.hits.len() < batch.queries.len())
            || self.has_long_merge(&batch)
        {
            self.hand_back(batch);
            return None;
        }
        let mut by_store: Vec<_> = batch
            .parts
            .iter_mut()
            .flatten()
            .map(|part| take(&mut part.replies.hits).into_iter())
            .collect();
        let Part {
            callers, replies, ..
        } = &mut **batch.parts[MERGED.index()]
            .as_mut()
            .expect("all parts are back");
        let average = &mut self.exec.batches.query_time;
        *average = (*average * 3 + replies.search_time / batch.queries.len() as u32) / 4;
        replies.ends.clear();
        self.metrics.start_stopwatch(&self.env);
        for caller in callers {
            let limit = caller
                .longest_reply_bytes
                .saturating_add(replies.bytes.len());
            for at in batch.pipelines[caller.pipeline].requests.clone() {
                // Take this query's result from every store before checking for errors. Otherwise the next query would read the
                // leftovers.
                let hits: Vec<_> = by_store.iter_mut().filter_map(Iterator::next).collect();
                let hits: Result<_, _> = hits.into_iter().collect();
                let mut reply = Encoder::new(&mut replies.bytes, caller.version).with_limit(limit);
                self.metrics
                    .measure(&self.env, batch.requests[at].index.into(), 0);
                if let Err(error) =
                    hits.and_then(|hits| batch.queries[at].query.reply(hits, &mut reply))
                {
                    self.metrics.count_failed(&error);
                    reply.error(&error);
                }
                replies
                    .overflowed
                    .extend(reply.is_over_limit().then_some(caller.pipeline));
                replies.end();
                self.metrics.note_further_share();
            }
        }
        self.metrics.settle_stopwatch(&self.env);
        Some(batch)
    }
}
