//! One Bloom filter of fixed size. Redis's documentation calls it a sub-filter.

use super::bits::Bits;
use crate::murmur::{MULTIPLIER, murmur64a};
use core::f64::consts::LN_2;

/// The square of ln 2. Rounded to 15 digits, it reproduces the sizes of Redis's filters.
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;
/// The maximum number of hash functions: as many as the smallest positive error rate, 2^-1074, needs.
pub(super) const MOST_HASHES: u32 = 1075;

/// The dimensions of a layer, which never change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shape {
    /// How many items the layer holds at its error rate.
    pub(super) capacity: u64,
    pub(super) error_rate: f64,
    pub(super) bits_per_item: f64,
    /// How many bits each item sets.
    pub(super) hashes: u32,
    pub(super) bits: u64,
}

impl Shape {
    /// The optimal dimensions, in whole 64-bit words. They saturate instead of overflowing.
    pub(super) fn new(capacity: u64, error_rate: f64) -> Self {
        let bits_per_item = negative_ln(error_rate) / LN_2_SQUARED;
        let bits = (capacity as f64 * bits_per_item) as u64;
        Self {
            capacity,
            error_rate,
            bits_per_item,
            hashes: libm::ceil(bits_per_item * LN_2) as u32,
            bits: bits.clamp(1, 1 << 63).next_multiple_of(64),
        }
    }

    pub(super) fn bytes(self) -> u64 {
        self.bits / 8
    }

    /// Whether the layer has more bits than Redis would give it. Redis's sizes are whole 64-bit words, and padded ones never are.
    pub(super) fn is_padded(self) -> bool {
        !self.bits.is_multiple_of(64)
    }

    /// Whether these dimensions are safe to use. They may come from an untrusted RDB file or `BF.LOADCHUNK`.
    pub(super) fn is_valid(self) -> bool {
        self.capacity > 0
            && is_error_rate(self.error_rate)
            && self.bits_per_item.is_finite()
            && (1..=MOST_HASHES).contains(&self.hashes)
            && self.bits > 0
            && self.bits.is_multiple_of(8)
    }

    /// The bit positions that an item sets, by double hashing (Kirsch and Mitzenmacher, 2006).
    fn bits_of(self, hash: ItemHash) -> impl Iterator<Item = u64> {
        (0..u64::from(self.hashes))
            .map(move |index| hash.first.wrapping_add(index.wrapping_mul(hash.step)) % self.bits)
    }
}

/// `-ln(rate)` for a rate below 1, computed with 64 fractional bits. Dumps contain the result, and
/// `libm::log` differs from Redis's in the last bit for rates as common as 0.01.
fn negative_ln(rate: f64) -> f64 {
    const ONE: u128 = 1 << 64;
    const FIXED_LN_2: u128 = 0xb172_17f7_d1cf_79ac;
    debug_assert!(is_error_rate(rate));
    let (fraction, exponent) = libm::frexp(rate);
    let fraction = (fraction * ONE as f64) as u128;
    // With s = (1 - f) / (1 + f), -ln(f) is 2 (s + s^3 / 3 + s^5 / 5 + ...). Here s is at most 1/3.
    let ratio = (ONE - fraction) * ONE / (ONE + fraction);
    let powers = core::iter::successors(Some(ratio), |power| {
        Some(power * (ratio * ratio / ONE) / ONE)
    });
    let terms = powers.take_while(|power| *power > 0).zip((1..).step_by(2));
    let series: u128 = terms
        .map(|(power, divisor): (u128, u128)| power / divisor)
        .sum();
    (2 * series + u128::from(exponent.unsigned_abs()) * FIXED_LN_2) as f64 / ONE as f64
}

pub(super) fn is_error_rate(rate: f64) -> bool {
    rate > 0.0 && rate < 1.0
}

/// The two hashes from which every layer derives an item's bits.
#[derive(Clone, Copy, Debug)]
pub(super) struct ItemHash {
    first: u64,
    step: u64,
}

impl ItemHash {
    pub(super) fn of(item: &[u8]) -> Self {
        let first = murmur64a(item, MULTIPLIER);
        Self {
            first,
            step: murmur64a(item, first),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Layer {
    shape: Shape,
    items: u64,
    bits: Bits,
}

impl Layer {
    /// Creates a sub-filter whose bits are all zero. `items` is 0 for a new one, or the saved item count if the caller
    /// will load the bits from a dump.
    pub(super) fn new(shape: Shape, items: u64) -> Self {
        debug_assert!(shape.is_valid());
        Self {
            shape,
            items,
            bits: Bits::new(shape.bytes() as usize),
        }
    }

    pub(super) fn shape(&self) -> Shape {
        self.shape
    }

    pub(super) fn items(&self) -> u64 {
        self.items
    }

    pub(super) fn bits(&self) -> &Bits {
        &self.bits
    }

    pub(super) fn bits_mut(&mut self) -> &mut Bits {
        &mut self.bits
    }

    pub(super) fn is_full(&self) -> bool {
        self.items >= self.shape.capacity
    }

    pub(super) fn contains(&self, hash: ItemHash) -> bool {
        self.shape.bits_of(hash).all(|bit| self.bits.get(bit))
    }

    pub(super) fn add(&mut self, hash: ItemHash) {
        debug_assert!(!self.is_full());
        // Prefetch the memory of all bits before setting any, so that the cache misses overlap. `set` performs an
        // atomic operation (`Arc::make_mut`), which would make the CPU wait for each miss in turn.
        self.shape
            .bits_of(hash)
            .for_each(|bit| self.bits.prefetch(bit));
        self.shape.bits_of(hash).for_each(|bit| self.bits.set(bit));
        self.items += 1;
    }
}
