//! Valkey's `BYPOLYGON`. Edges are straight on a map of longitudes and latitudes, and do not cross the date line.

use super::cover::ranges_around;
use super::point;
use super::sphere::{Point, degrees, radians};
use crate::number::parse_i64;
use alloc::vec::Vec;
use core::ops::Range;
use kevy_proto::resp::{Args, ErrorReply};

/// A search polygon with at least three vertices.
#[derive(Debug)]
pub(super) struct Polygon {
    vertices: Vec<Point>,
    /// Where distances are measured from: the mean of the vertices on the sphere.
    center: Point,
}

impl Polygon {
    /// Reads the number of vertices, and that many pairs of longitude and latitude.
    pub(super) fn parse(args: Args<'_>) -> Result<Self, ErrorReply> {
        let count =
            parse_i64(args.at(0)).ok_or(ErrorReply::text("ERR invalid number of vertices"))?;
        let count = usize::try_from(count).ok();
        let count = count.filter(|count| (3..=(args.len() - 1) / 2).contains(count));
        let count = count.ok_or(ErrorReply::text(
            "ERR GEOSEARCH BYPOLYGON must have at least 3 vertices",
        ))?;
        let vertices = (0..count).map(|at| point(args.at(1 + 2 * at), args.at(2 + 2 * at)));
        let vertices: Vec<Point> = vertices.collect::<Result<_, _>>()?;
        Ok(Self {
            center: mean(&vertices),
            vertices,
        })
    }

    /// The number of command arguments that describe the polygon.
    pub(super) fn arguments(&self) -> usize {
        1 + 2 * self.vertices.len()
    }

    /// The geohash score ranges that cover every point inside the polygon.
    pub(super) fn score_ranges(&self) -> Vec<Range<f64>> {
        let extent = |coordinate: fn(&Point) -> f64| {
            let all = || self.vertices.iter().map(coordinate);
            let (least, most) = (
                all().fold(f64::MAX, f64::min),
                all().fold(f64::MIN, f64::max),
            );
            (f64::midpoint(least, most), (most - least) / 2.0)
        };
        let (longitude, width) = extent(|vertex| vertex.longitude);
        let (latitude, height) = extent(|vertex| vertex.latitude);
        ranges_around(
            Point {
                longitude,
                latitude,
            },
            width,
            height,
        )
    }

    /// How far `point` is from the center, metres; `None` if it is outside, by the even-odd rule.
    pub(super) fn distance_within(&self, point: Point) -> Option<f64> {
        let passes_east = |(from, to): &(&Point, &Point)| {
            let share = (point.latitude - from.latitude) / (to.latitude - from.latitude);
            (from.latitude > point.latitude) != (to.latitude > point.latitude)
                && point.longitude < from.longitude + share * (to.longitude - from.longitude)
        };
        let edges = self
            .vertices
            .iter()
            .zip(self.vertices.iter().cycle().skip(1));
        (edges.filter(passes_east).count() % 2 == 1).then(|| self.center.distance(point))
    }
}

fn mean(points: &[Point]) -> Point {
    let (mut x, mut y, mut z) = (0.0, 0.0, 0.0);
    for point in points {
        let (longitude, latitude) = (radians(point.longitude), radians(point.latitude));
        x += libm::cos(latitude) * libm::cos(longitude);
        y += libm::cos(latitude) * libm::sin(longitude);
        z += libm::sin(latitude);
    }
    Point {
        longitude: degrees(libm::atan2(y, x)),
        latitude: degrees(libm::atan2(z, libm::hypot(x, y))),
    }
}
