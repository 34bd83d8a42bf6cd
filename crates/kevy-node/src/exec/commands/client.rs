//! The `CLIENT` subcommands, which inspect and control connections.

use super::client_filter::{self, Purpose};
use super::client_help::CLIENT_HELP;
use super::replication::cut_links;
use super::{
    ALWAYS, Answered, HELP, NodeCommand, Outcome, ROW, help, is, monitor, ok, text, tracking,
};
use crate::clients::filter::{ClientFilter, ClientType, Condition};
use crate::clients::{AskingRequest, ReplyMode, Session};
use crate::exec::control::query::{Answer, Finish, Query};
use crate::replication::Side;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::command::{Flags, Tip};
use kevy_proto::resp::{Args, Encoder, ErrorReply};

const PLAIN: Flags = ALWAYS.with(Flags::NOSCRIPT);
const ADMIN: Flags = PLAIN.with(Flags::ADMIN);

/// The command table entry for `CLIENT`.
pub(super) const COMMANDS: &[NodeCommand] = &[NodeCommand {
    name: "client",
    since: "2.4.0",
    summary: "Inspects and controls connections.",
    subcommands: &[
        NodeCommand {
            name: "id",
            arity: 2,
            flags: PLAIN,
            summary: "Tells this connection's number.",
            run: id,
            ..ROW
        },
        NodeCommand {
            name: "info",
            arity: 2,
            flags: PLAIN,
            summary: "Describes this connection.",
            tips: &[Tip::RandomOutput],
            run: info,
            ..ROW
        },
        NodeCommand {
            name: "list",
            arity: -2,
            flags: ADMIN,
            summary: "Describes connections, one on each line.",
            syntax: "[TYPE=(NORMAL | MASTER | REPLICA | PUBSUB)] [ID=#client-id]+",
            tips: &[Tip::RandomOutput],
            run: list,
            ..ROW
        },
        NodeCommand {
            name: "kill",
            arity: -3,
            flags: ADMIN,
            since: "2.4.0",
            complexity: "O(N) for N clients",
            summary: "Closes connections.",
            syntax: "(ip:port | ([ID=#client-id] | [TYPE=(NORMAL | MASTER | SLAVE | REPLICA | PUBSUB)] | [USER=username] | [ADDR=ip:port] | [LADDR=ip:port] | [SKIPME=(YES | NO)] | [MAXAGE=#maxage])+)",
            run: kill,
            ..ROW
        },
        NodeCommand {
            name: "unblock",
            arity: -3,
            flags: ADMIN,
            since: "5.0.0",
            complexity: "O(N) for N clients",
            summary: "Ends another connection's blocking command.",
            syntax: "#client-id [TIMEOUT | ERROR]",
            run: super::blocking::unblock,
            ..ROW
        },
        NodeCommand {
            name: "getname",
            arity: 2,
            flags: PLAIN,
            summary: "Returns the connection's name.",
            run: get_name,
            ..ROW
        },
        NodeCommand {
            name: "setname",
            arity: 3,
            flags: PLAIN,
            summary: "Names the connection.",
            syntax: "connection-name",
            tips: &[Tip::AllNodes, Tip::AllSucceeded],
            run: set_name_command,
            ..ROW
        },
        NodeCommand {
            name: "setinfo",
            arity: 4,
            flags: PLAIN,
            since: "7.2.0",
            summary: "Names the client's library.",
            syntax: "(LIB-NAME=libname | LIB-VER=libver)",
            tips: &[Tip::AllNodes, Tip::AllSucceeded],
            run: set_info,
            ..ROW
        },
        NodeCommand {
            name: "capa",
            arity: -3,
            flags: PLAIN,
            since: "8.0.0",
            summary: "Declares capabilities of the client; none changes what kevy replies.",
            syntax: "capability+",
            run: capabilities,
            ..ROW
        },
        NodeCommand {
            name: "reply",
            arity: 3,
            flags: PLAIN,
            summary: "Says whether replies are wanted.",
            syntax: "(ON | OFF | SKIP)",
            run: reply_mode,
            ..ROW
        },
        NodeCommand {
            name: "no-evict",
            arity: 3,
            flags: ADMIN,
            summary: "Keeps the client from being evicted.",
            syntax: "(ON | OFF)",
            run: no_evict,
            ..ROW
        },
        NodeCommand {
            name: "no-touch",
            arity: 3,
            flags: PLAIN,
            since: "7.2.0",
            summary: "Keeps its reads from refreshing keys.",
            syntax: "(ON | OFF)",
            run: no_touch,
            ..ROW
        },
        NodeCommand {
            name: "getredir",
            arity: 2,
            flags: PLAIN,
            since: "6.0.0",
            summary: "Tells which connection gets this one's invalidations.",
            run: tracking::get_redirection,
            ..ROW
        },
        NodeCommand {
            name: "tracking",
            arity: -3,
            flags: PLAIN,
            since: "6.0.0",
            summary: "Turns invalidation messages on or off.",
            syntax: "(ON | OFF) [REDIRECT=#client-id] [PREFIX=prefix]++ [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
            run: tracking::tracking,
            ..ROW
        },
        NodeCommand {
            name: "caching",
            arity: 3,
            flags: PLAIN,
            since: "6.0.0",
            summary: "Decides whether the next read is tracked, under OPTIN or OPTOUT.",
            syntax: "(YES | NO)",
            run: tracking::caching,
            ..ROW
        },
        NodeCommand {
            name: "trackinginfo",
            arity: 2,
            flags: PLAIN,
            since: "6.2.0",
            summary: "Shows this connection's tracking options.",
            run: tracking::tracking_info,
            ..ROW
        },
        NodeCommand {
            name: "pause",
            arity: -3,
            flags: ADMIN,
            since: "3.0.0",
            summary: "Holds writes, or all commands, for some milliseconds.",
            syntax: "#timeout [WRITE | ALL]",
            run: monitor::pause,
            ..ROW
        },
        NodeCommand {
            name: "unpause",
            arity: 2,
            flags: ADMIN,
            since: "6.2.0",
            summary: "Ends a pause early.",
            run: monitor::unpause,
            ..ROW
        },
        NodeCommand {
            run: |_, session, _, reply| help(session, reply, CLIENT_HELP),
            ..HELP
        },
    ],
    ..ROW
}
.with(Flags::SENTINEL)];

