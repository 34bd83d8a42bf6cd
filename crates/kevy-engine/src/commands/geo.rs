//! Places on earth, as sorted sets whose scores are geohashes: `GEOADD GEODIST GEOHASH GEOPOS`, and searches in [`search`].

mod cell;
mod cover;
mod found;
mod polygon;
pub(super) mod search;
mod sphere;

use super::columns::in_group;
use super::sorted_set::add;
use crate::commands::is_option;
use crate::value::SortedSet;
use crate::{Command, Context, double};
use alloc::format;
use alloc::vec::Vec;
use cell::Cell;
use kevy_proto::command::{Cost, Flags, Kind};
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use sphere::{Point, Shape};

/// The commands of this family.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "geoadd",
        arity: -5,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        since: "3.2.0",
        complexity: "O(M log N) for M of N members",
        cost: Cost::Request,
        summary: "Stores named places by their coordinates.",
        syntax: "@key [NX | XX] [CH] (%longitude %latitude member)+",
        run: geoadd,
        ..in_group("geo")
    }
    .of(Kind::Update),
    Command {
        name: "geodist",
        arity: -4,
        flags: Flags::READONLY,
        since: "3.2.0",
        complexity: "O(log(N))",
        cost: Cost::Request,
        summary: "Tells how far apart two places are.",
        syntax: "@key member1 member2 [M | KM | FT | MI]",
        run: geodist,
        ..in_group("geo")
    },
    Command {
        name: "geohash",
        arity: -2,
        flags: Flags::READONLY,
        since: "3.2.0",
        complexity: "O(N) for N members named",
        cost: Cost::Request,
        summary: "Encodes places as geohashes.",
        syntax: "@key [member]+",
        run: geohash,
        ..in_group("geo")
    },
    Command {
        name: "geopos",
        arity: -2,
        flags: Flags::READONLY,
        since: "3.2.0",
        complexity: "O(N) for N members named",
        cost: Cost::Request,
        summary: "Reads the coordinates of places.",
        syntax: "@key [member]+",
        run: geopos,
        ..in_group("geo")
    },
];

const UNKNOWN_UNIT: ErrorReply =
    ErrorReply::text("ERR unsupported unit provided. please use M, KM, FT, MI");

/// Parses a unit of length, and returns its size in metres.
fn unit(text: &[u8]) -> Result<f64, ErrorReply> {
    const UNITS: [(&[u8], f64); 4] = [
        (b"m", 1.0),
        (b"km", 1000.0),
        (b"ft", 0.3048),
        (b"mi", 1609.34),
    ];
    let mut units = UNITS.into_iter();
    let found = units.find(|(name, _)| text.eq_ignore_ascii_case(name));
    found.map(|(_, metres)| metres).ok_or(UNKNOWN_UNIT)
}

/// Reads a longitude and a latitude.
fn point(longitude: &[u8], latitude: &[u8]) -> Result<Point, ErrorReply> {
    let point = Point {
        longitude: double::parse(longitude).ok_or(ErrorReply::NotFloat)?,
        latitude: double::parse(latitude).ok_or(ErrorReply::NotFloat)?,
    };
    if point.is_indexable() {
        return Ok(point);
    }
    let text = format!(
        "ERR invalid longitude,latitude pair {:.6},{:.6}",
        point.longitude, point.latitude
    );
    Err(ErrorReply::Other(text.into()))
}

/// `key [NX|XX] [CH] longitude latitude member ...`
fn geoadd(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let is_any = |&at: &usize| {
        ["nx", "xx", "ch"]
            .into_iter()
            .any(|name| is_option(args, at, name))
    };
    let first = 2 + (2..args.len()).take_while(is_any).count();
    let (options, _) = add::Options::parse(args, add::Options::default());
    let places = args.skip(first);
    if !places.len().is_multiple_of(3) || options.is_contradictory() {
        return Err(ErrorReply::Syntax);
    }
    let scores: Result<Vec<f64>, ErrorReply> = (0..places.len())
        .step_by(3)
        .map(|at| Ok(Cell::of(point(places.at(at), places.at(at + 1))?).score()))
        .collect();
    let scores = scores?;
    if scores.is_empty() {
        return Err(ErrorReply::Syntax);
    }
    let members = places.iter().skip(2).step_by(3);
    add::add(cx, args.at(1), options, members.zip(scores))
}

