//! `JSON.GET`, `JSON.MGET` and `JSON.RESP`, and the forms in which values are replied.

use super::{READS, ROOT, no_match, no_match_as_given, path_at, read, wrong_arity};
use crate::commands::cost;
use crate::keyspace::LARGE_VALUE_BYTES;
use crate::{Command, Context};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use kevy_json::{Budget, Document, Kind, Layout, Matches, Number, Path, Printer, Value};
use kevy_proto::command::{Cost, Keys};
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};

const RETURNS: Command = Command {
    complexity: "O(N + M) for N values that the path visits and M bytes returned",
    ..READS
};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "json.get",
        cost: Cost::Part(cost::document),
        summary: "Reads values as JSON text.",
        syntax: "@key [INDENT=indent] [NEWLINE=newline] [SPACE=space] [path+]",
        run: get,
        ..RETURNS
    },
    Command {
        name: "json.mget",
        arity: -3,
        keys: Keys::Range {
            first: 1,
            last: -2,
            step: 1,
        },
        cost: Cost::InPlace,
        summary: "Reads one path in several documents.",
        syntax: "@key+ path",
        run: mget,
        ..RETURNS
    },
    Command {
        name: "json.resp",
        cost: Cost::Part(cost::document),
        summary: "Reads values as nested replies.",
        run: resp,
        ..RETURNS
    },
];

pub(super) const FORMAT_NEEDS_RESP3: ErrorReply =
    ErrorReply::text("ERR FORMAT argument is not supported on RESP2");

/// How a value is replied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Text,
    /// `FORMAT EXPAND1`: numbers, booleans and null have their RESP3 types, and other values are text.
    TypedScalars,
    /// `FORMAT EXPAND`: all values have their RESP3 types.
    Typed,
    /// `JSON.RESP`: an array or object becomes a RESP array whose first element is `[` or `{`.
    Bracketed,
}

impl Format {
    /// Parses the argument of a `FORMAT` option. `text` is the command's name for plain JSON text: `STRING` or
    /// `STRINGS`.
    pub(super) fn named(word: &[u8], text: &[u8]) -> Result<Self, ErrorReply> {
        match word {
            b"EXPAND" => Ok(Self::Typed),
            b"EXPAND1" => Ok(Self::TypedScalars),
            _ if word == text => Ok(Self::Text),
            _ => Err(ErrorReply::text("ERR wrong reply format")),
        }
    }

    pub(super) fn reply(self, reply: &mut Encoder<'_>, value: Value<'_>) {
        match (value.kind(), self) {
            (_, Self::Text) | (Kind::String | Kind::Array | Kind::Object, Self::TypedScalars) => {
                reply_text(reply, value.to_text());
            }
            (Kind::Null, _) => reply.null(),
            (Kind::Boolean, Self::Bracketed) => {
                reply.simple(if value.is_true() { "true" } else { "false" });
            }
            (Kind::Boolean, _) => reply.boolean(value.is_true()),
            (Kind::Integer | Kind::Float, _) => value
                .as_number()
                .into_iter()
                .for_each(|number| reply_number(reply, number)),
            (Kind::String, _) => reply.bulk_or_null(value.as_string()),
            (Kind::Array | Kind::Object, _) => self.reply_items(reply, value),
        }
    }

    fn reply_items(self, reply: &mut Encoder<'_>, value: Value<'_>) {
        let is_object = value.kind() == Kind::Object;
        if self == Self::Bracketed {
            reply.array(1 + value.len() * if is_object { 2 } else { 1 });
            reply.simple(if is_object { "{" } else { "[" });
        } else if is_object {
            reply.map(value.len());
        } else {
            reply.array(value.len());
        }
        for (name, item) in value.items() {
            if is_object {
                reply.bulk(name);
            }
            self.reply(reply, item);
        }
    }

    fn reply_all(self, reply: &mut Encoder<'_>, values: &[Value<'_>]) {
        reply.array(values.len());
        values.iter().for_each(|value| self.reply(reply, *value));
    }
}

pub(super) fn reply_number(reply: &mut Encoder<'_>, number: Number) {
    match number {
        Number::Integer(integer) => reply.integer(integer),
        Number::Unsigned(_) | Number::Float(_) => reply.double(number.to_f64()),
    }
}

fn reply_text(reply: &mut Encoder<'_>, text: Vec<u8>) {
    if text.len() < LARGE_VALUE_BYTES {
        reply.bulk(&text);
    } else {
        reply.bulk_shared(text.into());
    }
}

/// Selects the matches of `path`, or only the first, and charges `budget` with their size, which the reply will take.
fn select<'v>(
    document: &'v Document,
    path: &[u8],
    only_first: bool,
    budget: &mut Budget,
) -> Result<Matches<'v>, ErrorReply> {
    let mut values = Path::parse(path, budget)?.select(document.root(), budget)?;
    if only_first {
        values.truncate(1);
    }
    budget.allocate(values.iter().map(|value| value.memory_bytes()).sum())?;
    Ok(values)
}

