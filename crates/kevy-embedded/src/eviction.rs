//! The eviction policies that an embedded store offers.

use kevy_engine::keyspace::Policy;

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