fn id(_: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    Encoder::new(reply, session.client.version).integer(session.id.0 as i64);
    Ok(Outcome::Replied)
}

fn info(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    session.client.asks = Some(AskingRequest::of(args));
    let line = shard.client_line(session) + "\n";
    session.client.asks = None;
    Encoder::new(reply, session.client.version).verbatim(b"txt", line.as_bytes());
    Ok(Outcome::Replied)
}

/// `CLIENT LIST [option value] ...`.
fn list(shard: &mut Shard, session: &mut Session, args: Args<'_>, _: &mut BytesMut) -> Answered {
    let filter = client_filter::parse(
        Purpose::List,
        args.skip(2),
        session.id,
        shard.env.databases(),
    )?;
    session.client.asks = Some(AskingRequest::of(args));
    let finish = Finish::new(|shard, slot, answers, reply| {
        if let Some(session) = shard.clients.session_mut(slot) {
            session.client.asks = None;
        }
        let mut clients: Vec<(u64, String)> = answers
            .into_iter()
            .flat_map(|answer| match answer {
                Answer::Clients(clients) => clients,
                Answer::Summary(_)
                | Answer::Count(_)
                | Answer::Counts(_)
                | Answer::Keys(_)
                | Answer::Histograms(_)
                | Answer::Failed(_)
                | Answer::Done => Vec::new(),
            })
            .collect();
        clients.sort_unstable();
        let lines: String = clients
            .into_iter()
            .flat_map(|(_, line)| [line, "\n".to_owned()])
            .collect();
        reply.verbatim(b"txt", lines.as_bytes());
    });
    Ok(Outcome::Ask(Query::Clients(filter), finish))
}

