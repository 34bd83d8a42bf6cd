//! Keys that another node writes. This keyspace holds a copy of them, so it must not expire, evict or flush them by itself.

use super::{ExpiryMode, Keyspace};
use crate::Effects;
use alloc::vec::Vec;

/// Which keys are foreign, by the longest matching prefix. A key that matches none is not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ForeignKeys {
    /// Longest first.
    prefixes: Vec<(Vec<u8>, bool)>,
}

impl ForeignKeys {
    /// Each prefix, with whether its keys are foreign. The empty prefix matches every key.
    pub fn new(prefixes: impl IntoIterator<Item = (Vec<u8>, bool)>) -> Self {
        let mut prefixes: Vec<_> = prefixes.into_iter().collect();
        prefixes.sort_by_key(|(prefix, _)| core::cmp::Reverse(prefix.len()));
        Self { prefixes }
    }

    fn contains(&self, key: &[u8]) -> bool {
        let mut prefixes = self.prefixes.iter();
        let found = prefixes.find(|(prefix, _)| key.starts_with(prefix));
        found.is_some_and(|(_, is_foreign)| *is_foreign)
    }
}

impl Keyspace {
    /// Chooses the keys that are hidden once they expire but not removed, and that eviction and `FLUSHALL` leave alone.
    pub fn set_foreign_keys(&mut self, foreign: ForeignKeys) {
        self.foreign = foreign;
        self.deadlines.unpark();
        self.part_deadlines.unpark();
    }

    /// Whether another node writes `key`.
    #[inline]
    pub(crate) fn is_foreign(&self, key: &[u8]) -> bool {
        self.foreign.contains(key)
    }

    /// Removes all keys that are not foreign, and emits that.
    pub(crate) fn flush(&mut self, effects: &mut Effects) {
        // A log is replayed as it was written.
        if self.foreign.prefixes.is_empty() || self.expiry_mode == ExpiryMode::Ignore {
            self.clear();
            return effects.emit(&[b"FLUSHALL"]);
        }
        let keys = self.iter().map(super::Entry::key);
        let own = keys.filter(|key| !self.is_foreign(key));
        for key in own.map(<[u8]>::to_vec).collect::<Vec<_>>() {
            self.delete(&key);
            effects.emit(&[b"DEL", &key]);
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

    /// `a:1` is foreign and expires first; `a:own:1` is not.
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
    fn an_expired_foreign_key_is_hidden_until_it_becomes_own() {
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
    fn eviction_and_flushing_leave_foreign_keys() {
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
