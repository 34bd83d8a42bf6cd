//! Commands about the connection itself.

use super::{ALWAYS, Answered, NodeCommand, Outcome, ROW, client, is, ok, pubsub, text};
use crate::clients::{Selection, Session};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::number::database_below;
use kevy_proto::REDIS_VERSION;
use kevy_proto::command::{Flags, Kind, Tip};
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};

const NO_AUTH: Flags = ALWAYS
    .with(Flags::NOSCRIPT)
    .with(Flags::FAST)
    .with(Flags::NO_AUTH)
    .with(Flags::ALLOW_BUSY);

/// The command table entries for the connection commands.
pub(super) const COMMANDS: &[NodeCommand] = &[
    NodeCommand {
        name: "ping",
        arity: -1,
        flags: Flags::FAST,
        summary: "Replies PONG, or its argument.",
        syntax: "[message]",
        tips: &[Tip::AllShards, Tip::AllSucceeded],
        run: ping,
        ..ROW
    }
    .of(Kind::Stateless)
    .with(Flags::SENTINEL)
    .with(Flags::ALLOW_SUBSCRIBED),
    NodeCommand {
        name: "echo",
        arity: 2,
        flags: ALWAYS.with(Flags::FAST),
        summary: "Replies with its argument.",
        syntax: "message",
        run: echo,
        ..ROW
    }
    .of(Kind::Stateless)
    .with(Flags::SENTINEL),
    NodeCommand {
        name: "hello",
        arity: -1,
        flags: NO_AUTH,
        since: "6.0.0",
        summary: "Handshakes with the server and sets the protocol version.",
        syntax: "[#protover [AUTH=(username password)] [SETNAME=clientname]]",
        run: hello,
        ..ROW
    }
    .with(Flags::SENTINEL),
    NodeCommand {
        name: "quit",
        arity: -1,
        flags: NO_AUTH,
        summary: "Disconnects after replying.",
        run: quit,
        ..ROW
    }
    .of(Kind::Discard)
    .with(Flags::SENTINEL)
    .with(Flags::ALLOW_SUBSCRIBED),
    NodeCommand {
        name: "reset",
        arity: 1,
        flags: NO_AUTH,
        since: "6.2.0",
        summary: "Makes the connection as it was when new.",
        run: reset,
        ..ROW
    }
    .of(Kind::Discard)
    .with(Flags::SENTINEL)
    .with(Flags::ALLOW_SUBSCRIBED),
    NodeCommand {
        name: "select",
        arity: 2,
        flags: ALWAYS.with(Flags::FAST),
        summary: "Chooses the database for later commands.",
        syntax: "#index",
        run: select,
        ..ROW
    }
    .of(Kind::Select),
    NodeCommand {
        name: "auth",
        arity: -2,
        flags: NO_AUTH,
        summary: "Answers as a Redis without a password does; kevy has no authentication.",
        syntax: "[username] password",
        run: auth,
        ..ROW
    }
    .with(Flags::SENTINEL),
];

fn ping(_: &mut Shard, session: &mut Session, args: Args<'_>, reply: &mut BytesMut) -> Answered {
    if args.len() <= 2 && session.is_restricted() {
        return pubsub::pong(session, args, reply);
    }
    let mut reply = Encoder::new(reply, session.client.version);
    match args.len() {
        1 => reply.simple("PONG"),
        2 => reply.bulk(args.at(1)),
        _ => return Err(ErrorReply::WrongArity("ping".to_owned())),
    }
    Ok(Outcome::Replied)
}

fn echo(_: &mut Shard, session: &mut Session, args: Args<'_>, reply: &mut BytesMut) -> Answered {
    Encoder::new(reply, session.client.version).bulk(args.at(1));
    Ok(Outcome::Replied)
}

/// `HELLO [protover [AUTH user password] [SETNAME name]]`.
fn hello(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let mut version = session.client.version;
    if let Some(wanted) = args.get(1) {
        version = match text(wanted).parse::<i64>() {
            Ok(2) => RespVersion::V2,
            Ok(3) => RespVersion::V3,
            Ok(_) => return Err(ErrorReply::text("NOPROTO unsupported protocol version")),
            Err(_) => {
                return Err(ErrorReply::text(
                    "ERR Protocol version is not an integer or out of range",
                ));
            }
        };
    }
    let (mut user, mut name) = (None, None);
    let mut at = 2;
    while let Some(option) = args.get(at) {
        match (is(option, "auth"), is(option, "setname")) {
            (true, _) if at + 2 < args.len() => {
                user = Some(args.at(at + 1));
                at += 3;
            }
            (_, true) if at + 1 < args.len() => {
                name = Some(args.at(at + 1));
                at += 2;
            }
            _ => {
                let before = "ERR Syntax error in HELLO option '";
                return Err(ErrorReply::quoting(before, option, "'"));
            }
        }
    }
    user.map_or(Ok(()), admit)?;
    if let Some(name) = name {
        client::set_name(shard, session, name)?;
    }
    session.client.version = version;
    introduce(shard, session, reply);
    Ok(Outcome::Replied)
}

fn introduce(shard: &Shard, session: &Session, reply: &mut BytesMut) {
    let mut reply = Encoder::new(reply, session.client.version);
    reply.map(7);
    reply.bulk(b"server");
    reply.bulk(b"redis");
    reply.bulk(b"version");
    reply.bulk(REDIS_VERSION.as_bytes());
    reply.bulk(b"proto");
    reply.integer(if session.client.version == RespVersion::V3 {
        3
    } else {
        2
    });
    reply.bulk(b"id");
    reply.integer(session.id.0 as i64);
    reply.bulk(b"mode");
    reply.bulk(shard.mode(session.is_sentinel).as_bytes());
    reply.bulk(b"role");
    let is_fenced = !session.client.readonly && shard.lacks_all_leases();
    reply.bulk(if shard.is_replica() || is_fenced {
        b"replica"
    } else {
        b"master"
    });
    reply.bulk(b"modules");
    super::server::list_modules(&mut reply);
}

fn quit(_: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    session.drain();
    ok(session, reply)
}

fn reset(shard: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    shard.discard(session);
    shard.clients.unsubscribe_all(&shard.env, session);
    shard
        .clients
        .stop_tracking(&shard.env, &mut shard.metrics, session);
    shard.clients.remove_monitor(session);
    session.selection = Selection::default();
    shard.clients.prepare_for_new_details(&shard.env, session);
    session.client.reset();
    Encoder::new(reply, session.client.version).simple("RESET");
    Ok(Outcome::Replied)
}

fn select(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let database = database_below(args.at(1), shard.env.databases())
        .inspect_err(|_| session.refuse_selection())?;
    session.selection = Selection {
        database,
        is_refused: false,
    };
    ok(session, reply)
}

/// Accepts only the user `default`, with any password.
fn admit(user: &[u8]) -> Result<(), ErrorReply> {
    if user == b"default" {
        return Ok(());
    }
    Err(ErrorReply::text(
        "WRONGPASS invalid username-password pair or user is disabled.",
    ))
}

fn auth(_: &mut Shard, session: &mut Session, args: Args<'_>, reply: &mut BytesMut) -> Answered {
    match args.len() {
        2 => Err(ErrorReply::text(
            "ERR AUTH <password> called without any password configured for the default user. Are you sure your configuration is correct?",
        )),
        3 => admit(args.at(1)).and_then(|()| ok(session, reply)),
        _ => Err(ErrorReply::Syntax),
    }
}
