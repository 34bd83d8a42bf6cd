//! The counters of `allkeys-tinylfu` (decision 0026).
//!
//! Each access raises a key's count, by one for a key of average size, and the count halves every
//! half-life. A key's clock stores the *age* at which its count will be 1, so decay needs no pass
//! over the keys. The age is a logical clock: it advances with evictions, and faster when newly
//! added keys are used again.

use super::Keyspace;
use super::access::{CLOCK_MASK, FIRST_COUNT};
use alloc::vec;
use alloc::vec::Vec;

/// Access counts decay on a logical clock (the age), and halve each time it advances by this much. Counts are stored as
/// `log2(count) * HALF_LIFE`, so decay is a subtraction.
const HALF_LIFE: i32 = 1 << HALF_LIFE_BITS;
const HALF_LIFE_BITS: u32 = 10;
/// The highest access count of a key, as `log2(count) * HALF_LIFE`: 2^2.5, or about 6. The cap is low so that formerly
/// popular keys can be evicted soon.
const MOST_WEIGHT: i32 = 5 * HALF_LIFE / 2;
/// The least and the most that one access adds to a key's count, as `log2(amount) * HALF_LIFE`: 1/16 for the largest
/// keys, and about 3 for the smallest. The lower bound lets even a huge key reach the highest count.
const STEP_WEIGHTS: (i32, i32) = (-4 * HALF_LIFE, 3 * HALF_LIFE / 2);
/// A tolerance for decoding access counts. They are stored relative to a logical clock, and a key may have been updated
/// on a shard whose copy of that clock is ahead by up to this much.
const AHEAD: i32 = 4 * HALF_LIFE;
/// Access counts halve after this many ticks of logical time per cached key. Each eviction adds one tick.
const TICKS_PER_KEY: u64 = 16;
/// The ticks of logical time that a new key's second access adds. If such accesses are frequent, recency predicts better than frequency,
/// and the faster decay makes the policy behave like LRU.
const TICKS_PER_REUSE: u64 = 160;
/// If more than this fraction of new keys get a second access, each such access decays the counts proportionally faster, by a factor of
/// up to `MOST_REUSE_FACTOR`.
const USUAL_REUSE_RATE: f64 = 1.0 / 6.0;
const MOST_REUSE_FACTOR: f64 = 3.0;
/// The flag in a key's eviction data (its clock) that says that the key was accessed at least twice.
const REUSED: u32 = 1;
/// An evicted key's encoded access count is shifted right by this many bits to fit the one-byte `Slot::stamp`. That
/// leaves a resolution of an eighth of a half-life.
const STAMP_SHIFT: u32 = HALF_LIFE_BITS - 3;
/// A key that is re-added after eviction starts afresh if the logarithm of its remembered count has decayed below this.
const FORGOTTEN_WEIGHT: i32 = -6 * HALF_LIFE;
/// The amount by which the counter in a snapshot falls in one half-life.
const STEPS_PER_HALF_LIFE: i32 = 4;

/// The state of `allkeys-tinylfu` in one keyspace, apart from the counts stored with each key.
#[derive(Clone, Debug, Default)]
pub(super) struct TinyLfu {
    age: u32,
    /// The logical time from evictions and second accesses that `take_ageing` has not yet reported.
    ticks: u64,
    /// Each eviction increments this, and each second access to a new key decrements it. Such accesses speed up the
    /// decay of access counts only while this is positive, so nothing decays before the cache is full and evicts.
    displaced: usize,
    /// A decaying count of second accesses to new keys, over about the time that it takes to evict
    /// half of the cache.
    recent_reuses: f64,
    /// The number of evictions that `recent_reuses` covers.
    window: f64,
    /// The logarithm of the mean entry size, or `None` while the keyspace is empty. An access to a larger key than this
    /// counts for less.
    usual_size: Option<i32>,
    /// The access counts of recently evicted keys, by hash. There is at most one slot per cached
    /// key.
    history: Vec<[Slot; 2]>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    /// A few bits of the key's hash, or 0 for an empty slot.
    fingerprint: u8,
    stamp: u8,
}

impl Slot {
    fn weight(self, age: u32) -> i32 {
        let ahead = self.stamp.wrapping_sub((age >> STAMP_SHIFT) as u8) as i8;
        let weight = i32::from(ahead) << STAMP_SHIFT;
        if self.fingerprint == 0 || weight > MOST_WEIGHT + HALF_LIFE {
            i32::MIN
        } else {
            weight
        }
    }
}

