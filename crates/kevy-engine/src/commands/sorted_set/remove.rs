//! Removing members: `ZREM ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREMRANGEBYLEX`.

use super::bounds::{Bounds, MemberBounds, RankBounds, ScoreBounds};
use crate::commands::columns::in_group;
use crate::value::SortedSet;
use crate::value::sorted_set::emit_removals;
use crate::{Command, Context, EventClasses};
use alloc::vec::Vec;
use kevy_proto::command::{Cost, Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "zrem",
        arity: -3,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "1.2.0",
        complexity: "O(M log N) for M of N members",
        summary: "Takes given members out of a sorted set.",
        syntax: "@key member+",
        run: zrem,
        ..in_group("sorted-set")
    }
    .of(Kind::Trim),
    Command {
        name: "zremrangebyrank",
        arity: 4,
        flags: Flags::WRITE,
        since: "2.0.0",
        complexity: "O(log N + M) for M of N members",
        cost: Cost::InPlace,
        summary: "Drops the members between two positions.",
        syntax: "@key #start #stop",
        run: zremrangebyrank,
        ..in_group("sorted-set")
    }
    .of(Kind::Trim),
    Command {
        name: "zremrangebyscore",
        arity: 4,
        flags: Flags::WRITE,
        since: "1.2.0",
        complexity: "O(log N + M) for M of N members",
        cost: Cost::InPlace,
        summary: "Drops the members between two scores.",
        syntax: "@key %min %max",
        run: zremrangebyscore,
        ..in_group("sorted-set")
    }
    .of(Kind::Trim),
    Command {
        name: "zremrangebylex",
        arity: 4,
        flags: Flags::WRITE,
        since: "2.8.9",
        complexity: "O(log N + M) for M of N members",
        cost: Cost::InPlace,
        summary: "Drops the members between two names.",
        syntax: "@key min max",
        run: zremrangebylex,
        ..in_group("sorted-set")
    }
    .of(Kind::Trim),
];

fn zrem(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, members) = (args.at(1), args.skip(2).iter());
    let removed = cx
        .keyspace
        .edit(key, cx.now, cx.effects, |set: &mut SortedSet, _| {
            let is_there = |member: &&[u8]| set.remove(member).is_some();
            members.filter(is_there).collect::<Vec<_>>()
        })?;
    let removed = removed.unwrap_or_default();
    cx.reply.length(removed.len());
    if !removed.is_empty() {
        cx.keyspace
            .note_event(EventClasses::SORTED_SET, "zrem", key);
    }
    emit_removals(key, removed.into_iter(), cx.effects);
    Ok(())
}

fn zremrangebyrank(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let bounds = Bounds::Ranks(RankBounds::parse(args.at(2), args.at(3))?);
    remove_range(cx, args.at(1), &bounds, "zremrangebyrank")
}

fn zremrangebyscore(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let bounds = Bounds::Scores(ScoreBounds::parse(args.at(2), args.at(3))?);
    remove_range(cx, args.at(1), &bounds, "zremrangebyscore")
}

fn zremrangebylex(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let bounds = Bounds::Members(MemberBounds::parse(args.at(2), args.at(3))?);
    remove_range(cx, args.at(1), &bounds, "zremrangebylex")
}

/// Removes a range of members. The removal is logged by rank, which gives the same result on replay and on every replica.
fn remove_range(
    cx: &mut Context<'_>,
    key: &[u8],
    bounds: &Bounds<'_>,
    event: &'static str,
) -> Result<(), ErrorReply> {
    let removed = cx
        .keyspace
        .edit(key, cx.now, cx.effects, |set: &mut SortedSet, _| {
            let ranks = bounds.ranks(set, false);
            (set.remove_range(ranks.clone()), ranks)
        })?;
    let (detached, ranks) = removed.unwrap_or_default();
    if let Some(detached) = detached {
        let bytes = detached.bytes;
        cx.keyspace.free_lazily(detached, bytes);
    }
    if !ranks.is_empty() {
        let (mut first, mut last) = (itoa::Buffer::new(), itoa::Buffer::new());
        let first = first.format(ranks.start).as_bytes();
        let last = last.format(ranks.end - 1).as_bytes();
        cx.effects.labelled(key, event, |effects| {
            effects.emit(&[b"ZREMRANGEBYRANK", key, first, last]);
        });
        cx.keyspace.note_event(EventClasses::SORTED_SET, event, key);
    }
    cx.reply.length(ranks.len());
    Ok(())
}
