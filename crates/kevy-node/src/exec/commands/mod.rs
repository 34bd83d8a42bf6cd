//! The commands that the node runs itself, not the engine. Each file has the metadata and handlers of one family.

#![allow(
    clippy::unnecessary_wraps,
    reason = "all commands have one signature, whether they can fail or not"
)]

mod backup;
mod blocking;
mod changes;
mod client;
mod client_filter;
mod client_help;
mod client_line;
mod cluster;
mod command;
mod command_arguments;
mod command_keys;
mod command_tags;
mod command_tips;
mod config;
mod connection;
mod debug;
pub mod document;
mod hot_keys;
mod info;
mod latency;
mod memory;
pub(crate) mod monitor;
mod persistence;
pub(crate) mod pubsub;
pub(crate) mod replication;
mod scope;
mod search;
pub(crate) mod sentinel;
mod server;
mod slowlog;
mod tracking;
mod transaction;

use super::query::{Finish, Query};
use crate::clients::Session;
use crate::exec::Unit;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::number::integer;
use kevy_proto::command::{Cost, Flags, Keys, Kind, Placement, Spec};
use kevy_proto::resp::{Args, Encoder, ErrorReply};

/// The outcome of a node command.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The reply was written.
    Replied,
    /// There is no reply at all (`CLIENT REPLY OFF`).
    Silent,
    /// The query goes to every shard, and `Finish` builds the reply from the answers.
    Ask(Query, Finish),
    /// The reply comes later. Its position in the reply order is reserved.
    Later,
}

/// The result of a node command: an outcome, or an error to reply with.
pub(crate) type Answered = Result<Outcome, ErrorReply>;

/// The handler of a node command. It writes its reply to the buffer, in the session's protocol version.
pub(crate) type Run = fn(&mut Shard, &mut Session, Args<'_>, &mut BytesMut) -> Answered;

/// A node command's metadata and handler.
pub(crate) type NodeCommand = Spec<Run>;

/// Every command of the node, family by family. A new file of commands is added here.
pub(crate) fn families() -> impl Iterator<Item = &'static [NodeCommand]> {
    [
        connection::COMMANDS,
        backup::COMMANDS,
        changes::COMMANDS,
        client::COMMANDS,
        cluster::COMMANDS,
        command::COMMANDS,
        config::COMMANDS,
        monitor::COMMANDS,
        debug::COMMANDS,
        hot_keys::COMMANDS,
        latency::COMMANDS,
        memory::COMMANDS,
        persistence::COMMANDS,
        pubsub::COMMANDS,
        replication::COMMANDS,
        scope::COMMANDS,
        search::COMMANDS,
        super::scripting::NODE_COMMANDS,
        sentinel::COMMANDS,
        server::COMMANDS,
        slowlog::COMMANDS,
        transaction::COMMANDS,
    ]
    .into_iter()
}

/// The default metadata of node commands. It also suits containers, whose handler runs only without a subcommand.
pub(crate) const ROW: NodeCommand = NodeCommand {
    name: "",
    arity: -2,
    flags: Flags::NONE,
    kind: Kind::Other,
    keys: Keys::None,
    placement: Placement::Session,
    group: "connection",
    since: "1.0.0",
    complexity: "O(1)",
    cost: Cost::Unstated,
    summary: "",
    syntax: "",
    tips: &[],
    run: without_subcommand,
    subcommands: &[],
};

/// The metadata common to all `HELP` subcommands.
pub(crate) const HELP: NodeCommand = NodeCommand {
    name: "help",
    arity: 2,
    flags: ALWAYS,
    summary: "Lists the subcommands.",
    ..ROW
};

fn without_subcommand(_: &mut Shard, _: &mut Session, _: Args<'_>, _: &mut BytesMut) -> Answered {
    Err(ErrorReply::Syntax)
}

/// The handler in the rows of the commands that [`Shard::run_node_command`] calls with the unit.
fn needs_unit(_: &mut Shard, _: &mut Session, _: Args<'_>, _: &mut BytesMut) -> Answered {
    Err(ErrorReply::text(
        "ERR this command runs only within a request",
    ))
}

impl Shard {
    /// Calls the handler of a node command. The few that need the unit are named below, because [`Run`] cannot pass it.
    #[inline]
    pub(in crate::exec) fn run_node_command(
        &mut self,
        unit: &mut Unit,
        command: &NodeCommand,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut BytesMut,
    ) -> Answered {
        if matches!(command.kind, Kind::Exec | Kind::Time | Kind::Exclusive) {
            self.run_with_unit(unit, command, session, args, reply)
        } else {
            (command.run)(self, session, args, reply)
        }
    }

    #[inline(never)]
    fn run_with_unit(
        &mut self,
        unit: &mut Unit,
        command: &NodeCommand,
        session: &mut Session,
        args: Args<'_>,
        reply: &mut BytesMut,
    ) -> Answered {
        match (command.kind, command.name) {
            (Kind::Exec, _) => transaction::exec(self, unit, session, reply),
            (Kind::Time, _) => server::time(self.time_for_client(unit), session, reply),
            (Kind::Exclusive, "sync") => backup::sync(self, unit, session),
            (Kind::Exclusive, "psync") => backup::psync::psync(self, unit, session, args),
            (Kind::Exclusive, "library") => scope::library(self, unit, session, args, reply),
            _ => (command.run)(self, session, args, reply),
        }
    }
}

/// The flags of commands that are allowed while the data is loading or stale.
const ALWAYS: Flags = Flags::LOADING.with(Flags::STALE);
/// [`ALWAYS`] plus the flags `admin` and `noscript`.
const ADMIN: Flags = ALWAYS.with(Flags::NOSCRIPT).with(Flags::ADMIN);

pub(crate) fn ok(session: &Session, reply: &mut BytesMut) -> Answered {
    Encoder::new(reply, session.client.version).ok();
    Ok(Outcome::Replied)
}

/// Replies with the lines of a `HELP` subcommand.
pub(crate) fn help(session: &Session, reply: &mut BytesMut, lines: &[&str]) -> Answered {
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(lines.len());
    lines.iter().for_each(|line| reply.simple(line));
    Ok(Outcome::Replied)
}

/// The text of an argument, for names and options; empty if it is not UTF-8.
fn text(arg: &[u8]) -> &str {
    std::str::from_utf8(arg).unwrap_or_default()
}

fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}
