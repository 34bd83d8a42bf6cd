//! `COMMAND` and its subcommands, which report the command metadata.

use super::command_keys::{get_keys, get_keys_and_flags};
use super::command_tags::{categories, flag_names, module_of, uses};
use super::{
    ALWAYS, Answered, HELP, NodeCommand, Outcome, ROW, command_arguments, command_tips, help, is,
    text,
};
use crate::clients::Session;
use crate::exec::parse::command_table::{Handler, Named};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::command::{Flags, Keys, Kind, Tip};
use kevy_proto::resp::{Args, Encoder, ErrorReply};

/// The command table entry for `COMMAND`.
pub(super) const COMMANDS: &[NodeCommand] = &[NodeCommand {
    name: "command",
    arity: -1,
    flags: ALWAYS,
    group: "server",
    since: "2.8.13",
    complexity: "O(N) for N commands",
    summary: "Describes the commands that kevy has.",
    tips: &[Tip::RandomOrder],
    run: all,
    subcommands: &[
        NodeCommand {
            name: "count",
            arity: 2,
            flags: ALWAYS,
            group: "server",
            summary: "Counts the commands.",
            run: count,
            ..ROW
        },
        NodeCommand {
            name: "info",
            arity: -2,
            flags: ALWAYS,
            group: "server",
            summary: "Describes some commands, or all.",
            syntax: "[command-name]+",
            tips: &[Tip::RandomOrder],
            run: info,
            ..ROW
        },
        NodeCommand {
            name: "docs",
            arity: -2,
            flags: ALWAYS,
            group: "server",
            summary: "Documents some commands, or all.",
            syntax: "[command-name]+",
            tips: &[Tip::RandomOrder],
            run: docs,
            ..ROW
        },
        NodeCommand {
            name: "list",
            arity: -2,
            flags: ALWAYS,
            group: "server",
            summary: "Names the commands.",
            syntax: "[FILTERBY=(MODULE=module-name | ACLCAT=category | PATTERN=~pattern)]",
            tips: &[Tip::RandomOrder],
            run: list,
            ..ROW
        },
        NodeCommand {
            name: "getkeys",
            arity: -3,
            flags: ALWAYS,
            group: "server",
            summary: "Finds the keys of a command.",
            syntax: "command [arg]+",
            run: get_keys,
            ..ROW
        },
        NodeCommand {
            name: "getkeysandflags",
            arity: -3,
            flags: ALWAYS,
            group: "server",
            summary: "Finds the keys of a command and how it uses them.",
            syntax: "command [arg]+",
            run: get_keys_and_flags,
            ..ROW
        },
        NodeCommand {
            group: "server",
            run: |_, session, _, reply| help(session, reply, COMMAND_HELP),
            ..HELP
        },
    ],
    ..ROW
}
.of(Kind::Connection)
.with(Flags::SENTINEL)];

/// The metadata common to engine commands and node commands.
pub(super) struct Columns {
    arity: i32,
    pub(super) flags: Flags,
    pub(super) kind: Kind,
    pub(super) keys: Keys,
    pub(super) syntax: &'static str,
    pub(super) tips: &'static [Tip],
    group: &'static str,
    since: &'static str,
    complexity: &'static str,
    summary: &'static str,
}

impl Columns {
    pub(super) fn of(handler: Handler) -> Self {
        macro_rules! columns {
            ($row:expr) => {
                Self {
                    arity: $row.arity,
                    flags: $row.flags,
                    kind: $row.kind,
                    keys: $row.keys,
                    syntax: $row.syntax,
                    tips: $row.tips,
                    group: $row.group,
                    since: $row.since,
                    complexity: $row.complexity,
                    summary: $row.summary,
                }
            };
        }
        match handler {
            Handler::Engine(row) => columns!(row),
            Handler::Node(row) => columns!(row),
        }
    }
}

/// Whether a table entry is a top-level command rather than a subcommand.
fn is_top_level(named: &Named) -> bool {
    !named.full_name.contains('|')
}

fn top_level(shard: &Shard) -> impl Iterator<Item = &Named> {
    shard.commands.enabled().filter(|named| is_top_level(named))
}

fn all(shard: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(shard.commands.count());
    top_level(shard).for_each(|named| describe(shard, named, &mut reply));
    Ok(Outcome::Replied)
}

fn count(shard: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    Encoder::new(reply, session.client.version).length(shard.commands.count());
    Ok(Outcome::Replied)
}

