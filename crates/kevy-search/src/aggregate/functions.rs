//! The functions of expressions. Times are seconds since 1970, in UTC.

use crate::Result;
use crate::geo::Point;
use crate::limits::{MAX_OPERANDS, MAX_PATTERN_BYTES, check};
use crate::meter::Meter;
use crate::text::fold;
use crate::value::Value;
use crate::words::{keyword, quote};
use jiff::fmt::strtime;
use jiff::tz::{Offset, TimeZone};
use jiff::{Timestamp, Zoned};
use kevy_proto::resp::ErrorReply;
use std::borrow::Cow;

const DAY_SECONDS: i64 = 86_400;

type Arguments<'a> = &'a [Cow<'a, Value>];

#[derive(Clone, Copy, Debug)]
pub(crate) enum Function {
    Exists,
    /// `case(condition, a, b)`, which evaluates only the chosen branch.
    Case,
    Format,
    Math(fn(f64) -> f64),
    Calendar(fn(&Zoned) -> i64),
    /// A function whose result is null, without a call, if any argument is missing or null.
    Strict(fn(Arguments<'_>, &Meter<'_>) -> Result<Value>),
}

use Function::{Calendar, Math, Strict};

impl Function {
    pub(super) fn named(name: &[u8], arguments: usize) -> Result<Self> {
        let (arity, function) = match &*keyword(name) {
            b"EXISTS" => (1..=1, Self::Exists),
            b"CASE" => (3..=3, Self::Case),
            b"FORMAT" => (1..=MAX_OPERANDS, Self::Format),
            b"ABS" => (1..=1, Math(f64::abs)),
            b"CEIL" => (1..=1, Math(f64::ceil)),
            b"FLOOR" => (1..=1, Math(f64::floor)),
            b"EXP" => (1..=1, Math(f64::exp)),
            b"LOG" => (1..=1, Math(f64::ln)),
            b"LOG2" => (1..=1, Math(f64::log2)),
            b"SQRT" => (1..=1, Math(f64::sqrt)),
            b"TO_NUMBER" => (1..=1, Math(|number| number)),
            b"MINUTE" => (1..=1, Calendar(|time| round_down(time, 60))),
            b"HOUR" => (1..=1, Calendar(|time| round_down(time, 3600))),
            b"DAY" => (1..=1, Calendar(|time| round_down(time, DAY_SECONDS))),
            b"MONTH" => (1..=1, Calendar(start_of_month)),
            b"YEAR" => (1..=1, Calendar(|time| time.year().into())),
            b"DAYOFWEEK" => (
                1..=1,
                Calendar(|time| time.weekday().to_sunday_zero_offset().into()),
            ),
            b"DAYOFMONTH" => (1..=1, Calendar(|time| time.day().into())),
            b"DAYOFYEAR" => (1..=1, Calendar(|time| (time.day_of_year() - 1).into())),
            b"MONTHOFYEAR" => (1..=1, Calendar(|time| (time.month() - 1).into())),
            b"TIMEFMT" => (1..=2, Strict(format_time)),
            b"PARSETIME" => (2..=2, Strict(parse_time)),
            b"TO_STR" => (
                1..=1,
                Strict(|args, meter| new_text(&text(&args[0])?, meter)),
            ),
            b"LOWER" => (
                1..=1,
                Strict(|args, meter| new_text(&fold(&text(&args[0])?), meter)),
            ),
            b"UPPER" => (1..=1, Strict(upper)),
            b"STRLEN" => (
                1..=1,
                Strict(|args, _| Ok(Value::Number(text(&args[0])?.len() as f64))),
            ),
            b"STARTSWITH" => (2..=2, Strict(starts_with)),
            b"CONTAINS" => (2..=2, Strict(count_occurrences)),
            b"SUBSTR" => (3..=3, Strict(substring)),
            b"SPLIT" => (1..=3, Strict(split)),
            b"GEODISTANCE" => (2..=4, Strict(|args, _| Ok(geo_distance(args)))),
            _ => return Err(quote("Unknown function name '", name, "'")),
        };
        if arity.contains(&arguments) {
            Ok(function)
        } else {
            Err(quote("Wrong number of arguments for function '", name, "'"))
        }
    }

    pub(super) fn call(self, args: Arguments<'_>, meter: &Meter<'_>) -> Result<Value> {
        match self {
            Self::Case => unreachable!("the expression chooses the branch"),
            Self::Exists => Ok(Value::boolean(!args[0].is_absent())),
            Self::Format => format(args, meter),
            _ if args.iter().any(|value| value.is_absent()) => Ok(Value::Null),
            Math(function) => Ok(Value::Number(function(number(&args[0])?))),
            Calendar(function) => Ok(
                time(&args[0]).map_or(Value::Null, |time| Value::Number(function(&time) as f64))
            ),
            Strict(function) => function(args, meter),
        }
    }
}

pub(super) fn number(value: &Value) -> Result<f64> {
    value
        .number()
        .ok_or(ErrorReply::text("Could not convert value to a number"))
}

fn text(value: &Value) -> Result<Cow<'_, [u8]>> {
    value
        .text()
        .ok_or(ErrorReply::text("Could not convert value to a string"))
}

/// Returns the argument at `position`, or `default` if it is omitted. It is a time format or a set of characters for `split`, and its
/// length is limited.
fn pattern<'a>(args: Arguments<'a>, position: usize, default: &'a str) -> Result<Cow<'a, [u8]>> {
    let pattern = args
        .get(position)
        .map_or(Ok(default.as_bytes().into()), |value| text(value))?;
    check("Length of a pattern", pattern.len(), MAX_PATTERN_BYTES).map(|()| pattern)
}

