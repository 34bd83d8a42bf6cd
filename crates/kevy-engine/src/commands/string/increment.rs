//! Counting with strings that hold numbers.

use super::emit_set;
use crate::commands::columns::in_group;
use crate::keyspace::Expiry;
use crate::long_double::LongDouble;
use crate::{Command, Context, EventClasses, number};
use kevy_proto::command::{Flags, Spec};
use kevy_proto::resp::{Args, ErrorReply};

/// The flags that all increment commands share.
const FLAGS: Flags = Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST);

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Spec {
        name: "incr",
        arity: 2,
        flags: FLAGS,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Adds 1 to a counter.",
        syntax: "@key",
        run: incr,
        ..in_group("string")
    },
    Spec {
        name: "decr",
        arity: 2,
        flags: FLAGS,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Subtracts 1 from a counter.",
        syntax: "@key",
        run: decr,
        ..in_group("string")
    },
    Spec {
        name: "incrby",
        arity: 3,
        flags: FLAGS,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Adds an integer to a counter.",
        syntax: "@key #increment",
        run: incrby,
        ..in_group("string")
    },
    Spec {
        name: "decrby",
        arity: 3,
        flags: FLAGS,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Subtracts an integer from a counter.",
        syntax: "@key #decrement",
        run: decrby,
        ..in_group("string")
    },
    Spec {
        name: "incrbyfloat",
        arity: 3,
        flags: FLAGS,
        since: "2.6.0",
        complexity: "O(1)",
        summary: "Adds a decimal number to a counter.",
        syntax: "@key %increment",
        run: incrbyfloat,
        ..in_group("string")
    },
];

fn incr(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    add(ctx, args.at(1), 1)
}

fn decr(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    add(ctx, args.at(1), -1)
}

fn incrby(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    add(ctx, args.at(1), number::integer(args.at(2))?)
}

fn decrby(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let by = number::integer(args.at(2))?
        .checked_neg()
        .ok_or(ErrorReply::text("ERR decrement would overflow"))?;
    add(ctx, args.at(1), by)
}

fn add(ctx: &mut Context<'_>, key: &[u8], by: i64) -> Result<(), ErrorReply> {
    let mut access = ctx.keyspace.lookup_for_write(key, ctx.now, ctx.effects);
    let old = access.string()?.map_or(Ok(0), number::integer)?;
    let new = old.checked_add(by).ok_or(ErrorReply::IncrementOverflow)?;
    let mut digits = itoa::Buffer::new();
    let text = digits.format(new).as_bytes();
    access.set_string(text, Expiry::Keep);
    access.note_event(EventClasses::STRING, "incrby");
    ctx.effects.labelled(key, "incrby", |effects| {
        emit_set(effects, key, text, access.expiry());
    });
    ctx.reply.integer(new);
    Ok(())
}

fn incrbyfloat(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    let mut access = ctx.keyspace.lookup_for_write(key, ctx.now, ctx.effects);
    let old = access.string()?.unwrap_or(b"0");
    let old = LongDouble::parse(old).ok_or(ErrorReply::NotFloat)?;
    let by = LongDouble::parse(args.at(2)).ok_or(ErrorReply::NotFloat)?;
    let new = old
        .checked_add(by)
        .and_then(LongDouble::to_decimal)
        .ok_or(ErrorReply::IncrementNotFinite)?;
    access.set_string(&new, Expiry::Keep);
    access.note_event(EventClasses::STRING, "incrbyfloat");
    ctx.effects.labelled(key, "set", |effects| {
        emit_set(effects, key, &new, access.expiry());
    });
    ctx.reply.bulk(&new);
    Ok(())
}
