//! Reading strings, whole or in part. `GETEX` also changes the expiry, and `GETDEL` deletes the
//! key.

use super::expiry_option::TimeUnit;
use super::{clamped_range, is_backwards, is_past};
use crate::commands::columns::in_group;
use crate::commands::cost;
use crate::{Command, Context, EventClasses, number};
use kevy_proto::command::{ALL_KEYS, Cost, Flags, Join, Kind, Placement, Tip};
use kevy_proto::resp::{Args, ErrorReply};

/// The complexity text that `GETRANGE` and `SUBSTR` share.
const RANGE_COMPLEXITY: &str = "O(N) for N bytes returned";

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "get",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Reads a string.",
        syntax: "@key",
        run: get,
        ..in_group("string")
    },
    Command {
        name: "getex",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "6.2.0",
        complexity: "O(1)",
        summary: "Reads a string, and can change or clear its expiry.",
        syntax: "@key [EX=#seconds | PX=#milliseconds | EXAT=^unix-time-seconds | PXAT=^unix-time-milliseconds | PERSIST]",
        run: getex,
        ..in_group("string")
    },
    Command {
        name: "getdel",
        arity: 2,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "6.2.0",
        complexity: "O(1)",
        summary: "Reads a string and removes its key.",
        syntax: "@key",
        run: getdel,
        ..in_group("string")
    }
    .of(Kind::Pop),
    Command {
        name: "mget",
        arity: -2,
        flags: Flags::READONLY.with(Flags::FAST),
        keys: ALL_KEYS,
        placement: Placement::Split(Join::ByPosition),
        since: "1.0.0",
        complexity: "O(N) for N keys",
        summary: "Reads several strings at once.",
        syntax: "@key+",
        tips: &[Tip::MultiShard],
        run: mget,
        ..in_group("string")
    }
    .of(Kind::MultiGet),
    Command {
        name: "strlen",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        since: "2.2.0",
        complexity: "O(1)",
        summary: "Counts the bytes of a string.",
        syntax: "@key",
        run: strlen,
        ..in_group("string")
    }
    .of(Kind::Inspect),
    Command {
        name: "getrange",
        arity: 4,
        flags: Flags::READONLY,
        since: "2.4.0",
        complexity: RANGE_COMPLEXITY,
        cost: Cost::Part(cost::ranks),
        summary: "Reads the bytes of a string between two offsets.",
        syntax: "@key #start #end",
        run: getrange,
        ..in_group("string")
    },
    Command {
        name: "substr",
        arity: 4,
        flags: Flags::READONLY,
        since: "1.0.0",
        complexity: RANGE_COMPLEXITY,
        cost: Cost::Part(cost::ranks),
        summary: "Reads the bytes of a string between two offsets.",
        syntax: "@key #start #end",
        run: getrange,
        ..in_group("string")
    },
];

fn get(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    match ctx.keyspace.lookup(args.at(1), ctx.now, ctx.effects) {
        Some(entry) => entry.reply_string(&mut ctx.reply)?,
        None => ctx.reply.null(),
    }
    Ok(())
}

/// What `GETEX` does to the expiry of its key.
#[derive(Clone, Copy)]
enum GetexOption<'a> {
    None,
    Persist,
    At(TimeUnit, &'a [u8]),
}

fn getex(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let option = parse_getex(args)?;
    let key = args.at(1);
    let mode = ctx.keyspace.expiry_mode();
    let mut access = ctx.keyspace.lookup_for_write(key, ctx.now, ctx.effects);
    access.note_miss();
    access.reply_string(&mut ctx.reply)?;
    if !access.exists() {
        return Ok(());
    }
    match option {
        GetexOption::None => {}
        GetexOption::Persist => {
            if access.expiry().is_some() {
                access.set_expiry(None);
                access.note_event(EventClasses::GENERIC, "persist");
                ctx.effects.emit(&[b"PERSIST", key]);
            }
        }
        GetexOption::At(unit, number) => {
            let deadline = unit.deadline(number, ctx.now, "getex")?;
            if is_past(deadline, ctx.now, mode) {
                access.remove();
                access.note_event(EventClasses::GENERIC, "del");
                ctx.effects.emit(&[b"DEL", key]);
            } else {
                access.set_expiry(Some(deadline));
                access.note_event(EventClasses::GENERIC, "expire");
                let mut digits = itoa::Buffer::new();
                let at = digits.format(deadline.0).as_bytes();
                ctx.effects.emit(&[b"PEXPIREAT", key, at]);
            }
        }
    }
    Ok(())
}

fn parse_getex(args: Args<'_>) -> Result<GetexOption<'_>, ErrorReply> {
    let mut option = GetexOption::None;
    let mut rest = args.skip(2).iter();
    while let Some(arg) = rest.next() {
        if arg.eq_ignore_ascii_case(b"PERSIST") && !matches!(option, GetexOption::At(..)) {
            option = GetexOption::Persist;
            continue;
        }
        let unit = TimeUnit::from_option(arg).ok_or(ErrorReply::Syntax)?;
        let number = rest.next().ok_or(ErrorReply::Syntax)?;
        option = match option {
            GetexOption::None => GetexOption::At(unit, number),
            // Repeating the same option, as in `EX 1 EX 2`, is allowed, and the last value wins.
            GetexOption::At(before, _) if before == unit => GetexOption::At(unit, number),
            GetexOption::Persist | GetexOption::At(..) => return Err(ErrorReply::Syntax),
        };
    }
    Ok(option)
}

fn getdel(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    let mut access = ctx.keyspace.lookup_for_write(key, ctx.now, ctx.effects);
    access.note_miss();
    access.reply_string(&mut ctx.reply)?;
    if access.remove() {
        access.note_event(EventClasses::GENERIC, "del");
        ctx.effects.emit(&[b"DEL", key]);
    }
    Ok(())
}

fn mget(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    ctx.reply.array(args.len() - 1);
    for key in args.skip(1).iter() {
        // A key of another type yields null instead of an error.
        let entry = ctx.keyspace.lookup(key, ctx.now, ctx.effects);
        if entry.is_none_or(|entry| entry.reply_string(&mut ctx.reply).is_err()) {
            ctx.reply.null();
        }
    }
    Ok(())
}

fn strlen(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let value = ctx.keyspace.string(args.at(1), ctx.now, ctx.effects)?;
    ctx.reply.length(value.map_or(0, <[u8]>::len));
    Ok(())
}

fn getrange(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let start = number::integer(args.at(2))?;
    let end = number::integer(args.at(3))?;
    let value = ctx.keyspace.string(args.at(1), ctx.now, ctx.effects)?;
    let value = value.unwrap_or_default();
    let range = if is_backwards(start, end) {
        0..0
    } else {
        clamped_range(start, end, value.len())
    };
    ctx.reply.bulk(&value[range]);
    Ok(())
}
