//! `SCRIPT`, and the subcommands of `FUNCTION` that do not change libraries.

use crate::base::{Kill, SlowScript};
use crate::clients::Session;
use crate::exec::commands::{Answered, HELP, NodeCommand, Outcome, ROW, help, ok};
use crate::scripting::digest_of;
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::glob;

use kevy_lua::Library;
use kevy_proto::command::{Flags, Kind, Placement, Tip};
use kevy_proto::resp::{Args, Encoder, ErrorReply};

const SCRIPTING: NodeCommand = NodeCommand {
    arity: 2,
    flags: Flags::NOSCRIPT,
    placement: Placement::Node,
    group: "scripting",
    since: "7.0.0",
    complexity: "O(1)",
    ..ROW
};

/// The command table entries for `SCRIPT` and the non-writing subcommands of `FUNCTION`.
pub(crate) const COMMANDS: &[NodeCommand] = &[
    NodeCommand {
        name: "script",
        arity: -2,
        flags: Flags::NONE,
        since: "2.6.0",
        complexity: "See the subcommands",
        summary: "Manages cached Lua code.",
        subcommands: &[
            NodeCommand {
                name: "load",
                arity: 3,
                flags: Flags::NOSCRIPT.with(Flags::STALE),
                since: "2.6.0",
                complexity: "O(N) for N bytes of code",
                summary: "Caches code for EVALSHA, and replies with its SHA-1.",
                syntax: "script",
                tips: &[Tip::AllNodes, Tip::AllSucceeded],
                run: script_load,
                ..SCRIPTING
            },
            NodeCommand {
                name: "exists",
                arity: -3,
                since: "2.6.0",
                complexity: "O(N) for N scripts",
                summary: "Tells which SHA-1 values are cached.",
                syntax: "sha1+",
                tips: &[Tip::AllShards, Tip::LogicalAnd],
                run: script_exists,
                ..SCRIPTING
            },
            NodeCommand {
                name: "flush",
                arity: -2,
                since: "2.6.0",
                complexity: "O(N) for N scripts",
                summary: "Forgets all cached code.",
                syntax: "[ASYNC | SYNC]",
                tips: &[Tip::AllNodes, Tip::AllSucceeded],
                run: script_flush,
                ..SCRIPTING
            }
            .of(Kind::Exclusive),
            NodeCommand {
                name: "kill",
                flags: Flags::NOSCRIPT.with(Flags::ALLOW_BUSY),
                since: "2.6.0",
                summary: "Aborts a running script that has not written yet.",
                tips: &[Tip::AllShards, Tip::OneSucceeded],
                run: script_kill,
                ..SCRIPTING
            },
            NodeCommand {
                name: "debug",
                arity: 3,
                since: "3.2.0",
                summary: "Exists for compatibility; kevy has no Lua debugger.",
                syntax: "(YES | SYNC | NO)",
                run: script_debug,
                ..SCRIPTING
            },
            NodeCommand {
                group: "scripting",
                run: |_, session, _, reply| help(session, reply, SCRIPT_HELP),
                ..HELP
            },
        ],
        ..SCRIPTING
    },
    NodeCommand {
        name: "function",
        arity: -2,
        flags: Flags::NONE,
        subcommands: &[
            NodeCommand {
                name: "list",
                arity: -2,
                complexity: "O(N) for N functions",
                summary: "Describes the installed libraries.",
                syntax: "[LIBRARYNAME=library-name-pattern] [WITHCODE]",
                tips: &[Tip::RandomOrder],
                run: function_list,
                ..SCRIPTING
            },
            NodeCommand {
                name: "stats",
                flags: Flags::NOSCRIPT.with(Flags::ALLOW_BUSY),
                summary: "Shows what is running, and counts libraries and functions.",
                tips: &[Tip::RandomOutput, Tip::AllShards, Tip::SpecialResponse],
                run: function_stats,
                ..SCRIPTING
            },
            NodeCommand {
                name: "dump",
                complexity: "O(N) for N functions",
                summary: "Exports every library, for FUNCTION RESTORE.",
                run: function_dump,
                ..SCRIPTING
            },
            NodeCommand {
                name: "kill",
                flags: Flags::NOSCRIPT.with(Flags::ALLOW_BUSY),
                summary: "Aborts a running function that has not written yet.",
                tips: &[Tip::AllShards, Tip::OneSucceeded],
                run: function_kill,
                ..SCRIPTING
            },
            NodeCommand {
                group: "scripting",
                run: |_, session, _, reply| help(session, reply, FUNCTION_HELP),
                ..HELP
            },
        ],
        ..SCRIPTING
    },
];

