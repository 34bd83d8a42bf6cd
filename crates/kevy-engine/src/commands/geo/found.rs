//! Collects the results of a geo search, and stores them or writes them to the reply.

use super::sphere::Point;
use super::{put_distance, put_point};
use crate::Context;
use crate::commands::sorted_set::store;
use crate::value::SortedSet;
use crate::value::sorted_set::Accumulator;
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
pub(super) struct Found {
    pub(super) member: Vec<u8>,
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
) -> Vec<Found> {
    let mut found = Vec::new();
    for scores in ranges {
        let start = set.position_by_score(|score| score < scores.start);
        let end = set.position_by_score(|score| score < scores.end);
        for (member, score) in set.range(start..end, false) {
            let point = Point::of_score(score);
            let Some(distance_m) = distance_within(point) else {
                continue;
            };
            found.push(Found {
                member: member.to_vec(),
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

/// Stores the search results at `key`. With `unit_metres` (`STOREDIST`), the scores are distances
/// in that unit instead of geohashes.
pub(super) fn store_found(
    cx: &mut Context<'_>,
    (key, event): (&[u8], &'static str),
    found: &[Found],
    unit_metres: Option<f64>,
) {
    let limits = cx.keyspace.encoding_limits();
    let mut result = Accumulator::new(&limits);
    for place in found {
        let score = unit_metres.map_or(place.score, |metres| place.distance_m / metres);
        result.add(&place.member, score, |_, new| new);
    }
    // Log the result instead of the command, because a replay with another version of the math
    // library could find different members.
    let count = store(cx, key, result.into_set(), event, None);
    cx.reply.length(count);
}

pub(super) fn reply_found(
    reply: &mut Encoder<'_>,
    found: &[Found],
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
        reply.bulk(&place.member);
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
