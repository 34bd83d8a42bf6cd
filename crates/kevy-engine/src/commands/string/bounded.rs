//! `INCREX`: an increment with bounds and an expiry, as rate limiters need it.

use super::expiry_option::TimeUnit;
use super::{emit_set, is_past};
use crate::commands::columns::in_group;
use crate::keyspace::Expiry;
use crate::long_double::LongDouble;
use crate::number::parse_i64;
use crate::{Command, Context, EventClasses};
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;
use kevy_proto::command::Flags;
use kevy_proto::resp::{Args, Encoder, ErrorReply};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[Command {
    name: "increx",
    arity: -2,
    flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
    since: "8.8.0",
    complexity: "O(1)",
    summary: "Adds to a counter within bounds, and optionally sets its expiry.",
    syntax: "@key [BYFLOAT=%float | BYINT=#integer] [SATURATE] [LBOUND=lowerbound] [UBOUND=upperbound] [EX=#seconds | PX=#milliseconds | EXAT=^unix-time-seconds | PXAT=^unix-time-milliseconds | PERSIST] [ENX]",
    run: increx,
    ..in_group("string")
}];

/// The kind of number that a counter holds.
trait Number: Copy {
    const MIN: Self;
    const MAX: Self;
    /// How errors say that a text is no such number.
    const EXPECTED: &str;
    /// The keyspace event, and the label under which a replica publishes it.
    const EVENT: (&str, &str);
    /// The error for a change that is too large to be told.
    const OVERFLOW: ErrorReply;

    fn parse(text: &[u8]) -> Option<Self>;
    fn of_counter(text: &[u8]) -> Result<Self, ErrorReply>;
    fn exceeds(self, other: Self) -> bool;
    fn plus(self, other: Self) -> Option<Self>;
    fn minus(self, other: Self) -> Option<Self>;
    fn text(self) -> Vec<u8>;
    fn reply(self, reply: &mut Encoder<'_>);
}

impl Number for i64 {
    const MIN: Self = Self::MIN;
    const MAX: Self = Self::MAX;
    const EXPECTED: &str = "an integer or out of range";
    const EVENT: (&str, &str) = ("incrby", "incrby");
    const OVERFLOW: ErrorReply = ErrorReply::text("ERR applied increment would overflow");

    fn parse(text: &[u8]) -> Option<Self> {
        parse_i64(text)
    }

    fn of_counter(text: &[u8]) -> Result<Self, ErrorReply> {
        parse_i64(text).ok_or(ErrorReply::NotInteger)
    }

    fn exceeds(self, other: Self) -> bool {
        self > other
    }

    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_sub(other)
    }

    fn text(self) -> Vec<u8> {
        self.to_string().into_bytes()
    }

    fn reply(self, reply: &mut Encoder<'_>) {
        reply.integer(self);
    }
}

impl Number for LongDouble {
    const MIN: Self = Self::MAX.negated();
    const MAX: Self = Self::MAX;
    const EXPECTED: &str = "a valid float";
    const EVENT: (&str, &str) = ("incrbyfloat", "set");
    const OVERFLOW: ErrorReply = ErrorReply::text("ERR applied increment would be Infinity");

    fn parse(text: &[u8]) -> Option<Self> {
        Self::parse(text)
    }

    fn of_counter(text: &[u8]) -> Result<Self, ErrorReply> {
        let number = Self::parse(text).ok_or(ErrorReply::NotFloat)?;
        (!number.is_infinite())
            .then_some(number)
            .ok_or(ErrorReply::text("ERR value cannot be Infinity"))
    }

    fn exceeds(self, other: Self) -> bool {
        self.exceeds(other)
    }

    fn plus(self, other: Self) -> Option<Self> {
        self.checked_add(other)
    }

    fn minus(self, other: Self) -> Option<Self> {
        self.checked_add(other.negated())
    }

    fn text(self) -> Vec<u8> {
        self.to_decimal().expect("a result is finite")
    }

    fn reply(self, reply: &mut Encoder<'_>) {
        reply.decimal(&self.text());
    }
}

#[derive(Clone, Copy)]
enum Increment {
    Integer(i64),
    Float(LongDouble),
}

#[derive(Default)]
struct Options<'a> {
    increment: Option<Increment>,
    lower: Option<&'a [u8]>,
    upper: Option<&'a [u8]>,
    saturates: bool,
    time: Option<(TimeUnit, &'a [u8])>,
    persists: bool,
    /// `ENX`: a key that has a deadline keeps it.
    keeps_deadline: bool,
}

fn parse_named<T: Number>(name: &str, text: &[u8]) -> Result<T, ErrorReply> {
    T::parse(text)
        .ok_or_else(|| ErrorReply::Other(format!("ERR {name} is not {}", T::EXPECTED).into()))
}

