//! Enlarges the layers that would miss their error rate with Redis's size.
//!
//! Double hashing gives a layer of `m` bits only about `m²` bit patterns, and some of them have few distinct bits. That adds false
//! positives in proportion to `1/m`, which matters in small layers. Redis reads each layer's size from a dump, so it can load a padded one.
//!
//! The log names no sizes, so these formulas are part of its format.

use super::filter::MOST_BYTES;
use super::layer::{Layer, Shape};

/// A filter with a lower error rate is padded as for this one. A hundredth of the rate needs ten times the bits.
const LOWEST_RATE: f64 = 1e-9;
/// The share of its rate by which a filter's estimate may exceed it. Without this, rounding would pad large filters too.
const TOLERANCE: f64 = 0.01;

/// Returns `shape`, with more bits if the filter needs them to keep its requested rate. `older` are the filter's full layers.
pub(super) fn pad(shape: Shape, older: &[Layer], is_scaling: bool) -> Shape {
    let first_rate = older.first().map_or(shape, Layer::shape).error_rate;
    let requested = (first_rate * if is_scaling { 2.0 } else { 1.0 }).max(LOWEST_RATE);
    let spent: f64 = older.iter().map(|layer| estimate(layer.shape())).sum();
    let left = requested * (1.0 + TOLERANCE) - spent;
    // A filter from Redis may have exceeded its rate already, and no later layer can mend that.
    if left < -requested * TOLERANCE {
        return shape;
    }
    let left = left.max(requested * TOLERANCE / 10.0);
    // A padded layer takes a small share of what is left, so that the larger layers after it need no padding.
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
    // A prime number of bytes has the fewest patterns that repeat a bit.
    while (2..=bytes.isqrt()).any(|divisor| bytes.is_multiple_of(divisor)) {
        bytes += 2;
    }
    with_bytes(bytes)
}

/// Estimates the error rate of a full layer from above. The factors are fitted to simulated layers of 1 to 400 items.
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
