//! Scores, ranks and counts: `ZSCORE ZMSCORE ZCARD ZRANK ZREVRANK ZCOUNT ZLEXCOUNT`.

use super::bounds::{Bounds, MemberBounds, ScoreBounds};
use crate::commands::columns::in_group;
use crate::commands::is_option;
use crate::value::SortedSet;
use crate::{Command, Context};
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "zscore",
        arity: 3,
        flags: Flags::READONLY.with(Flags::FAST),
        since: "1.2.0",
        complexity: "O(1)",
        summary: "Reads a member's score.",
        syntax: "@key member",
        run: zscore,
        ..in_group("sorted-set")
    },
    Command {
        name: "zmscore",
        arity: -3,
        flags: Flags::READONLY.with(Flags::FAST),
        since: "6.2.0",
        complexity: "O(N) for N members named",
        summary: "Reads the scores of several members.",
        syntax: "@key member+",
        run: zmscore,
        ..in_group("sorted-set")
    },
    Command {
        name: "zcard",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        since: "1.2.0",
        complexity: "O(1)",
        summary: "Tells the size of a sorted set.",
        syntax: "@key",
        run: zcard,
        ..in_group("sorted-set")
    }
    .of(Kind::Inspect),
    Command {
        name: "zrank",
        arity: -3,
        flags: Flags::READONLY.with(Flags::FAST),
        since: "2.0.0",
        complexity: "O(log(N))",
        summary: "Tells a member's position, counted from the lowest score.",
        syntax: "@key member [WITHSCORE]",
        run: zrank,
        ..in_group("sorted-set")
    },
    Command {
        name: "zrevrank",
        arity: -3,
        flags: Flags::READONLY.with(Flags::FAST),
        since: "2.0.0",
        complexity: "O(log(N))",
        summary: "Tells a member's position, counted from the highest score.",
        syntax: "@key member [WITHSCORE]",
        run: zrevrank,
        ..in_group("sorted-set")
    },
    Command {
        name: "zcount",
        arity: 4,
        flags: Flags::READONLY.with(Flags::FAST),
        since: "2.0.0",
        complexity: "O(log N) for N members",
        summary: "Counts the members between two scores.",
        syntax: "@key %min %max",
        run: zcount,
        ..in_group("sorted-set")
    },
    Command {
        name: "zlexcount",
        arity: 4,
        flags: Flags::READONLY.with(Flags::FAST),
        since: "2.8.9",
        complexity: "O(log N) for N members",
        summary: "Counts the members between two names.",
        syntax: "@key min max",
        run: zlexcount,
        ..in_group("sorted-set")
    },
];

fn zscore(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let set: Option<&SortedSet> = cx.keyspace.collection(args.at(1), cx.now, cx.effects)?;
    match set.and_then(|set| set.score(args.at(2))) {
        Some(score) => cx.reply.double(score),
        None => cx.reply.null(),
    }
    Ok(())
}

fn zmscore(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let set: Option<&SortedSet> = cx.keyspace.collection(args.at(1), cx.now, cx.effects)?;
    cx.reply.array(args.len() - 2);
    for member in args.skip(2).iter() {
        match set.and_then(|set| set.score(member)) {
            Some(score) => cx.reply.double(score),
            None => cx.reply.null(),
        }
    }
    Ok(())
}

fn zcard(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let set: Option<&SortedSet> = cx.keyspace.collection(args.at(1), cx.now, cx.effects)?;
    cx.reply.length(set.map_or(0, SortedSet::len));
    Ok(())
}

fn zrank(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    rank(cx, args, "zrank", false)
}

fn zrevrank(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    rank(cx, args, "zrevrank", true)
}

/// `ZRANK` and `ZREVRANK`: `key member [WITHSCORE]`. Redis 7.2 added the option.
fn rank(
    cx: &mut Context<'_>,
    args: Args<'_>,
    command: &str,
    reverse: bool,
) -> Result<(), ErrorReply> {
    if args.len() > 4 {
        return Err(ErrorReply::WrongArity(command.into()));
    }
    let with_score = args.len() == 4;
    if with_score && !is_option(args, 3, "withscore") {
        return Err(ErrorReply::Syntax);
    }
    let set: Option<&SortedSet> = cx.keyspace.collection(args.at(1), cx.now, cx.effects)?;
    let found = set.and_then(|set| Some((set.len(), set.rank(args.at(2))?)));
    let Some((length, (rank, score))) = found else {
        if with_score {
            cx.reply.null_array();
        } else {
            cx.reply.null();
        }
        return Ok(());
    };
    if with_score {
        cx.reply.array(2);
    }
    cx.reply
        .length(if reverse { length - 1 - rank } else { rank });
    if with_score {
        cx.reply.double(score);
    }
    Ok(())
}

fn zcount(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let bounds = Bounds::Scores(ScoreBounds::parse(args.at(2), args.at(3))?);
    count(cx, args.at(1), &bounds)
}

fn zlexcount(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let bounds = Bounds::Members(MemberBounds::parse(args.at(2), args.at(3))?);
    count(cx, args.at(1), &bounds)
}

/// The number of members between two scores or names, which may come in either order. Returns `None` if they are neither.
pub(in crate::commands) fn count_between(
    set: &SortedSet,
    one: &[u8],
    other: &[u8],
) -> Option<usize> {
    let count = |min, max| {
        let scores = ScoreBounds::parse(min, max).map(Bounds::Scores);
        let bounds = scores.or_else(|_| MemberBounds::parse(min, max).map(Bounds::Members));
        bounds.ok().map(|bounds| bounds.ranks(set, false).len())
    };
    count(one, other)
        .filter(|count| *count > 0)
        .or_else(|| count(other, one))
}

fn count(cx: &mut Context<'_>, key: &[u8], bounds: &Bounds<'_>) -> Result<(), ErrorReply> {
    let set: Option<&SortedSet> = cx.keyspace.collection(key, cx.now, cx.effects)?;
    cx.reply
        .length(set.map_or(0, |set| bounds.ranks(set, false).len()));
    Ok(())
}
