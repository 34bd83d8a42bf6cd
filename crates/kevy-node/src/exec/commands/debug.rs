//! The `DEBUG` subcommands that the test suites of clients need. Those that take a key are in the engine.

use super::{ADMIN, Answered, HELP, NodeCommand, Outcome, ROW, help, integer, is, ok};
use crate::clients::Session;
use crate::exec::control::query::{Answer, Finish, Query};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::keyspace::Expiry;
use kevy_engine::{double, glob};
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};
use std::time::Duration;

/// The longest sleep, in seconds: a day.
const LONGEST_SLEEP: f64 = 86_400.0;
/// Most keys that `DEBUG POPULATE` creates.
const MAX_POPULATION: u64 = 100_000_000;
/// Longest string of `DEBUG STRINGMATCH-LEN`, and longest value of `DEBUG POPULATE`.
const LONGEST_TEXT_BYTES: u64 = 64 << 20;

/// The common metadata of commands that reload the data. They wait for a lock on all stores, so they cannot run within `EXEC`.
const RELOADING: NodeCommand = NodeCommand {
    flags: Flags::ADMIN
        .with(Flags::NOSCRIPT)
        .with(Flags::STALE)
        .with(Flags::NO_MULTI),
    group: "server",
    complexity: "O(N) where N is what all keys hold",
    ..ROW
};

/// The command table entry for `DEBUG`.
pub(super) const COMMANDS: &[NodeCommand] = &[NodeCommand {
    name: "debug",
    flags: ADMIN,
    group: "server",
    summary: "Helps with testing and troubleshooting.",
    subcommands: &[
        NodeCommand {
            name: "set-active-expire",
            arity: 3,
            flags: ADMIN,
            group: "server",
            summary: "Turns the removal of expired keys nobody asks for on or off.",
            syntax: "#enabled",
            run: set_active_expire,
            ..ROW
        },
        NodeCommand {
            name: "sleep",
            arity: 3,
            flags: ADMIN,
            group: "server",
            summary: "Stops the server for a while.",
            syntax: "%seconds",
            run: sleep,
            ..ROW
        },
        NodeCommand {
            name: "populate",
            arity: -3,
            flags: Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::STALE),
            group: "server",
            summary: "Creates many string keys.",
            syntax: "#count [prefix [#size]]",
            run: populate,
            ..ROW
        }
        .of(Kind::Exclusive),
        NodeCommand {
            name: "reload",
            arity: -2,
            summary: "Takes a snapshot and reads all keys back from disk.",
            syntax: "[NOSAVE]",
            run: reload,
            ..RELOADING
        },
        NodeCommand {
            name: "loadaof",
            arity: 2,
            summary: "Reads all keys back from disk.",
            run: load_log,
            ..RELOADING
        },
        NodeCommand {
            name: "error",
            arity: 3,
            flags: ADMIN,
            group: "server",
            summary: "Replies with an error.",
            syntax: "message",
            run: error,
            ..ROW
        },
        NodeCommand {
            name: "log",
            arity: 3,
            flags: ADMIN,
            group: "server",
            summary: "Writes a message to the log.",
            syntax: "message",
            run: log,
            ..ROW
        },
        NodeCommand {
            name: "protocol",
            arity: 3,
            flags: ADMIN,
            group: "server",
            summary: "Replies with a value of the given type.",
            syntax: "type",
            run: protocol,
            ..ROW
        },
        NodeCommand {
            name: "stringmatch-len",
            arity: 4,
            flags: ADMIN,
            group: "server",
            summary: "Matches a pattern against a long string.",
            syntax: "#length ~pattern",
            run: match_long,
            ..ROW
        },
        NodeCommand {
            group: "server",
            run: |_, session, _, reply| help(session, reply, DEBUG_HELP),
            ..HELP
        },
    ],
    ..ROW
}
.of(Kind::Status)];

fn set_active_expire(_: &mut Shard, _: &mut Session, args: Args<'_>, _: &mut BytesMut) -> Answered {
    Ok(Outcome::Ask(
        Query::SetActiveExpire(integer(args.at(2))? != 0),
        Finish::ok(),
    ))
}

