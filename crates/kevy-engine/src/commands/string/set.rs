//! Setting strings whole.

use super::conditional::Comparison;
use super::expiry_option::TimeUnit;
use super::{emit_set, is_past};
use crate::commands::columns::in_group;
use crate::keyspace::{Expiry, ExpiryMode, KeyAccess};
use crate::number::parse_i64;
use crate::{Command, Context, Effects, EventClasses};
use kevy_proto::command::{Cost, Flags, Join, Keys, Kind, Placement, Tip};
use kevy_proto::resp::{Args, ErrorReply};
use kevy_proto::time::Now;

/// A key, its value, the next key and so on.
const KEYS_AND_VALUES: Keys = Keys::Range {
    first: 1,
    last: -1,
    step: 2,
};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "set",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Writes a string, optionally with a condition and an expiry.",
        syntax: "@key value [NX | XX | IFEQ=value | IFNE=value | IFDEQ=digest | IFDNE=digest] [GET] [EX=#seconds | PX=#milliseconds | EXAT=^unix-time-seconds | PXAT=^unix-time-milliseconds | KEEPTTL]",
        run: set,
        ..in_group("string")
    }
    .of(Kind::Set),
    Command {
        name: "setnx",
        arity: 3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Writes a string unless the key is taken.",
        syntax: "@key value",
        run: setnx,
        ..in_group("string")
    }
    .of(Kind::Create),
    Command {
        name: "setex",
        arity: 4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        since: "2.0.0",
        complexity: "O(1)",
        summary: "Writes a string that lives for a number of seconds.",
        syntax: "@key #seconds value",
        run: setex,
        ..in_group("string")
    }
    .of(Kind::Overwrite),
    Command {
        name: "psetex",
        arity: 4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        since: "2.6.0",
        complexity: "O(1)",
        summary: "Writes a string that lives for a number of milliseconds.",
        syntax: "@key #milliseconds value",
        run: psetex,
        ..in_group("string")
    }
    .of(Kind::Overwrite),
    Command {
        name: "getset",
        arity: 3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Writes a string and replies with the one it replaces.",
        syntax: "@key value",
        run: getset,
        ..in_group("string")
    },
    Command {
        name: "mset",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: KEYS_AND_VALUES,
        placement: Placement::Split(Join::Same),
        since: "1.0.1",
        complexity: "O(N) for N keys",
        cost: Cost::Request,
        summary: "Writes several strings at once.",
        syntax: "(@key value)+",
        tips: &[Tip::MultiShard, Tip::AllSucceeded],
        run: mset,
        ..in_group("string")
    }
    .of(Kind::Overwrite),
    Command {
        name: "msetnx",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: KEYS_AND_VALUES,
        since: "1.0.1",
        complexity: "O(N) for N keys",
        cost: Cost::Request,
        summary: "Writes several strings, or none if any key is taken.",
        syntax: "(@key value)+",
        run: msetnx,
        ..in_group("string")
    }
    .of(Kind::Create),
    Command {
        name: "msetex",
        arity: -4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: Keys::CountedPairs { count_at: 1 },
        since: "8.4.0",
        complexity: "O(N) for N keys",
        cost: Cost::Request,
        summary: "Set multiple keys to multiple values, with one condition and one expiration",
        syntax: "#numkeys (@key value)+ [NX | XX] [EX=#seconds | PX=#milliseconds | EXAT=^unix-time-seconds | PXAT=^unix-time-milliseconds | KEEPTTL]",
        tips: &[Tip::MultiShard, Tip::AllSucceeded],
        run: msetex,
        ..in_group("string")
    }
    .of(Kind::Overwrite),
];

fn set(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    if args.len() > 3 {
        return set_with_options(ctx, args);
    }
    store(ctx, args.at(1), args.at(2));
    ctx.reply.ok();
    Ok(())
}

/// Sets a key without expiry, and logs the `SET`.
fn store(ctx: &mut Context<'_>, key: &[u8], value: &[u8]) {
    let mut access = ctx.keyspace.lookup_for_write(key, ctx.now, ctx.effects);
    overwrite(&mut access, value, Expiry::Never);
    ctx.effects.emit(&[b"SET", key, value]);
}

