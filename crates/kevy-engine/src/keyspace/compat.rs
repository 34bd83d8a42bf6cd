//! The released eviction policy, which cannot gain a variant, and the methods that take it.

use super::{AccessTracking, Keyspace, Policy, Victims};
use crate::Effects;
use alloc::vec::Vec;
use kevy_proto::time::Now;

/// Which keys may be evicted, and in which order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EvictionPolicy {
    /// None: writes that need memory are refused.
    #[default]
    NoEviction,
    /// Of all keys, the one not used for longest.
    AllKeysLru,
    /// Of all keys, the one used least often.
    AllKeysLfu,
    /// Of all keys, any.
    AllKeysRandom,
    /// Of the keys with an expiry, the one not used for longest.
    VolatileLru,
    /// Of the keys with an expiry, the one used least often.
    VolatileLfu,
    /// Of the keys with an expiry, any.
    VolatileRandom,
    /// Of the keys with an expiry, the one that expires next.
    VolatileTtl,
}

impl From<EvictionPolicy> for Policy {
    fn from(policy: EvictionPolicy) -> Self {
        match policy {
            EvictionPolicy::VolatileLru => Self::VolatileLru,
            EvictionPolicy::VolatileLfu => Self::VolatileLfu,
            EvictionPolicy::VolatileRandom => Self::VolatileRandom,
            EvictionPolicy::VolatileTtl => Self::VolatileTtl,
            EvictionPolicy::AllKeysLru => Self::AllKeysLru,
            EvictionPolicy::AllKeysLfu => Self::AllKeysLfu,
            EvictionPolicy::AllKeysRandom => Self::AllKeysRandom,
            EvictionPolicy::NoEviction => Self::NoEviction,
        }
    }
}

impl EvictionPolicy {
    /// What has to be noted about accesses for this policy.
    pub fn tracking(self) -> AccessTracking {
        Policy::from(self).tracking()
    }

    /// Whether only keys with an expiry may be evicted.
    pub fn wants_expiry(self) -> bool {
        Policy::from(self).wants_expiry()
    }

    /// How far below `limit_bytes` eviction goes, once it has begun.
    pub fn headroom_bytes(limit_bytes: u64) -> u64 {
        Policy::headroom_bytes(limit_bytes)
    }
}

impl Keyspace {
    /// Tracks the accesses that `policy` needs, and lets files keep them.
    pub fn track_access_for(&mut self, policy: EvictionPolicy) {
        self.set_access_tracking(policy.tracking());
        self.tracker.is_saved = Policy::from(policy).ranks_by_use();
    }

    /// How many keys `policy` may evict.
    pub fn evictable_len(&self, policy: EvictionPolicy) -> usize {
        self.count_evictable(policy.into())
    }

    /// Samples keys, and returns those that `policy` ranks lowest.
    pub fn choose_victims(&mut self, policy: EvictionPolicy, now: Now) -> Option<Victims> {
        self.sample_victims(policy.into(), now)
    }

    /// Removes the key that `policy` ranks lowest, with its `DEL` effect. Says whether there was
    /// one to remove.
    pub fn evict(&mut self, policy: EvictionPolicy, now: Now, effects: &mut Effects) -> bool {
        let victims = self.choose_victims(policy, now);
        victims.is_some_and(|victims| self.evict_victims(&victims, 1, effects) > 0)
    }

    /// A key that may go, with a score: the larger, the sooner. For choosing among several keyspaces. Selects the key's database.
    pub fn eviction_candidate(
        &mut self,
        policy: EvictionPolicy,
        now: Now,
    ) -> Option<(i64, Vec<u8>)> {
        let victims = self.choose_victims(policy, now)?;
        let (id, hash) = *victims.keys.last()?;
        self.select_table(id);
        let table = &self.table;
        let place = table.find(hash, |entry| table.hash(entry.key()) == hash)?;
        Some((victims.cut(), table.get(place)?.key().to_vec()))
    }

    /// Evicts `key`, with its `DEL` effect, if it is there and `policy` lets it go. Says whether it did.
    pub fn evict_key(&mut self, policy: EvictionPolicy, key: &[u8], effects: &mut Effects) -> bool {
        let hash = self.locate(key);
        let place = self.find(hash, key);
        place.is_some_and(|place| self.evict_at(policy.into(), (hash, place), effects))
    }
}
