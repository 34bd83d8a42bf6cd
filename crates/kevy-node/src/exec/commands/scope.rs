//! Commands that list scopes (key prefixes with one writer each) and move them between members.

use super::client::is_printable;
use super::{ADMIN, ALWAYS, Answered, HELP, NodeCommand, Outcome, ROW, help, is, text};
use crate::clients::{Session, State};
use crate::exec::Unit;
use crate::exec::control::ControlRequest;
use crate::exec::control::query::{Answer, Finish, Query};
use crate::scopes::ScopeRequest;
use crate::shard::Shard;
use bytes::{Bytes, BytesMut};
use kevy_engine::number::parse_i64;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::domain::NamedChange;
use kevy_proto::election::NodeId;
use kevy_proto::group::Addressee;
use kevy_proto::log::units::ClientDetails;
use kevy_proto::resp::{Args, Encoder, ErrorReply};

const SCOPES: NodeCommand = NodeCommand {
    group: "server",
    ..ROW
};

/// The command table entries for the scope commands.
pub(super) const COMMANDS: &[NodeCommand] = &[
    NodeCommand {
        name: "move-scope",
        arity: -3,
        flags: CHANGES,
        complexity: "O(N) with N the keys of the scope",
        summary: "Moves a scope's keys, and the right to write them, to another member.",
        syntax: "prefix ([FROM] source-id [TO] target-id | STATUS | ABORT)",
        run: move_scope,
        ..SCOPES
    }
    .of(Kind::StepDown),
    NodeCommand {
        name: "move-scope-ingest",
        arity: 3,
        flags: CHANGES,
        complexity: "O(1)",
        summary: "Is always refused, because the keys of a moved scope travel over the election port.",
        syntax: "prefix frame",
        run: |_, _, _, _| Err(NO_INGEST),
        ..SCOPES
    },
    NodeCommand {
        name: "scope",
        subcommands: &[
            NodeCommand {
                name: "client",
                arity: 6,
                flags: ALWAYS
                    .with(Flags::NOSCRIPT)
                    .with(Flags::ALLOW_BUSY)
                    .with(Flags::NO_MULTI),
                summary: "An internal command with which a member names the client whose commands it forwards.",
                syntax: "address name library version",
                run: name_forwarded_client,
                ..SCOPES
            },
            NodeCommand {
                name: "library",
                arity: -4,
                flags: CHANGES.with(Flags::NO_MULTI),
                summary: "An internal command with which a member passes a function library or search index on.",
                syntax: "name #changed-at [code]",
                run: super::needs_unit,
                ..SCOPES
            }
            .of(Kind::Exclusive),
            NodeCommand {
                name: "list",
                arity: 2,
                flags: ALWAYS,
                complexity: "O(N) with N the scopes",
                summary: "Lists the scopes, and who writes them.",
                run: list,
                ..SCOPES
            },
            NodeCommand {
                name: "noforward",
                arity: -2,
                flags: ALWAYS
                    .with(Flags::NOSCRIPT)
                    .with(Flags::ALLOW_BUSY)
                    .with(Flags::NO_MULTI),
                summary: "Turns forwarding off for this connection: it gets MISDIRECTED.",
                run: no_forward,
                ..SCOPES
            },
            NodeCommand {
                name: "positions",
                arity: 2,
                flags: ALWAYS.with(Flags::NOSCRIPT).with(Flags::NO_MULTI),
                complexity: "O(N) with N the scopes",
                summary: "An internal command with which `kevy undo` finds the writers, and asks how far they have written.",
                run: positions,
                ..SCOPES
            },
            NodeCommand {
                name: "publish",
                arity: 5,
                flags: ALWAYS.with(Flags::NOSCRIPT).with(Flags::NO_MULTI),
                summary: "An internal command with which a member passes a published message on.",
                syntax: "channel message #is-sharded",
                run: publish,
                ..SCOPES
            },
            NodeCommand {
                name: "takeover",
                arity: 3,
                flags: CHANGES,
                summary: "Makes this member the writer of a scope that has none, with the keys that it has.",
                syntax: "prefix",
                run: takeover,
                ..SCOPES
            },
            NodeCommand {
                group: "server",
                run: |_, session, _, reply| help(session, reply, SCOPE_HELP),
                ..HELP
            },
        ],
        summary: "A container for commands about scopes.",
        ..SCOPES
    },
];

const USAGE: ErrorReply = ErrorReply::text(
    "ERR syntax error. Use MOVE-SCOPE <prefix> [FROM] <id> [TO] <id>, STATUS or ABORT",
);
const NO_INGEST: ErrorReply = ErrorReply::text(
    "ERR the keys of a moved scope travel over the election port. Use MOVE-SCOPE on the scope's writer",
);
const CHANGES: Flags = ADMIN.with(Flags::NO_ASYNC_LOADING);

/// `MOVE-SCOPE prefix [from] id [to] id`, `MOVE-SCOPE prefix STATUS`, `MOVE-SCOPE prefix ABORT`.
fn move_scope(_: &mut Shard, session: &mut Session, args: Args<'_>, _: &mut BytesMut) -> Answered {
    refuse_in_transaction(session)?;
    let prefix = Bytes::copy_from_slice(args.at(1));
    let request = match (args.len(), args.at(2)) {
        (3, word) if is(word, "status") => {
            return Ok(Outcome::Ask(
                Query::Scopes(ScopeRequest::Status(prefix)),
                pairs(),
            ));
        }
        (3, word) if is(word, "abort") => ScopeRequest::Abort(prefix),
        (4, from) => ScopeRequest::Move(prefix, member(from)?, member(args.at(3))?),
        (6, word) if is(word, "from") && is(args.at(4), "to") => {
            ScopeRequest::Move(prefix, member(args.at(3))?, member(args.at(5))?)
        }
        _ => return Err(USAGE),
    };
    Ok(done(request))
}

