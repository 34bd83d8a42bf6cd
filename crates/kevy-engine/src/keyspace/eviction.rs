//! Which key goes when memory is short: Redis's eight policies, approximated by samples as in Redis
//! (<https://redis.io/docs/latest/develop/reference/eviction/>).

use super::{AccessTracking, Entry, Keyspace};
use crate::{Effects, EventClasses};
use alloc::vec::Vec;
use kevy_proto::time::Now;

/// How many keys are compared to find one that goes unless it is set otherwise (Redis's default `maxmemory-samples`).
pub(super) const DEFAULT_SAMPLES: u32 = 5;
/// Most keys that are compared, whatever is set: further ones hardly change the choice, and take their time.
const MAX_SAMPLES: u32 = 1000;
/// How many random keys are looked at for one that has an expiry, before the deadlines themselves are asked.
const VOLATILE_TRIES: usize = 16;

/// Which keys may go, and which of them goes first.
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
    /// Of the keys with an expiry, the one that goes next anyway.
    VolatileTtl,
}

impl EvictionPolicy {
    /// What has to be noted about accesses for this policy.
    pub fn tracking(self) -> AccessTracking {
        match self {
            Self::AllKeysLfu | Self::VolatileLfu => AccessTracking::Lfu,
            Self::NoEviction
            | Self::AllKeysLru
            | Self::AllKeysRandom
            | Self::VolatileLru
            | Self::VolatileRandom
            | Self::VolatileTtl => AccessTracking::Lru,
        }
    }

    /// Whether only keys with an expiry may go.
    pub fn wants_expiry(self) -> bool {
        match self {
            Self::VolatileLru | Self::VolatileLfu | Self::VolatileRandom | Self::VolatileTtl => {
                true
            }
            Self::NoEviction | Self::AllKeysLru | Self::AllKeysLfu | Self::AllKeysRandom => false,
        }
    }

    /// The larger, the sooner `entry` goes.
    fn score(self, entry: &Entry, now: Now) -> u32 {
        match self {
            Self::AllKeysLru | Self::VolatileLru => entry.idle_seconds(now),
            Self::AllKeysLfu | Self::VolatileLfu => u32::from(u8::MAX - entry.frequency(now)),
            Self::NoEviction | Self::AllKeysRandom | Self::VolatileRandom | Self::VolatileTtl => 0,
        }
    }
}

impl Keyspace {
    /// Removes the key that `policy` would miss least, with its `DEL` effect. Says whether there was one to remove.
    pub fn evict(&mut self, policy: EvictionPolicy, now: Now, effects: &mut Effects) -> bool {
        let samples = match policy {
            EvictionPolicy::NoEviction => 0,
            EvictionPolicy::AllKeysRandom | EvictionPolicy::VolatileRandom => 1,
            EvictionPolicy::VolatileTtl if self.others.is_empty() => 1,
            EvictionPolicy::AllKeysLru
            | EvictionPolicy::AllKeysLfu
            | EvictionPolicy::VolatileLru
            | EvictionPolicy::VolatileLfu
            | EvictionPolicy::VolatileTtl => self.eviction_samples.min(MAX_SAMPLES),
        };
        self.in_database(self.database, |keyspace| {
            let samples = (0..samples).map_while(|_| {
                let (score, key) = keyspace.eviction_candidate(policy, now)?;
                Some((score, keyspace.database, key))
            });
            let worst = samples.min_by_key(|(score, ..)| core::cmp::Reverse(*score));
            worst.is_some_and(|(_, database, key)| {
                keyspace.select(database);
                keyspace.evict_key(policy, &key, effects)
            })
        })
    }

    /// One sample of the keys that may go, with a score: the larger, the sooner. For choosing among several keyspaces. Selects the
    /// key's database.
    pub fn eviction_candidate(
        &mut self,
        policy: EvictionPolicy,
        now: Now,
    ) -> Option<(i64, Vec<u8>)> {
        if self.others.is_empty() {
            return self.candidate_of_selected(policy, now);
        }
        let drawn = self.draw_database(policy)?;
        self.select(drawn);
        // It may hold foreign keys only.
        self.candidate_of_selected(policy, now).or_else(|| {
            self.databases().into_iter().find_map(|database| {
                self.select(database);
                self.candidate_of_selected(policy, now)
            })
        })
    }

    /// Each has a chance in proportion to its keys that may go.
    fn draw_database(&mut self, policy: EvictionPolicy) -> Option<u32> {
        let wants_expiry = policy.wants_expiry();
        let total = if wants_expiry {
            self.expires_len()
        } else {
            self.len()
        };
        let mut ticket = self.rng.below(total as u64) as usize;
        self.tables().find_map(|(database, table, deadlines)| {
            let keys = if wants_expiry {
                deadlines.len()
            } else {
                table.len()
            };
            let is_drawn = ticket < keys;
            ticket = ticket.saturating_sub(keys);
            is_drawn.then_some(database)
        })
    }

    fn candidate_of_selected(
        &mut self,
        policy: EvictionPolicy,
        now: Now,
    ) -> Option<(i64, Vec<u8>)> {
        if policy == EvictionPolicy::VolatileTtl {
            let key = self.sample_by_deadline()?;
            return Some((self.held(&key)?.deadline_ms()?.saturating_neg(), key));
        }
        let key = self.sample(policy)?;
        Some((i64::from(policy.score(self.held(&key)?, now)), key))
    }

