//! Searches around a place: `GEOSEARCH GEOSEARCHSTORE` and the older `GEORADIUS` family.

use super::cover::score_ranges;
use super::found::{Found, Shown, places_in, reply_found, set_of};
use super::polygon::Polygon;
use super::sphere::{Point, Region, Shape};
use super::{circle, point, rectangle};
use crate::commands::columns::in_group;
use crate::commands::cost;
use crate::commands::is_option;
use crate::commands::sorted_set::store;
use crate::number::integer;
use crate::value::SortedSet;
use crate::{Command, Context};
use alloc::format;
use alloc::vec::Vec;
use core::cmp::Ordering;
use kevy_proto::command::{Cost, Flags, Keys, Kind, TWO_KEYS};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "geosearch",
        arity: -7,
        flags: Flags::READONLY,
        since: "6.2.0",
        complexity: "O(log N + M) for N members, M of them near the shape; O(M log M) to sort them",
        cost: Cost::Part(cost::unknown),
        summary: "Finds the places in a circle, a box or a polygon.",
        syntax: "@key [FROMMEMBER=member | FROMLONLAT=(%longitude %latitude)] (BYRADIUS=%radius (M | KM | FT | MI) | BYBOX=%width %height (M | KM | FT | MI) | BYPOLYGON=#num-vertices (%longitude %latitude)+) [ASC | DESC] [COUNT=#count [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]",
        run: geosearch,
        ..in_group("geo")
    },
    Command {
        name: "geosearchstore",
        arity: -8,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: TWO_KEYS,
        since: "6.2.0",
        complexity: "O(log N + M) for N members, M of them near the shape; O(M log M) to sort them",
        cost: Cost::Part(cost::unknown),
        summary: "As GEOSEARCH, writing the result to a key.",
        syntax: "@destination @source [FROMMEMBER=member | FROMLONLAT=(%longitude %latitude)] (BYRADIUS=%radius (M | KM | FT | MI) | BYBOX=%width %height (M | KM | FT | MI) | BYPOLYGON=#num-vertices (%longitude %latitude)+) [ASC | DESC] [COUNT=#count [ANY]] [STOREDIST]",
        run: geosearchstore,
        ..in_group("geo")
    }
    .of(Kind::Store),
    Command {
        name: "georadius",
        arity: -6,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::MOVABLEKEYS),
        keys: Keys::WithOption {
            first: 1,
            option: "store|storedist",
        },
        since: "3.2.0",
        complexity: "O(log N + M) for N members, M of them near the shape; O(M log M) to sort them",
        cost: Cost::Part(cost::unknown),
        summary: "Finds the places around a point, and can store them.",
        syntax: "@key %longitude %latitude %radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT=#count [ANY]] [ASC | DESC] [STORE=@key | STOREDIST=@key]",
        run: georadius,
        ..in_group("geo")
    }
    .of(Kind::Search),
    Command {
        name: "georadius_ro",
        arity: -6,
        flags: Flags::READONLY,
        since: "3.2.10",
        complexity: "O(log N + M) for N members, M of them near the shape; O(M log M) to sort them",
        cost: Cost::Part(cost::unknown),
        summary: "As GEORADIUS, without STORE.",
        syntax: "@key %longitude %latitude %radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT=#count [ANY]] [ASC | DESC]",
        run: georadius_ro,
        ..in_group("geo")
    },
    Command {
        name: "georadiusbymember",
        arity: -5,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::MOVABLEKEYS),
        keys: Keys::WithOption {
            first: 1,
            option: "store|storedist",
        },
        since: "3.2.0",
        complexity: "O(log N + M) for N members, M of them near the shape; O(M log M) to sort them",
        cost: Cost::Part(cost::unknown),
        summary: "Finds the places around a stored one, and can store them.",
        syntax: "@key member %radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT=#count [ANY]] [ASC | DESC] [STORE=@key | STOREDIST=@key]",
        run: georadiusbymember,
        ..in_group("geo")
    }
    .of(Kind::Search),
    Command {
        name: "georadiusbymember_ro",
        arity: -5,
        flags: Flags::READONLY,
        since: "3.2.10",
        complexity: "O(log N + M) for N members, M of them near the shape; O(M log M) to sort them",
        cost: Cost::Part(cost::unknown),
        summary: "As GEORADIUSBYMEMBER, without STORE.",
        syntax: "@key member %radius (M | KM | FT | MI) [WITHCOORD] [WITHDIST] [WITHHASH] [COUNT=#count [ANY]] [ASC | DESC]",
        run: georadiusbymember_ro,
        ..in_group("geo")
    },
];

