//! Collects the results of a geo search, and turns them into a sorted set or a reply.

use super::sphere::Point;
use super::{put_distance, put_point};
use crate::value::sorted_set::Accumulator;
use crate::value::{EncodingLimits, SortedSet};
use alloc::vec::Vec;
use core::ops::Range;
use kevy_proto::resp::Encoder;

/// The `WITHDIST`, `WITHHASH` and `WITHCOORD` options.
#[derive(Clone, Copy, Default)]
pub(super) struct Shown {
    pub(super) distance: bool,
    pub(super) hash: bool,
    pub(super) coordinates: bool,
}

/// A place that was found.
pub(super) struct Found<'a> {
    pub(super) member: &'a [u8],
    pub(super) score: f64,
    pub(super) point: Point,
    /// Metres from the center.
    pub(super) distance_m: f64,
}

/// Collects the members in the score `ranges` that `distance_within` accepts, in score order. Stops
/// at `enough` results, unless that is 0.
pub(super) fn places_in(
    set: &SortedSet,
    ranges: Vec<Range<f64>>,
    distance_within: impl Fn(Point) -> Option<f64>,
    enough: usize,
) -> Vec<Found<'_>> {
    let mut found = Vec::new();
    let from = |rank| set.range(rank..set.len(), false).peekable();
    let first = ranges.first().map_or(0.0, |scores| scores.start);
    let mut places = from(set.position_by_score(|score| score < first));
    for scores in ranges {
        // The ranges ascend, so the set is searched only if places lie between two of them.
        if places
            .peek()
            .is_some_and(|(_, score)| *score < scores.start)
        {
            places = from(set.position_by_score(|score| score < scores.start));
        }
        while let Some((member, score)) = places.next_if(|(_, score)| *score < scores.end) {
            let point = Point::of_score(score);
            let Some(distance_m) = distance_within(point) else {
                continue;
            };
            found.push(Found {
                member,
                score,
                point,
                distance_m,
            });
            if found.len() == enough {
                return found;
            }
        }
    }
    found
}

/// The search results as a sorted set. With `unit_metres` (`STOREDIST`), the scores are distances in that unit instead of geohashes.
pub(super) fn set_of(
    found: &[Found<'_>],
    unit_metres: Option<f64>,
    limits: &EncodingLimits,
) -> SortedSet {
    let mut result = Accumulator::new(limits);
    for place in found {
        let score = unit_metres.map_or(place.score, |metres| place.distance_m / metres);
        result.add(place.member, score, |_, new| new);
    }
    result.into_set()
}

pub(super) fn reply_found(
    reply: &mut Encoder<'_>,
    found: &[Found<'_>],
    shown: Shown,
    unit_metres: f64,
) {
    let options = [shown.distance, shown.hash, shown.coordinates];
    let extras = options.into_iter().filter(|&shown| shown).count();
    reply.array(found.len());
    for place in found {
        if extras > 0 {
            reply.array(1 + extras);
        }
        reply.bulk(place.member);
        if shown.distance {
            put_distance(reply, place.distance_m / unit_metres);
        }
        if shown.hash {
            reply.integer(place.score as i64);
        }
        if shown.coordinates {
            put_point(reply, place.point);
        }
    }
}
