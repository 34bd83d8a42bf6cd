//! Tracks the stores' memory use under `maxmemory`, and chooses the store that should evict next (decision 0026).
//!
//! Each store publishes the scores of its last sample of keys. It may evict while its candidates are about as good as
//! those of every other store.

use super::Stores;
use super::data::Store;
use crossbeam_utils::CachePadded;
use kevy_engine::keyspace::{Policy, Victims};
use kevy_member::Router;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Now;
use std::cmp::{Ordering, Reverse};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU32, AtomicU64, AtomicUsize};

/// The eviction score of a store that has no current sample of its keys. It is the highest score,
/// so that store is picked and sampled next.
const UNKNOWN: i64 = i64::MAX;
/// Each store counts its evictions relative to its size, so that stores evict evenly. The count grows by this much when a store evicts as
/// many keys as it holds.
const TURNOVER: u64 = 1 << 24;
/// How far one store's relative eviction count may run ahead of another's when their keys are equally good to evict. A store that has
/// fallen behind has to make up at most four times this amount.
const LEAD: u64 = TURNOVER / 64;
/// A store's keys are sampled again for eviction once their number has grown by this fraction (1/32), since the new
/// keys may be better candidates.
const GROWTH_PART: usize = 32;
/// Keys may be evicted while another store has up to this many small values left to compress.
const FEW_VALUES: usize = 64;

/// The memory use and eviction scores of all stores. Maintained only under `maxmemory`.
#[derive(Debug)]
pub(super) struct Ranking {
    /// The sum of [`Store::own_bytes`], each rounded up by at most twice [`credit_bytes`].
    own_bytes: CachePadded<AtomicUsize>,
    /// The shared clock by which `allkeys-tinylfu` ages its counts.
    age: CachePadded<AtomicU32>,
    by_store: Box<[CachePadded<Published>]>,
}

#[derive(Debug, Default)]
struct Published {
    foreign_bytes: AtomicUsize,
    /// The bytes of replicated keys whose writer this member may become in a failover, as of the last cron.
    standby_bytes: AtomicUsize,
    keys: AtomicUsize,
    cut: AtomicI64,
    bar: AtomicI64,
    progress: AtomicU64,
    /// About how many values the store could compress, and the generation of the dictionaries at that time.
    backlog: AtomicUsize,
    generation: AtomicU64,
}

/// A store's published eviction scores.
#[derive(Clone, Copy, Debug)]
struct Rank {
    /// The number of evictable keys.
    keys: usize,
    /// `cut` is the score of the last key chosen for eviction from the sample. `bar` is the score that
    /// another store's candidates must reach for that store to evict; see [`Victims`].
    cut: i64,
    bar: i64,
    /// The store's evictions so far, relative to its number of keys.
    progress: u64,
}

impl Rank {
    fn may_evict_before(self, other: Self) -> bool {
        match self.cut.cmp(&other.bar) {
            Ordering::Greater => true,
            Ordering::Equal => self.cut == UNKNOWN || self.progress <= other.progress + LEAD,
            Ordering::Less => false,
        }
    }
}

/// The margin by which a store over-reports its memory, so that most writes need not update the shared counter. It is 0 for small limits.
pub(super) fn credit_bytes(limit_bytes: u64, stores: u16) -> usize {
    const LIMIT_PART: u64 = 8192;
    match limit_bytes / LIMIT_PART / u64::from(stores.max(1)) {
        bytes @ 1024.. if stores > 1 => bytes.min(16 * 1024) as usize,
        _ => 0,
    }
}

impl Ranking {
    pub(super) fn new(shards: u16) -> Self {
        Self {
            own_bytes: CachePadded::default(),
            age: CachePadded::default(),
            by_store: (0..shards).map(|_| CachePadded::default()).collect(),
        }
    }