impl<'a> Options<'a> {
    fn parse(args: Args<'a>) -> Result<Self, ErrorReply> {
        let (mut options, mut words) = (Self::default(), args.iter());
        while let Some(word) = words.next() {
            let is = |name: &[u8]| word.eq_ignore_ascii_case(name);
            let mut value = || words.next().ok_or(ErrorReply::Syntax);
            let has_expiry = options.time.is_some() || options.persists;
            if is(b"BYINT") && options.increment.is_none() {
                options.increment = Some(Increment::Integer(parse_named("Increment", value()?)?));
            } else if is(b"BYFLOAT") && options.increment.is_none() {
                let by: LongDouble = parse_named("Increment", value()?)?;
                if by.is_infinite() {
                    return Err(ErrorReply::text("ERR BYFLOAT increment cannot be Infinity"));
                }
                options.increment = Some(Increment::Float(by));
            } else if is(b"LBOUND") && options.lower.is_none() {
                options.lower = Some(value()?);
            } else if is(b"UBOUND") && options.upper.is_none() {
                options.upper = Some(value()?);
            } else if is(b"SATURATE") && !options.saturates {
                options.saturates = true;
            } else if is(b"ENX") && !options.keeps_deadline && !options.persists {
                options.keeps_deadline = true;
            } else if is(b"PERSIST") && !has_expiry && !options.keeps_deadline {
                options.persists = true;
            } else if let Some(unit) = TimeUnit::from_option(word).filter(|_| !has_expiry) {
                options.time = Some((unit, value()?));
            } else {
                return Err(ErrorReply::Syntax);
            }
        }
        Ok(options)
    }

    fn bounds<T: Number>(&self) -> Result<(T, T), ErrorReply> {
        let lower = self
            .lower
            .map_or(Ok(T::MIN), |text| parse_named("LBOUND", text))?;
        let upper = self
            .upper
            .map_or(Ok(T::MAX), |text| parse_named("UBOUND", text))?;
        if lower.exceeds(upper) {
            return Err(ErrorReply::text("ERR LBOUND can't be greater than UBOUND"));
        }
        Ok((lower, upper))
    }
}

fn increx(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let options = Options::parse(args.skip(2))?;
    match options.increment.unwrap_or(Increment::Integer(1)) {
        Increment::Integer(by) => add(cx, args.at(1), by, &options),
        Increment::Float(by) => add(cx, args.at(1), by, &options),
    }
}

/// The sum, or the bound that it passes if the counter `saturates`. `None` refuses the increment.
fn bounded_sum<T: Number>(old: T, by: T, (lower, upper): (T, T), saturates: bool) -> Option<T> {
    let passed = match old.plus(by) {
        Some(sum) if sum.exceeds(upper) => upper,
        Some(sum) if lower.exceeds(sum) => lower,
        Some(sum) => return Some(sum),
        None if by.exceeds(by.minus(by)?) => upper,
        None => lower,
    };
    saturates.then_some(passed)
}

fn add<T: Number>(
    cx: &mut Context<'_>,
    key: &[u8],
    by: T,
    options: &Options<'_>,
) -> Result<(), ErrorReply> {
    let bounds = options.bounds::<T>()?;
    if options.keeps_deadline && options.time.is_none() {
        return Err(ErrorReply::text("ERR ENX flag requires an expiration"));
    }
    let deadline = options
        .time
        .map(|(unit, text)| unit.deadline(text, cx.now, "increx"));
    let (deadline, mode) = (deadline.transpose()?, cx.keyspace.expiry_mode());
    let mut access = cx.keyspace.lookup_for_write(key, cx.now, cx.effects);
    let old = T::of_counter(access.string()?.unwrap_or(b"0"))?;
    let sum = bounded_sum(old, by, bounds, options.saturates);
    let new = sum.unwrap_or(old);
    let applied = new.minus(old).ok_or(T::OVERFLOW)?;
    cx.reply.array(2);
    new.reply(&mut cx.reply);
    applied.reply(&mut cx.reply);
    if sum.is_none() {
        return Ok(());
    }
    let had_deadline = access.expiry().is_some();
    let (expiry, event) = match deadline.filter(|_| !(options.keeps_deadline && had_deadline)) {
        Some(deadline) if is_past(deadline, cx.now, mode) => {
            if access.remove() {
                cx.effects.emit(&[b"DEL", key]);
                access.note_event(EventClasses::GENERIC, "del");
            }
            return Ok(());
        }
        Some(deadline) => (Expiry::At(deadline), Some("expire")),
        None if options.persists && had_deadline => (Expiry::Never, Some("persist")),
        None => (Expiry::Keep, None),
    };
    let text = new.text();
    access.set_string(&text, expiry);
    access.note_event(EventClasses::STRING, T::EVENT.0);
    if let Some(event) = event {
        access.note_event(EventClasses::GENERIC, event);
    }
    cx.effects.labelled(key, T::EVENT.1, |effects| {
        emit_set(effects, key, &text, access.expiry());
    });
    Ok(())
}
