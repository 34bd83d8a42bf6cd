//! The store state that all shards share.

use super::admission::{Admission, Admissions};
use super::data::Store;
use super::global_lock::GlobalLock;
use super::latches::Table;
use super::ordered_keys::OrderedKeys;
use super::ranking::Ranking;
use super::reclaiming::LazyFree;
use super::redis_feed::RedisFeed;
use super::watermark::Watermark;
use crate::base::ShardConfig;
use crate::compression::Dictionaries;
use crossbeam_utils::CachePadded;
use kevy_engine::Keyspace;
use kevy_engine::keyspace::Partition;
use kevy_log::commit_groups::Lanes;
use kevy_member::group::{Changed, Feeds};
use kevy_proto::rng::Rng;
use kevy_proto::time::UnixMillis;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicI64, AtomicUsize};

/// When more bytes than this wait in a store's commit buffer or for the replicas, all shards stop reading from clients.
pub(crate) const BACKLOG_BYTES: usize = 64 * 1024 * 1024;

/// The stores of a process, with the locks and buffers that order their commits.
#[derive(Debug)]
pub(crate) struct SharedStores {
    pub(super) table: Table,
    /// The memory budget of search queries and cursors.
    pub(super) query_pool: Arc<kevy_engine::search::Pool>,
    pub(super) dictionaries: Arc<Dictionaries>,
    pub(super) global_lock: GlobalLock,
    pub(super) ranking: Ranking,
    pub(super) admissions: Admissions,
    pub(super) lanes: Lanes<Changed>,
    pub(super) backpressure: Backpressure,
    pub(super) clock: CachePadded<ExpiryClock>,
    pub(super) ordered_keys: Arc<OrderedKeys>,
    pub(super) lazy_free: Arc<LazyFree>,
    /// The memory that all shards account for, as of their last crons.
    pub(super) held_bytes: AtomicU64,
    pub(super) urgent_passes: AtomicU64,
    /// The replication backlogs of the scopes, if scopes are configured.
    pub(super) feeds: Option<Arc<Feeds>>,
    pub(super) redis_feed: CachePadded<RedisFeed>,
    pub(super) watermark: Watermark,
}

impl SharedStores {
    pub(crate) fn new(config: &ShardConfig, shards: u16) -> Self {
        let mut rng = Rng::from_seed(config.seed);
        let ordered_keys = Arc::new(OrderedKeys::new(shards));
        let (router, query_pool) = (config.router(""), Arc::default());
        let dictionaries = Dictionaries::new(config.process.fine_clock);
        let stores = (0..shards).map(|index| {
            let partition = Partition {
                index,
                count: shards,
            };
            let mut keyspace = Keyspace::with_partition(rng.next_u64(), partition);
            keyspace.set_query_pool(&query_pool);
            if let Some(router) = &router {
                // With the prefixes known, keys are loaded straight into the tables of their scopes.
                keyspace.set_foreign_keys(router.foreign_keys(|_| true));
            }
            Store::new(
                keyspace,
                &config.settings,
                Arc::clone(&ordered_keys),
                Arc::clone(&dictionaries),
            )
        });

        Self {
            table: Table::new(stores),
            query_pool,
            dictionaries,
            global_lock: GlobalLock::new(shards),
            ranking: Ranking::new(shards),
            admissions: Admissions::new(shards, &Admission::initial(config)),
            lanes: Lanes::new(shards.into()),
            backpressure: Backpressure::default(),
            clock: ExpiryClock(AtomicI64::new(config.now.unix.0)).into(),
            ordered_keys,
            lazy_free: Arc::default(),
            held_bytes: AtomicU64::new(0),
            urgent_passes: AtomicU64::new(0),
            feeds: router.map(|router| Arc::new(Feeds::new(router.table().clone()))),
            redis_feed: CachePadded::default(),
            watermark: Watermark::new(shards),
        }
    }
}

/// Counts the queues that are above their limits.
#[derive(Debug, Default)]
pub(crate) struct Backpressure(AtomicUsize);

impl Backpressure {
    /// Updates the count after a queue's size has changed from `before` to `after` bytes.
    #[inline]
    pub(crate) fn note(&self, before: usize, after: usize, limit: usize) {
        match (before > limit, after > limit) {
            (false, true) => _ = self.0.fetch_add(1, Relaxed),
            (true, false) => _ = self.0.fetch_sub(1, Relaxed),
            (true, true) | (false, false) => {}
        }
    }

    pub(crate) fn is_on(&self) -> bool {
        self.0.load(Relaxed) > 0
    }
}

/// The latest reading of the wall clock on any shard. Commands run at this time, so a key that has expired for one client
/// has expired for all.
#[derive(Debug)]
pub(crate) struct ExpiryClock(AtomicI64);

impl ExpiryClock {
    #[inline]
    pub(crate) fn now(&self) -> UnixMillis {
        UnixMillis(self.0.load(SeqCst))
    }

    /// Updates the clock from a shard's new reading. A reading earlier than that shard's previous one means that the
    /// system clock was set back.
    pub(crate) fn note(&self, before: UnixMillis, now: UnixMillis) {
        if now < before {
            self.0.store(now.0, SeqCst);
        } else if now > self.now() {
            self.0.fetch_max(now.0, SeqCst);
        }
    }
}