impl TinyLfu {
    pub(super) fn age(&self) -> u32 {
        self.age
    }

    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        size_of_val(&self.history[..])
    }

    /// The initial encoded access count of a new key. A recently evicted key resumes from its remembered count.
    pub(super) fn fresh(&mut self, hash: u64, bytes: usize) -> u32 {
        let (age, wanted) = (self.age, fingerprint(hash));
        let step = self.step(bytes);
        let mut slots = self.bucket(hash).into_iter().flatten();
        let slot = slots.find(|slot| slot.fingerprint == wanted);
        match slot.map(|slot| core::mem::take(slot).weight(age)) {
            Some(weight @ FORGOTTEN_WEIGHT..) => clock_of(increased(weight, step), age) | REUSED,
            Some(_) | None => clock_of(step, age),
        }
    }

    pub(super) fn touched(&mut self, clock: u32, bytes: usize) -> u32 {
        if clock & REUSED == 0 && self.displaced > 0 {
            self.displaced -= 1;
            self.recent_reuses += 1.0;
            let factor = self.recent_reuses / (self.window * USUAL_REUSE_RATE);
            self.ticks += (TICKS_PER_REUSE as f64 * factor.clamp(1.0, MOST_REUSE_FACTOR)) as u64;
        }
        let weight = increased(weight(clock, self.age), self.step(bytes));
        clock_of(weight, self.age) | REUSED
    }

    /// The logarithm of the amount that one access adds to a key's count. A large key displaces
    /// many small ones, so the amount is its relative size to the power of -3/4.
    fn step(&self, bytes: usize) -> i32 {
        let smaller = self.usual_size.map_or(0, |usual| usual - logarithm(bytes));
        (smaller * 3 / 4).clamp(STEP_WEIGHTS.0, STEP_WEIGHTS.1)
    }

    /// Sizes the history of evicted keys for a cache of `keys` keys. Call this before evicting.
    /// Resizing clears the history.
    pub(super) fn fit_history(&mut self, keys: usize) {
        self.window = (keys / 2).max(1) as f64;
        if !(keys / 4..=keys / 2).contains(&self.history.len()) {
            self.history = vec![[Slot::default(); 2]; keys / 2 - keys / 16];
        }
    }

    /// Records an evicted key's count in the history, replacing the lowest count in its bucket.
    pub(super) fn remember(&mut self, hash: u64, clock: u32) {
        self.ticks += 1;
        self.recent_reuses -= self.recent_reuses / self.window.max(1.0);
        self.displaced = (self.displaced + 1).min(2 * self.history.len());
        let (age, weight) = (self.age, weight(clock, self.age));
        let slots = self.bucket(hash).into_iter().flatten();
        if let Some(slot) = slots.min_by_key(|slot| slot.weight(age))
            && weight >= FORGOTTEN_WEIGHT
        {
            *slot = Slot {
                fingerprint: fingerprint(hash),
                stamp: (clock >> STAMP_SHIFT) as u8,
            };
        }
    }

    pub(super) fn forget(&mut self) {
        (self.history, self.displaced, self.recent_reuses) = (Vec::new(), 0, 0.0);
    }

    fn bucket(&mut self, hash: u64) -> Option<&mut [Slot; 2]> {
        let at = (u64::from(hash as u32) * self.history.len() as u64) >> 32;
        self.history.get_mut(at as usize)
    }
}

impl Keyspace {
    /// Returns the decay of access counts that this shard's evictions and accesses have caused since the last call. The
    /// caller adds it to the logical clock that all shards share (see `set_age`). `keys` is the number of keys on all
    /// shards. Also refreshes the mean key size.
    pub fn take_ageing(&mut self, keys: u64) -> u32 {
        let usual_bytes = self.used_bytes().checked_div(self.len());
        let Some(tiny) = &mut self.tracker.tiny else {
            return 0;
        };
        tiny.usual_size = usual_bytes.map(logarithm);
        let (per_half_life, unit) = (keys.max(1) * TICKS_PER_KEY, HALF_LIFE as u64);
        let units = tiny.ticks * unit / per_half_life;
        tiny.ticks -= (units * per_half_life).div_ceil(unit);
        units.min(AHEAD as u64) as u32
    }

    /// Sets the logical clock that decays access counts. `age` is the sum of all results of
    /// `take_ageing` on all shards.
    pub fn set_age(&mut self, age: u32) {
        if let Some(tiny) = &mut self.tracker.tiny {
            tiny.age = age & !REUSED;
        }
    }
}

/// Decodes a key's eviction data (`clock`) at the logical time `age`, as `log2(count) * HALF_LIFE`. Data left by another eviction policy
/// usually decodes to a very low value.
#[inline]
pub(super) fn weight(clock: u32, age: u32) -> i32 {
    let behind = age.wrapping_add(AHEAD as u32 + MOST_WEIGHT as u32);
    let behind = behind.wrapping_sub(clock & !REUSED) & CLOCK_MASK;
    (AHEAD + MOST_WEIGHT - behind as i32).min(MOST_WEIGHT)
}

