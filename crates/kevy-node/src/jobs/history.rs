//! Remembers which scripts and requests were slow, for those whose time cannot be estimated, and what scripts needed as jobs.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::Duration;

const SLOTS: usize = 1024;
/// What is added to a lead for the delays of scheduling.
const LEAD_MARGIN: Duration = Duration::from_millis(1);

/// A lossy table from the hash of a request to a number, which is 0 for an unknown request. An error only costs time, such as for a
/// needless job, so collisions and races are ignored.
#[derive(Debug)]
struct Table {
    /// Each slot holds the high half of a hash and, in its low half, the number.
    slots: Box<[AtomicU64]>,
    /// The number of slots that are in use.
    used: AtomicI64,
}

impl Default for Table {
    fn default() -> Self {
        Self {
            slots: (0..SLOTS).map(|_| AtomicU64::new(0)).collect(),
            used: AtomicI64::new(0),
        }
    }
}

impl Table {
    #[inline]
    fn get(&self, hash: u64) -> u64 {
        let slot = self.slots[hash as usize % SLOTS].load(Relaxed);
        if slot >> 32 == hash >> 32 {
            (slot as u32).into()
        } else {
            0
        }
    }

    fn set(&self, hash: u64, number: u64) {
        let slot = match number.min(u32::MAX.into()) {
            0 => 0,
            number => hash >> 32 << 32 | number,
        };
        let before = self.slots[hash as usize % SLOTS].swap(slot, Relaxed);
        if (before == 0) != (slot == 0) {
            self.used.fetch_add(if slot == 0 { -1 } else { 1 }, Relaxed);
        }
    }

    /// Follows a greater number at once, and a smaller one slowly.
    fn note_peak(&self, hash: u64, number: u64) {
        self.set(hash, number.max((3 * self.get(hash) + number) / 4));
    }
}

/// What earlier runs of requests have shown.
#[derive(Debug, Default)]
pub(crate) struct History {
    average_micros: Table,
    /// For a script that writes: the time from its first reading of the clock until its result has reached the shard.
    micros_after_clock: Table,
    script_bytes: Table,
}

impl History {
    /// Whether no request is known to be slow, so that none needs to be hashed.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.average_micros.used.load(Relaxed) == 0
    }

    #[inline]
    pub(crate) fn expected(&self, hash: u64) -> Duration {
        Duration::from_micros(self.average_micros.get(hash))
    }

    /// Records a run. A request is listed only once it has taken `threshold`, so that quick ones never write to shared memory.
    #[inline]
    pub(crate) fn note(&self, hash: u64, took: Duration, threshold: Duration) {
        let expected = self.expected(hash);
        if took < threshold && expected.is_zero() {
            return;
        }
        let average = Some((expected + took) / 2).filter(|average| *average >= threshold / 2);
        (self.average_micros).set(hash, average.unwrap_or_default().as_micros() as u64);
    }

    /// How far ahead [a script's time](super::clock) must lie, if the script is known to read the clock and to write.
    pub(crate) fn lead(&self, hash: u64) -> Option<Duration> {
        let micros = self.micros_after_clock.get(hash);
        (micros > 0).then(|| Duration::from_micros(micros + micros / 2) + LEAD_MARGIN)
    }

    pub(super) fn note_time_after_clock(&self, hash: u64, took: Duration) {
        (self.micros_after_clock).note_peak(hash, took.as_micros().max(1) as u64);
    }

    pub(crate) fn forget_lead(&self, hash: u64) {
        self.micros_after_clock.set(hash, 0);
    }

    /// The memory that a script is expected to take as a job.
    pub(crate) fn script_bytes(&self, hash: u64) -> u64 {
        self.script_bytes.get(hash)
    }

    pub(super) fn note_script_bytes(&self, hash: u64, bytes: u64) {
        self.script_bytes.note_peak(hash, bytes);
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
