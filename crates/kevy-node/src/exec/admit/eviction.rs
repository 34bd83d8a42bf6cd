//! `maxmemory`: one limit for the process, with victims sampled over all stores.

use crate::clients::Asker;
use crate::shard::Shard;
use crate::store::{DatabaseKey, Dependencies, Store, eviction_policy};
use kevy_engine::keyspace::EvictionPolicy;
use kevy_proto::ids::ShardId;

/// Most keys that are compared, whatever `maxmemory-samples` says.
const MAX_SAMPLES: u32 = 1000;

impl Shard {
    /// Whether keys and values cost more than `maxmemory`, by estimate.
    #[inline]
    pub(crate) fn exceeds_maxmemory(&self) -> bool {
        let limit = self.env.settings().server.maxmemory;
        // Even an empty server is above a limit of a few bytes, as Redis is.
        let least_bytes = size_of::<Store>() as u64;
        limit > 0 && least_bytes + self.footprint_bytes(self.stores.used_bytes()) > limit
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
        for _ in
            0..evictions_per_command(self.env.settings().memory.maxmemory_eviction_tenacity).max(1)
        {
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
        let mut left = match policy {
            EvictionPolicy::NoEviction => return None,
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
        };
        let mut best: Option<(i64, ShardId, DatabaseKey)> = None;
        // A draw fails only if another shard has just emptied the store.
        for _ in 0..2 * MAX_SAMPLES {
            let (Some(id), 1..) = (self.draw_store(policy), left) else {
                break;
            };
            let now = self.env.now();
            let keyspace = &mut self.latch_alone(id).keyspace;
            if let Some((score, key)) = keyspace.eviction_candidate(policy, now) {
                let database = keyspace.database();
                left -= 1;
                if best.as_ref().is_none_or(|(other, ..)| score > *other) {
                    best = Some((score, id, DatabaseKey { database, key }));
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
        while !self.begin_unit() {
            self.take_permit();
        }
        if self.is_closed() || self.write_refusal().is_some() {
            self.stores.release();
            return false;
        }
        self.exec.asker = Asker::default();
        self.stores.effects().want(true);
        let policy = eviction_policy(self.env.settings());
        let (store, effects) = self.stores.with_effects(id);
        store
            .database(key.database)
            .evict_key(policy, &key.key, effects);
        self.record_effects(id);
        self.end_unit(&mut Dependencies::default());
        true
    }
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
