//! A counting Bloom filter of the keys with *ordered* waiters: blocked clients that may be served only under
//! the global lock. Batches do not write to these keys.

use foldhash::quality::FixedState;
use kevy_proto::ids::{ConnectionId, ShardId};
use parking_lot::Mutex;
use std::hash::BuildHasher;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize};

/// The size of the Bloom filter. Each key maps to two counters.
const COUNTERS: usize = 4096;

/// Counts, by hash, the keys whose blocked clients can be served only under the global lock. Counts rise only
/// under that lock, so its holder misses no such client.
#[derive(Debug)]
pub(crate) struct OrderedKeys {
    total: AtomicUsize,
    counters: Box<[AtomicU32]>,
    /// Whether a key that a blocking pop awaits now has the wrong type. The pop must then check all of its keys, and
    /// may fail with `WRONGTYPE`.
    has_wrong_type: AtomicBool,
    /// For each store: blocked connections that were served from another store and may still be queued in this one. The
    /// store's shard removes them in each cron.
    served: Box<[Mutex<Vec<ConnectionId>>]>,
}

impl OrderedKeys {
    pub(super) fn new(stores: u16) -> Self {
        Self {
            total: AtomicUsize::new(0),
            counters: (0..COUNTERS).map(|_| AtomicU32::new(0)).collect(),
            has_wrong_type: AtomicBool::new(false),
            served: (0..stores).map(|_| Mutex::default()).collect(),
        }
    }

    pub(crate) fn has_wrong_type(&self) -> bool {
        self.has_wrong_type.load(Relaxed)
    }

    /// Records that a key awaited by a multi-store blocking pop now has the wrong type. The flag stays set until no such client is
    /// blocked.
    pub(crate) fn note_wrong_type(&self) {
        self.has_wrong_type.store(true, Relaxed);
    }

    pub(crate) fn note_served(&self, store: ShardId, connection: ConnectionId) {
        self.served[store.index()].lock().push(connection);
    }

    pub(super) fn take_served(&self, store: ShardId) -> Vec<ConnectionId> {
        std::mem::take(&mut self.served[store.index()].lock())
    }

    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.total.load(Relaxed) > 0
    }

    /// Whether the filter may contain a key. False positives are rare, and there are no false negatives.
    #[inline]
    pub(crate) fn has_key(&self, key: &[u8]) -> bool {
        self.any()
            && self
                .counters_of(key)
                .iter()
                .all(|counter| counter.load(Relaxed) > 0)
    }

    pub(super) fn add(&self, key: &[u8]) {
        if self.total.fetch_add(1, Relaxed) == 0 {
            self.has_wrong_type.store(false, Relaxed);
        }
        for counter in self.counters_of(key) {
            counter.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn remove(&self, key: &[u8]) {
        self.total.fetch_sub(1, Relaxed);
        for counter in self.counters_of(key) {
            let before = counter.fetch_sub(1, Relaxed);
            debug_assert!(before > 0, "it was added");
        }
    }

    fn counters_of(&self, key: &[u8]) -> [&AtomicU32; 2] {
        let hash = FixedState::default().hash_one(key);
        [hash, hash >> 32].map(|half| &self.counters[half as usize % COUNTERS])
    }
}