/// `DEBUG SLEEP` stops every shard, as it stops the one thread of Redis. A non-numeric duration counts as zero, as in Redis.
fn sleep(_: &mut Shard, _: &mut Session, args: Args<'_>, _: &mut BytesMut) -> Answered {
    let seconds = double::parse(args.at(2)).unwrap_or(0.0);
    let duration = Duration::from_secs_f64(seconds.clamp(0.0, LONGEST_SLEEP));
    Ok(Outcome::Ask(Query::Sleep(duration), Finish::ok()))
}

fn positive(argument: &[u8], max: u64) -> Result<u64, ErrorReply> {
    let number = integer(argument)
        .ok()
        .and_then(|number| u64::try_from(number).ok());
    number
        .filter(|number| *number <= max)
        .ok_or(ErrorReply::text(
            "ERR value is out of range, must be positive",
        ))
}

/// `DEBUG POPULATE count [prefix] [size]`.
fn populate(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    if shard.env.has_scopes() {
        return Err(ErrorReply::text(
            "ERR DEBUG POPULATE is not available with [cluster] scopes",
        ));
    }
    if args.len() > 5 {
        return Err(ErrorReply::text(
            "ERR unknown subcommand or wrong number of arguments for 'populate'. Try DEBUG HELP.",
        ));
    }
    let count = positive(args.at(2), MAX_POPULATION)?;
    let prefix = args.get(3).unwrap_or(b"key");
    let size = args
        .get(4)
        .map(|size| positive(size, LONGEST_TEXT_BYTES))
        .transpose()?;
    let value_bytes = size.map(|size| size as usize).filter(|size| *size > 0);
    shard.durability.note_unlogged_keys();
    for number in 0..count {
        let key = [prefix, format!(":{number}").as_bytes()].concat();
        let id = shard.env.map().owner_of_key(&key);
        let (store, effects) = shard.stores.with_effects(id);
        let keyspace = store.database(session.selection.database);
        if keyspace.held(&key).is_some() {
            continue;
        }
        let mut value = format!("value:{number}").into_bytes();
        if let Some(length) = value_bytes {
            value.resize(length, 0);
        }
        keyspace.set_string(&key, &value, Expiry::Never, shard.env.now(), effects);
        let by = session.asker().connection;
        (shard.clients).announce_effects(&shard.env, &mut shard.stores, id, by);
    }
    Encoder::new(reply, session.client.version).ok();
    Ok(Outcome::Replied)
}

/// `DEBUG RELOAD [MERGE] [NOFLUSH] [NOSAVE]`. `MERGE` and `NOFLUSH` are ignored: the snapshot and log hold the whole
/// dataset, so keeping the keys in memory would give the same result.
fn reload(shard: &mut Shard, _: &mut Session, args: Args<'_>, _: &mut BytesMut) -> Answered {
    let mut saves = true;
    for option in args.iter().skip(2) {
        if is(option, "nosave") {
            saves = false;
        } else if !is(option, "merge") && !is(option, "noflush") {
            return Err(ErrorReply::text(
                "ERR DEBUG RELOAD only supports the MERGE, NOFLUSH and NOSAVE options.",
            ));
        }
    }
    read_back(
        shard,
        saves,
        "ERR Error trying to load the RDB dump, check server logs.",
    )
}

fn load_log(shard: &mut Shard, _: &mut Session, _: Args<'_>, _: &mut BytesMut) -> Answered {
    read_back(
        shard,
        false,
        "ERR Error trying to load the AOF files, check server logs.",
    )
}

fn read_back(shard: &mut Shard, saves: bool, failed: &'static str) -> Answered {
    shard.must_be_durable()?;
    let finish = Finish::new(move |_, _, answers, reply| {
        if Answer::total(&answers) == 0 {
            reply.ok();
        } else {
            reply.error(&ErrorReply::text(failed));
        }
    });
    Ok(Outcome::Ask(Query::Reload { saves }, finish))
}