/// Converts a key's access count to the scale of Redis's LFU counter, as snapshots and RDB files keep it.
pub(super) fn frequency(clock: u32, age: u32) -> u8 {
    let steps = weight(clock, age) * STEPS_PER_HALF_LIFE / HALF_LIFE;
    (i32::from(FIRST_COUNT) + steps).max(0) as u8
}

pub(super) fn restored(frequency: u8, age: u32) -> u32 {
    let steps = i32::from(frequency) - i32::from(FIRST_COUNT);
    let weight = (steps * HALF_LIFE / STEPS_PER_HALF_LIFE).min(MOST_WEIGHT);
    clock_of(weight, age) | u32::from(steps > 0)
}

fn clock_of(weight: i32, age: u32) -> u32 {
    age.wrapping_add_signed(weight) & CLOCK_MASK & !REUSED
}

/// Adds two counts that are given as logarithms, and returns the logarithm of the sum. Interpolates
/// linearly between powers of two.
fn increased(weight: i32, step: i32) -> i32 {
    let ratio = weight - step;
    let (whole, mantissa) = (
        ratio >> HALF_LIFE_BITS,
        HALF_LIFE + (ratio & (HALF_LIFE - 1)),
    );
    let steps = match whole {
        0.. => mantissa << whole,
        _ => mantissa >> (-whole).min(31),
    } + HALF_LIFE;
    (step + logarithm(steps as usize) - logarithm(HALF_LIFE as usize)).min(MOST_WEIGHT)
}

/// The approximate base-2 logarithm, as a fixed-point number in which `HALF_LIFE` is 1.0.
fn logarithm(number: usize) -> i32 {
    let scaled = (number.max(1) as u64) << HALF_LIFE_BITS;
    let whole = scaled.ilog2() - HALF_LIFE_BITS;
    whole as i32 * HALF_LIFE + (scaled >> whole) as i32 - HALF_LIFE
}

fn fingerprint(hash: u64) -> u8 {
    ((hash >> 32) as u8).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_access_count_is_capped_at_six_and_decays_over_time() {
        let mut tiny = TinyLfu {
            age: CLOCK_MASK - 5,
            ..TinyLfu::default()
        };
        let mut clock = tiny.fresh(1, 100);
        for expected in [5, 9, 11, 13, 14, 15, 15] {
            assert_eq!(frequency(clock, tiny.age), expected);
            assert_eq!(restored(expected, tiny.age), clock);
            clock = tiny.touched(clock, 100);
        }
        tiny.age += MOST_WEIGHT as u32;
        assert_eq!(frequency(clock, tiny.age), 5);
        tiny.age += 100 * HALF_LIFE as u32;
        assert_eq!(frequency(clock, tiny.age), 0);
        assert_eq!(frequency(tiny.touched(clock, 100), tiny.age), 5);
    }

    #[test]
    fn tiny_lfu_needs_more_accesses_to_give_a_larger_key_the_maximum_count() {
        let mut tiny = TinyLfu {
            usual_size: Some(logarithm(500)),
            ..TinyLfu::default()
        };
        for (bytes, expected) in [(1, 2..3), (500, 6..7), (8000, 40..50), (1 << 29, 80..110)] {
            let (mut clock, mut accesses) = (tiny.fresh(1, bytes), 1);
            while weight(clock, 0) < MOST_WEIGHT && accesses < 200 {
                (clock, accesses) = (tiny.touched(clock, bytes), accesses + 1);
            }
            assert!(expected.contains(&accesses), "{bytes}: {accesses}");
        }
    }

    #[test]
    fn tiny_lfu_counts_decay_faster_as_hits_on_new_keys_rise_relative_to_evictions() {
        let mut tiny = TinyLfu::default();
        tiny.fit_history(1000);
        // Returns the ticks that a reuse adds when there is one reuse per `evictions` evictions.
        let mut ticks = |evictions: u64| {
            for _ in 0..5000 / evictions {
                (0..evictions).for_each(|_| tiny.remember(1, 0));
                tiny.ticks = 0;
                tiny.touched(0, 100);
            }
            tiny.ticks
        };
        assert_eq!([10, 3, 1, 10].map(&mut ticks), [160, 320, 480, 160]);
    }

    #[test]
    fn a_key_added_again_after_eviction_keeps_its_access_count() {
        let (mut tiny, hash) = (TinyLfu::default(), 0x0123_4567_89ab_cdef);
        tiny.fit_history(1000);
        assert_eq!(tiny.memory_bytes(), 1752);
        let clock = tiny.fresh(hash, 100);
        tiny.remember(hash, clock);
        assert_eq!(frequency(tiny.fresh(hash ^ 1 << 33, 100), 0), 5);
        assert_eq!(frequency(tiny.fresh(hash, 100), 0), 9);
        assert_eq!(frequency(tiny.fresh(hash, 100), 0), 5);
    }
}
