//! Commands about the server as a whole.

use super::{ADMIN, ALWAYS, Answered, NodeCommand, Outcome, ROW, help, info, is};
use crate::clients::Session;
use crate::exec::control::{ControlRequest, DirectoryRequest};
use crate::exec::scripting::subcommands::busy_error;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::types::modules;
use kevy_proto::REDIS_VERSION;
use kevy_proto::command::{Flags, Kind, Tip};
use kevy_proto::resp::{Args, Encoder, ErrorReply};

const SERVER: NodeCommand = NodeCommand {
    group: "server",
    ..ROW
};

const MODULE_HELP: &[&str] = &[
    "MODULE <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "LIST",
    "    Lists the modules of Redis whose types are built in.",
    "HELP",
    "    Lists the subcommands.",
];

/// The command table entries for the server commands.
pub(super) const COMMANDS: &[NodeCommand] = &[
    NodeCommand {
        name: "info",
        arity: -1,
        flags: ALWAYS,
        summary: "Returns information and statistics.",
        syntax: "[section]+",
        tips: &[Tip::RandomOutput, Tip::AllShards, Tip::SpecialResponse],
        run: info::info,
        ..SERVER
    }
    .with(Flags::SENTINEL)
    .with(Flags::DANGEROUS),
    NodeCommand {
        name: "time",
        arity: 1,
        flags: ALWAYS.with(Flags::FAST),
        since: "2.6.0",
        summary: "Reads the server's clock, in seconds and microseconds.",
        tips: &[Tip::RandomOutput],
        run: super::needs_unit,
        ..SERVER
    }
    .of(Kind::Time),
    NodeCommand {
        name: "lolwut",
        arity: -1,
        flags: Flags::READONLY.with(Flags::FAST),
        since: "5.0.0",
        summary: "Shows a small drawing and the version.",
        syntax: "[VERSION=#version]",
        run: lolwut,
        ..SERVER
    },
    NodeCommand {
        name: "shutdown",
        arity: -1,
        flags: ADMIN.with(Flags::NO_MULTI).with(Flags::ALLOW_BUSY),
        summary: "Stops the server.",
        syntax: "[NOSAVE | SAVE] [NOW] [FORCE] [ABORT]",
        run: shutdown,
        ..SERVER
    }
    .of(Kind::StepDown),
    NodeCommand {
        name: "module",
        since: "4.0.0",
        summary: "A container for commands about modules; kevy loads none.",
        subcommands: &[
            NodeCommand {
                name: "list",
                arity: 2,
                flags: Flags::ADMIN.with(Flags::NOSCRIPT),
                since: "4.0.0",
                summary: "Lists the modules of Redis whose types are built in.",
                tips: &[Tip::RandomOrder],
                run: |_, session, _, reply| {
                    list_modules(&mut Encoder::new(reply, session.client.version));
                    Ok(Outcome::Replied)
                },
                ..SERVER
            },
            NodeCommand {
                group: "server",
                run: |_, session, _, reply| help(session, reply, MODULE_HELP),
                ..super::HELP
            },
        ],
        ..SERVER
    },
    NodeCommand {
        name: "acl",
        since: "6.0.0",
        summary: "A container for access list commands; there is one user who may do everything.",
        subcommands: &[
            NodeCommand {
                name: "whoami",
                arity: 2,
                flags: ALWAYS.with(Flags::NOSCRIPT),
                summary: "Returns the user: default.",
                run: who_am_i,
                ..SERVER
            },
            NodeCommand {
                name: "list",
                arity: 2,
                flags: ADMIN,
                summary: "Returns the rules of the one user.",
                run: acl_list,
                ..SERVER
            },
            NodeCommand {
                name: "help",
                arity: 2,
                flags: ALWAYS,
                summary: "Lists the subcommands.",
                run: |_, session, _, reply| help(session, reply, ACL_HELP),
                ..SERVER
            },
        ],
        ..SERVER
    },
];

