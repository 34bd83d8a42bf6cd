//! JSON documents: the `JSON.*` commands, on the documents and paths of `kevy-json`.
//!
//! With a JSONPath a command replies with a list, which has a null for each match of the wrong
//! type. With a legacy path it replies with one result or an error. The error texts are those of
//! Redis's module, although many lack a code.

mod arrays;
mod encoding;
mod get;
mod inspect;
mod scalars;
mod set;
mod writer;

use super::ModuleType;
use crate::commands::columns::in_group;
use crate::keyspace::{Entry, ExpiryMode};
use crate::{Command, Context};
use alloc::format;
use alloc::string::ToString;
use kevy_json::{Budget, Document, Ending, Parsed, Path, Strictness};
use kevy_proto::command::Flags;
use kevy_proto::resp::{Args, Encoder, ErrorReply};

pub(super) static TYPE: ModuleType = ModuleType {
    name: "ReJSON-RL",
    encoding_version: 3,
    module: ("ReJSON", 20803),
    group: "json",
    prefix: "JSON",
    commands: &[
        get::COMMANDS,
        set::COMMANDS,
        inspect::COMMANDS,
        scalars::COMMANDS,
        arrays::COMMANDS,
    ],
    labels: &[
        "json.arrappend",
        "json.arrinsert",
        "json.arrpop",
        "json.arrtrim",
        "json.clear",
        "json.del",
        "json.merge",
        "json.mset",
        "json.numincrby",
        "json.nummultby",
        "json.numpowby",
        "json.set",
        "json.strappend",
        "json.toggle",
    ],
    has_bounded_growth: |args| has_one_match_at_most(args.at(2)),
    is_portable: |effect| is_portable_path(effect.at(2)) && !may_delete_several(effect),
    decode: encoding::decode,
};

/// The default metadata of the JSON commands that only read a document. `CHANGES` and `ENLARGES` adapt it for writes,
/// and for writes that add data.
const READS: Command = Command {
    arity: -2,
    flags: Flags::READONLY,
    since: "1.0.0",
    complexity: "O(N) for N values that the path visits",
    syntax: "@key [path]",
    ..in_group("json")
};
const CHANGES: Command = Command {
    flags: Flags::WRITE,
    ..READS
};
const ENLARGES: Command = Command {
    arity: -4,
    // `AMPLIFIES` marks a command that can allocate far more than its request's size. Here, a path with many matches
    // stores many copies of the value.
    flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::AMPLIFIES),
    complexity: "O(N + M) for N values that the path visits and M bytes written",
    ..READS
};

const WRONG_TYPE: ErrorReply = ErrorReply::text("Existing key has wrong Redis type");
const NO_KEY: ErrorReply =
    ErrorReply::text("ERR could not perform this operation on a key that doesn't exist");

/// The document's root in the legacy path syntax. Commands use it when no path is given.
const ROOT: &[u8] = b".";

/// Whether a path certainly has no wildcard, filter, slice, union or recursive descent. This only looks for their
/// characters, so it also returns false if a quoted member name contains one.
fn has_one_match_at_most(path: &[u8]) -> bool {
    !path.iter().any(|byte| b"*?:,".contains(byte)) && !path.windows(2).any(|pair| pair == b"..")
}

/// Whether Redis's JSON module reads the quoted member names in `path` as kevy does. Redis does not decode backslash
/// escapes, and drops a name's leading spaces, so either makes this false.
fn has_portable_names(path: &[u8]) -> bool {
    let mut open_quote = None;
    for (at, byte) in path.iter().enumerate() {
        match (byte, open_quote) {
            (b'\\', _) => return false,
            (b'"' | b'\'', None) if path.get(at + 1) == Some(&b' ') => return false,
            (b'"' | b'\'', None) => open_quote = Some(byte),
            _ if open_quote == Some(byte) => open_quote = None,
            _ => {}
        }
    }
    true
}

/// Whether a write through `path` certainly changes the same values in Redis's JSON module as in kevy. A path with a
/// filter (`?`) may not, because Redis skips the object members that a filter matches.
fn is_portable_path(path: &[u8]) -> bool {
    !path.contains(&b'?') && has_portable_names(path)
}

/// Whether a logged command is a `JSON.DEL` whose path may match several values. Redis may then get another result: if
/// both `a1` and `a10` match, it mistakes `a10` for a child of `a1` and does not delete it.
fn may_delete_several(effect: Args<'_>) -> bool {
    effect.at(0) == b"JSON.DEL"
        && Path::parse(effect.at(2), &mut { Budget::UNLIMITED })
            .is_ok_and(|path| matches!(path.into_ending(), Ending::Indefinite))
}

fn path_at(args: Args<'_>, position: usize) -> &[u8] {
    args.get(position).unwrap_or(ROOT)
}

/// Looks up the document at `key` for reading. Also returns the reply encoder, because the caller cannot borrow it from
/// `cx` while it holds the document.
fn read<'c, 'a>(
    cx: &'c mut Context<'a>,
    key: &[u8],
) -> Result<(Option<&'c Document>, &'c mut Encoder<'a>), ErrorReply> {
    let entry = cx.keyspace.lookup(key, cx.now, cx.effects);
    let document = entry
        .map(Entry::module_value)
        .transpose()
        .map_err(|_| WRONG_TYPE)?;
    Ok((document, &mut cx.reply))
}

fn strictness(cx: &Context<'_>) -> Strictness {
    match cx.keyspace.expiry_mode() {
        ExpiryMode::Ignore => Strictness::Replayed,
        ExpiryMode::Remove | ExpiryMode::Hide => Strictness::Request,
    }
}

/// Parses a JSON operand, such as the increment of `JSON.NUMINCRBY`. A syntax error gets the prefix `ERR`, which Redis
/// uses here but not for the value of `JSON.SET`.
fn parse_operand(text: &[u8], strictness: Strictness) -> Result<Parsed, ErrorReply> {
    kevy_json::parse(text, strictness, None).map_err(|error| {
        if let ErrorReply::Quoting(text) = &error {
            ErrorReply::quoting("ERR ", text, "")
        } else {
            error
        }
    })
}

fn parse_index(text: &[u8]) -> Result<i64, ErrorReply> {
    kevy_proto::number::parse_i64(text).ok_or(ErrorReply::text("Couldn't parse as integer"))
}

fn wrong_arity(name: &str) -> ErrorReply {
    ErrorReply::WrongArity(name.to_string())
}

/// The error "Path '...' does not exist" for a legacy path, which it quotes in JSONPath form. `or_else` is a suffix
/// such as " or not an array".
fn no_match(path: &[u8], or_else: &str) -> ErrorReply {
    no_match_as_given(&Path::modernize(path), or_else)
}

/// Like [`no_match`], for the commands that quote a legacy path unchanged.
fn no_match_as_given(path: &[u8], or_else: &str) -> ErrorReply {
    ErrorReply::quoting("ERR Path '", path, &format!("' does not exist{or_else}"))
}

fn wrong_kind(expected: &str, found: &[u8]) -> ErrorReply {
    ErrorReply::quoting(
        &format!("WRONGTYPE wrong type of path value - expected {expected} but found "),
        found,
        "",
    )
}
