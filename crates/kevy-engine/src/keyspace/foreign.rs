//! Foreign keys: keys that another node owns and replicates to this one. This keyspace must not
//! expire, evict or flush them by itself.

use super::{ExpiryMode, Keyspace};
use crate::Effects;
use alloc::vec::Vec;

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
        let mut prefixes = self.prefixes.iter();
        let found = prefixes.find(|(prefix, _)| key.starts_with(prefix));
        found.is_some_and(|(_, is_foreign)| *is_foreign)
    }

    /// Iterates over all prefixes, followed by the empty prefix, which stands for the keys that
    /// match no other.
    pub(super) fn stems(&self) -> impl Iterator<Item = &[u8]> {
        self.prefixes
            .iter()
            .map(|rule| &rule.0[..])
            .chain([&b""[..]])
    }

    pub(super) fn prefix_count(&self) -> usize {
        self.prefixes.len()
    }

    /// The index of the longest prefix that matches `key`, or the number of prefixes if none
    /// matches.
    pub(super) fn position(&self, key: &[u8]) -> usize {
        let others = self.prefixes.iter();
        others
            .take_while(|(prefix, _)| !key.starts_with(prefix))
            .count()
    }

    pub(super) fn is_foreign_at(&self, position: usize) -> bool {
        self.prefixes.get(position).is_some_and(|rule| rule.1)
    }
}

impl Keyspace {
    /// Sets which keys other nodes own. Such keys are hidden but not removed when they expire, and
    /// eviction and `FLUSHALL` skip them.
    pub fn set_foreign_keys(&mut self, foreign: ForeignKeys) {
        self.settle_shares(0);
        let former = core::mem::replace(&mut self.foreign, foreign).prefixes;
        let prefixes = self.foreign.prefixes.iter().map(|rule| &rule.0);
        if prefixes.eq(former.iter().map(|rule| &rule.0)) {
            self.add_up_foreign_shares();
        } else {
            self.count_shares();
        }
        self.deadlines.unpark();
        self.part_deadlines.unpark();
        for database in self.others.iter_mut() {
            database.deadlines.unpark();
            database.part_deadlines.unpark();
        }
    }

    /// Whether `key` belongs to a key prefix that another node owns, so that this node only replicates it.
    #[inline]
    pub(crate) fn is_foreign(&self, key: &[u8]) -> bool {
        self.foreign.contains(key)
    }

    /// Whether flushes and `SWAPDB` must skip the keys that other nodes own. During log replay they
    /// apply to all keys, as logged.
    fn spares_foreign(&self) -> bool {
        !self.foreign.prefixes.is_empty() && self.expiry_mode != ExpiryMode::Ignore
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
        self.exchange_databases(pair[0], pair[1]);
        let [mut one, mut other] = [itoa::Buffer::new(); 2];
        let (one, other) = (one.format(pair[0]), other.format(pair[1]));
        effects.in_database(0, |effects| {
            effects.emit(&[b"SWAPDB", one.as_bytes(), other.as_bytes()]);
        });
    }

    /// Swaps the keys that `selects` accepts between two databases, and logs each moved key.
    pub fn swap_keys(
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
    use crate::keyspace::{EvictionPolicy, Expiry};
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
            EvictionPolicy::AllKeysLru,
            EvictionPolicy::AllKeysRandom,
            EvictionPolicy::VolatileTtl,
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