/// Looks a command up by its full name, such as `get` or `client|id`.
pub(super) fn named<'a>(shard: &'a Shard, name: &[u8]) -> Option<&'a Named> {
    let (all, container) = (
        shard.commands.all(),
        name.split(|byte| *byte == b'|').next()?,
    );
    let container = &all[shard.commands.position(container)?];
    let subcommands = container.subcommands.iter().map(|index| &all[*index]);
    (std::iter::once(container).chain(subcommands))
        .find(|named| named.full_name.as_bytes().eq_ignore_ascii_case(name))
}

fn info(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    if args.len() == 2 {
        return all(shard, session, args, reply);
    }
    let mut reply = Encoder::new(reply, session.client.version);
    reply.array(args.len() - 2);
    for name in args.skip(2).iter() {
        match named(shard, name) {
            Some(named) => describe(shard, named, &mut reply),
            None => reply.null_array(),
        }
    }
    Ok(Outcome::Replied)
}

/// Name, arity, flags, first key, last key, step, ACL categories, tips, key specifications, subcommands
/// (<https://redis.io/docs/latest/commands/command/>).
fn describe(shard: &Shard, named: &Named, reply: &mut Encoder<'_>) {
    let columns = Columns::of(named.handler);
    reply.array(10);
    reply.bulk(named.full_name.as_bytes());
    reply.integer(i64::from(columns.arity));
    let flags = flag_names(columns.group, columns.flags, columns.keys);
    reply.set(flags.len());
    flags.iter().for_each(|flag| reply.simple(flag));
    let (first, last, step) = columns.keys.legacy_range();
    [first, last, step]
        .into_iter()
        .for_each(|number| reply.integer(i64::from(number)));
    let categories = categories_of(shard, named);
    reply.set(categories.len());
    categories
        .iter()
        .for_each(|category| reply.simple(category));
    let tips = command_tips::of(named, &shard.env);
    reply.set(tips.len());
    tips.iter().for_each(|tip| reply.bulk(tip.as_bytes()));
    describe_keys(&columns, reply);
    // Redis sends no subcommands as a set, and any others as an array.
    match named.subcommands.len() {
        0 => reply.set(0),
        count => reply.array(count),
    }
    for &number in &named.subcommands {
        describe(shard, &shard.commands.all()[number], reply);
    }
}

fn categories_of(shard: &Shard, named: &Named) -> Vec<String> {
    let (columns, top) = (
        Columns::of(named.handler),
        shard.commands.top_level(named).kind(),
    );
    categories(
        columns.group,
        columns.flags,
        top,
        !named.subcommands.is_empty(),
    )
}

fn describe_keys(columns: &Columns, reply: &mut Encoder<'_>) {
    let [access, _] = uses(columns.kind, columns.flags);
    let (begin, find): (i64, [(&str, i64); 3]) = match columns.keys {
        Keys::None => return reply.set(0),
        Keys::Range { first, last, step } => {
            let last = if last < 0 {
                i64::from(last)
            } else {
                i64::from(last - first)
            };
            (
                i64::from(first),
                [
                    ("lastkey", last),
                    ("keystep", i64::from(step)),
                    ("limit", 0),
                ],
            )
        }
        Keys::Counted { count_at, .. } => (
            i64::from(count_at),
            [("keynumidx", 0), ("firstkey", 1), ("keystep", 1)],
        ),
        Keys::CountedPairs { count_at } => (
            i64::from(count_at),
            [("keynumidx", 0), ("firstkey", 1), ("keystep", 2)],
        ),
        Keys::WithOption { first, .. } => (
            i64::from(first),
            [("lastkey", 0), ("keystep", 1), ("limit", 0)],
        ),
        Keys::AfterOption { option } => return describe_keyword(option, access, reply),
    };
    describe_begin("index", access, reply);
    reply.map(1);
    reply.bulk(b"index");
    reply.integer(begin);
    describe_find(
        if find[0].0 == "keynumidx" {
            "keynum"
        } else {
            "range"
        },
        &find,
        reply,
    );
}

/// Writes the start of a key specification, up to the `spec` of `begin_search`.
fn describe_begin(kind: &str, access: &[&str], reply: &mut Encoder<'_>) {
    reply.set(1);
    reply.map(3);
    reply.bulk(b"flags");
    reply.set(access.len());
    access.iter().for_each(|flag| reply.simple(flag));
    reply.bulk(b"begin_search");
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(kind.as_bytes());
    reply.bulk(b"spec");
}

