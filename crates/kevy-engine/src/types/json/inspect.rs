//! The commands that report on values without returning them.
//!
//! Each answers a missing key, a missing match and a wrong type in its own way, as in Redis.

use super::arrays::{NOT_AN_ARRAY, from_start, nearest};
use super::{
    NO_KEY, READS, no_match, no_match_as_given, parse_index, parse_operand, path_at, read,
    wrong_arity, wrong_kind,
};
use crate::commands::columns::KEY_OF_SUBCOMMAND;
use crate::commands::cost;
use crate::{Command, Context};
use kevy_json::{Budget, Kind, Path, Strictness, Value};
use kevy_proto::command::Cost;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "json.type",
        cost: Cost::Part(cost::unknown),
        summary: "Names the types of values.",
        run: type_of,
        ..READS
    },
    Command {
        name: "json.strlen",
        cost: Cost::Part(cost::unknown),
        summary: "Counts the bytes of strings.",
        run: strlen,
        ..READS
    },
    Command {
        name: "json.arrlen",
        cost: Cost::Part(cost::unknown),
        summary: "Counts the elements of arrays.",
        run: arrlen,
        ..READS
    },
    Command {
        name: "json.objlen",
        cost: Cost::Part(cost::unknown),
        summary: "Counts the members of objects.",
        run: objlen,
        ..READS
    },
    Command {
        name: "json.objkeys",
        complexity: "O(N + M) for N values that the path visits and M members",
        cost: Cost::Part(cost::unknown),
        summary: "Lists the names in objects.",
        run: objkeys,
        ..READS
    },
    Command {
        name: "json.arrindex",
        arity: -4,
        complexity: "O(N + M) for N values that the path visits and M elements",
        cost: Cost::Part(cost::unknown),
        summary: "Finds the first index of a value in arrays.",
        syntax: "@key path value [#start [#stop]]",
        run: arrindex,
        ..READS
    },
    Command {
        name: "json.debug",
        keys: KEY_OF_SUBCOMMAND,
        cost: Cost::Part(cost::unknown),
        summary: "Reports the memory that values take.",
        syntax: "(HELP | (MEMORY @key [path]))",
        run: debug,
        ..READS
    },
];

const NOT_AN_OBJECT: &str = " or not an object";

/// Why [`inspect`] found nothing to report, so that each command can choose its own reply or error. All variants but
/// `KeyForList` occur only with legacy paths (those without `$`).
enum Miss {
    /// The key is missing, and the path is a JSONPath.
    KeyForList,
    Key,
    Syntax(ErrorReply),
    Match,
    /// The path's first match has this JSON type instead of the type that the command needs.
    Kind(Kind),
}

type Report<'a> = &'a dyn Fn(&mut Encoder<'_>, Value<'_>, &mut Budget) -> Result<(), ErrorReply>;

/// Replies with a `report` on each match that has the `wanted` type. `args` begin with the key and the path.
fn inspect(
    cx: &mut Context<'_>,
    args: Args<'_>,
    wanted: Option<Kind>,
    report: Report<'_>,
) -> Result<Option<Miss>, ErrorReply> {
    let is_legacy = Path::is_legacy(path_at(args, 1));
    let (Some(document), reply) = read(cx, args.at(0))? else {
        return Ok(Some(if is_legacy {
            Miss::Key
        } else {
            Miss::KeyForList
        }));
    };
    let mut budget = Budget::of(Some(document));
    let mut values = match Path::parse(path_at(args, 1), &mut budget) {
        Err(error) if is_legacy && kevy_json::is_syntax_error(&error) => {
            return Ok(Some(Miss::Syntax(error)));
        }
        path => path?.select(document.root(), &mut budget)?,
    };
    let is_wanted = |value: Value<'_>| wanted.is_none_or(|kind| kind == value.kind());
    match values.first() {
        _ if !is_legacy => reply.array(values.len()),
        None => return Ok(Some(Miss::Match)),
        Some(first) if !is_wanted(*first) => return Ok(Some(Miss::Kind(first.kind()))),
        Some(_) => values.truncate(1),
    }
    for value in values {
        if is_wanted(value) {
            report(reply, value, &mut budget)?;
        } else {
            reply.null();
        }
    }
    Ok(None)
}

fn lengths(cx: &mut Context<'_>, args: Args<'_>, kind: Kind) -> Result<Option<Miss>, ErrorReply> {
    inspect(cx, args.skip(1), Some(kind), &|reply, value, _| {
        reply.length(value.as_string().map_or(value.len(), <[u8]>::len));
        Ok(())
    })
}

fn type_of(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    if cx.reply.version() == RespVersion::V3 {
        cx.reply.array(1);
    }
    let miss = inspect(cx, args.skip(1), None, &|reply, value, _| {
        reply.bulk(value.kind().name().as_bytes());
        Ok(())
    })?;
    if miss.is_some() {
        cx.reply.null();
    }
    Ok(())
}

