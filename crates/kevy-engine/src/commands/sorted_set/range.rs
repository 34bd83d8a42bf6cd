//! Ranges, replied or stored: `ZRANGE ZRANGESTORE` and their older relatives.

use super::bounds::{Bounds, MemberBounds, RankBounds, ScoreBounds};
use super::{reply_elements, store};
use crate::commands::columns::in_group;
use crate::commands::cost;
use crate::commands::is_option;
use crate::keyspace::{Derivation, Reads};
use crate::number::integer;
use crate::value::SortedSet;
use crate::value::sorted_set::Accumulator;
use crate::{Command, Context};
use alloc::vec::Vec;
use core::ops::Range;
use kevy_proto::command::{Cost, Flags, Kind, TWO_KEYS};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "zrange",
        arity: -4,
        flags: Flags::READONLY,
        since: "1.2.0",
        complexity: "O(log N + M) for M of N members",
        cost: Cost::Part(cost::zrange),
        summary: "Reads a sorted set between two positions, scores or names.",
        syntax: "@key start stop [BYSCORE | BYLEX] [REV] [LIMIT=(#offset #count)] [WITHSCORES]",
        run: zrange,
        ..in_group("sorted-set")
    },
    Command {
        name: "zrangestore",
        arity: -5,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: TWO_KEYS,
        since: "6.2.0",
        complexity: "O(log N + M) for M of N members",
        cost: Cost::Part(cost::zrangestore),
        summary: "As ZRANGE, writing the result to a key.",
        syntax: "@dst @src min max [BYSCORE | BYLEX] [REV] [LIMIT=(#offset #count)]",
        run: zrangestore,
        ..in_group("sorted-set")
    }
    .of(Kind::Store),
    Command {
        name: "zrangebyscore",
        arity: -4,
        flags: Flags::READONLY,
        since: "1.0.5",
        complexity: "O(log N + M) for M of N members",
        cost: Cost::Part(cost::bounds),
        summary: "As ZRANGE with BYSCORE.",
        syntax: "@key %min %max [WITHSCORES] [LIMIT=(#offset #count)]",
        run: zrangebyscore,
        ..in_group("sorted-set")
    },
    Command {
        name: "zrevrangebyscore",
        arity: -4,
        flags: Flags::READONLY,
        since: "2.2.0",
        complexity: "O(log N + M) for M of N members",
        cost: Cost::Part(cost::bounds),
        summary: "As ZRANGE with BYSCORE and REV.",
        syntax: "@key %max %min [WITHSCORES] [LIMIT=(#offset #count)]",
        run: zrevrangebyscore,
        ..in_group("sorted-set")
    },
    Command {
        name: "zrangebylex",
        arity: -4,
        flags: Flags::READONLY,
        since: "2.8.9",
        complexity: "O(log N + M) for M of N members",
        cost: Cost::Part(cost::bounds),
        summary: "As ZRANGE with BYLEX.",
        syntax: "@key min max [LIMIT=(#offset #count)]",
        run: zrangebylex,
        ..in_group("sorted-set")
    },
    Command {
        name: "zrevrangebylex",
        arity: -4,
        flags: Flags::READONLY,
        since: "2.8.9",
        complexity: "O(log N + M) for M of N members",
        cost: Cost::Part(cost::bounds),
        summary: "As ZRANGE with BYLEX and REV.",
        syntax: "@key max min [LIMIT=(#offset #count)]",
        run: zrevrangebylex,
        ..in_group("sorted-set")
    },
    Command {
        name: "zrevrange",
        arity: -4,
        flags: Flags::READONLY,
        since: "1.2.0",
        complexity: "O(log N + M) for M of N members",
        cost: Cost::Part(cost::ranks),
        summary: "As ZRANGE with REV.",
        syntax: "@key #start #stop [WITHSCORES]",
        run: zrevrange,
        ..in_group("sorted-set")
    },
];

/// Whether a range is given by rank, by score or by member.
#[derive(Clone, Copy, PartialEq, Eq)]
enum By {
    Rank,
    Score,
    Member,
}

/// The options that a command name such as `ZREVRANGEBYSCORE` implies. `None` leaves an option to
/// the arguments.
#[derive(Clone, Copy)]
struct Form {
    /// The argument index of the range's first bound, which follows the key.
    first: usize,
    by: Option<By>,
    reverse: Option<bool>,
    may_have_scores: bool,
}

const OPEN: Form = Form {
    first: 2,
    by: None,
    reverse: None,
    may_have_scores: true,
};

fn zrange(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    reply_range(cx, args, OPEN)
}

fn zrevrange(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    reply_older(cx, args, By::Rank, true)
}

fn zrangebyscore(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    reply_older(cx, args, By::Score, false)
}

fn zrevrangebyscore(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    reply_older(cx, args, By::Score, true)
}

fn zrangebylex(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    reply_older(cx, args, By::Member, false)
}

fn zrevrangebylex(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    reply_older(cx, args, By::Member, true)
}

fn reply_older(
    cx: &mut Context<'_>,
    args: Args<'_>,
    by: By,
    reverse: bool,
) -> Result<(), ErrorReply> {
    let form = Form {
        by: Some(by),
        reverse: Some(reverse),
        ..OPEN
    };
    reply_range(cx, args, form)
}