/// Distances closer than this count as tied, since different rounding could reverse their order.
const TIE_METRES: f64 = 1e-6;

/// Which geo search command is running. This determines its positional arguments.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// `key longitude latitude radius unit ...`
    Radius { may_store: bool },
    /// `key member radius unit ...`
    RadiusByMember { may_store: bool },
    /// `key ...`
    Search,
    /// `destination key ...`
    SearchStore,
}

fn georadius(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    search(cx, args, Form::Radius { may_store: true })
}

fn georadius_ro(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    search(cx, args, Form::Radius { may_store: false })
}

fn georadiusbymember(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    search(cx, args, Form::RadiusByMember { may_store: true })
}

fn georadiusbymember_ro(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    search(cx, args, Form::RadiusByMember { may_store: false })
}

fn geosearch(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    search(cx, args, Form::Search)
}

fn geosearchstore(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    search(cx, args, Form::SearchStore)
}

impl Form {
    fn is_search(self) -> bool {
        matches!(self, Self::Search | Self::SearchStore)
    }

    fn may_store(self) -> bool {
        matches!(
            self,
            Self::Radius { may_store: true } | Self::RadiusByMember { may_store: true }
        )
    }

    /// Position of the key that is searched.
    fn source(self) -> usize {
        if self == Self::SearchStore { 2 } else { 1 }
    }
}

/// The parsed arguments of a geo search.
#[derive(Default)]
struct Request<'a> {
    center: Option<Point>,
    /// The search shape, and the size of its unit in metres.
    shape: Option<(Shape, f64)>,
    /// A polygon, which replaces both the center and the shape.
    polygon: Option<Polygon>,
    /// Whether `FROMMEMBER` was given. `center` is still `None` if the key does not exist.
    has_member: bool,
    shown: Shown,
    order: Option<Order>,
    /// The most results; 0 for all.
    count: usize,
    any: bool,
    destination: Option<&'a [u8]>,
    store_distances: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    NearestFirst,
    FarthestFirst,
}

fn search(cx: &mut Context<'_>, args: Args<'_>, form: Form) -> Result<(), ErrorReply> {
    let (key, limits) = (args.at(form.source()), cx.keyspace.encoding_limits());
    let set: Option<&SortedSet> = cx.keyspace.collection(key, cx.now, cx.effects)?;
    let mut request = Request::default();
    let first = request.parse_fixed(args, form, set)?;
    request.parse_options(args, first, form, set)?;
    request.check(args, form)?;
    // With `ANY` the search can stop early. Otherwise it must see all places to find the nearest.
    let enough = if request.any { request.count + 1 } else { 0 };
    let (mut found, unit_metres) = match (set, request.center, request.shape) {
        (Some(set), ..) if let Some(polygon) = &request.polygon => {
            let within = |point| polygon.distance_within(point);
            (places_in(set, polygon.score_ranges(), within, enough), 1.0)
        }
        (Some(set), Some(center), Some((shape, unit_metres))) => {
            let region = Region {
                center,
                shape,
                unit_metres,
            };
            let within = |point| region.distance_within(point);
            (
                places_in(set, score_ranges(&region), within, enough),
                unit_metres,
            )
        }
        (None | Some(_), _, _) => (Vec::new(), 1.0),
    };
    // The result may differ from Redis's if `COUNT` chose arbitrarily, or if distances are stored:
    // their last digits depend on the math library.
    if request.choose(&mut found) || request.store_distances && !found.is_empty() {
        cx.effects.note_ambiguity();
    }
    let Some(destination) = request.destination else {
        reply_found(&mut cx.reply, &found, request.shown, unit_metres);
        return Ok(());
    };
    let result = set_of(
        &found,
        request.store_distances.then_some(unit_metres),
        &limits,
    );
    let event = if form.is_search() {
        "geosearchstore"
    } else {
        "georadiusstore"
    };
    // Log the result instead of the command, because a replay with another version of the math
    // library could find different members.
    let count = store(cx, destination, result, event, None);
    cx.reply.length(count);
    Ok(())
}

