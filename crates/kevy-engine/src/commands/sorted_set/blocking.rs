//! `BZPOPMIN BZPOPMAX BZMPOP`. They record a [`Wait`](crate::Wait) if there is nothing to pop.

use super::pop::{End, end_at, pop_first, pop_first_many};
use crate::commands::columns::{COUNTED_AFTER_TIMEOUT, in_group};
use crate::commands::picking::BatchPop;
use crate::wait::{Awaited, KEYS_BEFORE_TIMEOUT, timeout};
use crate::{Command, Context};
use kevy_proto::command::{Cost, Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};

const POP: Flags = Flags::WRITE
    .with(Flags::NOSCRIPT)
    .with(Flags::BLOCKING)
    .with(Flags::FAST);

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    BZPOPMIN.of(Kind::Pop).syntax("@key+ %timeout"),
    Command {
        name: "bzpopmax",
        summary: "As ZPOPMAX on the first of several keys, waiting while all are empty.",
        syntax: "@key+ %timeout",
        run: |cx, args| pop(cx, args, End::Max),
        ..BZPOPMIN
    }
    .of(Kind::Pop),
    Command {
        name: "bzmpop",
        arity: -5,
        flags: Flags::WRITE.with(Flags::BLOCKING).with(Flags::MOVABLEKEYS),
        keys: COUNTED_AFTER_TIMEOUT,
        since: "7.0.0",
        complexity: "O(K + M log N) for K keys, and M of N members",
        cost: Cost::InPlace,
        summary: "As ZMPOP, waiting while all keys are empty.",
        syntax: "%timeout #numkeys @key+ (MIN | MAX) [COUNT=#count]",
        run: bzmpop,
        ..in_group("sorted-set")
    }
    .of(Kind::Pop),
];

const BZPOPMIN: Command = Command {
    name: "bzpopmin",
    arity: -3,
    flags: POP,
    keys: KEYS_BEFORE_TIMEOUT,
    since: "5.0.0",
    complexity: "O(log N) for N members",
    summary: "As ZPOPMIN on the first of several keys, waiting while all are empty.",
    run: |cx, args| pop(cx, args, End::Min),
    ..in_group("sorted-set")
};

fn pop(cx: &mut Context<'_>, args: Args<'_>, end: End) -> Result<(), ErrorReply> {
    let key_count = args.len() - 2;
    let timeout = timeout(args.at(args.len() - 1), cx.now)?;
    if !pop_first(cx, args.skip(1).iter().take(key_count), end)? {
        cx.reply.null_array();
        cx.wait(timeout, key_count, Awaited::SortedSet);
    }
    Ok(())
}

fn bzmpop(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let request = BatchPop::read(args.skip(2), end_at)?;
    let timeout = timeout(args.at(1), cx.now)?;
    if !pop_first_many(cx, request)? {
        cx.reply.null_array();
        cx.wait(timeout, request.key_count, Awaited::SortedSet);
    }
    Ok(())
}
