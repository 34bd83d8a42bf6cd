//! The commands that change arrays.

use super::get::{FORMAT_NEEDS_RESP3, Format};
use super::writer::{Effect, reply_results, write};
use super::{CHANGES, ENLARGES, no_match, no_match_as_given, parse_index, path_at, strictness};
use crate::{Command, Context};
use alloc::vec::Vec;
use kevy_json::{Kind, Path, Value};
use kevy_proto::command::Cost;
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "json.arrappend",
        cost: Cost::InPlace,
        summary: "Appends values to arrays.",
        syntax: "@key path value+",
        run: arrappend,
        ..ENLARGES
    },
    Command {
        name: "json.arrinsert",
        arity: -5,
        cost: Cost::InPlace,
        summary: "Inserts values into arrays, before an index.",
        syntax: "@key path #index value+",
        run: arrinsert,
        ..ENLARGES
    },
    Command {
        name: "json.arrpop",
        cost: Cost::InPlace,
        summary: "Removes and returns an element of arrays, by default the last.",
        syntax: "@key [path [#index]]",
        run: arrpop,
        ..CHANGES
    },
    Command {
        name: "json.arrtrim",
        arity: -5,
        cost: Cost::InPlace,
        summary: "Keeps only a range of the elements of arrays.",
        syntax: "@key path #start #stop",
        run: arrtrim,
        ..CHANGES
    },
];

pub(super) const NOT_AN_ARRAY: &str = " or not an array";
/// The work that inserting one array element counts for in the `Budget`, which limits how long one JSON command can
/// run.
const INSERT_STEPS: usize = 8;

fn is_array(value: Value<'_>) -> bool {
    value.kind() == Kind::Array
}

/// Resolves an index that may count from the end. The result may lie outside the array.
pub(super) fn from_start(index: i64, array: Value<'_>) -> i64 {
    if index < 0 {
        index + array.len() as i64
    } else {
        index
    }
}

/// The position of the element that is nearest to `index`, or 0 if there is none.
pub(super) fn nearest(index: i64, array: Value<'_>) -> usize {
    from_start(index, array).min(array.len() as i64 - 1).max(0) as usize
}

fn arrappend(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let lengths = insert(cx, args, ("JSON.ARRAPPEND", "json.arrappend"), None)?;
    reply_results(&mut cx.reply, args.at(2), lengths, Encoder::length)
        .ok_or_else(|| no_match_as_given(args.at(2), NOT_AN_ARRAY))
}

fn arrinsert(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let lengths = insert(
        cx,
        args,
        ("JSON.ARRINSERT", "json.arrinsert"),
        Some(parse_index(args.at(3))?),
    )?;
    reply_results(&mut cx.reply, args.at(2), lengths, Encoder::length)
        .ok_or_else(|| no_match(args.at(2), NOT_AN_ARRAY))
}

/// Inserts the request's values before `index`, or at the end. Returns the new lengths.
fn insert(
    cx: &mut Context<'_>,
    args: Args<'_>,
    (name, event): (&'static str, &'static str),
    index: Option<i64>,
) -> Result<Vec<Option<usize>>, ErrorReply> {
    let operands: Vec<&[u8]> = args.skip(3).iter().collect();
    let (mut values, mut depth, mut bytes) = (Vec::with_capacity(operands.len()), 0, 0);
    for text in &operands[usize::from(index.is_some())..] {
        let value = kevy_json::parse(text, strictness(cx), None)?;
        depth = value.depth.max(depth);
        bytes += value.document.heap_bytes();
        values.push(value.document);
    }
    write(cx, args.at(1), |writer| {
        let targets = writer.find(args.at(2), is_array)?;
        let (root, budget) = writer.root()?;
        let mut arrays = targets.list().iter().map(|target| target.value(root));
        if let Some(index) = index
            && arrays.any(|array| index.unsigned_abs() > array.len() as u64)
        {
            return Err(ErrorReply::text("ERR index out of bounds"));
        }
        targets.check_depth(depth + 1)?;
        budget.grow(targets.list().len(), bytes, 0)?;
        budget.spend(targets.list().len().saturating_sub(1) * values.len() * INSERT_STEPS)?;
        writer.edit(
            &Effect::new(name, event, args.at(2), &operands),
            &targets,
            |array, _| {
                let first = index.map_or(array.root().len(), |index| {
                    from_start(index, array.root()) as usize
                });
                for (position, value) in (first..).zip(&values) {
                    array.insert(position, value.root());
                }
                Some(array.root().len())
            },
        )
    })
}

fn arrpop(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (mut format, mut rest) = (Format::Text, args.skip(2));
    if rest.len() >= 2 && rest.at(0).eq_ignore_ascii_case(b"FORMAT") {
        (format, rest) = (Format::named(rest.at(1), b"STRINGS")?, rest.skip(2));
        if cx.reply.version() == RespVersion::V2 {
            return Err(FORMAT_NEEDS_RESP3);
        }
    }
    let path = path_at(rest, 0);
    if format != Format::Text && Path::is_legacy(path) {
        return Err(ErrorReply::text(
            "Legacy paths are supported only with FORMAT STRINGS",
        ));
    }
    // An index that is missing or not an integer means the last element, as in Redis.
    let index = parse_index(rest.at(1)).unwrap_or(-1);
    let mut digits = itoa::Buffer::new();
    let operands = [digits.format(index).as_bytes()];
    let popped = write(cx, args.at(1), |writer| {
        // With a legacy path (one without `$`), finding no array is an error, but popping from an empty array must
        // reply null. So empty arrays count as matches there.
        let accepts: fn(Value<'_>) -> bool = if Path::is_legacy(path) {
            is_array
        } else {
            |value| is_array(value) && !value.is_empty()
        };
        let targets = writer.find(path, accepts)?;
        writer.edit(
            &Effect::new("JSON.ARRPOP", "json.arrpop", path, &operands),
            &targets,
            |array, removed| {
                let position = nearest(index, array.root());
                let element = array
                    .root()
                    .item(position)
                    .map(|(_, element)| element.to_document());
                array.remove(position..position + usize::from(element.is_some()), removed);
                Some(element)
            },
        )
    })?;
    let replied = reply_results(
        &mut cx.reply,
        path,
        popped,
        |reply, element| match element {
            Some(element) => format.reply(reply, element.root()),
            None => reply.null(),
        },
    );
    replied.ok_or_else(|| no_match(path, NOT_AN_ARRAY))
}

fn arrtrim(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (path, operands) = (args.at(2), [args.at(3), args.at(4)]);
    let (start, stop) = (parse_index(args.at(3))?, parse_index(args.at(4))?);
    let lengths = write(cx, args.at(1), |writer| {
        let targets = writer.find(path, is_array)?;
        writer.edit(
            &Effect::new("JSON.ARRTRIM", "json.arrtrim", path, &operands),
            &targets,
            |array, removed| {
                let len = array.root().len();
                let end = len.min(nearest(stop, array.root()) + 1);
                let start = from_start(start, array.root()).clamp(0, end as i64) as usize;
                array.remove(end..len, removed);
                array.remove(0..start, removed);
                Some(end - start)
            },
        )
    })?;
    reply_results(&mut cx.reply, path, lengths, Encoder::length)
        .ok_or_else(|| no_match(path, NOT_AN_ARRAY))
}
