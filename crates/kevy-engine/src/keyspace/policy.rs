//! The values of `maxmemory-policy` (<https://redis.io/docs/latest/develop/reference/eviction/>).

use super::AccessTracking;

/// A divisor and a cap in bytes: eviction frees `min(maxmemory / divisor, cap)` more than necessary, so that it works in batches.
const HEADROOM: (u64, u64) = (1024, 64 * 1024);

/// Which keys may be evicted, and which of them goes first. The variants are in the order of Redis's error message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Policy {
    /// Of the keys with an expiry, the one not used for longest.
    VolatileLru,
    /// Of the keys with an expiry, the one used least often.
    VolatileLfu,
    /// Any key with an expiry.
    VolatileRandom,
    /// The key that expires next.
    VolatileTtl,
    /// Of the keys with an expiry, the one not changed for longest.
    VolatileLrm,
    /// The key not used for longest.
    AllKeysLru,
    /// The key used least often.
    AllKeysLfu,
    /// Any key.
    AllKeysRandom,
    /// The key not changed for longest.
    AllKeysLrm,
    /// No key: writes that need memory are refused.
    NoEviction,
    /// The key used least often, by access counts that are remembered after eviction (decision
    /// 0026).
    AllKeysTinyLfu,
}

impl Policy {
    /// Every policy, in the order of the variants.
    pub const ALL: &[Self] = &[
        Self::VolatileLru,
        Self::VolatileLfu,
        Self::VolatileRandom,
        Self::VolatileTtl,
        Self::VolatileLrm,
        Self::AllKeysLru,
        Self::AllKeysLfu,
        Self::AllKeysRandom,
        Self::AllKeysLrm,
        Self::NoEviction,
        Self::AllKeysTinyLfu,
    ];
    /// The names that a user writes, in the same order.
    pub const NAMES: &[&str] = &[
        "volatile-lru",
        "volatile-lfu",
        "volatile-random",
        "volatile-ttl",
        "volatile-lrm",
        "allkeys-lru",
        "allkeys-lfu",
        "allkeys-random",
        "allkeys-lrm",
        "noeviction",
        "allkeys-tinylfu",
    ];

    /// The name that a user writes.
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// The most similar policy that Redis 7 has.
    #[must_use]
    #[expect(clippy::wildcard_enum_match_arm, reason = "Redis 7 has the others")]
    pub fn nearest_in_redis_7(self) -> Self {
        match self {
            Self::VolatileLrm => Self::VolatileLru,
            Self::AllKeysLrm => Self::AllKeysLru,
            Self::AllKeysTinyLfu => Self::AllKeysLfu,
            other => other,
        }
    }

    /// Whether this policy needs each key's last access time (LRU) or its access frequency (LFU).
    pub(crate) fn tracking(self) -> AccessTracking {
        if matches!(
            self,
            Self::AllKeysLfu | Self::VolatileLfu | Self::AllKeysTinyLfu
        ) {
            AccessTracking::Lfu
        } else {
            AccessTracking::Lru
        }
    }

    /// Whether only keys with an expiry may be evicted.
    pub fn wants_expiry(self) -> bool {
        matches!(
            self,
            Self::VolatileLru
                | Self::VolatileLfu
                | Self::VolatileRandom
                | Self::VolatileTtl
                | Self::VolatileLrm
        )
    }

    /// Whether only the commands that change a key count as accesses.
    pub(crate) fn is_lrm(self) -> bool {
        matches!(self, Self::AllKeysLrm | Self::VolatileLrm)
    }

    /// Whether the policy ranks keys by their LRU or LFU data.
    #[inline]
    pub(crate) fn ranks_by_use(self) -> bool {
        !matches!(
            self,
            Self::NoEviction | Self::AllKeysRandom | Self::VolatileRandom | Self::VolatileTtl
        )
    }

    /// How far below `limit_bytes` eviction goes, once it has begun.
    pub fn headroom_bytes(limit_bytes: u64) -> u64 {
        (limit_bytes / HEADROOM.0).min(HEADROOM.1)
    }
}
