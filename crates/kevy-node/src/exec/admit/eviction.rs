//! `maxmemory`: one limit for the process, with victims sampled over all stores. A part of a batch samples only its own.

use crate::clients::Asker;
use crate::shard::Shard;
use crate::store::{DatabaseKey, Dependencies, Store, eviction_policy};
use kevy_engine::keyspace::{EvictionPolicy, Keyspace};
use kevy_proto::ids::ShardId;
use kevy_proto::time::Now;

/// Most keys that are compared, whatever `maxmemory-samples` says.
const MAX_SAMPLES: u32 = 1000;
/// With fewer candidates in a store, the batches under way could use them up.
const FEWEST_CANDIDATES: u64 = 4096;

impl Shard {
    /// Whether keys and values cost more than `maxmemory`, by estimate.
    #[inline]
    pub(crate) fn exceeds_maxmemory(&self) -> bool {
        !self.has_room_for(0)
    }

    /// Whether they could grow by so many bytes.
    #[inline]
    pub(in crate::exec) fn has_room_for(&self, bytes: u64) -> bool {
        self.fits(|| self.stores.used_bytes() + bytes)
    }

    #[inline]
    fn fits(&self, dataset_bytes: impl FnOnce() -> u64) -> bool {
        let limit = self.env.settings().server.maxmemory;
        // Even an empty server is above a limit of a few bytes, as Redis is.
        let least_bytes = size_of::<Store>() as u64;
        limit == 0 || least_bytes + self.footprint_bytes(dataset_bytes()) <= limit
    }

    /// Whether the stores have so many candidates, and so equally many, that samples of one stand for all.
    pub(in crate::exec) fn may_evict_by_store(&self) -> bool {
        let policy = eviction_policy(self.env.settings());
        let counts = || self.stores.key_counts(policy.wants_expiry());
        let (least, most) = (counts().min().unwrap_or(0), counts().max().unwrap_or(0));
        policy != EvictionPolicy::NoEviction
            && least >= FEWEST_CANDIDATES
            && most - least <= least / 8
    }

    /// Between the units of a part: evicts keys of its store while memory is short.
    pub(in crate::exec) fn make_room_in(&mut self, id: ShardId) {
        let (policy, now) = (eviction_policy(self.env.settings()), self.env.now());
        for _ in 0..self.most_evictions() {
            if self.fits(|| self.stores.used_bytes_with(id)) {
                break;
            }
            let samples = self.samples(policy);
            let keyspace = &mut self.stores.get(id).keyspace;
            let candidates = (0..samples).filter_map(|_| candidate(keyspace, policy, now));
            let Some((_, key)) = candidates.max_by_key(|(score, _)| *score) else {
                break;
            };
            self.evict_latched(id, &key);
        }
    }

    /// Whether `maxmemory` is set, with a policy that may find nothing to evict.
    pub(in crate::exec) fn may_run_out_of_memory(&self) -> bool {
        let policy = eviction_policy(self.env.settings());
        self.env.settings().server.maxmemory > 0
            && (policy == EvictionPolicy::NoEviction || policy.wants_expiry())
    }

    fn most_evictions(&self) -> usize {
        evictions_per_command(self.env.settings().memory.maxmemory_eviction_tenacity).max(1)
    }

    /// How many keys are compared for one victim.
    fn samples(&self, policy: EvictionPolicy) -> u32 {
        match policy {
            EvictionPolicy::NoEviction => 0,
            EvictionPolicy::AllKeysRandom | EvictionPolicy::VolatileRandom => 1,
            EvictionPolicy::AllKeysLru
            | EvictionPolicy::AllKeysLfu
            | EvictionPolicy::VolatileLru
            | EvictionPolicy::VolatileLfu
            | EvictionPolicy::VolatileTtl => self
                .env
                .settings()
                .memory
                .maxmemory_samples
                .clamp(1, MAX_SAMPLES),
        }
    }