fn get(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (mut layout, mut format) = (Layout::default(), Format::Text);
    let (mut words, mut paths) = (args.skip(2).iter(), Vec::new());
    while let Some(word) = words.next() {
        let is = |option: &[u8]| word.eq_ignore_ascii_case(option);
        let mut value = || words.next().ok_or_else(|| wrong_arity("json.get"));
        match word {
            _ if is(b"INDENT") => layout.indent = value()?,
            _ if is(b"NEWLINE") => layout.newline = value()?,
            _ if is(b"SPACE") => layout.space = value()?,
            // Old clients still send `NOESCAPE`. It asks for the default behaviour, so it is accepted and ignored.
            _ if is(b"NOESCAPE") => {}
            _ if is(b"FORMAT") && cx.reply.version() == RespVersion::V2 => {
                return Err(FORMAT_NEEDS_RESP3);
            }
            _ if is(b"FORMAT") => format = Format::named(value()?, b"STRING")?,
            path => paths.push(path),
        }
    }
    let paths = if paths.is_empty() {
        &[ROOT]
    } else {
        &paths[..]
    };
    match (read(cx, args.at(1))?, paths) {
        ((None, reply), _) => reply.null(),
        ((Some(document), reply), _) if format != Format::Text => {
            let mut budget = Budget::of(Some(document));
            reply.array(paths.len());
            for path in paths {
                format.reply_all(reply, &select(document, path, false, &mut budget)?);
            }
        }
        ((Some(document), reply), [path]) => reply_text(
            reply,
            print_path(document, path, layout, &mut Budget::of(Some(document)))?
                .ok_or_else(|| no_match(path, ""))?,
        ),
        ((Some(document), reply), _) => reply_text(reply, print_paths(document, paths, layout)?),
    }
    Ok(())
}

/// Builds the JSON text that `JSON.GET` returns for one path. Returns `None` if a legacy path (one without `$`) matches
/// nothing.
fn print_path(
    document: &Document,
    path: &[u8],
    layout: Layout<'_>,
    budget: &mut Budget,
) -> Result<Option<Vec<u8>>, ErrorReply> {
    let (mut printer, is_legacy) = (Printer::new(layout, budget), Path::is_legacy(path));
    let values = select(document, path, is_legacy, budget)?;
    if is_legacy && values.is_empty() {
        return Ok(None);
    }
    print_matches(&mut printer, &values, is_legacy)?;
    Ok(Some(printer.into_text()))
}

/// Builds the reply to a `JSON.GET` with several paths: a JSON object that maps each path to its result. If any path is
/// a JSONPath (`$...`), every result is an array of matches.
fn print_paths(
    document: &Document,
    paths: &[&[u8]],
    layout: Layout<'_>,
) -> Result<Vec<u8>, ErrorReply> {
    let (mut budget, is_legacy) = (
        Budget::of(Some(document)),
        paths.iter().all(|path| Path::is_legacy(path)),
    );
    let mut printer = Printer::new(layout, &budget);
    let (mut members, mut seen) = (Vec::new(), BTreeSet::new());
    for path in paths.iter().filter(|path| seen.insert(**path)) {
        match select(document, path, is_legacy, &mut budget) {
            Ok(values) if is_legacy && values.is_empty() => {
                return Err(no_match_as_given(path, ""));
            }
            // As in Redis, a path with a syntax error is omitted from the reply instead of failing the command.
            Err(error) if kevy_json::is_syntax_error(&error) => {}
            values => members.push((*path, values?)),
        }
    }
    printer.items(Kind::Object, members.into_iter(), |printer, values| {
        print_matches(printer, &values, is_legacy)
    })?;
    Ok(printer.into_text())
}

fn print_matches(
    printer: &mut Printer<'_>,
    values: &[Value<'_>],
    is_legacy: bool,
) -> Result<(), ErrorReply> {
    match values {
        [value] if is_legacy => printer.value(*value),
        _ => printer.items(
            Kind::Array,
            values.iter().map(|value| (&b""[..], *value)),
            Printer::value,
        ),
    }
}

fn mget(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (keys, path) = (args.first(args.len() - 1).skip(1), args.at(args.len() - 1));
    let (mut budget, mut seen) = (Budget::of(None), BTreeSet::new());
    cx.reply.array(keys.len());
    for key in keys.iter() {
        if cx.reply.is_over_limit() {
            break;
        }
        let document = read(cx, key).ok().and_then(|(document, _)| document);
        // Repeating a key must not multiply the limits.
        if let Some(document) = document.filter(|_| seen.insert(key)) {
            budget.extend(document.heap_bytes());
        }
        budget.extend(key.len());
        match document.map(|document| print_path(document, path, Layout::default(), &mut budget)) {
            Some(Ok(Some(text))) => reply_text(&mut cx.reply, text),
            Some(Err(error)) if !kevy_json::is_syntax_error(&error) => return Err(error),
            None | Some(_) => cx.reply.null(),
        }
    }
    Ok(())
}

fn resp(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let path = path_at(args, 2);
    let (Some(document), reply) = read(cx, args.at(1))? else {
        cx.reply.null();
        return Ok(());
    };
    let values = select(
        document,
        path,
        Path::is_legacy(path),
        &mut Budget::of(Some(document)),
    )?;
    if Path::is_legacy(path) {
        Format::Bracketed.reply(reply, *values.first().ok_or_else(|| no_match(path, ""))?);
    } else {
        Format::Bracketed.reply_all(reply, &values);
    }
    Ok(())
}