fn error(_: &mut Shard, _: &mut Session, args: Args<'_>, _: &mut BytesMut) -> Answered {
    Err(ErrorReply::quoting("", args.at(2), ""))
}

fn log(_: &mut Shard, session: &mut Session, args: Args<'_>, reply: &mut BytesMut) -> Answered {
    let message = String::from_utf8_lossy(args.at(2));
    tracing::warn!(client = %session.id, "DEBUG LOG: {}", message.escape_debug());
    ok(session, reply)
}

/// `DEBUG STRINGMATCH-LEN`, which exists to test how long a pattern takes to match.
fn match_long(
    _: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let length = positive(args.at(2), LONGEST_TEXT_BYTES)?;
    let text = vec![b'a'; length as usize];
    let matches = glob::matches(args.at(3), &text);
    Encoder::new(reply, session.client.version).integer(i64::from(matches));
    Ok(Outcome::Replied)
}

/// `DEBUG PROTOCOL`: replies with Redis's sample value of a RESP type.
fn protocol(
    _: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let version = session.client.version;
    let mut reply = Encoder::new(reply, version);
    match args.at(2).to_ascii_lowercase().as_slice() {
        b"string" => reply.bulk(b"Hello World"),
        b"integer" => reply.integer(12345),
        b"double" => reply.double(3141.0 / 1000.0),
        b"bignum" => reply.big_number("1234567999999999999999999999999999999"),
        b"null" => reply.null(),
        b"array" => {
            reply.array(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        b"set" => {
            reply.set(3);
            (0..3).for_each(|number| reply.integer(number));
        }
        b"map" => {
            reply.map(3);
            for number in 0..3 {
                reply.integer(number);
                reply.boolean(number == 1);
            }
        }
        b"attrib" => {
            if version == RespVersion::V3 {
                reply.raw(b"|1\r\n");
                reply.bulk(b"key-popularity");
                reply.array(2);
                reply.bulk(b"key:123");
                reply.integer(90);
            }
            reply.bulk(b"Some real reply following the attribute");
        }
        b"push" if version == RespVersion::V2 => {
            return Err(ErrorReply::text(
                "ERR RESP2 is not supported by this command",
            ));
        }
        b"push" => {
            reply.push(2);
            reply.bulk(b"server-cpu-usage");
            reply.integer(42);
            reply.bulk(b"Some real reply following the push reply");
        }
        b"verbatim" => reply.verbatim(b"txt", b"This is a verbatim\nstring"),
        b"true" => reply.boolean(true),
        b"false" => reply.boolean(false),
        _ => {
            return Err(ErrorReply::text(
                "ERR Wrong protocol type name. Please use one of the following: string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false",
            ));
        }
    }
    Ok(Outcome::Replied)
}

const DEBUG_HELP: &[&str] = &[
    "DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "DIGEST",
    "    Computes a checksum of all data.",
    "DIGEST-VALUE <key> [<key> ...]",
    "    Computes a checksum of each value.",
    "ERROR <string>",
    "    Replies with this error.",
    "LISTPACK <key>",
    "    Exists for test suites.",
    "LOADAOF",
    "    Reads the data back from the log.",
    "LOG <message>",
    "    Logs a line.",
    "OBJECT <key>",
    "    Describes how a value is stored.",
    "POPULATE <count> [<prefix>] [<size>]",
    "    Fills the database with numbered strings.",
    "PROTOCOL <type>",
    "    Sends a sample: string, integer, double, bignum, null, array, set, map, attrib, push, verbatim, true or false.",
    "RELOAD [option ...]",
    "    Writes the data out and reads it back.",
    "SDSLEN <key>",
    "    Shows the lengths of a key and its string.",
    "SET-ACTIVE-EXPIRE <0|1>",
    "    Turns the background removal of expired keys off or on.",
    "SLEEP <seconds>",
    "    Pauses the shards.",
    "STRINGMATCH-LEN <len> <pattern>",
    "    Match a string of <len> letters against <pattern>.",
    "HELP",
    "    Lists the subcommands.",
];
