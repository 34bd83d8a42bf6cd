//! Removes the keys that the eviction policy has chosen.

use super::{Entry, Keyspace, Policy, Victims};
use crate::segmented::Place;
use crate::{Effects, EventClasses};

/// Redis's default `maxmemory-samples`.
pub(super) const DEFAULT_SAMPLES: u32 = 5;

impl Keyspace {
    /// Evicts `victims` until `bytes` bytes are freed, emitting a `DEL` for each. Returns the
    /// number of keys evicted.
    pub fn evict_victims(&mut self, victims: &Victims, bytes: u64, effects: &mut Effects) -> usize {
        let keys = self.len();
        if let Some(tiny) = &mut self.tracker.tiny {
            tiny.fit_history(keys);
        }
        let goal = (self.used_bytes() as u64).saturating_sub(bytes);
        let selected = victims
            .keys
            .iter()
            .filter(|victim| victim.0 == self.table_id());
        self.table
            .prefetch_removals(selected.map(|victim| victim.1));
        self.in_database(self.database, |keyspace| {
            for &(id, hash) in &victims.keys {
                keyspace.select_table(id);
                let is_it = |entry: &Entry| keyspace.table.hash(entry.key()) == hash;
                if let Some(place) = keyspace.table.find(hash, is_it) {
                    keyspace.evict_at(victims.policy, (hash, place), effects);
                }
                if keyspace.used_bytes() as u64 <= goal {
                    break;
                }
            }
        });
        keys - self.len()
    }

    pub(super) fn evict_at(
        &mut self,
        policy: Policy,
        (hash, place): (u64, Place),
        effects: &mut Effects,
    ) -> bool {
        let may_go = self.table.get(place).is_some_and(|entry| {
            (!policy.wants_expiry() || entry.deadline_ms().is_some())
                && !self.is_foreign_table(self.table_id())
        });
        let Some(entry) = may_go.then(|| self.unlink(hash, place)).flatten() else {
            return false;
        };
        if let Some(tiny) = &mut self.tracker.tiny {
            tiny.remember(hash, entry.clock());
        }
        self.stats.evicted += 1;
        effects.in_database(self.database, |effects| {
            effects.emit(&[b"DEL", entry.key()]);
            effects.label_cause(1, entry.key(), "evicted");
        });
        self.note_event(EventClasses::EVICTED, "evicted", entry.key());
        self.discard(entry);
        // Remove the key from the search indexes now. The caller evicts until `used_bytes` is low enough, and that
        // figure includes the indexes' memory.
        self.update_indexes();
        true
    }
}