fn script_load(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let digest = shard.scripts.load_script(args.at(2))?;
    Encoder::new(reply, session.client.version).bulk(digest.as_bytes());
    Ok(Outcome::Replied)
}

fn script_exists(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let mut reply = Encoder::new(reply, session.client.version);
    let digests = args.skip(2);
    reply.array(digests.len());
    for digest in digests.iter() {
        reply.integer(i64::from(
            digest_of(digest).is_some_and(|digest| shard.scripts.knows_script(&digest)),
        ));
    }
    Ok(Outcome::Replied)
}

fn script_flush(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let is_mode =
        |mode: &[u8]| mode.eq_ignore_ascii_case(b"sync") || mode.eq_ignore_ascii_case(b"async");
    if args.len() > 3 || args.get(2).is_some_and(|mode| !is_mode(mode)) {
        return Err(ErrorReply::text(
            "ERR SCRIPT FLUSH only support SYNC|ASYNC option",
        ));
    }
    shard.scripts.flush_scripts();
    ok(session, reply)
}

/// `SCRIPT DEBUG`. kevy has no Lua debugger.
fn script_debug(
    _: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    match args.at(2).to_ascii_lowercase().as_slice() {
        b"no" => ok(session, reply),
        b"yes" | b"sync" => Err(ErrorReply::text("ERR there is no debugger for scripts")),
        _ => Err(ErrorReply::text("ERR Use SCRIPT DEBUG YES/SYNC/NO")),
    }
}

fn script_kill(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    shard.kill_slow(session, false, reply)
}

fn function_kill(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    shard.kill_slow(session, true, reply)
}

impl Shard {
    fn kill_slow(&self, session: &Session, functions: bool, reply: &mut BytesMut) -> Answered {
        match self.env.config().process.scripts.kill(functions) {
            Kill::Done => ok(session, reply),
            Kill::NotBusy if self.jobs.kill_script(functions) => ok(session, reply),
            Kill::NotBusy => Err(ErrorReply::text(
                "NOTBUSY No scripts in execution right now.",
            )),
            Kill::Unkillable => Err(ErrorReply::text(
                "UNKILLABLE Sorry the script already executed write commands against the dataset. You can either wait the script termination or kill the server in a hard way using the SHUTDOWN NOSAVE command.",
            )),
            Kill::OtherKind => Err(busy_error(!functions)),
        }
    }
}

/// The `BUSY` error that clients get during a slow script or function.
pub(crate) fn busy_error(is_function: bool) -> ErrorReply {
    ErrorReply::text(if is_function {
        "BUSY Redis is busy running a script. You can only call FUNCTION KILL or SHUTDOWN NOSAVE."
    } else {
        "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
    })
}

fn function_list(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let (mut with_code, mut pattern) = (false, None);
    let mut options = args.skip(2).iter();
    while let Some(option) = options.next() {
        match option.to_ascii_lowercase().as_slice() {
            b"withcode" if !with_code => with_code = true,
            b"libraryname" if pattern.is_none() => {
                let missing = ErrorReply::text("ERR library name argument was not given");
                pattern = Some(options.next().ok_or(missing)?);
            }
            _ => {
                return Err(ErrorReply::quoting("ERR Unknown argument ", option, ""));
            }
        }
    }
    let suits = |name: &str| pattern.is_none_or(|pattern| glob::matches(pattern, name.as_bytes()));
    shard.scripts.sync_libraries();
    (session.dependencies).merge_commits(&shard.library_dependencies(shard.current_view()));
    let libraries = shard.scripts.libraries().iter();
    let chosen: Vec<(&str, &Library)> = libraries.filter(|(name, _)| suits(name)).collect();
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(chosen.len());
    for (name, library) in chosen {
        describe_library(name, library, with_code, &mut reply);
    }
    Ok(Outcome::Replied)
}