pub(super) fn time(micros: i64, session: &Session, reply: &mut BytesMut) -> Answered {
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(2);
    reply.bulk_integer(micros.div_euclid(1_000_000));
    reply.bulk_integer(micros.rem_euclid(1_000_000));
    Ok(Outcome::Replied)
}

fn lolwut(_: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    let drawing = concat!(
        "  _\n | | _______ ___   _\n | |/ / _ \\ \\ / / | | |\n |   <  __/\\ V /| |_| |\n |_|\\_\\___| \\_/  \\__, |\n",
        "                 |___/\n\nkevy ver. ",
        env!("CARGO_PKG_VERSION"),
    );
    // Clients parse the version from the words `Redis ver.`.
    let text = format!("{drawing}, speaks as Redis ver. {REDIS_VERSION}\n");
    Encoder::new(reply, session.client.version).verbatim(b"txt", text.as_bytes());
    Ok(Outcome::Replied)
}

/// `SHUTDOWN [NOSAVE|SAVE] [NOW] [FORCE] [ABORT]`: there is no reply, the connection closes.
fn shutdown(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    _: &mut BytesMut,
) -> Answered {
    let mut save = None;
    let mut is_now = !shard.may_have_replicas();
    for option in args.skip(1).iter() {
        match (
            is(option, "save"),
            is(option, "nosave"),
            is(option, "now") || is(option, "force"),
        ) {
            (true, ..) if save != Some(false) => save = Some(true),
            (_, true, _) if save != Some(true) => save = Some(false),
            (_, _, true) => is_now |= is(option, "now"),
            _ if is(option, "abort") && args.len() == 2 => {
                if is_now {
                    return Err(ErrorReply::text("ERR No shutdown in progress."));
                }
                shard.request_control(session, ControlRequest::AbortShutdown, b"+OK\r\n");
                return Ok(Outcome::Later);
            }
            _ => return Err(ErrorReply::Syntax),
        }
    }
    // During a slow script only `SHUTDOWN NOSAVE` is allowed.
    let scripts = &shard.env.config().process.scripts;
    if let Some(script) = scripts.first() {
        if save != Some(false) {
            return Err(busy_error(script.is_function));
        }
        scripts.kill_all();
        // Do not wait for replicas: a full sync could send them the killed script's partial writes.
        is_now = true;
    }
    if save == Some(true) {
        shard.must_be_able_to_save()?;
    }
    tracing::warn!(client = %session.id, "a client asked for SHUTDOWN");
    shard.env.sockets().note_stopper(session.slot);
    let saves = save.unwrap_or_else(|| shard.durability.has_save_points(&shard.env));
    if saves && shard.durability.saves_dumps() {
        let is_forced = args.skip(1).iter().any(|option| is(option, "force"));
        let request = ControlRequest::Keep(DirectoryRequest::Shutdown { is_forced });
        shard.request_control(session, request, b"");
        return Ok(Outcome::Later);
    }
    if !is_now {
        shard.request_control(session, ControlRequest::Shutdown, b"");
        return Ok(Outcome::Later);
    }
    shard.shut_all_down();
    Ok(Outcome::Silent)
}

fn who_am_i(_: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    Encoder::new(reply, session.client.version).bulk(b"default");
    Ok(Outcome::Replied)
}

fn acl_list(_: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(1);
    reply.bulk(b"user default on nopass sanitize-payload ~* &* +@all");
    Ok(Outcome::Replied)
}

const ACL_HELP: &[&str] = &[
    "ACL <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "LIST",
    "    Describes the only user.",
    "WHOAMI",
    "    Names the only user.",
    "HELP",
    "    Lists the subcommands.",
];

/// Replies with the modules that are built in, for `MODULE LIST` and `HELLO`.
pub(super) fn list_modules(reply: &mut Encoder<'_>) {
    reply.array(modules().count());
    for known in modules() {
        reply.map(4);
        reply.bulk(b"name");
        reply.bulk(known.name.as_bytes());
        reply.bulk(b"ver");
        reply.integer(known.version);
        reply.bulk(b"path");
        reply.bulk(b"");
        reply.bulk(b"args");
        reply.array(0);
    }
}