/// `CLIENT KILL addr`, or `CLIENT KILL <option> <value> ...`.
fn kill(shard: &mut Shard, session: &mut Session, args: Args<'_>, _: &mut BytesMut) -> Answered {
    let old_form = args.len() == 3;
    let mut filter = ClientFilter::default();
    if old_form {
        filter.required.push(Condition::Address(args.at(2).into()));
    } else {
        filter = client_filter::parse(
            Purpose::Kill,
            args.skip(2),
            session.id,
            shard.env.databases(),
        )?;
        if let Some(side) = links_to_kill(&filter) {
            return Ok(cut_links(side));
        }
    }
    let finish = Finish::new(move |_, _, answers, reply| {
        let killed = Answer::total(&answers);
        match (old_form, killed) {
            (true, 0) => reply.error(&ErrorReply::text("ERR No such client")),
            (true, _) => reply.ok(),
            (false, _) => reply.length(killed),
        }
    });
    Ok(Outcome::Ask(Query::Kill(filter), finish))
}

/// The replication links that a filter selects. They are not sessions, so they meet no condition but a type and the user.
fn links_to_kill(filter: &ClientFilter) -> Option<Side> {
    let conditions = filter.required.iter().filter(|it| **it != Condition::User);
    match conditions.collect::<Vec<_>>()[..] {
        _ if !filter.excluded.is_empty() => None,
        [Condition::Type(ClientType::Primary)] => Some(Side::Primary),
        [Condition::Type(ClientType::Replica)] => Some(Side::Replicas),
        _ => None,
    }
}

fn capabilities(
    _: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    session.client.knows_redirects |= args.skip(2).iter().any(|name| is(name, "redirect"));
    ok(session, reply)
}

fn get_name(_: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    let name = Some(&session.client.name[..]).filter(|name| !name.is_empty());
    Encoder::new(reply, session.client.version).bulk_or_null(name);
    Ok(Outcome::Replied)
}

fn set_name_command(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    set_name(shard, session, args.at(2))?;
    ok(session, reply)
}

/// Names the connection, for `CLIENT SETNAME` and `HELLO .. SETNAME`.
pub(super) fn set_name(
    shard: &Shard,
    session: &mut Session,
    name: &[u8],
) -> Result<(), ErrorReply> {
    if !is_printable(name) {
        return Err(ErrorReply::text(
            "ERR Client names cannot contain spaces, newlines or special characters.",
        ));
    }
    // Some libraries name a pooled connection each time that they take it.
    if session.client.name != name {
        shard.clients.prepare_for_new_details(&shard.env, session);
        session.client.name = name.to_vec();
    }
    Ok(())
}

pub(super) fn is_printable(name: &[u8]) -> bool {
    name.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

fn set_info(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let (attribute, value) = (args.at(2), args.at(3));
    shard.clients.prepare_for_new_details(&shard.env, session);
    let place = if is(attribute, "lib-name") {
        &mut session.client.library_name
    } else if is(attribute, "lib-ver") {
        &mut session.client.library_version
    } else {
        return Err(ErrorReply::quoting(
            "ERR Unrecognized option '",
            attribute,
            "'",
        ));
    };
    if !is_printable(value) {
        let name = text(attribute);
        let error = format!("ERR {name} cannot contain spaces, newlines or special characters.");
        return Err(ErrorReply::Other(error.into()));
    }
    *place = value.to_vec();
    ok(session, reply)
}

fn reply_mode(
    _: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let mode = args.at(2);
    if is(mode, "on") {
        session.client.reply_mode = ReplyMode::On;
        return ok(session, reply);
    }
    session.client.reply_mode = match (is(mode, "off"), is(mode, "skip"), session.client.reply_mode)
    {
        (true, ..) | (_, true, ReplyMode::Off) => ReplyMode::Off,
        (_, true, _) => ReplyMode::SkipNext,
        _ => return Err(ErrorReply::Syntax),
    };
    Ok(Outcome::Silent)
}

fn on_or_off(arg: &[u8]) -> Result<bool, ErrorReply> {
    match (is(arg, "on"), is(arg, "off")) {
        (true, _) => Ok(true),
        (_, true) => Ok(false),
        _ => Err(ErrorReply::Syntax),
    }
}

fn no_evict(
    _: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    session.client.no_evict = on_or_off(args.at(2))?;
    ok(session, reply)
}

fn no_touch(
    _: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    session.client.no_touch = on_or_off(args.at(2))?;
    ok(session, reply)
}
