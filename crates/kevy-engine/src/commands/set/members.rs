//! Members of sets: `SADD SREM SMOVE SISMEMBER SMISMEMBER SCARD SMEMBERS SSCAN`.

use super::row;
use crate::commands::cost;
use crate::commands::element_scan::{self, ElementScan};
use crate::value::{Member, Set};
use crate::{Command, Context, EventClasses};
use alloc::vec::Vec;
use kevy_proto::command::{Cost, Flags, Kind, ONE_KEY, TWO_KEYS, Tip};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this family.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        complexity: "O(N) for N elements given",
        summary: "Puts members into a set.",
        syntax: "@key member+",
        ..row(
            "sadd",
            -3,
            Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
            ONE_KEY,
            sadd,
        )
    }
    .of(Kind::Insert),
    Command {
        complexity: "O(N) for N members named",
        summary: "Takes given members out of a set.",
        syntax: "@key member+",
        ..row("srem", -3, Flags::WRITE.with(Flags::FAST), ONE_KEY, srem)
    }
    .of(Kind::Trim),
    Command {
        summary: "Transfers a member between sets.",
        syntax: "@source @destination member",
        ..row("smove", 4, Flags::WRITE.with(Flags::FAST), TWO_KEYS, smove)
    }
    .of(Kind::Transfer),
    Command {
        summary: "Says whether a member is in a set.",
        syntax: "@key member",
        ..row(
            "sismember",
            3,
            Flags::READONLY.with(Flags::FAST),
            ONE_KEY,
            sismember,
        )
    }
    .of(Kind::Inspect),
    Command {
        since: "6.2.0",
        complexity: "O(N) for N members named",
        summary: "Says for each of the given members whether it is in a set.",
        syntax: "@key member+",
        ..row(
            "smismember",
            -3,
            Flags::READONLY.with(Flags::FAST),
            ONE_KEY,
            smismember,
        )
    },
    Command {
        summary: "Tells the size of a set.",
        syntax: "@key",
        ..row(
            "scard",
            2,
            Flags::READONLY.with(Flags::FAST),
            ONE_KEY,
            scard,
        )
    }
    .of(Kind::Inspect),
    Command {
        complexity: "O(N) for a set of N members",
        cost: Cost::Values,
        summary: "Reads a whole set.",
        syntax: "@key",
        tips: &[Tip::RandomOrder],
        ..row("smembers", 2, Flags::READONLY, ONE_KEY, smembers)
    },
    Command {
        since: "2.8.0",
        complexity: "O(1) per call, O(N) to scan all N",
        cost: Cost::Part(cost::scanned),
        summary: "Iterates over the members of a set, some at each call.",
        syntax: "@key #cursor [MATCH=~pattern] [COUNT=#count]",
        tips: &[Tip::RandomOutput],
        ..row("sscan", -3, Flags::READONLY, ONE_KEY, sscan)
    },
];

fn sadd(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let members = args.skip(2).iter();
    let added =
        cx.keyspace
            .edit_or_create(args.at(1), cx.now, cx.effects, |set: &mut Set, limits| {
                members.filter(|member| set.add(member, limits)).count()
            })?;
    if added > 0 {
        cx.effects.emit_with_tail(&[b"SADD"], args.skip(1).iter());
        cx.keyspace
            .note_event(EventClasses::SET, "sadd", args.at(1));
    }
    cx.reply.length(added);
    Ok(())
}

fn srem(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let members = args.skip(2).iter();
    let removed = cx
        .keyspace
        .edit(args.at(1), cx.now, cx.effects, |set: &mut Set, _| {
            members.filter(|member| set.remove(member)).count()
        })?
        .unwrap_or(0);
    if removed > 0 {
        cx.effects.emit_with_tail(&[b"SREM"], args.skip(1).iter());
        cx.keyspace
            .note_event(EventClasses::SET, "srem", args.at(1));
    }
    cx.reply.length(removed);
    Ok(())
}

fn smove(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (source, destination, member) = (args.at(1), args.at(2), args.at(3));
    let moved = move_member(cx, source, destination, member)?;
    cx.reply.integer(i64::from(moved));
    Ok(())
}

fn move_member(
    cx: &mut Context<'_>,
    source: &[u8],
    destination: &[u8],
    member: &[u8],
) -> Result<bool, ErrorReply> {
    let found = cx
        .keyspace
        .edit(source, cx.now, cx.effects, |set: &mut Set, _| {
            set.contains(member)
        })?;
    let Some(found) = found else {
        return Ok(false);
    };
    // A destination of the wrong type is an error even if there is nothing to move.
    cx.keyspace
        .edit(destination, cx.now, cx.effects, |_: &mut Set, _| ())?;
    if !found || source == destination {
        return Ok(found);
    }
    cx.keyspace
        .edit(source, cx.now, cx.effects, |set: &mut Set, _| {
            set.remove(member)
        })?;
    cx.effects.emit(&[b"SREM", source, member]);
    cx.keyspace.note_event(EventClasses::SET, "srem", source);
    let is_new =
        cx.keyspace
            .edit_or_create(destination, cx.now, cx.effects, |set: &mut Set, limits| {
                set.add(member, limits)
            })?;
    if is_new {
        cx.effects.emit(&[b"SADD", destination, member]);
        cx.keyspace
            .note_event(EventClasses::SET, "sadd", destination);
    }
    Ok(true)
}

fn sismember(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let set = cx
        .keyspace
        .collection::<Set>(args.at(1), cx.now, cx.effects)?;
    let found = set.is_some_and(|set| set.contains(args.at(2)));
    cx.reply.integer(i64::from(found));
    Ok(())
}

fn smismember(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let set = cx
        .keyspace
        .collection::<Set>(args.at(1), cx.now, cx.effects)?;
    let members = args.skip(2).iter();
    cx.reply.array(members.len());
    for member in members {
        let found = set.is_some_and(|set| set.contains(member));
        cx.reply.integer(i64::from(found));
    }
    Ok(())
}

fn scard(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let set = cx
        .keyspace
        .collection::<Set>(args.at(1), cx.now, cx.effects)?;
    cx.reply.length(set.map_or(0, Set::len));
    Ok(())
}

fn smembers(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let set = cx
        .keyspace
        .collection::<Set>(args.at(1), cx.now, cx.effects)?;
    cx.reply.set(set.map_or(0, Set::len));
    for member in set.into_iter().flat_map(Set::iter) {
        cx.reply.bulk(&member);
    }
    Ok(())
}

fn sscan(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let cursor = element_scan::cursor(args)?;
    let set = cx
        .keyspace
        .collection::<Set>(args.at(1), cx.now, cx.effects)?;
    let Some(set) = set else {
        element_scan::reply_missing(&mut cx.reply);
        return Ok(());
    };
    let options = ElementScan::read(args, None)?;
    let (members, next) = set.scan(cursor, options.count);
    let wanted: Vec<Member<'_>> = members
        .into_iter()
        .filter(|member| options.accepts(member))
        .collect();
    element_scan::reply_head(&mut cx.reply, next);
    cx.reply.array(wanted.len());
    wanted.iter().for_each(|member| cx.reply.bulk(member));
    Ok(())
}