/// `SCOPE LIST`.
fn list(_: &mut Shard, _: &mut Session, _: Args<'_>, _: &mut BytesMut) -> Answered {
    Ok(Outcome::Ask(Query::Scopes(ScopeRequest::List), pairs()))
}

/// `SCOPE POSITIONS`.
fn positions(shard: &mut Shard, session: &mut Session, _: Args<'_>, _: &mut BytesMut) -> Answered {
    shard.ask_control(session, ControlRequest::ScopePositions, pairs());
    Ok(Outcome::Later)
}

/// `SCOPE TAKEOVER prefix`.
fn takeover(_: &mut Shard, session: &mut Session, args: Args<'_>, _: &mut BytesMut) -> Answered {
    refuse_in_transaction(session)?;
    Ok(done(ScopeRequest::Takeover(Bytes::copy_from_slice(
        args.at(2),
    ))))
}

const NOT_A_LINK: ErrorReply =
    ErrorReply::text("ERR only members with [cluster] scopes send this command to each other");

/// `SCOPE PUBLISH channel message 0|1`, where 1 stands for a shard channel.
fn publish(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    if !session.forwarded.is_link {
        return Err(NOT_A_LINK);
    }
    let (channel, message, sharded) = (args.at(2), args.at(3), args.at(4) == b"1");
    shard.clients.publish(channel, message, sharded);
    shard.clients.relay(channel, message, sharded, true);
    super::ok(session, reply)
}

/// `SCOPE LIBRARY name changed-at [code]`. A missing `code` means that the library was deleted.
pub(super) fn library(
    shard: &mut Shard,
    unit: &mut Unit,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    if !session.forwarded.is_link {
        return Err(NOT_A_LINK);
    }
    let changed_at = parse_i64(args.at(3)).and_then(|number| u64::try_from(number).ok());
    let change = NamedChange {
        name: String::from_utf8_lossy(args.at(2)).into(),
        at: changed_at.ok_or(ErrorReply::NotInteger)?,
        code: args.get(4).map(Bytes::copy_from_slice),
    };
    shard.adopt_library(unit, &change)?;
    super::ok(session, reply)
}

const SCOPE_HELP: &[&str] = &[
    "SCOPE <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "LIST",
    "    Return for each scope its prefix, its owner and its state.",
    "NOFORWARD [<group>/<member>]",
    "    Do not forward this connection's commands to other members.",
    "    With an argument, fail unless this server is that member.",
    "TAKEOVER <prefix>",
    "    Write a scope that has no writer with the keys that are here; * stands for the keys",
    "    under no scope. Writes that only other members had are lost.",
    "HELP",
    "    Lists the subcommands.",
];

fn no_forward(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    if let Some(word) = args.get(2) {
        let to = Addressee::parse(word).filter(|_| args.len() == 3);
        let checked = to.ok_or(ErrorReply::Syntax)?.check(shard.env.identity());
        checked.map_err(|text| ErrorReply::Other(text.into()))?;
    }
    (session.forwarded.is_off, session.forwarded.is_link) = (true, args.len() == 3);
    session.has_failed_watch |= session.forwarded.watch.take().is_some();
    super::ok(session, reply)
}

/// Gives a member's link the details of its client, for the history and for the load of applications.
fn name_forwarded_client(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    if !session.forwarded.is_off {
        return Err(NOT_A_LINK);
    } else if args.at(2).len() > ClientDetails::FIELD_BYTES
        || !args.skip(3).iter().all(is_printable)
    {
        return Err(ErrorReply::Syntax);
    }
    shard.clients.prepare_for_new_details(&shard.env, session);
    session.forwarded.origin = Some(text(args.at(2)).into());
    let client = &mut session.client;
    [client.name, client.library_name, client.library_version] =
        [3, 4, 5].map(|at| args.at(at).to_vec());
    super::ok(session, reply)
}

fn member(name: &[u8]) -> Result<NodeId, ErrorReply> {
    let text = std::str::from_utf8(name).ok();
    let id = text.and_then(|text| NodeId::new(text).ok());
    id.ok_or_else(|| ErrorReply::quoting("ERR '", name, "' is not a valid node id"))
}

/// Refuses a move within `EXEC`, which cannot block.
fn refuse_in_transaction(session: &Session) -> Result<(), ErrorReply> {
    if session.state == State::Blocked {
        return Err(ErrorReply::text("ERR a scope cannot be moved inside MULTI"));
    }
    Ok(())
}

fn done(request: ScopeRequest) -> Outcome {
    let finish = Finish::new(|_, _, answers, reply| {
        let mut text = String::from("OK");
        for answer in answers {
            if let Answer::Failed(error) = answer {
                return reply.error(&error);
            }
            for remark in answer.keys() {
                text = format!("{text} {}", String::from_utf8_lossy(&remark));
            }
        }
        reply.simple(&text);
    });
    Outcome::Ask(Query::Scopes(request), finish)
}

/// Replies with a map of names and values.
fn pairs() -> Finish {
    Finish::new(|_, _, answers, reply| {
        let mut words = Vec::new();
        for answer in answers {
            match answer {
                Answer::Failed(error) => return reply.error(&error),
                answer @ (Answer::Keys(_)
                | Answer::Done
                | Answer::Summary(_)
                | Answer::Clients(_)
                | Answer::Count(_)
                | Answer::Counts(_)
                | Answer::Histograms(_)) => words.extend(answer.keys()),
            }
        }
        put_map(reply, &words);
    })
}

fn put_map(reply: &mut Encoder<'_>, words: &[Vec<u8>]) {
    reply.map(words.len() / 2);
    words.iter().for_each(|word| reply.bulk(word));
}
