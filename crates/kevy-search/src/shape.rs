//! Points and polygons in a plane, for `GEOSHAPE FLAT` fields.

use crate::Result;
use crate::limits::MAX_SHAPE_POINTS;
use crate::meter::Meter;

type Point = [f64; 2];
type Edge = [Point; 2];

/// The relative error within which a point counts as lying on an edge, to allow for rounding.
const TOLERANCE: f64 = 1e-13;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Relation {
    Within,
    Contains,
    Intersects,
    Disjoint,
}

impl Relation {
    pub(crate) const NAMES: &[(&str, Self)] = &[
        ("WITHIN", Self::Within),
        ("CONTAINS", Self::Contains),
        ("INTERSECTS", Self::Intersects),
        ("DISJOINT", Self::Disjoint),
    ];
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Location {
    Inside,
    Boundary,
    Outside,
}

#[derive(Clone, Debug)]
pub(crate) struct Shape {
    /// The edges of the outline and of all holes. A point is one edge of length zero.
    edges: Box<[Edge]>,
    /// The corners of the bounding box.
    low: Point,
    high: Point,
}

impl Shape {
    /// Parses a `POINT` or `POLYGON` in well-known text.
    pub(crate) fn parse(text: &[u8]) -> Option<Self> {
        let (kind, body) = str::from_utf8(text)
            .ok()?
            .trim()
            .strip_suffix(')')?
            .split_once('(')?;
        if body.matches(',').count() >= MAX_SHAPE_POINTS {
            return None;
        }
        let mut edges = Vec::new();
        if kind.trim().eq_ignore_ascii_case("POINT") {
            edges.push([parse_point(body)?; 2]);
        } else if kind.trim().eq_ignore_ascii_case("POLYGON") {
            for ring in body.trim().strip_suffix(')')?.split(')') {
                let ring = if edges.is_empty() {
                    ring
                } else {
                    ring.trim().strip_prefix(',')?
                };
                let points: Vec<_> = ring
                    .trim()
                    .strip_prefix('(')?
                    .split(',')
                    .map(parse_point)
                    .collect::<Option<_>>()?;
                if points.len() < 4 || points.first() != points.last() {
                    return None;
                }
                edges.extend(points.windows(2).map(|pair| [pair[0], pair[1]]));
            }
        }
        let corner = |pick: fn(f64, f64) -> f64| {
            edges
                .iter()
                .map(|edge| edge[0])
                .reduce(|a, b| [pick(a[0], b[0]), pick(a[1], b[1])])
        };
        Some(Self {
            low: corner(f64::min)?,
            high: corner(f64::max)?,
            edges: edges.into(),
        })
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        size_of_val(&*self.edges)
    }

    pub(crate) fn relates(
        &self,
        relation: Relation,
        other: &Self,
        meter: &Meter<'_>,
    ) -> Result<bool> {
        if (0..2).any(|axis| self.high[axis] < other.low[axis] || other.high[axis] < self.low[axis])
        {
            return Ok(relation == Relation::Disjoint);
        }
        match relation {
            Relation::Within => self.is_within(other, meter),
            Relation::Contains => other.is_within(self, meter),
            Relation::Intersects | Relation::Disjoint => {
                let shared = [Location::Inside, Location::Boundary];
                let intersects = self.boundary_reaches(other, &shared, meter)?
                    || other.boundary_reaches(self, &shared, meter)?;
                Ok(intersects == (relation == Relation::Intersects))
            }
        }
    }

    fn is_within(&self, other: &Self, meter: &Meter<'_>) -> Result<bool> {
        if other.edges.len() == 1 {
            // `other` is a point, which can contain only an equal point. The caller has checked that the bounding boxes overlap.
            return Ok(self.edges.len() == 1);
        }
        // If no edge of `other` enters this shape, its whole interior lies on the same side as one inner point.
        Ok(other.locate(self.inner_point()) == Location::Inside
            && !other.boundary_reaches(self, &[Location::Inside], meter)?)
    }

    /// Whether some point of this shape's boundary has one of the `locations` relative to `other`.
    fn boundary_reaches(
        &self,
        other: &Self,
        locations: &[Location],
        meter: &Meter<'_>,
    ) -> Result<bool> {
        for &[start, end] in &self.edges {
            // The location can change only where the edge meets one of `other`, so one sample between such cuts suffices.
            let mut cuts: Vec<_> = other
                .edges
                .iter()
                .filter_map(|edge| cut([start, end], *edge))
                .chain([0.0, 1.0])
                .collect();
            cuts.sort_by(f64::total_cmp);
            for share in cuts
                .windows(2)
                .map(|pair| pair[0].midpoint(pair[1]))
                .chain([0.0])
            {
                meter.spend(other.edges.len())?;
                let sample = [0, 1].map(|axis| start[axis] + share * (end[axis] - start[axis]));
                if locations.contains(&other.locate(sample)) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    fn locate(&self, point: Point) -> Location {
        if self.edges.iter().any(|edge| is_on_edge(*edge, point)) {
            Location::Boundary
        } else if self.crossings(point[1]).filter(|x| *x > point[0]).count() % 2 == 1 {
            Location::Inside
        } else {
            Location::Outside
        }
    }

    /// Where the edges cross the horizontal line at `y`.
    fn crossings(&self, y: f64) -> impl Iterator<Item = f64> {
        let crossing = self
            .edges
            .iter()
            .filter(move |[a, b]| (a[1] > y) != (b[1] > y));
        crossing.map(move |[a, b]| a[0] + (y - a[1]) / (b[1] - a[1]) * (b[0] - a[0]))
    }

    fn inner_point(&self) -> Point {
        // Choose a horizontal line between the two lowest vertices, so that it hits no vertex. It is inside the shape between its first
        // two crossings.
        let heights = self
            .edges
            .iter()
            .map(|[start, _]| start[1])
            .filter(|y| *y > self.low[1]);
        let y = heights.fold(self.high[1], f64::min).midpoint(self.low[1]);
        let mut crossings: Vec<_> = self.crossings(y).collect();
        crossings.sort_by(f64::total_cmp);
        crossings
            .first_chunk()
            .map_or(self.low, |[enter, leave]| [enter.midpoint(*leave), y])
    }
}

fn parse_point(text: &str) -> Option<Point> {
    let (x, y) = text.trim().split_once(' ')?;
    let point: Point = [x.parse().ok()?, y.trim().parse().ok()?];
    point
        .iter()
        .all(|number| number.is_finite())
        .then_some(point)
}

/// Positive if `point` lies left of the edge's line, and proportional to its distance.
fn side([a, b]: Edge, point: Point) -> f64 {
    (b[0] - a[0]) * (point[1] - a[1]) - (b[1] - a[1]) * (point[0] - a[0])
}

fn is_on_edge([a, b]: Edge, point: Point) -> bool {
    let slack = TOLERANCE
        * [a, b]
            .as_flattened()
            .iter()
            .map(|number| number.abs())
            .sum::<f64>();
    (0..2).all(|axis| {
        (a[axis].min(b[axis]) - slack..=a[axis].max(b[axis]) + slack).contains(&point[axis])
    }) && side([a, b], point).abs() <= slack * (b[0] - a[0]).hypot(b[1] - a[1])
}

/// Where `other` crosses `edge`, as a fraction of the length of `edge`.
fn cut(edge: Edge, other: Edge) -> Option<f64> {
    let [before, after] = edge.map(|point| side(other, point));
    (before * after < 0.0 && side(edge, other[0]) * side(edge, other[1]) <= 0.0)
        .then(|| before / (before - after))
}