#[cfg(test)]
impl Keyspace {
    /// Evicts the key that `policy` ranks lowest, and returns whether there was one.
    pub(super) fn evict(
        &mut self,
        policy: Policy,
        now: kevy_proto::time::Now,
        effects: &mut Effects,
    ) -> bool {
        let victims = self.sample_victims(policy, now);
        victims.is_some_and(|victims| self.evict_victims(&victims, 1, effects) > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Expiry;
    use crate::keyspace::Policy;
    use alloc::vec::Vec;
    use kevy_proto::time::Now;
    use kevy_proto::time::{Instant, UnixMillis};

    fn at(seconds: i64) -> Now {
        Now {
            monotonic: Instant::default(),
            unix: UnixMillis(seconds * 1000),
        }
    }

    /// A keyspace with the keys `0..100`. Even keys have deadlines, in ascending order. Keys from
    /// 50 on were used most recently.
    fn filled(policy: Policy) -> Keyspace {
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

    fn evict(keyspace: &mut Keyspace, policy: Policy, count: usize) -> Vec<i64> {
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
    fn the_least_used_keys_are_evicted_first() {
        use Policy as P;
        for policy in [P::AllKeysLru, P::AllKeysLfu, P::VolatileLru, P::VolatileLfu] {
            let mut keyspace = filled(policy);
            let gone = evict(&mut keyspace, policy, 15);
            assert_eq!(gone.len(), 15);
            let unused = gone.iter().filter(|n| **n < 50).count();
            assert_eq!(unused, 15, "{policy:?}: {gone:?}");
            assert_eq!(keyspace.stats().evicted, 15);
        }
    }

    /// Sets `count` keys named `{prefix}{n}` at the time `seconds`.
    fn fill(keyspace: &mut Keyspace, prefix: &str, count: usize, expiry: Expiry, seconds: i64) {
        for n in 0..count {
            let key = alloc::format!("{prefix}{n}");
            keyspace.set_string(
                key.as_bytes(),
                b"v",
                expiry,
                at(seconds),
                &mut Effects::off(),
            );
        }
    }

    /// Evicts in batches, and counts the keys with a prefix that are left.
    fn left_after(keyspace: &mut Keyspace, policy: Policy, count: usize, prefix: &str) -> usize {
        let goal = keyspace.len() - count;
        while keyspace.len() > goal {
            let victims = keyspace.sample_victims(policy, at(9)).unwrap();
            assert!(keyspace.evict_victims(&victims, u64::MAX, &mut Effects::off()) > 0);
        }
        let left = keyspace.keys_where(|_, entry| entry.key().starts_with(prefix.as_bytes()));
        left.len()
    }

    #[test]
    fn volatile_lru_spares_hot_keys_even_when_few_keys_have_a_deadline() {
        let until = |seconds: i64| Expiry::At(UnixMillis(seconds * 1000));
        for (lasting, scale) in [(0, 1), (3_000, 1), (60_000, 1), (60_000, 10)] {
            let mut keyspace = Keyspace::new(7);
            fill(&mut keyspace, "kept", lasting, Expiry::Never, 1);
            fill(&mut keyspace, "unused", 300 * scale, until(9000), 2);
            fill(&mut keyspace, "busy", 100 * scale, until(600), 8);
            let left = left_after(&mut keyspace, Policy::VolatileLru, 250 * scale, "busy");
            assert_eq!(left, 100 * scale, "{lasting} {scale}");
        }
    }

    #[test]
    fn among_equally_used_keys_the_largest_are_evicted_first() {
        for policy in [Policy::AllKeysLru, Policy::AllKeysLfu] {
            let mut keyspace = Keyspace::new(7);
            keyspace.set_policy(policy);
            for _ in 0..2 {
                fill(&mut keyspace, "small", 2_000, Expiry::Never, 1);
                fill(&mut keyspace, &"large".repeat(100), 4_000, Expiry::Never, 1);
            }
            assert_eq!(left_after(&mut keyspace, policy, 2_000, "small"), 2_000);
        }
    }

    #[test]
    fn lru_evicts_a_larger_key_first_only_if_idle_times_are_close() {
        for (large_at, small_left) in [(-70, 32), (-55, 0)] {
            let (mut keyspace, policy) = (Keyspace::new(7), Policy::AllKeysLru);
            fill(&mut keyspace, "small", 32, Expiry::Never, -91);
            fill(
                &mut keyspace,
                &"large".repeat(100),
                64,
                Expiry::Never,
                large_at,
            );
            fill(&mut keyspace, "busy", 384, Expiry::Never, 1);
            assert_eq!(left_after(&mut keyspace, policy, 32, "small"), small_left);
        }
    }

    #[test]
    fn keys_used_within_one_second_are_evicted_in_order_of_use() {
        let (mut keyspace, effects) = (Keyspace::new(7), &mut Effects::off());
        fill(&mut keyspace, "early", 4_000, Expiry::Never, 8);
        let unix = UnixMillis(8_250);
        for n in 0..2_000 {
            let key = alloc::format!("later{n}");
            keyspace.set_string(
                key.as_bytes(),
                b"v",
                Expiry::Never,
                Now { unix, ..at(0) },
                effects,
            );
        }
        let left = left_after(&mut keyspace, Policy::AllKeysLru, 2_000, "later");
        assert_eq!(left, 2_000);
    }

    #[test]
    fn keys_with_an_access_time_in_the_future_count_as_recently_used() {
        let mut keyspace = Keyspace::new(7);
        fill(&mut keyspace, "unused", 4_000, Expiry::Never, 1);
        fill(&mut keyspace, "busy", 2_000, Expiry::Never, 10);
        let left = left_after(&mut keyspace, Policy::AllKeysLru, 2_000, "busy");
        assert_eq!(left, 2_000);
    }

    #[test]
    fn eviction_replaces_the_old_keys_of_a_small_cache_even_if_all_have_the_same_access_time() {
        for policy in [Policy::AllKeysLru, Policy::AllKeysLfu] {
            let mut keyspace = Keyspace::new(7);
            keyspace.set_policy(policy);
            fill(&mut keyspace, "first", 100, Expiry::Never, 9);
            for n in 0..400 {
                fill(&mut keyspace, &alloc::format!("{n}:"), 1, Expiry::Never, 9);
                assert!(keyspace.evict(policy, at(9), &mut Effects::off()));
            }
            let left = left_after(&mut keyspace, policy, 0, "first");
            assert!(left < 10, "{policy:?}: {left}");
        }
    }

    #[test]
    fn recently_written_large_keys_are_evicted_no_sooner_than_small_ones() {
        for policy in [Policy::AllKeysLru, Policy::AllKeysLfu] {
            let (mut keyspace, large) = (Keyspace::new(7), "large".repeat(100));
            keyspace.set_policy(policy);
            for n in 0..6_000 {
                let prefix = if n % 6 == 0 { &large } else { "small" };
                fill(
                    &mut keyspace,
                    &alloc::format!("{prefix}{n}:"),
                    1,
                    Expiry::Never,
                    9,
                );
            }
            let left = left_after(&mut keyspace, policy, 1_200, &large);
            assert!((700..900).contains(&left), "{policy:?}: {left}");
        }
    }

    #[test]
    fn lfu_evicts_new_keys_after_idle_keys_and_before_recently_used_ones() {
        let (mut keyspace, policy) = (Keyspace::new(7), Policy::AllKeysLfu);
        keyspace.set_policy(policy);
        for _ in 0..2 {
            fill(&mut keyspace, "idle", 1_000, Expiry::Never, -60);
            fill(&mut keyspace, "busy", 1_000, Expiry::Never, -4);
        }
        fill(&mut keyspace, "once", 4_000, Expiry::Never, 1);
        assert_eq!(left_after(&mut keyspace, policy, 2_000, "busy"), 1_000);
        // Choosing evenly between idle and new keys would leave 600 idle ones.
        let idle = left_after(&mut keyspace, policy, 0, "idle");
        assert!(idle < 300, "{idle}");
    }

    #[test]
    fn among_keys_with_equal_counters_the_longest_idle_are_evicted_first() {
        for uses in [1, 2] {
            let (mut keyspace, policy) = (Keyspace::new(7), Policy::AllKeysLfu);
            keyspace.set_policy(policy);
            (0..uses).for_each(|_| fill(&mut keyspace, "early", 4_000, Expiry::Never, 1));
            (0..uses).for_each(|_| fill(&mut keyspace, "later", 2_000, Expiry::Never, 8));
            assert_eq!(left_after(&mut keyspace, policy, 2_000, "later"), 2_000);
        }
    }

    #[test]
    fn more_keys_are_evicted_per_sample_if_their_idle_times_are_similar() {
        // Of 480 keys, `early` are set at second 0 and the others at second `later`.
        let victims = |(early, later, now): (usize, i64, i64)| {
            let mut keyspace = Keyspace::new(7);
            fill(&mut keyspace, "early", early, Expiry::Never, 0);
            fill(&mut keyspace, "later", 480 - early, Expiry::Never, later);
            let victims = keyspace.sample_victims(Policy::AllKeysLru, at(now));
            victims.unwrap().keys.len()
        };
        let cases = [(40, 0, 0), (96, 9, 9), (40, 3, 9), (40, 4, 9), (40, 1, 1)];
        assert_eq!(cases.map(victims), [96, 64, 64, 32, 32]);
    }

    #[test]
    fn a_small_idle_database_is_evicted_before_a_large_busy_one() {
        let mut keyspace = Keyspace::new(7);
        keyspace.in_database(3, |keyspace| {
            fill(keyspace, "unused", 4_000, Expiry::Never, 1);
        });
        fill(&mut keyspace, "busy", 10_000, Expiry::Never, 8);
        let left = left_after(&mut keyspace, Policy::AllKeysLru, 2_000, "busy");
        assert_eq!(left, 10_000);
    }

    #[test]
    fn tiny_lfu_keeps_reused_keys_during_a_flood_of_single_use_keys() {
        let (mut keyspace, policy, mut age) = (Keyspace::new(7), Policy::AllKeysLfu, 0);
        keyspace.set_policy(policy);
        keyspace.set_tiny_lfu(true);
        (0..2).for_each(|_| fill(&mut keyspace, "busy", 2_000, Expiry::Never, 1));
        keyspace.take_ageing(4_000);
        fill(&mut keyspace, "once", 2_000, Expiry::Never, 1);
        for round in 0..100 {
            fill(
                &mut keyspace,
                &alloc::format!("scan{round}:"),
                100,
                Expiry::Never,
                2,
            );
            let excess = keyspace.len() - 4_000;
            assert_eq!(left_after(&mut keyspace, policy, excess, "busy"), 2_000);
            age += keyspace.take_ageing(4_000);
            keyspace.set_age(age);
        }
        assert!(age > 0);
    }

    #[test]
    fn tiny_lfu_access_counts_do_not_decay_before_the_first_eviction() {
        let (mut keyspace, policy) = (Keyspace::new(7), Policy::AllKeysLfu);
        keyspace.set_policy(policy);
        keyspace.set_tiny_lfu(true);
        (0..5).for_each(|_| fill(&mut keyspace, "old", 2_000, Expiry::Never, 1));
        assert_eq!(keyspace.take_ageing(2_000), 0);
        left_after(&mut keyspace, policy, 200, "old");
        assert!(keyspace.take_ageing(2_000) < 10);
        (0..2).for_each(|_| fill(&mut keyspace, "new", 200, Expiry::Never, 1));
        assert!(keyspace.take_ageing(2_000) > 1000);
    }

    #[test]
    fn volatile_policies_spare_keys_without_expiry() {
        use Policy as P;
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
    fn volatile_ttl_evicts_the_key_that_expires_next() {
        let mut keyspace = filled(Policy::VolatileTtl);
        assert_eq!(evict(&mut keyspace, Policy::VolatileTtl, 4), [0, 2, 4, 6]);
    }

    #[test]
    fn all_keys_can_be_evicted_except_under_noeviction() {
        assert_eq!(
            evict(
                &mut filled(Policy::AllKeysRandom),
                Policy::AllKeysRandom,
                1000
            )
            .len(),
            100
        );
        assert!(evict(&mut filled(Policy::NoEviction), Policy::NoEviction, 1).is_empty());
    }
}
