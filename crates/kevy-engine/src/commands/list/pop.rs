//! Elements taken from an end of a list: `LPOP RPOP LMPOP`.

use super::end_at;
use crate::commands::columns::{COUNTED_KEYS, in_group};
use crate::commands::picking::{BatchPop, pop_count};
use crate::value::{End, List};
use crate::{Command, Context, Effects, EventClasses, Keyspace};
use alloc::string::String;
use kevy_proto::command::{Cost, Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};
use kevy_proto::time::Now;

/// The commands of this family.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "lpop",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "1.0.0",
        complexity: "O(N) for N results",
        summary: "Takes elements from the head of a list.",
        syntax: "@key [#count]",
        run: |cx, args| pop_one_or_count(cx, args, "lpop", End::Left),
        ..in_group("list")
    }
    .of(Kind::Pop),
    Command {
        name: "rpop",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "1.0.0",
        complexity: "O(N) for N results",
        summary: "Takes elements from the tail of a list.",
        syntax: "@key [#count]",
        run: |cx, args| pop_one_or_count(cx, args, "rpop", End::Right),
        ..in_group("list")
    }
    .of(Kind::Pop),
    Command {
        name: "lmpop",
        arity: -4,
        flags: Flags::WRITE.with(Flags::MOVABLEKEYS),
        keys: COUNTED_KEYS,
        since: "7.0.0",
        complexity: "O(K + M) for K keys and M results",
        cost: Cost::InPlace,
        summary: "Removes and returns elements of the first list that has any.",
        syntax: "#numkeys @key+ (LEFT | RIGHT) [COUNT=#count]",
        run: lmpop,
        ..in_group("list")
    }
    .of(Kind::Pop),
];

fn pop_one_or_count(
    cx: &mut Context<'_>,
    args: Args<'_>,
    name: &str,
    end: End,
) -> Result<(), ErrorReply> {
    if args.len() > 3 {
        return Err(ErrorReply::WrongArity(String::from(name)));
    }
    let count = args.get(2).map(pop_count).transpose()?;
    let reply = &mut cx.reply;
    let popped = take(
        cx.keyspace,
        cx.now,
        cx.effects,
        (args.at(1), end, count.unwrap_or(1)),
        |length, elements| {
            if count.is_some() {
                reply.array(length);
            }
            elements.for_each(|element| reply.bulk(element));
        },
    )?;
    match (popped, count) {
        (Some(_), _) => {}
        (None, Some(_)) => cx.reply.null_array(),
        (None, None) => cx.reply.null(),
    }
    Ok(())
}

fn lmpop(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    if !pop_batch(cx, BatchPop::read(args.skip(1), end_at)?)? {
        cx.reply.null_array();
    }
    Ok(())
}

/// Pops from the first existing list, and replies with its key and the elements. Returns false,
/// without replying, if none exists.
pub(super) fn pop_batch(
    cx: &mut Context<'_>,
    request: BatchPop<'_, End>,
) -> Result<bool, ErrorReply> {
    for key in request.keys() {
        let reply = &mut cx.reply;
        let popped = take(
            cx.keyspace,
            cx.now,
            cx.effects,
            (key, request.end, request.count),
            |length, elements| {
                reply.array(2);
                reply.bulk(key);
                reply.array(length);
                elements.for_each(|element| reply.bulk(element));
            },
        )?;
        if popped.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Pops up to `most` elements from one end of the list at `key`, after passing their count and values to `meet`.
/// Returns `None` if there is no list.
pub(super) fn take(
    keyspace: &mut Keyspace,
    now: Now,
    effects: &mut Effects,
    (key, end, most): (&[u8], End, usize),
    meet: impl FnOnce(usize, &mut dyn Iterator<Item = &[u8]>),
) -> Result<Option<usize>, ErrorReply> {
    let popped = keyspace.edit(key, now, effects, |list: &mut List, limits| {
        let count = most.min(list.len());
        if count == 1 {
            meet(count, &mut list.peek(end).into_iter());
        } else {
            meet(count, &mut list.iter_from(end).take(count));
        }
        list.pop(end, count, limits);
        count
    })?;
    emit_pop(effects, key, end, popped.unwrap_or(0));
    if popped.is_some_and(|popped| popped > 0) {
        keyspace.note_event(EventClasses::LIST, pop_event(end), key);
    }
    Ok(popped)
}

/// The name of the keyspace event for a pop from `end`.
pub(super) fn pop_event(end: End) -> &'static str {
    match end {
        End::Left => "lpop",
        End::Right => "rpop",
    }
}

/// Logs the removal of `count` elements as an `LPOP` or `RPOP`.
pub(super) fn emit_pop(effects: &mut Effects, key: &[u8], end: End, count: usize) {
    let name: &[u8] = match end {
        End::Left => b"LPOP",
        End::Right => b"RPOP",
    };
    match count {
        0 => {}
        1 => effects.emit(&[name, key]),
        _ => {
            let mut digits = itoa::Buffer::new();
            effects.emit(&[name, key, digits.format(count).as_bytes()]);
        }
    }
}