/// `key member member [unit]`
fn geodist(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    if args.len() > 5 {
        return Err(ErrorReply::Syntax);
    }
    let metres = args.get(4).map_or(Ok(1.0), unit)?;
    let set: Option<&SortedSet> = cx.keyspace.collection(args.at(1), cx.now, cx.effects)?;
    let Some(set) = set else {
        cx.reply.null();
        return Ok(());
    };
    let place = |at| set.score(args.at(at)).map(Point::of_score);
    match (place(2), place(3)) {
        (Some(from), Some(to)) => put_distance(&mut cx.reply, from.distance(to) / metres),
        (Some(_) | None, _) => cx.reply.null(),
    }
    Ok(())
}

fn geohash(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let set: Option<&SortedSet> = cx.keyspace.collection(args.at(1), cx.now, cx.effects)?;
    cx.reply.array(args.len() - 2);
    for member in args.skip(2).iter() {
        match set.and_then(|set| set.score(member)) {
            Some(score) => cx.reply.bulk(&Point::of_score(score).standard_geohash()),
            None => cx.reply.null(),
        }
    }
    Ok(())
}

fn geopos(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let set: Option<&SortedSet> = cx.keyspace.collection(args.at(1), cx.now, cx.effects)?;
    cx.reply.array(args.len() - 2);
    for member in args.skip(2).iter() {
        match set.and_then(|set| set.score(member)) {
            Some(score) => put_point(&mut cx.reply, Point::of_score(score)),
            None => cx.reply.null_array(),
        }
    }
    Ok(())
}

/// Reads `radius unit`. Returns the circle and the metres per unit.
fn circle(args: Args<'_>, at: usize) -> Result<(Shape, f64), ErrorReply> {
    let radius = length(args.at(at), "ERR need numeric radius")?;
    if radius < 0.0 {
        return Err(ErrorReply::text("ERR radius cannot be negative"));
    }
    Ok((Shape::Circle { radius }, unit(args.at(at + 1))?))
}

/// Parses the `width height unit` of `BYBOX`. Returns the box and the metres per unit.
fn rectangle(args: Args<'_>, at: usize) -> Result<(Shape, f64), ErrorReply> {
    let width = length(args.at(at), "ERR need numeric width")?;
    let height = length(args.at(at + 1), "ERR need numeric height")?;
    if width < 0.0 || height < 0.0 {
        return Err(ErrorReply::text("ERR height or width cannot be negative"));
    }
    Ok((Shape::Box { width, height }, unit(args.at(at + 2))?))
}

fn length(text: &[u8], error: &'static str) -> Result<f64, ErrorReply> {
    double::parse(text).ok_or(ErrorReply::text(error))
}

fn put_distance(reply: &mut Encoder<'_>, distance: f64) {
    // The product is off by far less than the margin, so only a number near a tie needs the exact and slow conversion.
    let scaled = distance * 1e4;
    let rounded = (scaled + 0.5) as u64;
    if !(0.0..1e12).contains(&scaled) || (scaled - rounded as f64).abs() > 0.499 {
        return reply.bulk(format!("{distance:.4}").as_bytes());
    }
    // The first digit of the fraction is a placeholder that keeps its leading zeros, and becomes the point.
    let (mut text, [mut whole, mut fraction]) = ([0; 16], [itoa::Buffer::new(); 2]);
    let whole = whole.format(rounded / 10_000).as_bytes();
    let text = &mut text[..whole.len() + 5];
    text[..whole.len()].copy_from_slice(whole);
    text[whole.len()..].copy_from_slice(fraction.format(10_000 + rounded % 10_000).as_bytes());
    text[whole.len()] = b'.';
    reply.bulk(text);
}

fn put_point(reply: &mut Encoder<'_>, point: Point) {
    reply.array(2);
    reply.double(point.longitude);
    reply.double(point.latitude);
}