fn strlen(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    match lengths(cx, args, Kind::String)? {
        None => {}
        Some(Miss::Key) => cx.reply.null(),
        Some(Miss::KeyForList) => return Err(NO_KEY),
        Some(Miss::Syntax(error)) => return Err(error),
        Some(Miss::Match) => return Err(no_match(path_at(args, 2), "")),
        Some(Miss::Kind(found)) => return Err(wrong_kind("string", found.name().as_bytes())),
    }
    Ok(())
}

fn arrlen(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    match lengths(cx, args, Kind::Array)? {
        None => {}
        Some(Miss::Key) => cx.reply.null(),
        Some(Miss::KeyForList) => return Err(NO_KEY),
        Some(Miss::Syntax(error)) => return Err(error),
        Some(Miss::Match) => return Err(no_match_as_given(path_at(args, 2), "")),
        Some(Miss::Kind(_)) => return Err(no_match_as_given(path_at(args, 2), NOT_AN_ARRAY)),
    }
    Ok(())
}

fn objlen(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    match lengths(cx, args, Kind::Object)? {
        None => {}
        Some(Miss::Key | Miss::Syntax(_) | Miss::Match) => cx.reply.null(),
        Some(Miss::KeyForList) => return Err(no_match(args.at(2), NOT_AN_OBJECT)),
        Some(Miss::Kind(found)) => return Err(wrong_kind("object", found.name().as_bytes())),
    }
    Ok(())
}

fn objkeys(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let miss = inspect(
        cx,
        args.skip(1),
        Some(Kind::Object),
        &|reply, object, budget| {
            reply.array(object.len());
            object.items().try_for_each(|(name, _)| {
                reply.bulk(name);
                budget.spend(1)?;
                budget.allocate(name.len())
            })
        },
    )?;
    match miss {
        None => {}
        Some(Miss::Key | Miss::Syntax(_) | Miss::Match) => cx.reply.null(),
        Some(Miss::KeyForList) => return Err(NO_KEY),
        Some(Miss::Kind(_)) => return Err(no_match(path_at(args, 2), NOT_AN_OBJECT)),
    }
    Ok(())
}

fn arrindex(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let index_at = |position| args.get(position).map_or(Ok(0), parse_index);
    let (start, stop) = (index_at(4)?, index_at(5)?);
    if args.len() > 6 {
        return Err(wrong_arity("json.arrindex"));
    }
    let wanted = parse_operand(args.at(3), Strictness::Request)?.document;
    let miss = inspect(
        cx,
        args.skip(1),
        Some(Kind::Array),
        &|reply, array, budget| {
            budget.spend(
                array
                    .memory_bytes()
                    .min(array.len() * wanted.root().memory_bytes()),
            )?;
            let start = nearest(start, array);
            // `stop` is exclusive, and 0 means the end.
            let end = if stop == 0 {
                i64::MAX
            } else {
                from_start(stop, array)
            };
            let mut elements = (start as i64..end).zip(array.items_from(start));
            let found = elements.find(|(_, (_, element))| *element == wanted.root());
            reply.integer(found.map_or(-1, |(index, _)| index));
            Ok(())
        },
    )?;
    match miss {
        None => Ok(()),
        Some(Miss::Key | Miss::KeyForList) => Err(no_match_as_given(args.at(2), "")),
        Some(Miss::Syntax(error)) => Err(error),
        Some(Miss::Match) => Err(no_match(args.at(2), "")),
        Some(Miss::Kind(found)) => Err(wrong_kind("array", found.name().as_bytes())),
    }
}

fn debug(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    if args.at(1).eq_ignore_ascii_case(b"HELP") {
        cx.reply.array(2);
        cx.reply
            .bulk(b"MEMORY <key> [path] - the bytes that each match takes");
        cx.reply.bulk(b"HELP                - these lines");
        return Ok(());
    }
    if !args.at(1).eq_ignore_ascii_case(b"MEMORY") {
        return Err(ErrorReply::text(
            "ERR unknown subcommand - try `JSON.DEBUG HELP`",
        ));
    }
    if args.len() < 3 {
        return Err(wrong_arity("json.debug"));
    }
    let miss = inspect(cx, args.skip(2), None, &|reply, value, _| {
        reply.length(value.memory_bytes());
        Ok(())
    })?;
    match miss {
        None => {}
        Some(Miss::Key) => cx.reply.length(0),
        Some(Miss::KeyForList) => cx.reply.array(0),
        Some(Miss::Syntax(error)) => return Err(error),
        Some(Miss::Match | Miss::Kind(_)) => return Err(no_match(path_at(args, 3), "")),
    }
    Ok(())
}
