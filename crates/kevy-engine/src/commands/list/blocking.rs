//! The blocking list commands: `BLPOP BRPOP BLMPOP BLMOVE BRPOPLPUSH`. They behave like the
//! non-blocking forms, but record a [`Wait`](crate::Wait) if there is nothing to pop.

use super::end_at;
use super::pop::{pop_batch, take};
use super::shift::move_element;
use crate::commands::columns::{COUNTED_AFTER_TIMEOUT, in_group};
use crate::commands::picking::BatchPop;
use crate::value::End;
use crate::wait::{Awaited, KEYS_BEFORE_TIMEOUT, timeout};
use crate::{Command, Context};
use kevy_proto::command::{Cost, Flags, Kind, TWO_KEYS};
use kevy_proto::resp::{Args, ErrorReply};

const POP: Flags = Flags::WRITE.with(Flags::NOSCRIPT).with(Flags::BLOCKING);

/// The commands of this family.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    BLPOP.of(Kind::Pop).syntax("@key+ %timeout"),
    Command {
        name: "brpop",
        cost: Cost::Request,
        summary: "As RPOP on the first of several lists, waiting while all are empty.",
        syntax: "@key+ %timeout",
        run: |cx, args| pop_first(cx, args, End::Right),
        ..BLPOP
    }
    .of(Kind::Pop),
    Command {
        name: "blmpop",
        arity: -5,
        flags: Flags::WRITE.with(Flags::BLOCKING).with(Flags::MOVABLEKEYS),
        keys: COUNTED_AFTER_TIMEOUT,
        since: "7.0.0",
        complexity: "O(K + M) for K keys and M results",
        cost: Cost::InPlace,
        summary: "As LMPOP, waiting while all lists are empty.",
        syntax: "%timeout #numkeys @key+ (LEFT | RIGHT) [COUNT=#count]",
        run: blmpop,
        ..in_group("list")
    }
    .of(Kind::Pop),
    Command {
        name: "blmove",
        arity: 6,
        flags: POP.with(Flags::DENYOOM),
        keys: TWO_KEYS,
        since: "6.2.0",
        complexity: "O(1)",
        summary: "Moves an element between lists, waiting while the source is empty.",
        syntax: "@source @destination (LEFT | RIGHT) (LEFT | RIGHT) %timeout",
        run: blmove,
        ..in_group("list")
    }
    .of(Kind::Transfer),
    Command {
        name: "brpoplpush",
        arity: 4,
        flags: POP.with(Flags::DENYOOM),
        keys: TWO_KEYS,
        since: "2.2.0",
        complexity: "O(1)",
        summary: "Moves an element between lists, waiting while the source is empty.",
        syntax: "@source @destination %timeout",
        run: brpoplpush,
        ..in_group("list")
    }
    .of(Kind::Transfer),
];

const BLPOP: Command = Command {
    name: "blpop",
    arity: -3,
    flags: POP,
    keys: KEYS_BEFORE_TIMEOUT,
    since: "2.0.0",
    complexity: "O(N) for N keys",
    cost: Cost::Request,
    summary: "As LPOP on the first of several lists, waiting while all are empty.",
    run: |cx, args| pop_first(cx, args, End::Left),
    ..in_group("list")
};

fn pop_first(cx: &mut Context<'_>, args: Args<'_>, end: End) -> Result<(), ErrorReply> {
    let key_count = args.len() - 2;
    let timeout = timeout(args.at(args.len() - 1), cx.now)?;
    for key in args.skip(1).iter().take(key_count) {
        let reply = &mut cx.reply;
        let popped = take(
            cx.keyspace,
            cx.now,
            cx.effects,
            (key, end, 1),
            |_, elements| {
                reply.array(2);
                reply.bulk(key);
                elements.for_each(|element| reply.bulk(element));
            },
        )?;
        if popped.is_some() {
            return Ok(());
        }
    }
    cx.reply.null_array();
    cx.wait(timeout, key_count, Awaited::List);
    Ok(())
}

fn blmpop(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let request = BatchPop::read(args.skip(2), end_at)?;
    let timeout = timeout(args.at(1), cx.now)?;
    if !pop_batch(cx, request)? {
        cx.reply.null_array();
        cx.wait(timeout, request.key_count, Awaited::List);
    }
    Ok(())
}

fn blmove(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let ends = (end_at(args, 3)?, end_at(args, 4)?);
    move_or_wait(cx, args, ends)
}

fn brpoplpush(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    move_or_wait(cx, args, (End::Right, End::Left))
}

fn move_or_wait(cx: &mut Context<'_>, args: Args<'_>, ends: (End, End)) -> Result<(), ErrorReply> {
    let timeout = timeout(args.at(args.len() - 1), cx.now)?;
    let keys = (args.at(1), args.at(2));
    let moved = move_element(cx.keyspace, cx.now, cx.effects, keys, ends)?;
    cx.reply.bulk_or_null(moved.as_deref());
    if moved.is_none() {
        cx.wait(timeout, 1, Awaited::List);
    }
    Ok(())
}
