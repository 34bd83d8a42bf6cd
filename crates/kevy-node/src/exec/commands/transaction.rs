//! `MULTI`, `EXEC`, `DISCARD`, `WATCH`, `UNWATCH`.

use super::{ALWAYS, Answered, NodeCommand, ROW, ok};
use crate::clients::{Queue, Session};
use crate::exec::Unit;
use crate::exec::admit::queue::EXEC_ABORTED;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::command::{ALL_KEYS, Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};

const TRANSACTION: NodeCommand = NodeCommand {
    arity: 1,
    flags: ALWAYS
        .with(Flags::NOSCRIPT)
        .with(Flags::FAST)
        .with(Flags::ALLOW_BUSY),
    group: "transactions",
    ..ROW
};

/// The command table entries for the transaction commands.
pub(super) const COMMANDS: &[NodeCommand] = &[
    NodeCommand {
        name: "multi",
        since: "1.2.0",
        summary: "Queues the following commands until EXEC.",
        run: multi,
        ..TRANSACTION
    }
    .of(Kind::Multi),
    NodeCommand {
        name: "exec",
        flags: ALWAYS.with(Flags::NOSCRIPT).with(Flags::SKIP_SLOWLOG),
        since: "1.2.0",
        complexity: "That of the queued commands",
        summary: "Runs the queued commands atomically.",
        run: super::needs_unit,
        ..TRANSACTION
    }
    .of(Kind::Exec),
    NodeCommand {
        name: "discard",
        since: "2.0.0",
        complexity: "O(N) for N commands",
        summary: "Drops the queued commands.",
        run: discard,
        ..TRANSACTION
    }
    .of(Kind::Discard),
    NodeCommand {
        name: "watch",
        arity: -2,
        keys: ALL_KEYS,
        since: "2.2.0",
        complexity: "O(N) for N keys",
        summary: "Lets the next EXEC fail if any of these keys changes.",
        syntax: "@key+",
        run: watch,
        ..TRANSACTION
    }
    .of(Kind::Watch),
    NodeCommand {
        name: "unwatch",
        since: "2.2.0",
        summary: "Cancels WATCH.",
        run: unwatch,
        ..TRANSACTION
    }
    .of(Kind::Stateless),
];

fn multi(_: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    if session.queue.is_some() {
        return Err(ErrorReply::text("ERR MULTI calls can not be nested"));
    }
    session.queue = Some(Box::new(Queue::default()));
    ok(session, reply)
}

pub(super) fn exec(
    shard: &mut Shard,
    unit: &mut Unit,
    session: &mut Session,
    reply: &mut BytesMut,
) -> Answered {
    let Some(queue) = session.queue.take() else {
        return Err(ErrorReply::text("ERR EXEC without MULTI"));
    };
    if queue.is_tainted() {
        shard.clients.unwatch_all(&shard.env, session);
        return Err(EXEC_ABORTED);
    }
    shard.exec(unit, session, &queue, reply)
}

fn discard(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    if session.queue.is_none() {
        return Err(ErrorReply::text("ERR DISCARD without MULTI"));
    }
    shard.discard(session);
    ok(session, reply)
}

fn watch(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    if session.queue.is_some() {
        return Err(ErrorReply::text("ERR WATCH inside MULTI is not allowed"));
    }
    shard.watch(session, args.skip(1))?;
    ok(session, reply)
}

fn unwatch(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    shard.clients.unwatch_all(&shard.env, session);
    ok(session, reply)
}