impl<'a> Request<'a> {
    /// Parses the positional arguments, and returns the index of the first option.
    fn parse_fixed(
        &mut self,
        args: Args<'a>,
        form: Form,
        set: Option<&SortedSet>,
    ) -> Result<usize, ErrorReply> {
        match form {
            Form::Radius { .. } => {
                self.center = Some(point(args.at(2), args.at(3))?);
                self.shape = Some(circle(args, 4)?);
                Ok(6)
            }
            Form::RadiusByMember { .. } => {
                if let Some(set) = set {
                    self.center = Some(place_of(set, args.at(2))?);
                    self.shape = Some(circle(args, 3)?);
                }
                Ok(5)
            }
            Form::Search => Ok(2),
            Form::SearchStore => {
                self.destination = args.get(1);
                Ok(3)
            }
        }
    }

    fn parse_options(
        &mut self,
        args: Args<'a>,
        first: usize,
        form: Form,
        set: Option<&SortedSet>,
    ) -> Result<(), ErrorReply> {
        let mut at = first;
        while at < args.len() {
            let taken = match self.parse_common(args, at)? {
                0 if form.is_search() => self.parse_region(args, at, form, set)?,
                0 if form.may_store() => self.parse_destination(args, at),
                taken => taken,
            };
            if taken == 0 {
                return Err(ErrorReply::Syntax);
            }
            at += taken;
        }
        Ok(())
    }

    /// Parses an option common to all geo search commands. Returns the number of arguments consumed.
    fn parse_common(&mut self, args: Args<'_>, at: usize) -> Result<usize, ErrorReply> {
        let is = |name| is_option(args, at, name);
        if is("withdist") {
            self.shown.distance = true;
        } else if is("withhash") {
            self.shown.hash = true;
        } else if is("withcoord") {
            self.shown.coordinates = true;
        } else if is("any") {
            self.any = true;
        } else if is("asc") {
            self.order = Some(Order::NearestFirst);
        } else if is("desc") {
            self.order = Some(Order::FarthestFirst);
        } else if is("count") && at + 1 < args.len() {
            let count = usize::try_from(integer(args.at(at + 1))?).ok();
            let count = count.filter(|&count| count > 0);
            self.count = count.ok_or(ErrorReply::text("ERR COUNT must be > 0"))?;
            return Ok(2);
        } else {
            return Ok(0);
        }
        Ok(1)
    }

    /// `STORE key` or `STOREDIST key`.
    fn parse_destination(&mut self, args: Args<'a>, at: usize) -> usize {
        let distances = is_option(args, at, "storedist");
        if at + 1 >= args.len() || !(distances || is_option(args, at, "store")) {
            return 0;
        }
        self.destination = args.get(at + 1);
        self.store_distances = distances;
        2
    }

