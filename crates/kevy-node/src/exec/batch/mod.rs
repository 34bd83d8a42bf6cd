//! Ordered batches: requests run where their keys are, on several cores at once (decision 0020).
//!
//! * `select` finds the requests of a pipeline that need nothing from another store, and `collect` sorts them into the open
//!   *batch*, which has one `part` for each store;
//! * `submit` admits the batch, and adds its parts to the stores' `queues` in one step, which is its place in the order;
//! * `long_work` keeps batches that pin a commit group from queueing behind slow commands;
//! * `execute` runs the parts of a latched store, `observed` gives their mail its positions, and `depending` finds what they wait for;
//! * `assemble` puts the replies back in the order of the requests;
//! * `search` sends queries to all stores, and merges their hits;
//! * `delegate` leaves scripts that need all stores to one shard, and `cut` marks a place of the order for replicas.
//!
//! A session waits while it has requests in a batch. Its shard does not.

mod assemble;
mod collect;
mod cut;
mod delegate;
mod depending;
mod execute;
mod long_work;
mod observed;
mod part;
mod queues;
mod replay;
mod replay_faults;
mod search;
mod select;
mod submit;

mod sync {
    pub(super) use std::sync::atomic::AtomicUsize;
    pub(super) use std::sync::{Mutex, MutexGuard};
}

use crate::base::{Env, Slot};
use crate::metrics::Route;
use crate::shard::Shard;
use crate::store::ScopeSet;
use bytes::{Bytes, BytesMut};
use kevy_proto::command::Join;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::Span;
use kevy_proto::time::Instant;

use part::Part;
pub(crate) use replay::{Sorter, Target};
pub(crate) use replay_faults::ReplayFaults;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

/// A batch is submitted without waiting for more connections once its cost per store reaches this many key lookups.
const FULL_COST: usize = 128;
/// With at least this many readable connections, even unpipelined requests are batched together. With fewer,
/// each store gets too few requests to be worth sending.
const MANY_CONNECTIONS: usize = 64;
/// The lower threshold that replaces `MANY_CONNECTIONS` if some active shards accept no
/// connections, and only run other shards' requests.
const MANY_BESIDE_COMPUTE_ONLY: usize = 16;
/// With more than `FEW_SHARDS` active shards, one pipeline is spread too thinly to be worth sending to the stores, unless each gets work
/// worth `PAYING_COST` key lookups.
const FEW_SHARDS: u16 = 4;
const PAYING_COST: usize = 4;
/// How many empty batches a shard keeps for their buffers.
const SPARE_BATCHES: usize = 16;

/// Each store's queue of batched requests.
pub(crate) type Queues = queues::Queues<Box<Part>>;

/// One store's part of a batch of requests, on its way between shards. Hosts only carry it.
#[derive(Debug, Default)]
pub(crate) struct Pipelines(Box<Part>);

/// The batches of one shard's sessions. A session is in one of them at most.
#[derive(Debug, Default)]
pub(super) struct Batches {
    /// The batch that is being filled. It is never empty, and is not queued at the stores yet.
    open: Option<Batch>,
    /// The batches that still wait for some store's replies. The last element is not `None`.
    submitted: Vec<Option<Batch>>,
    spare: Vec<Batch>,
    /// The per-store parts of batches that have run, and whose replies are not delivered yet.
    returned: VecDeque<Box<Part>>,
    /// Sessions whose batched requests have completed.
    released: VecDeque<Slot>,
    /// More connections are about to be read, whose pipelines can join the open batch.
    expects_more: bool,
    /// So many connections are readable that even single requests join the open batch.
    is_gathering: bool,
    /// The shortest pipeline worth batching, given the number of readable connections. Set only while many shards are active.
    filling_requests: Option<usize>,
    /// There are fewer cores than shards, so passing work to another shard gains nothing.
    shares_cores: bool,
    /// Until this time, pipelines of scripts that may use undeclared keys are sent to shard 0.
    delegates_until: Instant,
    /// Why the most recently decoded requests are not batched, for the statistics of `INFO`.
    pub(super) route: Route,
    /// The version of the script cache, read before requests were last selected for batching.
    script_version: u64,
    /// How long recent search queries took in one store, on average.
    query_time: std::time::Duration,
    /// Scratch buffers, kept to reuse their allocations.
    positions: Vec<usize>,
    spans: Vec<Span>,
}