/// Makes the key hold `value`, and queues the events of that.
#[inline]
fn overwrite(access: &mut KeyAccess<'_>, value: &[u8], expiry: Expiry) {
    access.note_overwrite();
    access.set_string(value, expiry);
    access.note_event(EventClasses::STRING, "set");
}

/// The condition under which `SET` writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Always,
    IfAbsent,
    IfPresent,
}

/// What `SET` does to the expiry of its key.
#[derive(Clone, Copy)]
enum SetExpiry<'a> {
    Never,
    Keep,
    At(TimeUnit, &'a [u8]),
}

impl SetExpiry<'_> {
    #[inline]
    fn resolve(self, now: Now, command: &str) -> Result<Expiry, ErrorReply> {
        Ok(match self {
            Self::Never => Expiry::Never,
            Self::Keep => Expiry::Keep,
            Self::At(unit, number) => Expiry::At(unit.deadline(number, now, command)?),
        })
    }
}

#[derive(Clone, Copy)]
struct SetOptions<'a> {
    condition: Condition,
    comparison: Option<Comparison<'a>>,
    get: bool,
    expiry: SetExpiry<'a>,
}

fn set_with_options(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let options = parse_set(args.skip(3))?;
    let expiry = options.expiry.resolve(ctx.now, "set")?;
    let (key, mode) = (args.at(1), ctx.keyspace.expiry_mode());
    let mut access = ctx.keyspace.lookup_for_write(key, ctx.now, ctx.effects);
    if options.get {
        access.note_miss();
        access.reply_string(&mut ctx.reply)?;
    }
    let mut met = match options.condition {
        Condition::Always => true,
        Condition::IfAbsent => !access.exists(),
        Condition::IfPresent => access.exists(),
    };
    if met && let Some(comparison) = options.comparison {
        met = comparison.holds(access.string()?)?;
    }
    if met {
        let pair = (key, args.at(2));
        store_until(&mut access, ctx.effects, pair, expiry, (ctx.now, mode));
    }
    if !options.get && met {
        ctx.reply.ok();
    } else if !options.get {
        ctx.reply.null();
    }
    Ok(())
}

fn parse_set(args: Args<'_>) -> Result<SetOptions<'_>, ErrorReply> {
    let mut options = SetOptions {
        condition: Condition::Always,
        comparison: None,
        get: false,
        expiry: SetExpiry::Never,
    };
    let mut rest = args.iter();
    while let Some(arg) = rest.next() {
        let is = |name: &[u8]| arg.eq_ignore_ascii_case(name);
        if is(b"NX") && options.condition != Condition::IfPresent {
            options.condition = Condition::IfAbsent;
        } else if is(b"XX") && options.condition != Condition::IfAbsent {
            options.condition = Condition::IfPresent;
        } else if is(b"GET") {
            options.get = true;
        } else if is(b"KEEPTTL") && !matches!(options.expiry, SetExpiry::At(..)) {
            options.expiry = SetExpiry::Keep;
        } else if let Some(unit) = TimeUnit::from_option(arg) {
            let number = rest.next().ok_or(ErrorReply::Syntax)?;
            options.expiry = match options.expiry {
                SetExpiry::Never => SetExpiry::At(unit, number),
                // Repeating the same option, as in `EX 1 EX 2`, is allowed, and the last value wins.
                SetExpiry::At(before, _) if before == unit => SetExpiry::At(unit, number),
                SetExpiry::Keep | SetExpiry::At(..) => return Err(ErrorReply::Syntax),
            };
        } else if options.condition == Condition::Always {
            options.comparison = Some(Comparison::of_set(arg, rest.next(), options.comparison)?);
        } else {
            return Err(ErrorReply::Syntax);
        }
    }
    Ok(options)
}

/// Sets a key with `expiry` and logs the change. A deadline in the past deletes the key instead.
fn store_until(
    access: &mut KeyAccess<'_>,
    effects: &mut Effects,
    (key, value): (&[u8], &[u8]),
    expiry: Expiry,
    (now, mode): (Now, ExpiryMode),
) {
    if let Expiry::At(deadline) = expiry
        && is_past(deadline, now, mode)
    {
        // The key counts as set and then expired at once.
        access.note_event(EventClasses::STRING, "set");
        access.note_event(EventClasses::GENERIC, "expire");
        if access.remove() {
            effects.emit(&[b"DEL", key]);
        }
        access.note_event(EventClasses::EXPIRED, "expired");
        return;
    }
    overwrite(access, value, expiry);
    if matches!(expiry, Expiry::At(_)) {
        access.note_event(EventClasses::GENERIC, "expire");
    }
    let first = effects.len();
    emit_set(effects, key, value, access.expiry());
    if matches!(expiry, Expiry::Keep) {
        effects.label(first, key, "set");
    }
}

fn setnx(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, value) = (args.at(1), args.at(2));
    let mut access = ctx.keyspace.lookup_for_write(key, ctx.now, ctx.effects);
    let absent = !access.exists();
    if absent {
        overwrite(&mut access, value, Expiry::Never);
        ctx.effects.emit(&[b"SET", key, value]);
    }
    ctx.reply.integer(i64::from(absent));
    Ok(())
}

