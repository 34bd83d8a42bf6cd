//! Enlarges the layers that would miss their error rate with Redis's size.
//!
//! Double hashing gives a layer of `m` bits only about `m²` bit patterns, and some of them have few distinct bits. That adds false
//! positives in proportion to `1/m`, which matters in small layers. Redis reads each layer's size from a dump, so it can load a padded one.
//!
//! The log does not record layer sizes, and a replay recomputes them. So these formulas must never change.

use super::filter::MOST_BYTES;
use super::layer::{Layer, Shape};

/// The lowest error rate that a client may request, since a hundredth of the rate needs ten times the bits. A filter from a Redis may
/// have a lower one, which is treated as this.
pub(super) const LOWEST_RATE: f64 = 1e-10;
/// The fraction by which the estimated error rate may exceed the requested one. Without it, rounding would enlarge large filters too.
const TOLERANCE: f64 = 0.01;

/// Returns `shape`, with more bits if the filter needs them to keep its requested rate. `older` are the filter's full layers.
pub(super) fn pad(shape: Shape, older: &[Layer], is_scaling: bool) -> Shape {
    let first_rate = older.first().map_or(shape, Layer::shape).error_rate;
    let requested = (first_rate * if is_scaling { 2.0 } else { 1.0 }).max(LOWEST_RATE);
    let spent: f64 = older.iter().map(|layer| estimate(layer.shape())).sum();
    let left = requested * (1.0 + TOLERANCE) - spent;
    // The older sub-filters already exceed the requested error rate, which can happen in a filter loaded from Redis.
    // Enlarging the new one cannot fix that, so keep Redis's size.
    if left < -requested * TOLERANCE {
        return shape;
    }
    let left = left.max(requested * TOLERANCE / 10.0);
    // `left` is the error rate that the older sub-filters have not used up. The new one keeps Redis's size if it uses
    // at most `unpadded_share` of that. Otherwise it grows until it uses only `padded_share`, which leaves enough for
    // the bigger sub-filters after it to keep Redis's sizes.
    let (unpadded_share, padded_share) = match (is_scaling, older.len()) {
        (false, _) => (1.0, 0.75),
        (true, 0) => (0.75, 0.25),
        (true, count) => (0.5, 1.0 / (count + 4) as f64),
    };
    if estimate(shape) <= left * unpadded_share {
        return shape;
    }
    let with_bytes = |bytes| Shape {
        bits: bytes * 8,
        ..shape
    };
    let mut bytes = shape.bytes() | 1;
    while bytes <= MOST_BYTES && estimate(with_bytes(bytes)) > left * padded_share {
        bytes = (bytes + 1 + bytes / 32) | 1;
    }
    // Round the size up to a prime number of bytes, which makes it least likely that an item's hashes hit the same bit twice.
    while (2..=bytes.isqrt()).any(|divisor| bytes.is_multiple_of(divisor)) {
        bytes += 2;
    }
    with_bytes(bytes)
}

/// An upper estimate of the false positive rate of a full sub-filter. The constants are fitted to simulations of 1 to 400 items.
fn estimate(shape: Shape) -> f64 {
    let (bits, hashes) = (shape.bits as f64, f64::from(shape.hashes));
    let unset = libm::exp(-hashes * shape.capacity as f64 / bits);
    let ideal = libm::pow(1.0 - unset, hashes);
    let factor = if shape.is_padded() {
        (3.0 / (hashes * unset * unset)).min(2.5)
    } else {
        2.5
    };
    ideal + factor * (1.0 - unset) / bits
}

#[cfg(test)]
mod tests {
    use super::super::layer::ItemHash;
    use super::*;
    use kevy_proto::rng::Rng;

    /// The lowest rate cannot be observed, so these layers have its number of hashes, but fewer bits.
    #[test]
    fn the_estimate_bounds_the_false_positives_with_the_hashes_of_the_lowest_rate() {
        const LAYERS: u32 = 200;
        let mut rng = Rng::from_seed(1);
        let mut item = || ItemHash::of(&rng.next_u64().to_le_bytes());
        for (capacity, bytes) in [(1, 53), (4, 127), (20, 307)] {
            let shape = Shape {
                bits: bytes * 8,
                ..Shape::new(capacity, LOWEST_RATE / 2.0)
            };
            let mut found = 0;
            for _ in 0..LAYERS {
                let mut layer = Layer::new(shape, 0);
                (0..capacity).for_each(|_| layer.add(item()));
                found += (0..(1.0 / estimate(shape)) as u32)
                    .filter(|_| layer.contains(item()))
                    .count();
            }
            assert!(
                (1..=LAYERS as usize).contains(&found),
                "{found} with {capacity} items"
            );
        }
    }
}
