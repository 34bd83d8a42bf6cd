//! Distances and areas on the sphere that Redis takes for the earth.

use super::cell::{Cell, Interval, LATITUDES, LONGITUDES, MAX_STEP, interleave};
use alloc::vec::Vec;
use core::f64::consts::{FRAC_PI_2, PI};

/// The earth's radius, metres.
const EARTH_RADIUS: f64 = 6_372_797.560_856;
/// The base-32 alphabet of standard geohash strings.
const ALPHABET: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
/// The length of the strings that `GEOHASH` returns.
const GEOHASH_LENGTH: u32 = 11;

/// A place, in degrees.
#[derive(Clone, Copy, Debug)]
pub(super) struct Point {
    pub(super) longitude: f64,
    pub(super) latitude: f64,
}

impl Point {
    /// Decodes a geohash score to the coordinates of the middle of its grid cell.
    pub(super) fn of_score(score: f64) -> Self {
        Cell::of_score(score).middle()
    }

    /// Whether the coordinates are within the range that `GEOADD` accepts.
    pub(super) fn is_indexable(self) -> bool {
        LONGITUDES.contains(self.longitude) && LATITUDES.contains(self.latitude)
    }

    /// The great-circle distance in metres, by the haversine formula.
    pub(super) fn distance(self, other: Self) -> f64 {
        let (from, to) = (radians(self.longitude), radians(other.longitude));
        let v = libm::sin((to - from) / 2.0);
        if v == 0.0 {
            return meridian_distance(self.latitude, other.latitude);
        }
        let (from, to) = (radians(self.latitude), radians(other.latitude));
        let u = libm::sin((to - from) / 2.0);
        let a = u * u + libm::cos(from) * libm::cos(to) * v * v;
        2.0 * EARTH_RADIUS * libm::asin(libm::sqrt(a.min(1.0)))
    }

    /// The standard 11-character geohash, which covers latitudes from pole to pole. The last
    /// character is always `0`.
    pub(super) fn standard_geohash(self) -> Vec<u8> {
        const ALL_LATITUDES: Interval = Interval {
            min: -90.0,
            max: 90.0,
        };
        let x = LONGITUDES.part_of(self.longitude);
        let y = ALL_LATITUDES.part_of(self.latitude);
        let bits = interleave(x, y);
        let character = |at: u32| {
            let index = (2 * MAX_STEP)
                .checked_sub(5 * (at + 1))
                .map_or(0, |shift| bits >> shift & 31);
            ALPHABET[index as usize]
        };
        (0..GEOHASH_LENGTH).map(character).collect()
    }
}

/// The distance between two latitudes along a meridian, in metres.
fn meridian_distance(from: f64, to: f64) -> f64 {
    EARTH_RADIUS * (radians(to) - radians(from)).abs()
}

pub(super) fn radians(degrees: f64) -> f64 {
    degrees * (PI / 180.0)
}

pub(super) fn degrees(radians: f64) -> f64 {
    radians / (PI / 180.0)
}

/// The area that is searched.
#[derive(Clone, Copy, Debug)]
pub(super) struct Region {
    pub(super) center: Point,
    pub(super) shape: Shape,
    /// The size of the shape's unit, in metres.
    pub(super) unit_metres: f64,
}

/// The shape of a search area.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

impl Region {
    /// How far `point` is from the center, metres; `None` if it is outside.
    pub(super) fn distance_within(&self, point: Point) -> Option<f64> {
        match self.shape {
            Shape::Circle { radius } => {
                let radius = radius * self.unit_metres;
                // The latitude alone rules many places out, and needs no trigonometry. The added metre covers all rounding.
                if meridian_distance(point.latitude, self.center.latitude) > radius + 1.0 {
                    return None;
                }
                let distance = self.center.distance(point);
                (distance <= radius).then_some(distance)
            }
            Shape::Box { width, height } => {
                let (width, height) = (width * self.unit_metres, height * self.unit_metres);
                let same_latitude = Point {
                    latitude: point.latitude,
                    ..self.center
                };
                let is_within = meridian_distance(point.latitude, self.center.latitude)
                    <= height / 2.0
                    && point.distance(same_latitude) <= width / 2.0;
                is_within.then(|| self.center.distance(point))
            }
        }
    }

    /// How many degrees the search area extends north and south of its center.
    pub(super) fn latitude_reach(&self) -> f64 {
        degrees(match self.shape {
            Shape::Circle { radius } => self.angle(radius),
            Shape::Box { height, .. } => self.angle(height / 2.0),
        })
    }

    /// How many degrees the search area extends east and west of its center, at most 180.
    pub(super) fn longitude_reach(&self) -> f64 {
        let latitude = self.center.latitude.abs();
        let reach = match self.shape {
            Shape::Circle { radius } => angle_at_pole(self.angle(radius), latitude),
            // A box is measured between points of one latitude, so it spans the most degrees nearest to a pole. The meridian
            // halfway between two such points meets their arc at a right angle.
            Shape::Box { width, .. } => {
                let highest = (latitude + self.latitude_reach()).min(LATITUDES.max);
                angle_at_pole(self.angle(width / 4.0), highest).map(|half| 2.0 * half)
            }
        };
        reach.map_or(180.0, degrees)
    }

    /// Converts a length in the search's unit, such as km, to an angle at the earth's center, in radians.
    fn angle(&self, length: f64) -> f64 {
        length * self.unit_metres / EARTH_RADIUS
    }
}

/// The longitude difference between a point at `latitude` and the meridian at angular distance
/// `arc` from it, by the law of sines. Returns `None` if a pole is within `arc`, since then every
/// meridian is.
fn angle_at_pole(arc: f64, latitude: f64) -> Option<f64> {
    let sine = libm::sin(arc.min(FRAC_PI_2)) / libm::cos(radians(latitude));
    // Give up when the sine is close to 1, where `asin` would magnify rounding errors.
    (sine < 0.999_999).then(|| libm::asin(sine))
}
