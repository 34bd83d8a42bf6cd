//! Computes the ranges of geohash scores that a geo search must scan.
//!
//! A region lies within a rectangle of the grid, or two if it crosses the date line. An aligned square of 2^n by 2^n cells has
//! consecutive scores, so the rectangle is tiled with the smallest such squares of which a few suffice.

use super::cell::{LATITUDES, LONGITUDES, MAX_STEP, interleave};
use super::sphere::{Point, Region};
use alloc::vec::Vec;
use core::ops::{Range, RangeInclusive};

/// The most grid squares used to cover a search area's bounding box. More squares fit it more closely, but each costs two searches of the
/// sorted set.
const MAX_SQUARES: u64 = 12;
/// The margin added on every side of a search area to absorb rounding errors, in degrees: about a metre.
const MARGIN: f64 = 1e-5;

/// Ascending, disjoint ranges that include the score of every place in `region`.
pub(super) fn score_ranges(region: &Region) -> Vec<Range<f64>> {
    ranges_around(
        region.center,
        region.longitude_reach(),
        region.latitude_reach(),
    )
}

/// The score ranges that cover all points within `width` degrees of longitude and `height` degrees
/// of latitude of `center`.
pub(super) fn ranges_around(center: Point, width: f64, height: f64) -> Vec<Range<f64>> {
    let (width, height) = ((width + MARGIN).min(180.0), height + MARGIN);
    let mut squares = Vec::with_capacity(MAX_SQUARES as usize);
    for turn in [-360.0, 0.0, 360.0] {
        if let Some(columns) = LONGITUDES.parts_around(center.longitude + turn, width)
            && let Some(rows) = LATITUDES.parts_around(center.latitude, height)
        {
            tile(&columns, &rows, &mut squares);
        }
    }
    squares.sort_unstable_by_key(|square| square.start);
    squares.dedup_by(|next, merged| {
        let touches = next.start <= merged.end;
        if touches {
            merged.end = merged.end.max(next.end);
        }
        touches
    });
    let scores = |range: Range<u64>| range.start as f64..range.end as f64;
    squares.into_iter().map(scores).collect()
}

fn tile(columns: &RangeInclusive<u32>, rows: &RangeInclusive<u32>, squares: &mut Vec<Range<u64>>) {
    let coarse =
        |parts: &RangeInclusive<u32>, level: u32| parts.start() >> level..=parts.end() >> level;
    let count = |level| coarse(columns, level).count() as u64 * coarse(rows, level).count() as u64;
    // A square at `level` is 2^level cells wide. Start at 1, because above 2^53 a double cannot hold the score bounds of a single cell.
    let level = (1..MAX_STEP)
        .find(|level| count(*level) <= MAX_SQUARES)
        .unwrap_or(MAX_STEP);
    for column in coarse(columns, level) {
        for row in coarse(rows, level) {
            let start = interleave(column, row) << (2 * level);
            squares.push(start..start + (1 << (2 * level)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::cell::Cell;
    use super::super::sphere::Shape;
    use super::*;
    use proptest::prelude::*;

    fn coordinate(limit: f64) -> impl Strategy<Value = f64> {
        let near_edge = (-7.0..1.0).prop_map(move |exponent| limit - libm::exp10(exponent));
        let size = prop_oneof![Just(0.0), Just(limit), near_edge, 0.0..limit];
        (size, any::<bool>()).prop_map(|(size, is_negative)| if is_negative { -size } else { size })
    }

    fn point() -> impl Strategy<Value = Point> {
        (coordinate(LONGITUDES.max), coordinate(LATITUDES.max)).prop_map(|(longitude, latitude)| {
            Point {
                longitude,
                latitude,
            }
        })
    }

    fn region(center: Point, shape: Shape) -> Region {
        Region {
            center,
            shape,
            unit_metres: 1.0,
        }
    }

    proptest! {
        /// Some of the search areas are sized so that a point lies exactly on their border.
        #[test]
        fn each_point_in_a_search_area_lies_in_exactly_one_scanned_score_range(
            center in point(),
            places in prop::collection::vec(point(), 40),
        ) {
            let scores: Vec<f64> = places.iter().map(|place| Cell::of(*place).score()).collect();
            for border in scores.iter().map(|score| Point::of_score(*score)) {
                let corner = Point { latitude: border.latitude, ..center };
                let (width, height) = (2.0 * border.distance(corner), 2.0 * center.distance(corner));
                for shape in [
                    Shape::Circle { radius: center.distance(border) },
                    Shape::Circle { radius: f64::INFINITY },
                    Shape::Box { width, height },
                    Shape::Box { width, height: f64::INFINITY },
                    Shape::Box { width: f64::INFINITY, height },
                ] {
                    let region = region(center, shape);
                    prop_assert!(region.distance_within(border).is_some());
                    let ranges = score_ranges(&region);
                    for score in &scores {
                        if region.distance_within(Point::of_score(*score)).is_some() {
                            let covering = ranges.iter().filter(|range| range.contains(score));
                            prop_assert_eq!(covering.count(), 1, "{} in {:?}", score, region);
                        }
                    }
                }
            }
        }

        #[test]
        fn the_covering_cells_are_not_much_larger_than_the_search_circle(
            longitude in -170.0..170.0,
            latitude in -60.0..60.0,
            radius in 100.0..100_000.0,
        ) {
            let region = region(Point { longitude, latitude }, Shape::Circle { radius });
            let cells: f64 = score_ranges(&region).iter().map(|range| range.end - range.start).sum();
            let share = region.longitude_reach() / LONGITUDES.max * region.latitude_reach() / LATITUDES.max;
            prop_assert!(cells <= 8.0 * share * libm::exp2(52.0));
        }
    }
}