fn new_text(text: &[u8], meter: &Meter<'_>) -> Result<Value> {
    meter.allocate(size_of::<Value>() + text.len())?;
    Ok(Value::Text(text.into()))
}

fn time(value: &Value) -> Option<Zoned> {
    let seconds = value.number().filter(|seconds| seconds.is_finite())?;
    Some(
        Timestamp::from_second(seconds.floor() as i64)
            .ok()?
            .to_zoned(TimeZone::UTC),
    )
}

fn round_down(time: &Zoned, seconds: i64) -> i64 {
    time.timestamp().as_second().div_euclid(seconds) * seconds
}

fn start_of_month(time: &Zoned) -> i64 {
    round_down(time, DAY_SECONDS) - i64::from(time.day() - 1) * DAY_SECONDS
}

fn format_time(args: Arguments<'_>, meter: &Meter<'_>) -> Result<Value> {
    let format = pattern(args, 1, "%FT%TZ")?;
    let text = time(&args[0]).and_then(|time| strtime::format(format, &time).ok());
    text.map_or(Ok(Value::Null), |text| new_text(text.as_bytes(), meter))
}

fn parse_time(args: Arguments<'_>, _: &Meter<'_>) -> Result<Value> {
    let parsed = strtime::parse(pattern(args, 1, "")?, text(&args[0])?);
    let time = parsed.and_then(|parsed| {
        parsed
            .to_timestamp()
            .or_else(|_| Offset::UTC.to_timestamp(parsed.to_datetime()?))
    });
    Ok(time.map_or(Value::Null, |time| Value::Number(time.as_second() as f64)))
}

fn upper(args: Arguments<'_>, meter: &Meter<'_>) -> Result<Value> {
    let text = text(&args[0])?;
    new_text(
        &str::from_utf8(&text).map_or_else(
            |_| text.to_ascii_uppercase(),
            |text| text.to_uppercase().into(),
        ),
        meter,
    )
}

fn starts_with(args: Arguments<'_>, _: &Meter<'_>) -> Result<Value> {
    Ok(Value::boolean(
        text(&args[0])?.starts_with(&text(&args[1])?),
    ))
}

/// `contains(text, part)`: counts the occurrences of `part`, including overlapping ones.
fn count_occurrences(args: Arguments<'_>, meter: &Meter<'_>) -> Result<Value> {
    let (whole, part) = (text(&args[0])?, text(&args[1])?);
    let mut count = 0.0;
    for start in 0..=whole.len() {
        meter.spend(1 + part.len() / 256)?;
        count += f64::from(whole[start..].starts_with(&part));
    }
    Ok(Value::Number(count))
}

/// `substr(text, offset, length)`. A negative offset counts from the end, and a negative length leaves that many bytes out at the end.
fn substring(args: Arguments<'_>, meter: &Meter<'_>) -> Result<Value> {
    let place = |number: f64, length: usize| {
        length.min(if number < 0.0 {
            number + length as f64
        } else {
            number
        } as usize)
    };
    let whole = text(&args[0])?;
    let rest = &whole[place(number(&args[1])?, whole.len())..];
    new_text(&rest[..place(number(&args[2])?, rest.len())], meter)
}

fn split(args: Arguments<'_>, meter: &Meter<'_>) -> Result<Value> {
    let (whole, separators, stripped) = (
        text(&args[0])?,
        pattern(args, 1, ",")?,
        pattern(args, 2, " ")?,
    );
    let is_kept = |byte: &u8| !stripped.contains(byte);
    let parts = whole.split(|byte| separators.contains(byte));
    let trimmed = parts.filter_map(|part| {
        Some(&part[part.iter().position(is_kept)?..=part.iter().rposition(is_kept)?])
    });
    trimmed
        .map(|part| new_text(part, meter))
        .collect::<Result<_>>()
        .map(Value::List)
}

fn format(args: Arguments<'_>, meter: &Meter<'_>) -> Result<Value> {
    let template = text(&args[0])?;
    meter.allocate(template.len())?;
    let (mut bytes, mut values, mut formatted) =
        (template.iter().peekable(), args[1..].iter(), Vec::new());
    while let Some(byte) = bytes.next() {
        if *byte != b'%' || bytes.next_if_eq(&&b'%').is_some() {
            formatted.push(*byte);
        } else if bytes.next() == Some(&b's') {
            let value = values
                .next()
                .ok_or(ErrorReply::text("Not enough arguments for format"))?;
            meter.allocate(value.memory_bytes())?;
            formatted.extend_from_slice(value.text().as_deref().unwrap_or(b"(null)"));
        } else {
            return Err(ErrorReply::text("Unknown format specifier passed"));
        }
    }
    Ok(Value::Text(formatted.into()))
}

/// `geodistance(...)`: the distance between two points in metres, rounded to centimetres. Each point is one `"lon,lat"` string or two
/// numbers.
fn geo_distance(args: Arguments<'_>) -> Value {
    let mut values = args.iter();
    let mut point = || {
        let first = values.next()?;
        match first.number() {
            Some(longitude) => Point::new(longitude, values.next()?.number()?),
            None => Point::parse(&first.text()?),
        }
    };
    Value::Number(
        point()
            .zip(point())
            .map_or(f64::NAN, |(a, b)| (a.metres_to(b) * 100.0).round() / 100.0),
    )
}
