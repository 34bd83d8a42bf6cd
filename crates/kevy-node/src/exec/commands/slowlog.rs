//! `SLOWLOG`: requests that took long.

use super::{ALWAYS, Answered, HELP, NodeCommand, Outcome, ROW, help, integer, is};
use crate::clients::Session;
use crate::metrics::SlowRequest;
use crate::metrics::slow_log::Ran;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::command::{Flags, Tip};
use kevy_proto::resp::{Args, Encoder, ErrorReply};

const ADMIN: Flags = ALWAYS.with(Flags::ADMIN);
/// The default count of `SLOWLOG GET`.
const DEFAULT_COUNT: usize = 10;

/// The command table entry for `SLOWLOG`.
pub(super) const COMMANDS: &[NodeCommand] = &[NodeCommand {
    name: "slowlog",
    group: "server",
    since: "2.2.12",
    summary: "Inspects the commands that took long.",
    subcommands: &[
        NodeCommand {
            name: "get",
            arity: -2,
            flags: ADMIN,
            group: "server",
            since: "2.2.12",
            complexity: "O(N) for N results",
            summary: "Lists the newest slow commands: 10 by default, all with -1.",
            syntax: "[#count [BLOCKING | JOBS]]",
            tips: &[Tip::AllNodes, Tip::RandomOutput],
            run: get,
            ..ROW
        },
        NodeCommand {
            name: "len",
            arity: 2,
            flags: ADMIN,
            group: "server",
            since: "2.2.12",
            summary: "Counts the slow commands on record.",
            tips: &[Tip::AllNodes, Tip::Sum, Tip::RandomOutput],
            run: len,
            ..ROW
        },
        NodeCommand {
            name: "reset",
            arity: 2,
            flags: ADMIN,
            group: "server",
            since: "2.2.12",
            complexity: "O(N) for N entries",
            summary: "Forgets the slow commands.",
            tips: &[Tip::AllNodes, Tip::AllSucceeded],
            run: reset,
            ..ROW
        },
        NodeCommand {
            group: "server",
            since: "6.2.0",
            run: |_, session, _, reply| help(session, reply, SLOWLOG_HELP),
            ..HELP
        },
    ],
    ..ROW
}];

fn get(shard: &mut Shard, session: &mut Session, args: Args<'_>, reply: &mut BytesMut) -> Answered {
    let only = match args.get(3) {
        Some(word) if is(word, "blocking") => Some(Ran::OnShard),
        Some(word) if is(word, "jobs") => Some(Ran::AsJob),
        Some(_) | None => None,
    };
    if args.len() > 3 + usize::from(only.is_some()) {
        return Err(ErrorReply::quoting(
            "ERR unknown subcommand or wrong number of arguments for '",
            args.at(1),
            "'. Try SLOWLOG HELP.",
        ));
    }
    let mut count = DEFAULT_COUNT;
    if let Some(wanted) = args.get(2) {
        let wanted = integer(wanted).ok().filter(|wanted| *wanted >= -1);
        let wanted = wanted.ok_or(ErrorReply::text(
            "ERR count should be greater than or equal to -1",
        ))?;
        count = usize::try_from(wanted).unwrap_or(usize::MAX);
    }
    let entries = shard.metrics.slow_log().newest(count, only);
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(entries.len());
    entries.iter().for_each(|entry| put(entry, &mut reply));
    Ok(Outcome::Replied)
}

fn put(entry: &SlowRequest, reply: &mut Encoder<'_>) {
    reply.array(6);
    reply.integer(entry.id as i64);
    reply.integer(entry.at.0.div_euclid(1000));
    reply.integer(entry.micros as i64);
    reply.array(entry.arguments.len());
    entry
        .arguments
        .iter()
        .for_each(|argument| reply.bulk(argument));
    reply.bulk(entry.address.as_bytes());
    reply.bulk(&entry.client_name);
}

fn len(shard: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    Encoder::new(reply, session.client.version).length(shard.metrics.slow_log().len());
    Ok(Outcome::Replied)
}

fn reset(shard: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    shard.metrics.slow_log().clear();
    super::ok(session, reply)
}

const SLOWLOG_HELP: &[&str] = &[
    "SLOWLOG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "GET [<count>]",
    "    Lists the newest slow commands: 10 by default, all with -1.",
    "    After the count, BLOCKING selects those that held up other clients, and JOBS the rest.",
    "LEN",
    "    Counts the slow commands on record.",
    "RESET",
    "    Forgets the slow commands.",
    "HELP",
    "    Lists the subcommands.",
];
