//! Lists that are changed in place: `LSET LINSERT LREM LTRIM`.

use super::{position_of, range_of};
use crate::commands::columns::in_group;
use crate::commands::is_option;
use crate::number::{integer, negatable};
use crate::value::{End, List};
use crate::{Command, Context, EventClasses};
use kevy_proto::command::{Cost, Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this family.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "lset",
        arity: 4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        since: "1.0.0",
        complexity: "O(N) for a list of N elements; O(1) at its ends",
        cost: Cost::InPlace,
        summary: "Overwrites one position of a list.",
        syntax: "@key #index element",
        run: lset,
        ..in_group("list")
    }
    .of(Kind::Update),
    Command {
        name: "linsert",
        arity: 5,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        since: "2.2.0",
        complexity: "O(N) for a list of N elements",
        cost: Cost::InPlace,
        summary: "Adds to a list beside a given element.",
        syntax: "@key (BEFORE | AFTER) pivot element",
        run: linsert,
        ..in_group("list")
    }
    .of(Kind::Insert),
    Command {
        name: "lrem",
        arity: 4,
        flags: Flags::WRITE,
        since: "1.0.0",
        complexity: "O(N) for a list of N elements",
        cost: Cost::InPlace,
        summary: "Drops occurrences of a value from a list.",
        syntax: "@key #count element",
        run: lrem,
        ..in_group("list")
    }
    .of(Kind::Trim),
    Command {
        name: "ltrim",
        arity: 4,
        flags: Flags::WRITE,
        since: "1.0.0",
        complexity: "O(N) for N elements dropped",
        cost: Cost::InPlace,
        summary: "Removes all elements of a list outside of a range.",
        syntax: "@key #start #stop",
        run: ltrim,
        ..in_group("list")
    }
    .of(Kind::Trim),
];

fn lset(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, element) = (args.at(1), args.at(3));
    let index = integer(args.at(2));
    cx.keyspace
        .edit(key, cx.now, cx.effects, |list: &mut List, limits| {
            let position = position_of(index?, list.len()).ok_or(ErrorReply::OutOfRange)?;
            list.set(position, element, limits);
            Ok(())
        })?
        .ok_or(ErrorReply::NoSuchKey)??;
    cx.effects.emit(&[b"LSET", key, args.at(2), element]);
    cx.keyspace.note_event(EventClasses::LIST, "lset", key);
    cx.reply.ok();
    Ok(())
}

fn linsert(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (side, name): (End, &[u8]) = if is_option(args, 2, "after") {
        (End::Right, b"AFTER")
    } else if is_option(args, 2, "before") {
        (End::Left, b"BEFORE")
    } else {
        return Err(ErrorReply::Syntax);
    };
    let (key, pivot, element) = (args.at(1), args.at(3), args.at(4));
    let length = cx
        .keyspace
        .edit(key, cx.now, cx.effects, |list: &mut List, limits| {
            list.insert(side, pivot, element, limits)
                .then(|| list.len())
        })?;
    match length {
        None => cx.reply.integer(0),
        Some(None) => cx.reply.integer(-1),
        Some(Some(length)) => {
            cx.effects.emit(&[b"LINSERT", key, name, pivot, element]);
            cx.keyspace.note_event(EventClasses::LIST, "linsert", key);
            cx.reply.length(length);
        }
    }
    Ok(())
}

fn lrem(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, element) = (args.at(1), args.at(3));
    // Redis 7.0 and earlier releases take the lowest count too, and log it.
    let is_replayed = cx.keyspace.is_replaying();
    let count = if is_replayed { integer } else { negatable }(args.at(2))?;
    let from = if count < 0 { End::Right } else { End::Left };
    let most = match count.unsigned_abs() {
        0 => usize::MAX,
        count => usize::try_from(count).unwrap_or(usize::MAX),
    };
    let removed = cx
        .keyspace
        .edit(key, cx.now, cx.effects, |list: &mut List, limits| {
            list.remove_equal(from, element, most, limits)
        })?
        .unwrap_or(0);
    if removed > 0 {
        cx.effects.emit(&[b"LREM", key, args.at(2), element]);
        cx.keyspace.note_event(EventClasses::LIST, "lrem", key);
    }
    cx.reply.length(removed);
    Ok(())
}

fn ltrim(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    let (start, end) = (integer(args.at(2))?, integer(args.at(3))?);
    let removed = cx
        .keyspace
        .edit(key, cx.now, cx.effects, |list: &mut List, limits| {
            let before = list.len();
            let nodes = list.trim(range_of(start, end, before), limits);
            (before - list.len(), nodes)
        })?;
    if let Some((removed, (nodes, bytes))) = removed {
        cx.keyspace.free_nodes(nodes, bytes);
        cx.keyspace.note_event(EventClasses::LIST, "ltrim", key);
        let first = cx.effects.len();
        // Log the `LTRIM` even if nothing was removed, because the trim still counts as a change for `WATCH`.
        cx.effects.emit(&[b"LTRIM", key, args.at(2), args.at(3)]);
        if removed == 0 {
            cx.effects.label(first, key, "");
        }
    }
    cx.reply.ok();
    Ok(())
}
