//! Geohash cells: rectangles of longitude and latitude, named by interleaved bits.
//!
//! The grid has 2^26 columns and rows. A cell's score interleaves its column's bits (at odd positions) with its row's (at even ones).
//! The eastern and northern edges themselves fall into one further column and row.

use super::sphere::Point;
use core::ops::RangeInclusive;

/// Bits of a column or a row.
pub(super) const MAX_STEP: u32 = 26;
const PARTS: u32 = 1 << MAX_STEP;
/// Longitudes that are indexed.
pub(super) const LONGITUDES: Interval = Interval {
    min: -180.0,
    max: 180.0,
};
/// Latitudes that are indexed: those of the square Mercator map.
pub(super) const LATITUDES: Interval = Interval {
    min: -85.051_128_78,
    max: 85.051_128_78,
};
/// The even bit positions of a score, which hold the row number.
const Y_BITS: u64 = 0x5555_5555_5555_5555;

/// Degrees from `min` to `max`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interval {
    pub(super) min: f64,
    pub(super) max: f64,
}

impl Interval {
    pub(super) fn contains(self, degrees: f64) -> bool {
        degrees >= self.min && degrees <= self.max
    }

    /// The column (for a longitude) or row (for a latitude) of the geohash grid that contains `degrees`.
    pub(super) fn part_of(self, degrees: f64) -> u32 {
        let share = (degrees - self.min) / (self.max - self.min);
        (share * f64::from(PARTS)) as u32
    }

    /// The grid columns or rows within `reach` degrees of `center`, if there are any.
    pub(super) fn parts_around(self, center: f64, reach: f64) -> Option<RangeInclusive<u32>> {
        let (from, to) = (
            (center - reach).max(self.min),
            (center + reach).min(self.max),
        );
        (from <= to).then(|| self.part_of(from)..=self.part_of(to))
    }

    /// The coordinate of the middle of grid column or row `part`, in degrees, clamped to this interval.
    fn middle(self, part: u32) -> f64 {
        let edge = |number: f64| self.min + number / f64::from(PARTS) * (self.max - self.min);
        f64::midpoint(edge(f64::from(part)), edge(f64::from(part) + 1.0)).clamp(self.min, self.max)
    }
}

/// A cell of the grid.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Cell {
    column: u32,
    row: u32,
}

impl Cell {
    pub(super) fn of(point: Point) -> Self {
        Self {
            column: LONGITUDES.part_of(point.longitude),
            row: LATITUDES.part_of(point.latitude),
        }
    }

    /// Decodes a score to its cell. A score that `GEOADD` did not produce can be off the grid.
    pub(super) fn of_score(score: f64) -> Self {
        let bits = score as i64 as u64;
        Self {
            column: compact(bits >> 1),
            row: compact(bits),
        }
    }

    pub(super) fn score(self) -> f64 {
        interleave(self.column, self.row) as f64
    }

    pub(super) fn middle(self) -> Point {
        Point {
            longitude: LONGITUDES.middle(self.column),
            latitude: LATITUDES.middle(self.row),
        }
    }
}

/// The bits of `x` at odd positions, those of `y` at even ones.
pub(super) fn interleave(x: u32, y: u32) -> u64 {
    spread(x) << 1 | spread(y)
}

/// The shifts and masks that move the bits of a `u32` to the even bit positions of a `u64`, largest shift first.
const SPREADING: [(u32, u64); 5] = [
    (16, 0x0000_ffff_0000_ffff),
    (8, 0x00ff_00ff_00ff_00ff),
    (4, 0x0f0f_0f0f_0f0f_0f0f),
    (2, 0x3333_3333_3333_3333),
    (1, Y_BITS),
];

fn spread(number: u32) -> u64 {
    let start = u64::from(number);
    let steps = SPREADING.iter();
    steps.fold(start, |bits, (shift, mask)| (bits | bits << shift) & mask)
}

/// Packs the even bits of a number into consecutive bits.
fn compact(bits: u64) -> u32 {
    let mut bits = bits & Y_BITS;
    for (at, (shift, _)) in SPREADING.iter().enumerate().rev() {
        let mask = at.checked_sub(1).map_or(0xffff_ffff, |at| SPREADING[at].1);
        bits = (bits | bits >> shift) & mask;
    }
    bits as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn bit_interleaving_round_trips(x: u32, y: u32) {
            let bits = interleave(x, y);
            prop_assert_eq!((compact(bits >> 1), compact(bits)), (x, y));
        }

        #[test]
        fn a_geohash_score_decodes_to_within_half_a_metre_of_the_original_point(longitude in -180.0..180.0, latitude in -85.05..85.05) {
            let point = Point { longitude, latitude };
            prop_assert!(Point::of_score(Cell::of(point).score()).distance(point) < 0.5);
        }
    }
}
