//! Finds the keys with the greatest total weight in bounded memory, by the Space-Saving algorithm (Metwally, Agrawal and El Abbadi, 2005).
//!
//! A full table drops its lighter half at once, so an update takes constant time on average.

use super::slow_log::shortened_to;
use foldhash::quality::FixedState;
use hashbrown::HashMap;
use std::hash::BuildHasher;
use std::sync::Arc;

/// The most keys in one table. A key with more than `2 / COUNTED_KEYS` of all weight is in the table, and its count lacks at most that much.
pub(crate) const COUNTED_KEYS: usize = 1024;
/// A longer key is named by its beginning and its length.
const NAME_BYTES: usize = 512;

/// The heaviest keys, by their hashes.
#[derive(Clone, Debug, Default)]
pub(crate) struct HeavyKeys {
    counters: HashMap<u64, Counter, FixedState>,
    /// No key outside the table has had more weight than this.
    floor: u64,
}

#[derive(Clone, Debug)]
struct Counter {
    name: Arc<[u8]>,
    /// The weight since the key entered the table.
    weight: u64,
    /// The most weight that the key may have had before.
    unseen: u64,
}

impl HeavyKeys {
    pub(crate) fn add(&mut self, key: &[u8], weight: u64) {
        let hash = FixedState::default().hash_one(key);
        if let Some(counter) = self.counters.get_mut(&hash) {
            counter.weight += weight;
            return;
        }
        if self.counters.len() == COUNTED_KEYS {
            self.drop_lighter_half();
        }
        let counter = Counter {
            name: shortened_to(key, NAME_BYTES).into(),
            weight,
            unseen: self.floor,
        };
        self.counters.insert(hash, counter);
    }

    fn drop_lighter_half(&mut self) {
        let most = |counter: &Counter| counter.weight + counter.unseen;
        let mut weights: Vec<u64> = self.counters.values().map(most).collect();
        self.floor = *weights.select_nth_unstable(COUNTED_KEYS / 2).1;
        self.counters
            .retain(|_, counter| most(counter) > self.floor);
    }

    /// The `count` heaviest keys of several tables together, heaviest first. A weight is never more than the true one.
    pub(crate) fn heaviest(
        tables: impl Iterator<Item = Self>,
        count: usize,
    ) -> Vec<(Arc<[u8]>, u64)> {
        let mut sums = HashMap::with_hasher(FixedState::default());
        for (hash, counter) in tables.flat_map(|table| table.counters) {
            sums.entry(hash).or_insert((counter.name, 0)).1 += counter.weight;
        }
        let mut keys: Vec<_> = sums.into_values().collect();
        let order = |one: &(Arc<[u8]>, u64), other: &(Arc<[u8]>, u64)| {
            other.1.cmp(&one.1).then_with(|| one.0.cmp(&other.0))
        };
        if keys.len() > count {
            keys.select_nth_unstable_by(count, order);
            keys.truncate(count);
        }
        keys.sort_unstable_by(order);
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heaviest<const N: usize>(tables: [HeavyKeys; N], count: usize) -> Vec<(String, u64)> {
        let keys = HeavyKeys::heaviest(tables.into_iter(), count).into_iter();
        keys.map(|(name, weight)| (String::from_utf8_lossy(&name).into(), weight))
            .collect()
    }

    #[test]
    fn the_weights_of_a_key_are_added_over_all_tables() {
        let mut tables = [HeavyKeys::default(), HeavyKeys::default()];
        for (table, key, weight) in [(0, "a", 5), (0, "b", 4), (1, "b", 4), (1, "c", 5)] {
            tables[table].add(key.as_bytes(), weight);
        }
        assert_eq!(heaviest(tables, 2), [("b".into(), 8), ("a".into(), 5)]);
    }

    #[test]
    fn a_key_that_becomes_hot_late_is_found_among_many_others_in_bounded_memory() {
        let mut table = HeavyKeys::default();
        for number in 0..200_000 {
            table.add(format!("cold:{number}").as_bytes(), 10);
            if number >= 100_000 && number % 100 == 0 {
                table.add(b"hot", 10);
            }
            assert!(table.counters.len() <= COUNTED_KEYS);
        }
        assert_eq!(heaviest([table], 1), [("hot".into(), 10_000)]);
    }

    #[test]
    fn long_keys_are_shortened_but_counted_apart() {
        let (mut table, start) = (HeavyKeys::default(), "k".repeat(NAME_BYTES));
        table.add(format!("{start}a").as_bytes(), 2);
        table.add(format!("{start}b").as_bytes(), 1);
        let name = format!("{start}... (1 more bytes)");
        assert_eq!(heaviest([table], 9), [(name.clone(), 2), (name, 1)]);
    }
}