fn setex(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    set_until(ctx, args, TimeUnit::Seconds, "setex")
}

fn psetex(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    set_until(ctx, args, TimeUnit::Millis, "psetex")
}

fn set_until(
    ctx: &mut Context<'_>,
    args: Args<'_>,
    unit: TimeUnit,
    command: &str,
) -> Result<(), ErrorReply> {
    let (key, value) = (args.at(1), args.at(3));
    let deadline = unit.deadline(args.at(2), ctx.now, command)?;
    let mut access = ctx.keyspace.lookup_for_write(key, ctx.now, ctx.effects);
    overwrite(&mut access, value, Expiry::At(deadline));
    access.note_event(EventClasses::GENERIC, "expire");
    emit_set(ctx.effects, key, value, Some(deadline));
    ctx.reply.ok();
    Ok(())
}

fn getset(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, value) = (args.at(1), args.at(2));
    let mut access = ctx.keyspace.lookup_for_write(key, ctx.now, ctx.effects);
    access.note_miss();
    access.reply_string(&mut ctx.reply)?;
    overwrite(&mut access, value, Expiry::Never);
    ctx.effects.emit(&[b"SET", key, value]);
    Ok(())
}

fn mset(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    check_pairs(args, "mset")?;
    store_pairs(ctx, args);
    ctx.reply.ok();
    Ok(())
}

fn msetnx(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    check_pairs(args, "msetnx")?;
    let mut keys = args.skip(1).iter().step_by(2);
    let absent = !keys.any(|key| ctx.keyspace.is_alive(key, ctx.now, ctx.effects));
    if absent {
        store_pairs(ctx, args);
    }
    ctx.reply.integer(i64::from(absent));
    Ok(())
}

fn msetex(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let count = parse_i64(args.at(1)).filter(|count| (1..=i32::MAX.into()).contains(count));
    let end = 2 + 2 * count.ok_or(ErrorReply::text("ERR invalid numkeys value"))? as usize;
    if end > args.len() {
        return Err(ErrorReply::text("ERR wrong number of key-value pairs"));
    }
    let options = parse_set(args.skip(end))?;
    if options.get || options.comparison.is_some() {
        return Err(ErrorReply::Syntax);
    }
    let expiry = options.expiry.resolve(ctx.now, "msetex")?;
    let pairs = (2..end).step_by(2).map(|at| (args.at(at), args.at(at + 1)));
    let met = options.condition == Condition::Always
        || pairs.clone().all(|(key, _)| {
            ctx.keyspace.is_alive(key, ctx.now, ctx.effects)
                == (options.condition == Condition::IfPresent)
        });
    if met {
        let moment = (ctx.now, ctx.keyspace.expiry_mode());
        for pair in pairs {
            let mut access = ctx.keyspace.lookup_for_write(pair.0, ctx.now, ctx.effects);
            store_until(&mut access, ctx.effects, pair, expiry, moment);
        }
    }
    ctx.reply.integer(i64::from(met));
    Ok(())
}

fn check_pairs(args: Args<'_>, command: &str) -> Result<(), ErrorReply> {
    if args.len().is_multiple_of(2) {
        return Err(ErrorReply::WrongArity(command.into()));
    }
    Ok(())
}

fn store_pairs(ctx: &mut Context<'_>, args: Args<'_>) {
    for at in (1..args.len()).step_by(2) {
        store(ctx, args.at(at), args.at(at + 1));
    }
}