    /// Parses an option specific to `GEOSEARCH` and `GEOSEARCHSTORE`. Returns the number of
    /// arguments consumed.
    fn parse_region(
        &mut self,
        args: Args<'_>,
        at: usize,
        form: Form,
        set: Option<&SortedSet>,
    ) -> Result<usize, ErrorReply> {
        let (is, left) = (|name| is_option(args, at, name), args.len() - at - 1);
        let is_circle = matches!(self.shape, Some((Shape::Circle { .. }, _)));
        let is_box = matches!(self.shape, Some((Shape::Box { .. }, _)));
        let has_place = self.center.is_some() && !self.has_member;
        let is_free = self.center.is_none() && !self.has_member && self.shape.is_none();
        if form == Form::SearchStore && is("storedist") {
            self.store_distances = true;
            Ok(1)
        } else if is("bypolygon") && left >= 1 && is_free {
            let polygon = Polygon::parse(args.skip(at + 1))?;
            Ok(1 + self.polygon.insert(polygon).arguments())
        } else if self.polygon.is_some() {
            Ok(0)
        } else if is("frommember") && left >= 1 && !has_place {
            if let Some(set) = set {
                self.center = Some(place_of(set, args.at(at + 1))?);
            }
            self.has_member = true;
            Ok(2)
        } else if is("fromlonlat") && left >= 2 && !self.has_member {
            self.center = Some(point(args.at(at + 1), args.at(at + 2))?);
            Ok(3)
        } else if is("byradius") && left >= 2 && !is_box {
            self.shape = Some(circle(args, at + 1)?);
            Ok(3)
        } else if is("bybox") && left >= 3 && !is_circle {
            self.shape = Some(rectangle(args, at + 1)?);
            Ok(4)
        } else {
            Ok(0)
        }
    }

    /// Rejects invalid combinations of options.
    fn check(&self, args: Args<'_>, form: Form) -> Result<(), ErrorReply> {
        let shown = self.shown;
        if self.destination.is_some() && (shown.distance || shown.hash || shown.coordinates) {
            return Err(ErrorReply::text(if form == Form::SearchStore {
                "ERR GEOSEARCHSTORE is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            } else {
                "ERR STORE option in GEORADIUS is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            }));
        }
        let missing = if !form.is_search() || self.polygon.is_some() {
            None
        } else if self.center.is_none() && !self.has_member {
            Some("exactly one of FROMMEMBER or FROMLONLAT can be specified for")
        } else if self.shape.is_none() {
            Some("exactly one of BYRADIUS and BYBOX can be specified for")
        } else {
            None
        };
        if let Some(text) = missing {
            let before = format!("ERR {text} ");
            return Err(ErrorReply::quoting(&before, args.at(0), ""));
        }
        if self.any && self.count == 0 {
            return Err(ErrorReply::text(
                "ERR the ANY argument requires COUNT argument",
            ));
        }
        Ok(())
    }

    /// Sorts the results and applies `COUNT`. Returns whether another selection would have been equally valid.
    fn choose(&self, found: &mut Vec<Found<'_>>) -> bool {
        let has_more = self.count > 0 && found.len() > self.count;
        if self.any {
            found.truncate(self.count);
        }
        let order = match self.order {
            None if self.count > 0 && !self.any => Some(Order::NearestFirst),
            order => order,
        };
        match order {
            Some(Order::NearestFirst) => found.sort_by(by_distance),
            Some(Order::FarthestFirst) => found.sort_by(|a, b| by_distance(b, a)),
            None => {}
        }
        let is_tied =
            || (found[self.count].distance_m - found[self.count - 1].distance_m).abs() < TIE_METRES;
        let is_arbitrary = has_more && (self.any || is_tied());
        if has_more {
            found.truncate(self.count);
        }
        is_arbitrary
    }
}

fn by_distance(a: &Found<'_>, b: &Found<'_>) -> Ordering {
    let order = a.distance_m.partial_cmp(&b.distance_m);
    order.unwrap_or(Ordering::Equal)
}

/// The coordinates of a member.
fn place_of(set: &SortedSet, member: &[u8]) -> Result<Point, ErrorReply> {
    let score = set.score(member).ok_or(ErrorReply::text(
        "ERR could not decode requested zset member",
    ))?;
    Ok(Point::of_score(score))
}