fn reply_range(cx: &mut Context<'_>, args: Args<'_>, form: Form) -> Result<(), ErrorReply> {
    let request = Request::parse(args, form)?;
    let set: Option<&SortedSet> = cx.keyspace.collection(args.at(1), cx.now, cx.effects)?;
    let Some(set) = set else {
        cx.reply.array(0);
        return Ok(());
    };
    let ranks = request.ranks(set);
    let (count, elements) = (ranks.len(), set.range(ranks, request.reverse));
    reply_elements(&mut cx.reply, count, elements, request.with_scores);
    Ok(())
}

fn zrangestore(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let form = Form {
        first: 3,
        may_have_scores: false,
        ..OPEN
    };
    let request = Request::parse(args, form)?;
    let limits = cx.keyspace.encoding_limits();
    let set: Option<&SortedSet> = cx.keyspace.collection(args.at(2), cx.now, cx.effects)?;
    // If the scores differ, a `BYLEX` range depends on the encoding. Its result must then be logged
    // instead of the command.
    let is_defined =
        !matches!(request.bounds, Bounds::Members(_)) || set.is_some_and(has_one_score);
    let range = set.map(|set| set.range(request.ranks(set), request.reverse));
    let elements: Vec<_> = range.into_iter().flatten().collect();
    let result = SortedSet::pack(&elements, &limits).unwrap_or_else(|| {
        let mut all = Accumulator::new(&limits);
        for (member, score) in elements {
            all.add(member, score, |_, new| new);
        }
        all.into_set()
    });
    let from = Derivation {
        request: args,
        inputs: args.skip(2).first(1),
        reads: Reads::Result,
    };
    let from = is_defined.then_some(from);
    let count = store(cx, args.at(1), result, "zrangestore", from);
    cx.reply.length(count);
    Ok(())
}

fn has_one_score(set: &SortedSet) -> bool {
    let end = |reverse| {
        set.range(0..set.len(), reverse)
            .next()
            .map(|(_, score)| score)
    };
    end(false) == end(true)
}

/// The parsed arguments of a range command.
struct Request<'a> {
    bounds: Bounds<'a>,
    reverse: bool,
    with_scores: bool,
    limit: Limit,
}

/// `LIMIT offset count`; a negative count means all.
#[derive(Clone, Copy)]
struct Limit {
    offset: i64,
    count: i64,
}

impl<'a> Request<'a> {
    fn parse(args: Args<'a>, form: Form) -> Result<Self, ErrorReply> {
        let (form, limit, with_scores) = parse_options(args, form)?;
        let (by, reverse) = (
            form.by.unwrap_or(By::Rank),
            form.reverse.unwrap_or_default(),
        );
        if limit.count != -1 && by == By::Rank {
            return Err(ErrorReply::text(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX",
            ));
        }
        if with_scores && by == By::Member {
            return Err(ErrorReply::text(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX",
            ));
        }
        let (start, end) = (args.at(form.first), args.at(form.first + 1));
        let (min, max) = if reverse { (end, start) } else { (start, end) };
        let bounds = match by {
            By::Rank => Bounds::Ranks(RankBounds::parse(start, end)?),
            By::Score => Bounds::Scores(ScoreBounds::parse(min, max)?),
            By::Member => Bounds::Members(MemberBounds::parse(min, max)?),
        };
        Ok(Self {
            bounds,
            reverse,
            with_scores,
            limit,
        })
    }

    fn ranks(&self, set: &SortedSet) -> Range<usize> {
        let ranks = self.bounds.ranks(set, self.reverse);
        match self.bounds {
            // A range by rank ignores `LIMIT`, whose count can only be -1 here.
            Bounds::Ranks(_) => ranks,
            Bounds::Scores(_) | Bounds::Members(_) => self.limit.cut(ranks, self.reverse),
        }
    }
}

impl Limit {
    const NONE: Self = Self {
        offset: 0,
        count: -1,
    };

    /// Applies `LIMIT` to `ranks`, counting from the end if `reverse`.
    fn cut(self, ranks: Range<usize>, reverse: bool) -> Range<usize> {
        // A negative offset skips everything, as in Redis.
        let skipped = usize::try_from(self.offset).unwrap_or(usize::MAX);
        let skipped = skipped.min(ranks.len());
        let left = ranks.len() - skipped;
        let count = usize::try_from(self.count).map_or(left, |count| count.min(left));
        if reverse {
            let end = ranks.end - skipped;
            end - count..end
        } else {
            let start = ranks.start + skipped;
            start..start + count
        }
    }
}

/// Parses `[BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]`, rejecting the options that
/// `form` already fixes.
fn parse_options(args: Args<'_>, mut form: Form) -> Result<(Form, Limit, bool), ErrorReply> {
    let (mut limit, mut with_scores) = (Limit::NONE, false);
    let mut at = form.first + 2;
    while at < args.len() {
        let is = |name| is_option(args, at, name);
        if form.may_have_scores && is("withscores") {
            with_scores = true;
        } else if is("limit") && at + 2 < args.len() {
            limit.offset = integer(args.at(at + 1))?;
            limit.count = integer(args.at(at + 2))?;
            at += 2;
        } else if form.reverse.is_none() && is("rev") {
            form.reverse = Some(true);
        } else if form.by.is_none() && is("bylex") {
            form.by = Some(By::Member);
        } else if form.by.is_none() && is("byscore") {
            form.by = Some(By::Score);
        } else {
            return Err(ErrorReply::Syntax);
        }
        at += 1;
    }
    Ok((form, limit, with_scores))
}