    /// Publishes a store's memory use. Returns whether that wrote to the shared counter.
    pub(super) fn report(&self, id: ShardId, store: &mut Store) -> bool {
        let used = store.own_bytes();
        // The store reports more than it uses, so small changes in either direction leave the shared counter alone.
        let is_outdated = !(used..=used + 2 * store.credit_bytes).contains(&store.reported_bytes);
        if is_outdated {
            let before = std::mem::replace(&mut store.reported_bytes, used + store.credit_bytes);
            // The wrapping difference also subtracts correctly when the store has shrunk.
            self.own_bytes
                .fetch_add(store.reported_bytes.wrapping_sub(before), Relaxed);
        }
        let (published, keys) = (
            &self.by_store[id.index()],
            store.keyspace.count_evictable(store.policy),
        );
        published.keys.store(keys, Relaxed);
        if store.compresses {
            (published.generation).store(store.dictionaries.generation(), Relaxed);
            let backlog = store.keyspace.compression_backlog(store.urgency());
            published.backlog.store(backlog, Relaxed);
        }
        let all = store.keyspace.used_bytes() + store.tracking.heap_bytes();
        published.foreign_bytes.store(all - used, Relaxed);
        if store.ranked_keys.is_none() {
            published.bar.store(UNKNOWN, Relaxed);
        }
        if (store.ranked_keys).is_none_or(|ranked| keys > ranked + ranked / GROWTH_PART) {
            published.cut.store(UNKNOWN, Relaxed);
        }
        is_outdated
    }

    fn rank(&self, id: ShardId) -> Rank {
        let published = &self.by_store[id.index()];
        Rank {
            keys: published.keys.load(Relaxed),
            cut: published.cut.load(Relaxed),
            bar: published.bar.load(Relaxed),
            progress: published.progress.load(Relaxed),
        }
    }

    /// The eviction scores of the stores that have evictable keys.
    fn ranks(&self) -> impl Iterator<Item = (ShardId, Rank)> {
        let all = (0..self.by_store.len() as u16).map(ShardId);
        all.map(|id| (id, self.rank(id)))
            .filter(|(_, rank)| rank.keys > 0)
    }
}

impl Stores {
    /// Publishes the size of the replicated keys in store `id` that would count towards `maxmemory` if this member became their writer.
    pub(crate) fn count_standby_bytes(&mut self, id: ShardId, router: &Router) {
        let (own, keyspace) = (router.membership().own().id, &mut self.get(id).keyspace);
        let rows = router.table().iter().map(|(_, row)| row);
        let named = rows.filter(|row| row.writer == own || row.fallback == Some(own));
        // The empty prefix stands for the keys outside all scopes. Any server may become their primary.
        let prefixes = named.map(|row| row.prefix.as_bytes()).chain([&b""[..]]);
        let bytes = prefixes
            .map(|prefix| keyspace.foreign_bytes_under(prefix))
            .sum();
        self.shared.ranking.by_store[id.index()]
            .standby_bytes
            .store(bytes, Relaxed);
    }

    pub(crate) fn standby_bytes(&self) -> u64 {
        let all = self.shared.ranking.by_store.iter();
        all.map(|store| store.standby_bytes.load(Relaxed) as u64)
            .sum()
    }

    /// Memory of the keys that this node writes, while `maxmemory` is set.
    #[inline]
    pub(crate) fn own_bytes(&self) -> u64 {
        self.shared.ranking.own_bytes.load(Relaxed) as u64
    }

    /// Like `own_bytes`, but includes the changes of store `id` that are not in the shared total yet. The caller must hold that store's
    /// latch.
    #[inline]
    pub(crate) fn own_bytes_with(&self, id: ShardId) -> u64 {
        let store = self.latched(id);
        let used = store.own_bytes();
        let counted = store
            .reported_bytes
            .clamp(used, used + 2 * store.credit_bytes);
        (self.own_bytes() + counted as u64).saturating_sub(store.reported_bytes as u64)
    }

    /// Memory of the keys that this node replicates from other scope writers, while `maxmemory` is set.
    pub(crate) fn foreign_bytes(&self) -> u64 {
        let all = self.shared.ranking.by_store.iter();
        all.map(|store| store.foreign_bytes.load(Relaxed) as u64)
            .sum()
    }

    /// How many keys of all stores may be evicted.
    pub(crate) fn evictable_keys(&self) -> u64 {
        self.shared
            .ranking
            .ranks()
            .map(|(_, rank)| rank.keys as u64)
            .sum()
    }