/// Pipelined requests of several sessions, grouped by store so that the stores can run them in parallel.
#[derive(Debug, Default)]
struct Batch {
    /// The raw requests: in `buffer` while the batch is open, then in `input`.
    buffer: BytesMut,
    input: Bytes,
    pipelines: Vec<Pipeline>,
    requests: Vec<Request>,
    /// For multi-key commands that were split over several stores: which store has each partial reply, in order.
    sources: Vec<ShardId>,
    /// Each store's part of the batch; `None` while it is queued or running.
    parts: Vec<Option<Box<Part>>>,
    /// A hand-over waits for the replies of this batch.
    is_marked: bool,
    /// The stores that have requests in this batch.
    stores: Vec<ShardId>,
    /// How many stores have not returned their replies yet.
    missing: usize,
    /// The batch's estimated cost in key lookups, beyond one for each request.
    extra_cost: usize,
    /// The batch has a request that is refused at `maxmemory`.
    grows: bool,
    /// The version of the script cache when the batch's first script was analyzed. A change means that the analysis may be outdated.
    script_version: Option<u64>,
    /// For scripts that were sent to shard 0: setting this flag cancels those that have not begun.
    recall: Option<Arc<AtomicBool>>,
    /// The parsed requests of a batch of search queries, which has no other requests.
    queries: Vec<Arc<search::Parsed>>,
}

/// The requests of one session in a batch.
#[derive(Debug)]
struct Pipeline {
    connection: ConnectionId,
    /// The one number that all of the pipeline's replies share in the session's reply order.
    reply_number: u64,
    /// For a `CLIENT TRACKING` client: the number of the placeholder that holds back the pipeline's replies until earlier invalidations
    /// have arrived.
    fence: Option<u64>,
    /// Whether the pipeline has a write. It matters only if key prefixes have their own writers (scopes).
    has_written: bool,
    input: Range<usize>,
    requests: Range<usize>,
    first_source: usize,
    /// The pipeline's stores, each with the index of the pipeline's next reply in that store's part.
    cursors: SmallVec<[(ShardId, usize); 2]>,
    /// How many stores have not run their requests of this pipeline yet.
    missing: usize,
    scopes: ScopeSet,
    /// How many of the pipeline's commands and transactions span several stores.
    wide_units: u64,
    /// The pipeline reached its size limit, so the session continues in the next event-loop iteration.
    is_cut: bool,
    /// How long its commands took in the stores that have replied.
    time: std::time::Duration,
}

#[derive(Clone, Copy, Debug)]
struct Request {
    /// The request's offset in the batch's input.
    start: u32,
    /// The command's number in the command table.
    index: u16,
    reply: Reply,
}

/// What the reply to a request is made of.
#[derive(Clone, Copy, Debug)]
enum Reply {
    /// The next reply of this store.
    Whole(ShardId),
    /// The partial replies of a command that was split over stores, such as `MGET`: how to combine
    /// them, and how many there are.
    Joined(Join, u16),
    /// The replies to `MULTI` and to this many queued commands, and the array header of `EXEC`.
    Multi(u16),
    Exec,
}

impl Batch {
    fn cost(&self) -> usize {
        self.requests.len() + self.extra_cost
    }

    fn is_full(&self) -> bool {
        self.cost() >= FULL_COST * self.parts.len()
    }

    fn part(&self, store: ShardId) -> &Part {
        self.parts[store.index()].as_ref().expect("it is not away")
    }

    fn parts(&self) -> impl Iterator<Item = &Part> {
        self.stores.iter().map(|store| self.part(*store))
    }
}

impl Batches {
    /// Frees the scratch buffers, which a request with many keys may have grown.
    pub(super) fn release_buffers(&mut self) {
        (self.positions, self.spans) = (Vec::new(), Vec::new());
    }

    /// Takes the batch that is being filled, so that it can be submitted, and makes its input shareable between shards.
    fn close(&mut self) -> Option<Batch> {
        let mut batch = self.open.take()?;
        batch.input = batch.buffer.split().freeze();
        batch.stores.sort_unstable();
        Some(batch)
    }

    /// The first free index in `submitted`, or its length if it is full.
    fn next_place(&self) -> usize {
        self.submitted
            .iter()
            .position(Option::is_none)
            .unwrap_or(self.submitted.len())
    }

    /// As `next_place`, and grows the table if necessary.
    fn free_place(&mut self) -> usize {
        let place = self.next_place();
        if place == self.submitted.len() {
            self.submitted.push(None);
        }
        place
    }

    fn recycle(&mut self, mut batch: Batch, env: &Env) {
        batch.is_marked = false;
        if self.spare.len() == SPARE_BATCHES {
            return;
        }
        for store in batch.stores.drain(..) {
            let part = batch.parts[store.index()].as_mut();
            part.expect("all parts are back").clear();
        }
        batch.buffer.clear();
        batch.pipelines.clear();
        batch.requests.clear();
        batch.sources.clear();
        batch.queries.clear();

        (batch.extra_cost, batch.grows) = (0, false);
        (batch.input, batch.script_version, batch.recall) = (Bytes::new(), None, None);
        // The next batch keeps a buffer of any size. `try_reclaim` sees a whole allocation, whereas `capacity` omits the part that earlier
        // requests have used.
        if let Some(older) = self.spare.last_mut()
            && (older.buffer).try_reclaim(env.kept_buffer_bytes(SPARE_BATCHES).saturating_add(1))
        {
            older.buffer = BytesMut::new();
        }
        self.spare.push(batch);
    }