    /// Between units: evicts keys while memory is short. False if it is short and nothing can be evicted.
    #[inline]
    pub(crate) fn make_room(&mut self) -> bool {
        !self.exceeds_maxmemory() || self.evict().is_some()
    }

    /// Evicts a bounded number of keys and returns how many; `None` if memory is short and no key may go.
    #[cold]
    pub(crate) fn evict(&mut self) -> Option<usize> {
        let policy = eviction_policy(self.env.settings());
        let mut evicted = 0;
        for _ in 0..self.most_evictions() {
            // A replica has what its primary has, and what is being loaded must be met by what the log says next.
            if !self.exceeds_maxmemory()
                || self.durability.is_starting()
                || self.clients.has_pause()
                || self.writes_nothing()
            {
                break;
            }
            let victim = self.choose_victim(policy);
            self.stores.release();
            let (id, key) = victim?;
            if !self.evict_key(id, &key) {
                break;
            }
            evicted += 1;
        }
        Some(evicted)
    }

    /// The best of some samples. Each is drawn from a store with a chance in proportion to its keys.
    fn choose_victim(&mut self, policy: EvictionPolicy) -> Option<(ShardId, DatabaseKey)> {
        let mut left = self.samples(policy);
        let mut best: Option<(i64, ShardId, DatabaseKey)> = None;
        // A draw fails only if another shard has just emptied the store.
        for _ in 0..2 * MAX_SAMPLES {
            let (Some(id), 1..) = (self.draw_store(policy), left) else {
                break;
            };
            let now = self.env.now();
            let keyspace = &mut self.latch_alone(id).keyspace;
            if let Some((score, key)) = candidate(keyspace, policy, now) {
                left -= 1;
                if best.as_ref().is_none_or(|(other, ..)| score > *other) {
                    best = Some((score, id, key));
                }
            }
        }
        best.map(|(_, id, key)| (id, key))
    }

    fn draw_store(&mut self, policy: EvictionPolicy) -> Option<ShardId> {
        let counts = self.stores.key_counts(policy.wants_expiry());
        let (mut total, mut drawn) = (0, None);
        for (index, count) in (0..).zip(counts).filter(|(_, count)| *count > 0) {
            total += count;
            if self.env.rng().below(total) < count {
                drawn = Some(ShardId(index));
            }
        }
        drawn
    }

    /// Evicts a key, as a unit of its own. False if no write is admitted now.
    fn evict_key(&mut self, id: ShardId, key: &DatabaseKey) -> bool {
        self.latch_alone(id);
        if !self.begin_unit() || self.is_closed() || self.write_refusal().is_some() {
            self.stores.release();
            return false;
        }
        self.evict_latched(id, key);
        self.end_unit(&mut Dependencies::default());
        true
    }

    fn evict_latched(&mut self, id: ShardId, key: &DatabaseKey) {
        self.exec.asker = Asker::default();
        self.stores.effects().want(true);
        let policy = eviction_policy(self.env.settings());
        let (store, effects) = self.stores.with_effects(id);
        store
            .database(key.database)
            .evict_key(policy, &key.key, effects);
        self.record_effects(id);
    }
}

/// A sampled key, with a score that is higher for a better victim.
fn candidate(
    keyspace: &mut Keyspace,
    policy: EvictionPolicy,
    now: Now,
) -> Option<(i64, DatabaseKey)> {
    let (score, key) = keyspace.eviction_candidate(policy, now)?;
    let database = keyspace.database();
    Some((score, DatabaseKey { database, key }))
}

/// How many keys one command may evict to make room for itself; what is missing then is left to the next ones.
fn evictions_per_command(tenacity: u32) -> usize {
    const DEFAULT: u32 = 10;
    match tenacity {
        0..DEFAULT => 100 * tenacity as usize,
        DEFAULT..100 => (1000.0 * 1.15_f64.powi((tenacity - DEFAULT) as i32)) as usize,
        _ => usize::MAX,
    }
}