fn describe_find(kind: &str, find: &[(&str, i64)], reply: &mut Encoder<'_>) {
    reply.bulk(b"find_keys");
    reply.map(2);
    reply.bulk(b"type");
    reply.bulk(kind.as_bytes());
    reply.bulk(b"spec");
    reply.map(find.len());
    for (name, number) in find {
        reply.bulk(name.as_bytes());
        reply.integer(*number);
    }
}

/// Writes the specification of keys that follow a keyword, such as `STREAMS`.
fn describe_keyword(option: &str, access: &[&str], reply: &mut Encoder<'_>) {
    describe_begin("keyword", access, reply);
    reply.map(2);
    reply.bulk(b"keyword");
    reply.bulk(option.as_bytes());
    reply.bulk(b"startfrom");
    reply.integer(1);
    describe_find(
        "range",
        &[("lastkey", -1), ("keystep", 1), ("limit", 2)],
        reply,
    );
}

fn docs(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let found: Vec<&Named> = if args.len() == 2 {
        top_level(shard).collect()
    } else {
        args.skip(2)
            .iter()
            .filter_map(|name| named(shard, name))
            .collect()
    };
    let mut reply = Encoder::new(reply, session.client.version);
    reply.map(found.len());
    found
        .into_iter()
        .for_each(|named| document(shard, named, &mut reply));
    Ok(Outcome::Replied)
}

fn document(shard: &Shard, named: &Named, reply: &mut Encoder<'_>) {
    let columns = Columns::of(named.handler);
    let mut texts = vec![
        ("summary", columns.summary),
        ("since", columns.since),
        ("group", columns.group),
        ("complexity", columns.complexity),
    ];
    texts.extend(module_of(columns.group).map(|name| ("module", name)));
    let container = !named.subcommands.is_empty();
    reply.bulk(named.full_name.as_bytes());
    let arguments = command_arguments::of(named);
    reply.map(texts.len() + usize::from(container) + usize::from(!arguments.is_empty()));
    for (name, value) in texts {
        reply.bulk(name.as_bytes());
        reply.bulk(value.as_bytes());
    }
    if !arguments.is_empty() {
        reply.bulk(b"arguments");
        command_arguments::describe(&arguments, reply);
    }
    if container {
        reply.bulk(b"subcommands");
        reply.map(named.subcommands.len());
        named
            .subcommands
            .iter()
            .for_each(|number| document(shard, &shard.commands.all()[*number], reply));
    }
}

/// `COMMAND LIST [FILTERBY (MODULE name | ACLCAT category | PATTERN pattern)]`.
fn list(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let shard = &*shard;
    let filter: Box<dyn Fn(&Named) -> bool> = match args.len() {
        2 => Box::new(|_| true),
        5 if is(args.at(2), "filterby") && is(args.at(3), "module") => Box::new(|named| {
            module_of(Columns::of(named.handler).group).is_some_and(|name| is(args.at(4), name))
        }),
        5 if is(args.at(2), "filterby") && is(args.at(3), "aclcat") => {
            let category = format!("@{}", text(args.at(4)).to_ascii_lowercase());
            Box::new(move |named| categories_of(shard, named).contains(&category))
        }
        5 if is(args.at(2), "filterby") && is(args.at(3), "pattern") => {
            let pattern = args.at(4).to_ascii_lowercase();
            Box::new(move |named| kevy_engine::glob::matches(&pattern, named.full_name.as_bytes()))
        }
        _ => return Err(ErrorReply::Syntax),
    };
    // The list includes subcommands, under their full names.
    let all = shard.commands.enabled();
    let names: Vec<&str> = all
        .filter(|named| filter(named))
        .map(|named| named.full_name)
        .collect();
    let mut reply = Encoder::new(reply, session.client.version);
    reply.set(names.len());
    names
        .into_iter()
        .for_each(|name| reply.bulk(name.as_bytes()));
    Ok(Outcome::Replied)
}

const COMMAND_HELP: &[&str] = &[
    "COMMAND <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "(no subcommand)",
    "    As INFO without names.",
    "COUNT",
    "    Tells how many there are.",
    "LIST",
    "    Lists their names.",
    "INFO [<command-name> ...]",
    "    Shows arity, flags and key positions of some commands, or all.",
    "DOCS [<command-name> ...]",
    "    Documents some commands, or all.",
    "GETKEYS <full-command>",
    "    Tells which words of a request are keys.",
    "GETKEYSANDFLAGS <full-command>",
    "    As GETKEYS, with how each key is used.",
    "HELP",
    "    Lists the subcommands.",
];