    pub(super) fn check(&self) {
        assert!(!self.expects_more, "that ends with the reads of a turn");
        let Some(last) = self.submitted.last() else {
            return;
        };
        assert!(last.is_some());
        for batch in self.submitted.iter().flatten() {
            let is_away = |store: &&ShardId| batch.parts[store.index()].is_none();
            assert_eq!(batch.stores.iter().filter(is_away).count(), batch.missing);
            assert!(batch.missing > 0);
        }
    }
}

impl Shard {
    pub(crate) fn set_shares_cores(&mut self, shares_cores: bool) {
        self.exec.batches.shares_cores = shares_cores;
    }

    /// Announces how many connections are about to be read. The host passes 0 afterwards.
    #[inline]
    pub(crate) fn expect_reads(&mut self, connections: usize) {
        self.exec.batches.expects_more = connections > 1;
        let active = self.env.spread().active_shards;
        let is_wide = active > FEW_SHARDS
            && !self.exec.batches.shares_cores
            && self.env.settings().accepting_shards() >= active;
        self.exec.batches.filling_requests =
            is_wide.then(|| (PAYING_COST * usize::from(active)).div_ceil(connections.max(1)));
        self.exec.batches.is_gathering = connections > 1 && active > 1 && {
            let all_accept = self.env.settings().accepting_shards() >= active;
            let many = if all_accept {
                MANY_CONNECTIONS
            } else {
                MANY_BESIDE_COMPUTE_ONLY
            };
            connections >= many || self.env.forces_batch()
        };
    }

    /// Whether even unpipelined requests are being collected into a batch, because many connections are readable.
    pub(in crate::exec) fn is_gathering(&self) -> bool {
        self.exec.batches.is_gathering
    }

    /// Whether so many shards are active that holding many latches at once would constantly block other shards.
    #[inline]
    pub(in crate::exec) fn has_many_active(&self) -> bool {
        self.exec.batches.filling_requests.is_some()
    }

    /// Whether some store has not returned its replies to a batch of this shard.
    #[inline]
    pub(crate) fn awaits_parts(&self) -> bool {
        !self.exec.batches.submitted.is_empty()
    }

    /// Whether a session's batch has finished, but the session has not resumed yet.
    pub(in crate::exec) fn is_released(&self, slot: Slot) -> bool {
        self.exec.batches.released.contains(&slot)
    }

    /// Whether this shard's store has batched requests to run.
    #[inline]
    pub(crate) fn has_own_parts(&self) -> bool {
        self.stores.has_joined() && self.shared.queues.len(self.env.id()) > 0
    }

    /// Whether there is a batch to submit, or a finished one whose sessions must be answered or resumed.
    #[inline]
    pub(crate) fn has_due_batches(&self) -> bool {
        let batches = &self.exec.batches;
        batches.open.is_some() || !batches.returned.is_empty() || !batches.released.is_empty()
    }

    /// Handles one store's replies to a batch, resumes one session or submits the open batch. Returns false if there is nothing to do.
    #[inline(never)]
    pub(crate) fn advance_batches(&mut self) -> bool {
        let batches = &mut self.exec.batches;
        // Decide whether to submit the batch now or wait for more connections. Writes gain from waiting, because they then share a log
        // frame. Reads gain only if each store would get few requests, as with search queries.
        let is_due = |open: &Batch| {
            open.is_full()
                || !(batches.is_gathering
                    || (batches.expects_more
                        && (batches.filling_requests.is_some()
                            || !open.queries.is_empty()
                            || open.parts().any(|part| part.needs_pin))))
        };
        let is_due = batches
            .open
            .as_ref()
            .is_some_and(|open| is_due(open) || self.exec.is_serving_while_busy);
        if let Some(part) = batches.returned.pop_front() {
            self.take_replies(part);
        } else if let Some(slot) = batches.released.pop_front() {
            self.resume(slot);
        } else if is_due {
            self.submit_batch();
        } else {
            return false;
        }
        true
    }

    /// Accepts the replies to requests that this shard queued for a store, and that another shard has run.
    pub(crate) fn take_pipelines(&mut self, pipelines: Pipelines) {
        self.exec.batches.returned.push_back(pipelines.0);
    }

    /// Frees a spare batch. The cron calls this, so an idle shard ends up with none.
    pub(crate) fn release_spare_batch(&mut self) {
        self.exec.batches.spare.pop();
    }
}