    /// Evicts `key`, with its `DEL` effect, if it is there and `policy` lets it go. Says whether it did.
    pub fn evict_key(&mut self, policy: EvictionPolicy, key: &[u8], effects: &mut Effects) -> bool {
        let hash = self.table.hash(key);
        let may_go = |entry: &Entry| !policy.wants_expiry() || entry.deadline().is_some();
        let Some(place) = self
            .table
            .find(hash, |entry| entry.key() == key && may_go(entry))
            .filter(|_| !self.is_foreign(key))
        else {
            return false;
        };
        self.discard_at(hash, place);
        self.stats.evicted += 1;
        effects.in_database(self.database, |of| of.emit(&[b"DEL", key]));
        self.note_event(EventClasses::EVICTED, "evicted", key);
        true
    }

    /// A random key of those that may go.
    fn sample(&mut self, policy: EvictionPolicy) -> Option<Vec<u8>> {
        if policy.wants_expiry() && self.deadlines.len() == 0 {
            return None;
        }
        for _ in 0..VOLATILE_TRIES {
            let place = self.table.random(&mut self.rng)?;
            let entry = self.table.get(place)?;
            let suits = !policy.wants_expiry() || entry.deadline().is_some();
            if suits && !self.is_foreign(entry.key()) {
                return Some(entry.key().to_vec());
            }
        }
        self.next_to_expire()
    }

    fn sample_by_deadline(&mut self) -> Option<Vec<u8>> {
        self.next_to_expire()
            .or_else(|| self.sample(EvictionPolicy::VolatileTtl))
    }

    fn next_to_expire(&self) -> Option<Vec<u8>> {
        let place = self.first_with_deadline()?;
        self.table.get(place).map(|entry| entry.key().to_vec())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Expiry;
    use kevy_proto::time::{Instant, UnixMillis};

    fn at(seconds: i64) -> Now {
        Now {
            monotonic: Instant::default(),
            unix: UnixMillis(seconds * 1000),
        }
    }

    /// Keys `0..100`, of which the even ones have an expiry (later for larger ones); those from 50 on were used last.
    fn filled(policy: EvictionPolicy) -> Keyspace {
        let mut effects = Effects::off();
        let mut keyspace = Keyspace::new(7);
        keyspace.set_access_tracking(policy.tracking());
        for n in 0..100_i64 {
            let expiry = if n % 2 == 0 {
                Expiry::At(UnixMillis((1_000_000 + n) * 1000))
            } else {
                Expiry::Never
            };
            keyspace.set_string(
                alloc::format!("{n}").as_bytes(),
                b"v",
                expiry,
                at(1000),
                &mut effects,
            );
        }
        for n in 50..100 {
            for _ in 0..50 {
                keyspace.lookup(alloc::format!("{n}").as_bytes(), at(5000), &mut effects);
            }
        }
        keyspace
    }

    fn evict(keyspace: &mut Keyspace, policy: EvictionPolicy, count: usize) -> Vec<i64> {
        let mut effects = Effects::on();
        for _ in 0..count {
            if !keyspace.evict(policy, at(5001), &mut effects) {
                break;
            }
        }
        let key = |args: kevy_proto::resp::Args<'_>| {
            core::str::from_utf8(args.at(1)).unwrap().parse().unwrap()
        };
        effects.iter().map(key).collect()
    }

    #[test]
    fn the_least_used_keys_go_first() {
        use EvictionPolicy as P;
        for policy in [P::AllKeysLru, P::AllKeysLfu, P::VolatileLru, P::VolatileLfu] {
            let mut keyspace = filled(policy);
            let gone = evict(&mut keyspace, policy, 15);
            assert_eq!(gone.len(), 15);
            let unused = gone.iter().filter(|n| **n < 50).count();
            assert!(
                unused >= 12,
                "{policy:?}: only {unused} of the unused went: {gone:?}"
            );
            assert_eq!(keyspace.stats().evicted, 15);
        }
    }

    #[test]
    fn volatile_policies_spare_keys_without_expiry() {
        use EvictionPolicy as P;
        for policy in [
            P::VolatileLru,
            P::VolatileLfu,
            P::VolatileRandom,
            P::VolatileTtl,
        ] {
            let mut keyspace = filled(policy);
            let gone = evict(&mut keyspace, policy, 1000);
            assert_eq!(gone.len(), 50, "{policy:?}");
            assert!(gone.iter().all(|n| n % 2 == 0));
            assert_eq!(keyspace.len(), 50);
            assert_eq!(keyspace.expires_len(), 0);
        }
    }

    #[test]
    fn the_next_to_expire_goes_first_by_ttl() {
        let mut keyspace = filled(EvictionPolicy::VolatileTtl);
        assert_eq!(
            evict(&mut keyspace, EvictionPolicy::VolatileTtl, 4),
            [0, 2, 4, 6]
        );
    }

    #[test]
    fn all_keys_can_go_unless_none_may() {
        assert_eq!(
            evict(
                &mut filled(EvictionPolicy::AllKeysRandom),
                EvictionPolicy::AllKeysRandom,
                1000
            )
            .len(),
            100
        );
        assert!(
            evict(
                &mut filled(EvictionPolicy::NoEviction),
                EvictionPolicy::NoEviction,
                1
            )
            .is_empty()
        );
    }
}
