//! Loads what a lookup will read into the processor's cache.
//!
//! A lookup is three dependent loads: a slot of the index, the entry, and its bytes. A caller that takes each step for many keys
//! before the next lets their cache misses overlap. Plain loads do that without unsafe code, as long as no branch awaits them.

use super::{Entry, Keyspace};
use core::hint::black_box;

/// A key on its way into the cache. It is only a hint: the keyspace may change between the steps.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default)]
pub struct Prefetch {
    hash: u64,
}

#[doc(hidden)]
impl Keyspace {
    /// The first step.
    #[inline]
    pub fn prefetch_slot(&self, key: &[u8]) -> Prefetch {
        let hash = self.table.hash(key);
        black_box(self.table.home_slot(hash));
        Prefetch { hash }
    }

    /// The second step.
    #[inline]
    pub fn prefetch_entry(&self, key: Prefetch) {
        if let Some(entry) = self.likely_entry(key) {
            black_box(matches!(entry, Entry::String(_)));
        }
    }

    /// The last step.
    #[inline]
    pub fn prefetch_bytes(&self, key: Prefetch) {
        match self.likely_entry(key) {
            Some(Entry::String(blob)) => _ = black_box(blob.leading_lines()),
            Some(Entry::Object(object)) => _ = black_box(object.clock),
            None => {}
        }
    }

    /// The first entry whose tag fits. Comparing its key would wait for the bytes.
    #[inline]
    fn likely_entry(&self, key: Prefetch) -> Option<&Entry> {
        self.table.get(self.table.find(key.hash, |_| true)?)
    }
}
