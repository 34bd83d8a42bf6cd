//! Points and circles on the earth.
//!
//! A point's *key* orders it by band of latitude and then by longitude, so a circle covers one or two ranges
//! of keys in each band. Both coordinates take 32 bits, which resolves a centimetre.

use crate::Result;
use crate::words::{float, named};
use kevy_proto::resp::ErrorReply;
use std::ops::RangeInclusive;

/// The radius that Redis's geo commands use.
const EARTH_METRES: f64 = 6_372_797.560_856;
/// The low bits of a latitude. The high bits number its band, which is a strip around the earth about 5 km wide.
const FINE_BITS: u32 = 20;
const FINE_MASK: u64 = (1 << FINE_BITS) - 1;
const UNITS: &[(&str, f64)] = &[("m", 1.0), ("km", 1000.0), ("mi", 1609.34), ("ft", 0.3048)];

#[derive(Clone, Copy, Debug)]
pub(crate) struct Point {
    longitude: f64,
    latitude: f64,
}

impl Point {
    pub(crate) fn new(longitude: f64, latitude: f64) -> Option<Self> {
        (longitude.abs() <= 180.0 && latitude.abs() <= 90.0).then_some(Self {
            longitude,
            latitude,
        })
    }

    /// Parses a longitude and a latitude with a comma or a space between them.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let mut numbers = text
            .split(|byte| b", ".contains(byte))
            .filter(|part| !part.is_empty())
            .map(float);
        Self::new(numbers.next()??, numbers.next()??).filter(|_| numbers.next().is_none())
    }

    pub(crate) fn key(self) -> u64 {
        let latitude = quantize(self.latitude, 90.0);
        first_key(latitude >> FINE_BITS, self.longitude) | (latitude & FINE_MASK)
    }

    fn from_key(key: u64) -> Self {
        let degrees = |steps: u64, limit: f64| {
            (f64::from(steps as u32) / f64::from(u32::MAX) * 2.0 - 1.0) * limit
        };
        Self {
            longitude: degrees(key >> FINE_BITS, 180.0),
            latitude: degrees(((key >> 32) & !FINE_MASK) | (key & FINE_MASK), 90.0),
        }
    }

    /// The great-circle distance, by the haversine formula.
    pub(crate) fn metres_to(self, other: Self) -> f64 {
        let haversine = |degrees: f64| (degrees.to_radians() / 2.0).sin().powi(2);
        let cosines = self.latitude.to_radians().cos() * other.latitude.to_radians().cos();
        let sum = haversine(self.latitude - other.latitude)
            + cosines * haversine(self.longitude - other.longitude);
        2.0 * EARTH_METRES * sum.sqrt().min(1.0).asin()
    }
}

/// Maps `-limit..=limit` to 32 bits. Values outside saturate.
fn quantize(degrees: f64, limit: f64) -> u64 {
    u64::from((f64::midpoint(degrees / limit, 1.0) * f64::from(u32::MAX)).round() as u32)
}

fn first_key(band: u64, longitude: f64) -> u64 {
    ((band << 32) | quantize(longitude, 180.0)) << FINE_BITS
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Circle {
    centre: Point,
    metres: f64,
}

impl Circle {
    pub(crate) fn parse([longitude, latitude, radius, unit]: [&[u8]; 4]) -> Result<Self> {
        let centre = float(longitude)
            .zip(float(latitude))
            .and_then(|(x, y)| Point::new(x, y));
        let radius = float(radius).filter(|radius| *radius > 0.0);
        let unit = named(UNITS, unit).ok_or(ErrorReply::text("Invalid GeoFilter unit"))?;
        Ok(Self {
            centre: centre.ok_or(ErrorReply::text("Invalid GeoFilter lat/lon"))?,
            metres: unit * radius.ok_or(ErrorReply::text("Invalid GeoFilter radius"))?,
        })
    }

    pub(crate) fn contains(&self, key: u64) -> bool {
        self.centre.metres_to(Point::from_key(key)) <= self.metres
    }

    /// The ranges of [`Point::key`] that cover the circle's bounding box.
    pub(crate) fn ranges(&self) -> Vec<RangeInclusive<u64>> {
        let Point {
            longitude,
            latitude,
        } = self.centre;
        let angle = self.metres / EARTH_METRES;
        let height = angle.to_degrees();
        let [south, north] =
            [latitude - height, latitude + height].map(|edge| quantize(edge, 90.0) >> FINE_BITS);
        if latitude.abs() + height >= 90.0 {
            // A circle around a pole covers all longitudes.
            return vec![first_key(south, -180.0)..=first_key(north, 180.0) | FINE_MASK];
        }
        let width = (angle.sin() / latitude.to_radians().cos())
            .min(1.0)
            .asin()
            .to_degrees();
        let mut ranges = Vec::new();
        // Shifting the circle by a full turn each way covers any part of it that lies across the 180th meridian.
        for centre in [longitude - 360.0, longitude, longitude + 360.0] {
            if centre.abs() - width <= 180.0 {
                let range = |band| {
                    first_key(band, centre - width)..=first_key(band, centre + width) | FINE_MASK
                };
                ranges.extend((south..=north).map(range));
            }
        }
        ranges
    }
}

impl std::fmt::Display for Circle {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            out,
            "{:.6},{:.6} --> {:.6} m",
            self.centre.longitude, self.centre.latitude, self.metres
        )
    }
}
