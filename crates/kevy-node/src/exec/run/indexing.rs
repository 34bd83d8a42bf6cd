//! Builds search indexes between other work, and lets queries wait for them.

use crate::clients::Session;
use crate::exec::jobs::JobKind;
use crate::exec::parse::command_table::{Found, Handler};
use crate::shard::Shard;
use kevy_engine::executor::QueryOptions;
use kevy_proto::command::Kind;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::Args;
use kevy_proto::time::Instant;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;

/// A request waits for the build of its index as long as `search-timeout` allows, but at least this long.
const SHORTEST_WAIT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// A long query waits only for other queries if its index is crowded, so it retries sooner.
const CROWDED_RETRY_INTERVAL: Duration = Duration::from_millis(2);
/// If updating vector indexes takes this many microseconds between two cron runs, writes count as slow, and are worth spreading over all
/// cores.
const SLOW_WRITES_WORK: usize = 10_000;

/// One shard's state for search indexes.
#[derive(Debug, Default)]
pub(in crate::exec) struct Indexing {
    is_building: bool,
    are_writes_slow: bool,
    /// The sessions that wait for an index, with the times of their first and their last attempt.
    waiting: BTreeMap<ConnectionId, (Instant, Instant)>,
}

impl Indexing {
    pub(in crate::exec) fn are_writes_slow(&self) -> bool {
        self.are_writes_slow
    }
}

/// Lets shard 0 learn when the index builds that are under way have ended on all shards. It begins a round, and each shard confirms that
/// round once it has nothing left to build.
#[derive(Debug)]
pub(crate) struct IndexBuilds {
    round: AtomicU64,
    confirmed: Box<[AtomicU64]>,
}

impl IndexBuilds {
    pub(crate) fn new(shards: u16) -> Self {
        Self {
            round: AtomicU64::new(0),
            confirmed: (0..shards).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    pub(crate) fn begin_round(&self) -> u64 {
        self.round.fetch_add(1, SeqCst) + 1
    }

    pub(crate) fn is_complete(&self, round: u64) -> bool {
        (self.confirmed.iter()).all(|confirmed| confirmed.load(SeqCst) >= round)
    }

    /// Whether the indexes of the keys that were loaded last are built.
    pub(crate) fn is_last_complete(&self) -> bool {
        self.is_complete(self.round.load(SeqCst))
    }
}

impl Shard {
    pub(in crate::exec) fn query_options(&self) -> QueryOptions {
        let defaults = &self.env.settings().search;
        QueryOptions {
            clock: self.env.config().process.fine_clock,
            timeout_ms: defaults.timeout_ms,
            dialect: defaults.dialect,
            scorer: defaults.scorer,
            most_results: defaults.most_results,
            most_rows: defaults.most_rows,
        }
    }

    /// Starts building the search indexes that are incomplete in this shard's store, and expires query cursors. The cron calls this.
    pub(crate) fn look_after_indexes(&mut self) {
        let (is_loaded, now) = (!self.durability.is_starting(), self.env.now().monotonic);
        let (keyspace, indexing) = (&mut self.stores.own().keyspace, &mut self.exec.indexing);
        let builds = &self.shared.index_builds;
        let round = builds.round.load(SeqCst);
        indexing.is_building = is_loaded && keyspace.continue_indexing();
        // Compaction does not count, since steady deletions can keep that going for ever.
        if is_loaded && !(indexing.is_building && keyspace.has_unbuilt_index()) {
            builds.confirmed[self.env.id().index()].store(round, SeqCst);
        }
        keyspace.expire_cursors(self.env.now().unix);
        indexing.are_writes_slow = keyspace.take_graph_work() >= SLOW_WRITES_WORK;
        // Forget the sessions that waited for an index but no longer retry their request: they have
        // disconnected.
        indexing
            .waiting
            .retain(|_, (_, last)| now < *last + SHORTEST_WAIT);
    }

    pub(crate) fn is_indexing(&self) -> bool {
        self.exec.indexing.is_building
    }

    /// Advances the background build of a search index by one step. Called once per event-loop iteration.
    #[inline]
    pub(crate) fn continue_indexing(&mut self) {
        if self.is_indexing() {
            self.exec.indexing.is_building = self.own_store().keyspace.continue_indexing();
            self.stores.release();
        }
    }

    /// Makes the session wait if its request needs a search index that is still being built, or is a long query of a crowded one.
    /// Returns whether it waits. The caller must hold the latches of the request's stores.
    #[inline]
    pub(in crate::exec) fn wait_for_index(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        matches!(
            found.handler.kind(),
            Kind::Query | Kind::DefineIndex | Kind::Exec
        ) && self.stores.reaches(ShardId(0))
            && self.stores.latched(ShardId(0)).keyspace.has_indexes()
            && self.park_until_built(session, found, args)
    }

    #[inline(never)]
    fn park_until_built(&mut self, session: &mut Session, found: Found, args: Args<'_>) -> bool {
        let (now, known) = (
            self.env.now().monotonic,
            self.exec.indexing.waiting.remove(&session.id),
        );
        let queued = session.queue.iter().flat_map(|queue| queue.iter());
        let requests = queued.map(|queued| (queued.index, queued.request.args()));
        let (mut must_wait, mut is_crowded) = (false, false);
        for (index, args) in requests.chain([(found.index, args)]) {
            let found = self.commands.found(index);
            let (Handler::Engine(command), Kind::Query | Kind::DefineIndex) =
                (found.handler, found.handler.kind())
            else {
                continue;
            };
            for id in self.env.all_shards() {
                let keyspace = &mut self.stores.get(id).keyspace;
                // On the request's first attempt, run one step of the index build, which completes a small index. Retries only check on
                // it, since each store's own shard builds the rest.
                must_wait |= if known.is_none() {
                    keyspace.build_index_for(command, args)
                } else {
                    keyspace.awaits_index(command, args)
                };
            }
            if self.commands.traits(index).job == JobKind::Query {
                // Each store is asked, since that also merges some of its layers.
                let crowded = (self.env.all_shards())
                    .filter(|id| self.stores.get(*id).keyspace.is_index_crowded(args.at(1)));
                is_crowded |= crowded.count() > 0 && self.is_long_query(session, index, args);
            }
        }
        let first = known.map_or(now, |(first, _)| first);
        let timeout = Duration::from_millis(self.env.settings().search.timeout_ms);
        if !(must_wait || is_crowded)
            || (!timeout.is_zero() && now >= first + timeout.max(SHORTEST_WAIT))
        {
            return false;
        }
        self.stores.release();
        self.exec.indexing.waiting.insert(session.id, (first, now));
        let interval = if must_wait {
            RETRY_INTERVAL
        } else {
            CROWDED_RETRY_INTERVAL
        };
        self.park_for(session, interval);
        true
    }
}