    /// Whether store `id` may evict now. It may unless another store has clearly better candidates, or equally good
    /// ones and clearly fewer evictions.
    pub(crate) fn may_evict_from(&self, id: ShardId) -> bool {
        let (ranking, own) = (&self.shared.ranking, self.shared.ranking.rank(id));
        own.keys > 0
            && (ranking.ranks()).all(|(store, other)| store == id || own.may_evict_before(other))
    }

    /// The store that should evict next, preferably this shard's own. `None` if no key is
    /// evictable.
    pub(crate) fn store_to_evict_from(&self) -> Option<ShardId> {
        if self.may_evict_from(self.own) {
            return Some(self.own);
        }
        let ranks = self.shared.ranking.ranks();
        let best = ranks.max_by_key(|(_, rank)| (rank.cut, Reverse(rank.progress)));
        best.map(|(id, _)| id)
    }

    /// A store that can make room by compressing values, preferably this shard's own.
    pub(crate) fn store_to_compress(&self) -> Option<ShardId> {
        let (all, generation) = (
            &self.shared.ranking.by_store,
            self.dictionaries().generation(),
        );
        let ids = (self.own.index()..all.len()).chain(0..self.own.index());
        ids.map(|index| ShardId(index as u16)).find(|id| {
            let published = &all[id.index()];
            // A few values are not worth another store's latch, unless writes would be refused.
            let is_distant = *id != self.own && published.keys.load(Relaxed) > 0;
            published.backlog.load(Relaxed) > usize::from(is_distant) * FEW_VALUES
                || published.generation.load(Relaxed) != generation
        })
    }

    /// Samples a latched store for keys to evict, and publishes their scores to the other shards.
    pub(crate) fn sample_victims(
        &mut self,
        id: ShardId,
        policy: Policy,
        now: Now,
    ) -> Option<Victims> {
        self.advance_age(id);
        let store = self.get(id);
        let victims = store.keyspace.sample_victims(policy, now);
        store.ranked_keys = Some(store.keyspace.count_evictable(store.policy));
        let published = &self.shared.ranking.by_store[id.index()];
        (published.cut).store(victims.as_ref().map_or(i64::MIN, Victims::cut), Relaxed);
        (published.bar).store(victims.as_ref().map_or(i64::MIN, Victims::bar), Relaxed);
        self.report(id);
        victims
    }

    /// Records the number of keys evicted from a latched store.
    pub(crate) fn note_evicted(&mut self, id: ShardId, count: usize) {
        let (ranking, own) = (&self.shared.ranking, self.shared.ranking.rank(id));
        let furthest = ranking.ranks().map(|(_, rank)| rank.progress).max();
        let progress = own
            .progress
            .max(furthest.unwrap_or(0).saturating_sub(4 * LEAD));
        let step = (count as u64 * TURNOVER).div_ceil(own.keys.max(1) as u64);
        ranking.by_store[id.index()]
            .progress
            .store(progress + step, Relaxed);
        self.report(id);
    }

    /// Resamples the eviction scores of this shard's latched store if any store has evicted since the last cron.
    /// Otherwise marks them as outdated.
    pub(crate) fn refresh_rank(&mut self, now: Now) {
        let all = self.shared.ranking.by_store.iter();
        let evicted = all.fold(0, |sum: u64, of| {
            sum.wrapping_add(of.progress.load(Relaxed))
        });
        if std::mem::replace(&mut self.evicted_before, evicted) != evicted && self.own().is_limited
        {
            let policy = self.own().policy;
            self.sample_victims(self.own, policy, now);
        } else {
            self.own().ranked_keys = None;
            self.advance_age(self.own);
        }
    }

    fn advance_age(&mut self, id: ShardId) {
        let keys = self
            .evictable_keys()
            .max(self.get(id).keyspace.len() as u64);
        let age = match self.get(id).keyspace.take_ageing(keys) {
            0 => self.shared.ranking.age.load(Relaxed),
            units => (self.shared.ranking.age.fetch_add(units, Relaxed)).wrapping_add(units),
        };
        self.get(id).keyspace.set_age(age);
    }

    /// Publishes a latched store's current memory use to the other shards.
    pub(crate) fn report(&mut self, id: ShardId) {
        let store = self.latches[id.index()].guard.as_mut();
        self.shared
            .ranking
            .report(id, store.expect("it is latched"));
    }
}
