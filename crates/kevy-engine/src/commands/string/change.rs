//! Changing strings in place: `APPEND` and `SETRANGE`.

use super::{check_length, is_raw};
use crate::commands::columns::in_group;
use crate::keyspace::Expiry;
use crate::{Command, Context, EventClasses, number};
use kevy_proto::command::{Cost, Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "append",
        arity: 3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        since: "2.0.0",
        complexity: "O(N) amortized for N bytes written",
        summary: "Adds bytes at the end of a string.",
        syntax: "@key value",
        run: append,
        ..in_group("string")
    }
    .of(Kind::Insert),
    Command {
        name: "setrange",
        arity: 4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        since: "2.2.0",
        complexity: "O(N) amortized for N bytes written",
        cost: Cost::Request,
        summary: "Writes bytes into a string at an offset.",
        syntax: "@key #offset value",
        run: setrange,
        ..in_group("string")
    }
    .of(Kind::Update)
    .with(Flags::AMPLIFIES),
];

fn append(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, tail) = (args.at(1), args.at(2));
    let longest = ctx.keyspace.longest_string_bytes();
    let mut access = ctx.keyspace.lookup_for_write(key, ctx.now, ctx.effects);
    let Some(length) = access.string()?.map(<[u8]>::len) else {
        access.set_string(tail, Expiry::Never);
        access.note_event(EventClasses::STRING, "append");
        ctx.effects.labelled(key, "append", |effects| {
            effects.emit(&[b"SET", key, tail]);
        });
        ctx.reply.length(tail.len());
        return Ok(());
    };
    check_length(length, tail.len(), longest)?;
    if !tail.is_empty() || !is_raw(&access) {
        access.string_mut(tail.len())?.append(tail);
        ctx.effects.emit(&[b"APPEND", key, tail]);
    }
    ctx.keyspace.note_event(EventClasses::STRING, "append", key);
    ctx.reply.length(length + tail.len());
    Ok(())
}

fn setrange(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, data) = (args.at(1), args.at(3));
    let offset = usize::try_from(number::integer(args.at(2))?)
        .map_err(|_| ErrorReply::text("ERR offset is out of range"))?;
    let longest = ctx.keyspace.longest_string_bytes();
    let is_replayed = ctx.keyspace.is_replaying();
    let access = ctx.keyspace.lookup_for_write(key, ctx.now, ctx.effects);
    let length = access.string()?.map_or(0, <[u8]>::len);
    if data.is_empty() {
        // A large string is logged as an empty `SETRANGE` followed by `APPEND`s. On replay, use that `SETRANGE` to preallocate it.
        if is_replayed && access.exists() && length == 0 {
            access.string_mut(0)?.reserve(offset.min(longest));
        }
        ctx.reply.length(length);
        return Ok(());
    }
    check_length(offset, data.len(), longest)?;
    let end = offset + data.len();
    let mut string = access.string_mut(end.saturating_sub(length))?;
    string.write_at(offset, data);
    ctx.reply.length(string.bytes().len());
    drop(string);
    ctx.keyspace
        .note_event(EventClasses::STRING, "setrange", key);
    ctx.effects.emit(&[b"SETRANGE", key, args.at(2), data]);
    Ok(())
}
