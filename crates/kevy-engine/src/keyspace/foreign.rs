//! Foreign keys: keys that another node owns and replicates to this one. This keyspace must not
//! expire, evict or flush them by itself.

use super::{Keyspace, TableId};
use crate::Effects;
use crate::segmented::spread_ranges;
use alloc::vec::Vec;
use core::ops::Range;

/// Prefix rules that decide which keys another node owns. The longest matching prefix wins, and a
/// key that matches none is local.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignKeys {
    /// Each prefix and whether its keys are foreign, longest prefix first.
    pub(super) prefixes: Vec<(Vec<u8>, bool)>,
}

impl ForeignKeys {
    /// Each prefix, with whether its keys are foreign. The empty prefix matches every key.
    pub fn new(prefixes: impl IntoIterator<Item = (Vec<u8>, bool)>) -> Self {
        let mut prefixes: Vec<_> = prefixes.into_iter().collect();
        prefixes.sort_by_key(|(prefix, _)| core::cmp::Reverse(prefix.len()));
        Self { prefixes }
    }

    #[inline]
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.is_foreign_at(self.position(key))
    }

    /// Iterates over all prefixes, followed by the empty prefix, which stands for the keys that
    /// match no other.
    pub(super) fn stems(&self) -> impl Iterator<Item = &[u8]> {
        self.prefixes
            .iter()
            .map(|rule| &rule.0[..])
            .chain([&b""[..]])
    }

    /// All results of [`ForeignKeys::position`].
    pub(super) fn positions(&self) -> Range<u32> {
        0..self.prefixes.len() as u32 + 1
    }

    /// The index of the longest prefix that matches `key`, or the number of prefixes if none
    /// matches.
    #[inline]
    pub(super) fn position(&self, key: &[u8]) -> u32 {
        if self.prefixes.is_empty() {
            0
        } else {
            self.search(key)
        }
    }

    #[inline(never)]
    fn search(&self, key: &[u8]) -> u32 {
        // Prefixes are short and most differ early, so this loop is faster than a call of `memcmp`.
        let differs = |(prefix, _): &&(Vec<u8>, bool)| {
            prefix.len() > key.len() || prefix.iter().zip(key).any(|(one, other)| one != other)
        };
        self.prefixes.iter().take_while(differs).count() as u32
    }

    #[inline]
    fn is_foreign_at(&self, position: u32) -> bool {
        self.prefixes
            .get(position as usize)
            .is_some_and(|rule| rule.1)
    }
}

impl Keyspace {
    /// Sets which keys other nodes own. Such keys are hidden but not removed when they expire, and
    /// eviction and `FLUSHALL` skip them.
    ///
    /// Other prefixes than before take a pass over all keys, and invalidate the cursors of scans. Other owners do not.
    pub fn set_foreign_keys(&mut self, foreign: ForeignKeys) {
        let has_same_prefixes = foreign.stems().eq(self.foreign.stems());
        self.others
            .count_foreign(|id| foreign.is_foreign_at(id.prefix));
        self.foreign = foreign;
        if !has_same_prefixes {
            for id in self.table_ids() {
                self.in_table(id, Self::redistribute);
            }
            self.select_table(TableId::first_of(self.database));
        }
    }

    /// Moves the keys of the selected table that now belong in other tables there.
    fn redistribute(&mut self) {
        let (id, foreign) = (self.table_id(), self.foreign.clone());
        for range in spread_ranges(self.table.len()) {
            self.select_table(id);
            for (hash, entry) in self.take_within(range, |key| foreign.position(key) != id.prefix) {
                self.select_table(self.table_id_of(entry.key()));
                self.insert(hash, entry);
            }
        }
    }

    /// Whether another node owns the keys of a table.
    #[inline]
    pub(super) fn is_foreign_table(&self, id: TableId) -> bool {
        self.foreign.is_foreign_at(id.prefix)
    }

    /// Whether `key` belongs to a key prefix that another node owns, so that this node only replicates it.
    #[inline]
    pub(crate) fn is_foreign(&self, key: &[u8]) -> bool {
        self.foreign.contains(key)
    }

    /// Whether flushes and `SWAPDB` must skip the keys that other nodes own. During log replay they
    /// apply to all keys, as logged.
    fn spares_foreign(&self) -> bool {
        !self.foreign.prefixes.is_empty() && !self.is_replaying()
    }

    /// Removes all keys except those that other nodes own, and logs the flush.
    pub(crate) fn flush(&mut self, effects: &mut Effects) {
        if self.spares_foreign() {
            return self.flush_except(&self.foreign.clone(), None, effects);
        }
        self.drop_indexes();
        self.clear();
        effects.in_database(0, |effects| effects.emit(&[b"FLUSHALL"]));
    }