fn describe_library(name: &str, library: &Library, with_code: bool, reply: &mut Encoder<'_>) {
    reply.map(if with_code { 4 } else { 3 });
    reply.bulk(b"library_name");
    reply.bulk(name.as_bytes());
    reply.bulk(b"engine");
    reply.bulk(b"LUA");
    reply.bulk(b"functions");
    reply.array(library.functions.len());
    for function in &library.functions {
        reply.map(3);
        reply.bulk(b"name");
        reply.bulk(function.name.as_bytes());
        reply.bulk(b"description");
        reply.bulk_or_null(function.description.as_deref().map(str::as_bytes));
        reply.bulk(b"flags");
        reply.set(function.flags.names().count());
        function.flags.names().for_each(|flag| reply.simple(flag));
    }
    if with_code {
        reply.bulk(b"library_code");
        reply.bulk(&library.code);
    }
}

fn function_stats(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let mut reply = Encoder::new(reply, session.client.version);
    let running = shard.env.config().process.scripts.first();
    if let Some(script) = &running
        && !script.is_function
    {
        return Err(busy_error(false));
    }
    reply.map(2);
    reply.bulk(b"running_script");
    match running {
        Some(script) => describe_running(&script, &mut reply),
        None => reply.null(),
    }
    shard.scripts.sync_libraries();
    let report = shard.scripts.scripting_report();
    reply.bulk(b"engines");
    reply.map(1);
    reply.bulk(b"LUA");
    reply.map(2);
    reply.bulk(b"libraries_count");
    reply.length(report.libraries);
    reply.bulk(b"functions_count");
    reply.length(report.functions);
    Ok(Outcome::Replied)
}

fn describe_running(script: &SlowScript, reply: &mut Encoder<'_>) {
    reply.map(3);
    reply.bulk(b"name");
    reply.bulk(script.name.as_bytes());
    reply.bulk(b"command");
    reply.array(script.request.len());
    script.request.iter().for_each(|arg| reply.bulk(arg));
    reply.bulk(b"duration_ms");
    reply.integer(script.elapsed.as_millis() as i64);
}

fn function_dump(
    shard: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    shard.scripts.sync_libraries();
    (session.dependencies).merge_commits(&shard.library_dependencies(shard.current_view()));
    let payload = shard.scripts.dump_libraries();
    Encoder::new(reply, session.client.version).bulk(&payload);
    Ok(Outcome::Replied)
}

const SCRIPT_HELP: &[&str] = &[
    "SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "DEBUG (YES|SYNC|NO)",
    "    Exists for compatibility; kevy has no Lua debugger.",
    "EXISTS <sha1> [<sha1> ...]",
    "    Tells which SHA-1 values are cached.",
    "FLUSH [ASYNC|SYNC]",
    "    Forgets all cached code.",
    "KILL",
    "    Aborts a running script that has not written yet.",
    "LOAD <script>",
    "    Caches code for EVALSHA, and replies with its SHA-1.",
    "HELP",
    "    Lists the subcommands.",
];

const FUNCTION_HELP: &[&str] = &[
    "FUNCTION <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "LOAD [REPLACE] <FUNCTION CODE>",
    "    Installs a library from its source.",
    "DELETE <LIBRARY NAME>",
    "    Uninstalls one library.",
    "LIST [LIBRARYNAME PATTERN] [WITHCODE]",
    "    Describes the installed libraries.",
    "STATS",
    "    Shows what is running, and counts libraries and functions.",
    "KILL",
    "    Aborts a running function that has not written yet.",
    "FLUSH [ASYNC|SYNC]",
    "    Uninstalls every library.",
    "DUMP",
    "    Exports every library, for FUNCTION RESTORE.",
    "RESTORE <PAYLOAD> [FLUSH|APPEND|REPLACE]",
    "    Installs the output of FUNCTION DUMP.",
    "HELP",
    "    Lists the subcommands.",
];
