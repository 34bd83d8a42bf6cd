//! `ZPOPMIN ZPOPMAX ZMPOP`, and the helpers for their blocking variants ([`pop_first`],
//! [`pop_first_many`]).

use super::reply_elements;
use crate::commands::columns::{COUNTED_KEYS, in_group};
use crate::commands::is_option;
use crate::commands::picking::{BatchPop, pop_count};
use crate::value::SortedSet;
use crate::value::sorted_set::emit_removals;
use crate::{Command, Context, EventClasses};
use alloc::vec::Vec;
use kevy_proto::command::{Cost, Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "zpopmin",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "5.0.0",
        complexity: "O(M log N) for M of N members",
        summary: "Takes members from the low end of a sorted set.",
        syntax: "@key [#count]",
        run: zpopmin,
        ..in_group("sorted-set")
    }
    .of(Kind::Pop),
    Command {
        name: "zpopmax",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "5.0.0",
        complexity: "O(M log N) for M of N members",
        summary: "Takes members from the high end of a sorted set.",
        syntax: "@key [#count]",
        run: zpopmax,
        ..in_group("sorted-set")
    }
    .of(Kind::Pop),
    Command {
        name: "zmpop",
        arity: -4,
        flags: Flags::WRITE.with(Flags::MOVABLEKEYS),
        keys: COUNTED_KEYS,
        since: "7.0.0",
        complexity: "O(K + M log N) for K keys, and M of N members",
        cost: Cost::InPlace,
        summary: "Takes members from one end of the first sorted set that has any.",
        syntax: "#numkeys @key+ (MIN | MAX) [COUNT=#count]",
        run: zmpop,
        ..in_group("sorted-set")
    }
    .of(Kind::Pop),
];

/// An end of a sorted set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// The lowest score first.
    Min,
    /// The highest score first.
    Max,
}

/// A member that was taken, and its score.
type Popped = (Vec<u8>, f64);
/// A key and the members popped from it.
type PoppedFrom<'a> = (&'a [u8], Vec<Popped>);

/// Pops one member from the first non-empty key, and replies with key, member and score, as
/// `BZPOPMIN` and `BZPOPMAX` do. Returns false, without replying, if all keys are empty.
///
/// # Errors
/// [`ErrorReply::WrongType`] if a key before that holds something else.
pub(super) fn pop_first<'a>(
    cx: &mut Context<'_>,
    keys: impl IntoIterator<Item = &'a [u8]>,
    end: End,
) -> Result<bool, ErrorReply> {
    let Some((key, popped)) = take_first(cx, keys, end, 1)? else {
        return Ok(false);
    };
    cx.reply.array(1 + 2 * popped.len());
    cx.reply.bulk(key);
    for (member, score) in &popped {
        cx.reply.bulk(member);
        cx.reply.double(*score);
    }
    Ok(true)
}

/// Pops members from the first non-empty key, and replies with the key and member-score pairs, as
/// `ZMPOP` and `BZMPOP` do. Returns false, without replying, if all keys are empty.
///
/// # Errors
/// [`ErrorReply::WrongType`] if a key before that holds something else.
pub(super) fn pop_first_many(
    cx: &mut Context<'_>,
    request: BatchPop<'_, End>,
) -> Result<bool, ErrorReply> {
    let Some((key, popped)) = take_first(cx, request.keys(), request.end, request.count)? else {
        return Ok(false);
    };
    cx.reply.array(2);
    cx.reply.bulk(key);
    cx.reply.array(popped.len());
    for (member, score) in &popped {
        cx.reply.array(2);
        cx.reply.bulk(member);
        cx.reply.double(*score);
    }
    Ok(true)
}

fn take_first<'a>(
    cx: &mut Context<'_>,
    keys: impl IntoIterator<Item = &'a [u8]>,
    end: End,
    count: usize,
) -> Result<Option<PoppedFrom<'a>>, ErrorReply> {
    for key in keys {
        let popped = take(cx, key, end, count)?;
        if !popped.is_empty() {
            return Ok(Some((key, popped)));
        }
    }
    Ok(None)
}

/// Pops up to `count` members from one end, and logs their removal as `ZREM`.
fn take(
    cx: &mut Context<'_>,
    key: &[u8],
    end: End,
    count: usize,
) -> Result<Vec<Popped>, ErrorReply> {
    let take = |set: &mut SortedSet, _: &_| {
        let count = count.min(set.len());
        let ranks = match end {
            End::Min => 0..count,
            End::Max => set.len() - count..set.len(),
        };
        let elements = set.range(ranks.clone(), end == End::Max);
        let popped: Vec<Popped> = elements.map(|(m, score)| (m.to_vec(), score)).collect();
        set.remove_range(ranks);
        popped
    };
    let popped = cx.keyspace.edit(key, cx.now, cx.effects, take)?;
    let popped = popped.unwrap_or_default();
    if !popped.is_empty() {
        let event = match end {
            End::Min => "zpopmin",
            End::Max => "zpopmax",
        };
        cx.keyspace.note_event(EventClasses::SORTED_SET, event, key);
        cx.effects.labelled(key, event, |effects| {
            emit_removals(key, popped.iter().map(|(m, _)| &m[..]), effects);
        });
    }
    Ok(popped)
}

fn zpopmin(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    pop(cx, args, End::Min)
}

fn zpopmax(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    pop(cx, args, End::Max)
}

/// `key [count]`.
fn pop(cx: &mut Context<'_>, args: Args<'_>, end: End) -> Result<(), ErrorReply> {
    if args.len() > 3 {
        return Err(ErrorReply::Syntax);
    }
    let count = args.get(2).map(pop_count).transpose()?;
    let popped = take(cx, args.at(1), end, count.unwrap_or(1))?;
    let elements = popped.iter().map(|(member, score)| (&member[..], *score));
    match (count, popped.first()) {
        // Without a count the reply is a flat array, even in RESP3.
        (None, Some((member, score))) => {
            cx.reply.array(2);
            cx.reply.bulk(member);
            cx.reply.double(*score);
        }
        (None | Some(_), _) => reply_elements(&mut cx.reply, popped.len(), elements, true),
    }
    Ok(())
}

fn zmpop(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    if !pop_first_many(cx, BatchPop::read(args.skip(1), end_at)?)? {
        cx.reply.null_array();
    }
    Ok(())
}

/// Parses the `MIN` or `MAX` argument at `position`.
pub(super) fn end_at(args: Args<'_>, position: usize) -> Result<End, ErrorReply> {
    if is_option(args, position, "min") {
        Ok(End::Min)
    } else if is_option(args, position, "max") {
        Ok(End::Max)
    } else {
        Err(ErrorReply::Syntax)
    }
}
