//! The slots of keys whose waiters only a unit with all stores may serve. Batches do not write to them.

use kevy_proto::slot::slot_of;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicUsize};

/// Slots that are equal modulo this share a counter.
const COUNTERS: usize = 4096;

/// Counts rise only under the permit, so its holder misses none.
#[derive(Debug)]
pub(crate) struct OrderedSlots {
    total: AtomicUsize,
    counters: Box<[AtomicU32]>,
}

impl Default for OrderedSlots {
    fn default() -> Self {
        Self {
            total: AtomicUsize::new(0),
            counters: (0..COUNTERS).map(|_| AtomicU32::new(0)).collect(),
        }
    }
}

impl OrderedSlots {
    #[inline]
    pub(crate) fn any(&self) -> bool {
        self.total.load(Relaxed) > 0
    }

    #[inline]
    pub(crate) fn contains(&self, slot: u16) -> bool {
        self.counter(slot).load(Relaxed) > 0
    }

    pub(super) fn add(&self, key: &[u8]) {
        self.total.fetch_add(1, Relaxed);
        self.counter(slot_of(key)).fetch_add(1, Relaxed);
    }

    pub(super) fn remove(&self, key: &[u8]) {
        self.total.fetch_sub(1, Relaxed);
        let before = self.counter(slot_of(key)).fetch_sub(1, Relaxed);
        debug_assert!(before > 0, "it was added");
    }

    fn counter(&self, slot: u16) -> &AtomicU32 {
        &self.counters[usize::from(slot) % COUNTERS]
    }
}