    /// As `flush`, for the selected database.
    pub(crate) fn flush_database(&mut self, effects: &mut Effects) {
        let selected = self.database;
        if self.spares_foreign() {
            return self.flush_except(&self.foreign.clone(), Some(selected), effects);
        }
        if selected == 0 {
            self.drop_indexes();
        }
        self.discard_database();
        effects.in_database(selected, |effects| effects.emit(&[b"FLUSHDB"]));
    }

    /// Swaps two databases, except for the keys that other nodes own, and logs the swap.
    pub(crate) fn swap_databases(&mut self, pair: [u32; 2], effects: &mut Effects) {
        if self.spares_foreign() {
            return self.swap_except(&self.foreign.clone(), pair, effects);
        }
        self.cancel_stagings_of_swapped(pair, |_| true);
        self.exchange_databases(pair);
        let [mut one, mut other] = [itoa::Buffer::new(); 2];
        let (one, other) = (one.format(pair[0]), other.format(pair[1]));
        effects.in_database(0, |effects| {
            effects.emit(&[b"SWAPDB", one.as_bytes(), other.as_bytes()]);
        });
    }

    /// Swaps the keys that `selects` accepts between two databases, and logs each moved key.
    pub(crate) fn swap_keys(
        &mut self,
        [one, other]: [u32; 2],
        selects: impl Fn(&[u8]) -> bool,
        effects: &mut Effects,
    ) {
        let is_of_pair = |database| database == one || database == other;
        let keys = self.keys_where(|database, key| is_of_pair(database) && selects(key.key()));
        let mut moved = Vec::with_capacity(keys.len());
        for (database, key) in keys {
            let to = if database == one { other } else { one };
            let entry = self.in_database(database, |keyspace| keyspace.take(&key));
            moved.extend(entry.map(|entry| entry.with_database(to)));
            effects.in_database(database, |effects| effects.emit(&[b"DEL", &key]));
        }
        for entry in moved {
            entry.emit_effects(effects);
            self.put(entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::{Expiry, Policy};
    use kevy_proto::time::{Instant, Now, UnixMillis};

    fn at(millis: i64) -> Now {
        Now {
            monotonic: Instant::default(),
            unix: UnixMillis(millis),
        }
    }

    /// A keyspace in which another node owns `a:1`, which expires first, and this node owns
    /// `a:own:1`.
    fn keyspace() -> Keyspace {
        let mut keyspace = Keyspace::new(1);
        let prefixes = [(b"a:".to_vec(), true), (b"a:own:".to_vec(), false)];
        keyspace.set_foreign_keys(ForeignKeys::new(prefixes));
        for (key, deadline) in [(&b"a:1"[..], 10), (b"a:own:1", 20)] {
            let expiry = Expiry::At(UnixMillis(deadline));
            keyspace.set_string(key, b"v", expiry, at(0), &mut Effects::off());
        }
        keyspace
    }

    fn keys(keyspace: &Keyspace) -> Vec<&[u8]> {
        keyspace.iter().map(super::super::Entry::key).collect()
    }

    #[test]
    fn an_expired_key_of_another_node_is_hidden_but_not_deleted_until_this_node_owns_it() {
        let (mut keyspace, mut effects) = (keyspace(), Effects::off());
        assert!(!keyspace.is_alive(b"a:1", at(30), &mut effects));
        assert!(!keyspace.expire_due(at(30), 10, &mut effects));
        assert_eq!(keys(&keyspace), [b"a:1"]);
        assert_eq!(keyspace.expires_len(), 1);
        keyspace.set_foreign_keys(ForeignKeys::default());
        keyspace.expire_due(at(30), 10, &mut effects);
        assert!(keyspace.is_empty());
    }

    #[test]
    fn eviction_and_flushing_skip_keys_owned_by_another_node() {
        for policy in [
            Policy::AllKeysLru,
            Policy::AllKeysRandom,
            Policy::VolatileTtl,
        ] {
            let mut keyspace = keyspace();
            assert!(keyspace.evict(policy, at(0), &mut Effects::off()));
            assert!(!keyspace.evict(policy, at(0), &mut Effects::off()));
            assert_eq!(keys(&keyspace), [b"a:1"]);
        }
        let (mut keyspace, mut effects) = (keyspace(), Effects::on());
        keyspace.flush(&mut effects);
        assert_eq!(keys(&keyspace), [b"a:1"]);
        let emitted: Vec<Vec<_>> = effects.iter().map(|args| args.iter().collect()).collect();
        assert_eq!(emitted, [[&b"DEL"[..], b"a:own:1"]]);
    }
}
