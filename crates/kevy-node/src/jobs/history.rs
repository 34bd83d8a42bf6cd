//! Remembers which scripts and requests were slow, for those whose time cannot be estimated.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::Duration;

const SLOTS: usize = 1024;

/// A lossy table from the hash of a request to its average time. An error only makes a request a job needlessly, or not at all, so
/// collisions and races are ignored.
#[derive(Debug)]
pub(crate) struct History {
    /// Each slot holds the high half of a hash and, in its low half, microseconds.
    slots: Box<[AtomicU64]>,
    /// The number of slots that are in use.
    used: AtomicI64,
}

impl Default for History {
    fn default() -> Self {
        Self {
            slots: (0..SLOTS).map(|_| AtomicU64::new(0)).collect(),
            used: AtomicI64::new(0),
        }
    }
}

impl History {
    /// Whether no request is known to be slow, so that none needs to be hashed.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.used.load(Relaxed) == 0
    }

    #[inline]
    pub(crate) fn expected(&self, hash: u64) -> Duration {
        let slot = self.slots[hash as usize % SLOTS].load(Relaxed);
        let micros = if slot >> 32 == hash >> 32 {
            slot as u32
        } else {
            0
        };
        Duration::from_micros(micros.into())
    }

    /// Records a run. A request is listed only once it has taken `threshold`, so that quick ones never write to shared memory.
    #[inline]
    pub(crate) fn note(&self, hash: u64, took: Duration, threshold: Duration) {
        let expected = self.expected(hash);
        if took < threshold && expected.is_zero() {
            return;
        }
        let average = (expected + took) / 2;
        let micros = u32::try_from(average.as_micros()).unwrap_or(u32::MAX);
        let slot = if average < threshold / 2 {
            0
        } else {
            hash >> 32 << 32 | u64::from(micros)
        };
        let before = self.slots[hash as usize % SLOTS].swap(slot, Relaxed);
        if (before == 0) != (slot == 0) {
            self.used.fetch_add(if slot == 0 { -1 } else { 1 }, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_run_is_remembered_until_a_few_quick_ones_follow() {
        let (history, limit, hash) = (History::default(), Duration::from_millis(1), u64::MAX);
        history.note(hash, limit / 2, limit);
        assert!(history.is_empty());
        history.note(hash, 64 * limit, limit);
        assert_eq!(history.expected(hash), 32 * limit);
        assert_eq!(history.expected(u64::MAX >> 1), Duration::ZERO);
        (0..7).for_each(|_| history.note(hash, Duration::ZERO, limit));
        assert!(history.is_empty());
    }
}
