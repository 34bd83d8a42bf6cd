//! Strings that are set or removed only if they hold what the client expects: `SET .. IFEQ`, `DELEX`, `DELIFEQ`, `DIGEST`.

use crate::commands::columns::in_group;
use crate::{Command, Context, EventClasses};
use alloc::format;
use alloc::string::String;
use kevy_proto::command::{Cost, Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};
use xxhash_rust::xxh3::xxh3_64;

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "delex",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "8.4.0",
        complexity: "O(N) for N bytes of value",
        cost: Cost::InPlace,
        summary: "Delete a key if its value or digest is, or is not, the one given",
        syntax: "@key [IFEQ=value | IFNE=value | IFDEQ=digest | IFDNE=digest]",
        run: delex,
        ..in_group("string")
    }
    .of(Kind::DeleteIf),
    Command {
        name: "delifeq",
        arity: 3,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "9.0.0",
        complexity: "O(N) for N bytes of value",
        cost: Cost::InPlace,
        summary: "Delete a key if its value is the one given",
        syntax: "@key value",
        run: delifeq,
        ..in_group("string")
    }
    .of(Kind::Delete),
    Command {
        name: "digest",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        since: "8.4.0",
        complexity: "O(N) for N bytes of value",
        cost: Cost::Values,
        summary: "Computes a checksum of a string, for conditional writes.",
        syntax: "@key",
        run: digest,
        ..in_group("string")
    },
];

/// `IFEQ value`, `IFNE value`, `IFDEQ digest` or `IFDNE digest`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Comparison<'a> {
    wants_equal: bool,
    by_digest: bool,
    operand: &'a [u8],
}

impl<'a> Comparison<'a> {
    fn parse(option: &[u8], operand: &'a [u8]) -> Option<Self> {
        const OPTIONS: [(&[u8], bool, bool); 4] = [
            (b"IFEQ", true, false),
            (b"IFNE", false, false),
            (b"IFDEQ", true, true),
            (b"IFDNE", false, true),
        ];
        let mut options = OPTIONS.into_iter();
        let (_, wants_equal, by_digest) =
            options.find(|(name, ..)| option.eq_ignore_ascii_case(name))?;
        Some(Self {
            wants_equal,
            by_digest,
            operand,
        })
    }

    /// Parses a comparison option of `SET`. `before` is an earlier comparison: only the same option
    /// may be repeated, and the last operand wins.
    #[cold]
    pub(super) fn of_set(
        option: &[u8],
        operand: Option<&'a [u8]>,
        before: Option<Self>,
    ) -> Result<Self, ErrorReply> {
        let kind = |condition: &Self| (condition.wants_equal, condition.by_digest);
        operand
            .and_then(|operand| Self::parse(option, operand))
            .filter(|new| before.is_none_or(|before| kind(&before) == kind(new)))
            .ok_or(ErrorReply::Syntax)
    }

    /// Evaluates the condition against a key's value. A missing key compares as unequal.
    pub(super) fn holds(self, value: Option<&[u8]>) -> Result<bool, ErrorReply> {
        let is_equal = match value {
            None => false,
            Some(value) if !self.by_digest => value == self.operand,
            Some(_) if self.operand.len() != 16 => {
                return Err(ErrorReply::text(
                    "ERR must be exactly 16 hexadecimal characters",
                ));
            }
            Some(value) => digest_of(value)
                .as_bytes()
                .eq_ignore_ascii_case(self.operand),
        };
        Ok(is_equal == self.wants_equal)
    }
}

fn digest_of(value: &[u8]) -> String {
    format!("{:016x}", xxh3_64(value))
}

fn digest(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let digest = cx
        .keyspace
        .string(args.at(1), cx.now, cx.effects)?
        .map(digest_of);
    cx.reply.bulk_or_null(digest.as_ref().map(String::as_bytes));
    Ok(())
}

fn delex(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    const NO_STRING: ErrorReply =
        ErrorReply::text("ERR Key should be of string type if conditions are specified");
    const NO_CONDITION: ErrorReply =
        ErrorReply::text("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE");
    match args.len() {
        2 => delete_if(cx, args.at(1), |_| Ok(true)),
        4 => delete_if(cx, args.at(1), |value| {
            let value = value.ok_or(NO_STRING)?;
            let comparison = Comparison::parse(args.at(2), args.at(3));
            comparison.ok_or(NO_CONDITION)?.holds(Some(value))
        }),
        _ => Err(ErrorReply::WrongArity("delex".into())),
    }
}

fn delifeq(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    delete_if(cx, args.at(1), |value| {
        Ok(value.ok_or(ErrorReply::WrongType)? == args.at(2))
    })
}

/// Deletes `key` if it exists and `is_met` returns true. `is_met` receives the string value, or
/// `None` for another type.
fn delete_if(
    cx: &mut Context<'_>,
    key: &[u8],
    is_met: impl FnOnce(Option<&[u8]>) -> Result<bool, ErrorReply>,
) -> Result<(), ErrorReply> {
    let mut access = cx.keyspace.lookup_for_write(key, cx.now, cx.effects);
    let is_removed = access.exists() && is_met(access.string().ok().flatten())? && access.remove();
    if is_removed {
        cx.effects.emit(&[b"DEL", key]);
        access.note_event(EventClasses::GENERIC, "del");
    }
    cx.reply.integer(i64::from(is_removed));
    Ok(())
}
