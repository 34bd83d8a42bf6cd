//! `MEMORY USAGE`, and the `DEBUG` subcommands that inspect keys. `kevy-node` implements the other
//! subcommands of both.

use super::columns::{KEY_OF_SUBCOMMAND, in_group};
use crate::digest::Digest;
use crate::keyspace::{Encoding, Entry};
use crate::number::integer;
use crate::rdb::payload;
use crate::{Command, Context};
use alloc::format;
use alloc::string::{String, ToString};
use kevy_proto::command::{Cost, Flags, Join, Keys, Kind, Placement};
use kevy_proto::resp::{Args, ErrorReply};

/// The overhead of a `DUMP` payload: the type byte, the RDB version and the checksum.
const PAYLOAD_FRAME_BYTES: usize = 1 + 2 + 8;
const ADMIN: Flags = Flags::ADMIN
    .with(Flags::NOSCRIPT)
    .with(Flags::LOADING)
    .with(Flags::STALE);

const NOT_WHILE_LOADING: Flags = Flags::ADMIN.with(Flags::NOSCRIPT).with(Flags::STALE);

/// The commands of this family.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "memory",
        arity: -2,
        since: "4.0.0",
        complexity: "See the subcommands",
        summary: "Inspects memory use.",
        run: no_subcommand,
        subcommands: &[Command {
            name: "usage",
            arity: -3,
            flags: Flags::READONLY,
            since: "4.0.0",
            complexity: "O(N) for N samples",
            cost: Cost::InPlace,
            summary: "Tells how many bytes a key takes with its value.",
            syntax: "@key [SAMPLES=#count]",
            run: usage,
            ..KEYED
        }],
        flags: Flags::NONE,
        keys: Keys::None,
        ..KEYED
    },
    Command {
        name: "debug",
        arity: -2,
        flags: ADMIN,
        keys: Keys::None,
        summary: "Helps with testing and troubleshooting.",
        run: no_subcommand,
        subcommands: &[
            Command {
                name: "object",
                summary: "Tells how a key's value is stored.",
                syntax: "@key",
                run: debug_object,
                ..KEYED
            },
            Command {
                name: "sdslen",
                summary: "Tells how long a key and its string are.",
                syntax: "@key",
                run: sds_length,
                ..KEYED
            },
            Command {
                name: "listpack",
                summary: "Says whether a key's value is kept compactly.",
                syntax: "@key",
                run: listpack,
                ..KEYED
            },
            Command {
                name: "digest",
                arity: -2,
                flags: NOT_WHILE_LOADING,
                keys: Keys::None,
                placement: Placement::EveryShard(Join::Xor),
                complexity: "O(N) where N is what all keys hold",
                summary: "Returns a digest of all keys and what they hold.",
                cost: Cost::InPlace,
                run: digest,
                ..KEYED
            },
            Command {
                name: "digest-value",
                arity: -2,
                flags: NOT_WHILE_LOADING,
                keys: Keys::Range {
                    first: 2,
                    last: -1,
                    step: 1,
                },
                placement: Placement::Split(Join::ByPosition),
                complexity: "O(N) where N is what the keys hold",
                cost: Cost::InPlace,
                summary: "Returns a digest of what each key holds.",
                syntax: "[@key]+",
                run: digest_value,
                ..KEYED
            },
        ],
        ..KEYED
    }
    .of(Kind::Status),
];

const KEYED: Command = Command {
    arity: 3,
    flags: ADMIN,
    keys: KEY_OF_SUBCOMMAND,
    since: "1.0.0",
    complexity: "O(1)",
    run: no_subcommand,
    ..in_group("server")
};

const NO_SUCH_KEY: ErrorReply = ErrorReply::NoSuchKey;

fn no_subcommand(_: &mut Context<'_>, _: Args<'_>) -> Result<(), ErrorReply> {
    Err(ErrorReply::Syntax)
}

/// `MEMORY USAGE key [SAMPLES count]`. The count is validated but unused, because every value
/// tracks its own size.
fn usage(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let mut at = 3;
    while let Some(option) = args.get(at) {
        let (true, Some(count)) = (option.eq_ignore_ascii_case(b"samples"), args.get(at + 1))
        else {
            return Err(ErrorReply::Syntax);
        };
        if integer(count)? < 0 {
            return Err(ErrorReply::Syntax);
        }
        at += 2;
    }
    match cx.keyspace.peek(args.at(2), cx.now, cx.effects) {
        Some(entry) => {
            let bytes = entry.memory_bytes();
            cx.reply.length(bytes);
        }
        None => cx.reply.null(),
    }
    Ok(())
}

/// `DEBUG OBJECT`. Unlike Redis, it reports no real memory address, because values do not stay at a fixed address.
fn debug_object(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let fields_now_ms = cx.keyspace.fields_now_ms(cx.now);
    let (now, limits) = (cx.now, cx.keyspace.encoding_limits());
    let entry = cx
        .keyspace
        .peek(args.at(2), now, cx.effects)
        .ok_or(NO_SUCH_KEY)?;
    let payload = payload::for_redis(entry, fields_now_ms).map(|payload| payload.len());
    let serialized = payload
        .unwrap_or_default()
        .saturating_sub(PAYLOAD_FRAME_BYTES);
    let idle = entry.idle_seconds(now);
    let seconds = (now.unix.0 / 1000) as u32 & 0x00ff_ffff;
    let mut text = format!(
        "Value at:0x0 refcount:1 encoding:{} serializedlength:{serialized} lru:{} lru_seconds_idle:{idle}",
        entry.encoding().name(),
        seconds.wrapping_sub(idle) & 0x00ff_ffff,
    );
    if entry.encoding() == Encoding::Quicklist {
        text.push_str(&quicklist(entry, limits.list_max_listpack_size));
    }
    cx.reply.simple(&text);
    Ok(())
}

/// The additional `DEBUG OBJECT` fields that Redis shows for a large list.
fn quicklist(entry: &Entry, max: i64) -> String {
    let bytes = entry.memory_bytes();
    format!(" ql_listpack_max:{max} ql_compressed:0 ql_uncompressed_size:{bytes}")
}

fn sds_length(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(2);
    let entry = cx
        .keyspace
        .peek(key, cx.now, cx.effects)
        .ok_or(NO_SUCH_KEY)?;
    let value = match (entry.encoding(), entry.string()) {
        (Encoding::Raw | Encoding::Embstr, Ok(value)) => value.len(),
        _ => return Err(ErrorReply::text("ERR Not an sds encoded string.")),
    };
    let text = format!(
        "key_sds_len:{length}, key_sds_avail:0, key_zmalloc: {length}, val_sds_len:{value}, val_sds_avail:0, val_zmalloc: {value}",
        length = key.len(),
    );
    cx.reply.simple(&text);
    Ok(())
}

fn listpack(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let entry = cx
        .keyspace
        .peek(args.at(2), cx.now, cx.effects)
        .ok_or(NO_SUCH_KEY)?;
    if entry.encoding() != Encoding::Listpack {
        return Err(ErrorReply::text("ERR Not a listpack encoded object."));
    }
    cx.reply.simple("Listpack structure printed on stdout");
    Ok(())
}

/// The digests of all keys, combined. Expired keys are left out, even if they are not removed yet.
fn digest(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    if args.len() != 2 {
        return Err(ErrorReply::quoting(
            "ERR unknown subcommand or wrong number of arguments for '",
            args.at(1),
            "'. Try DEBUG HELP.",
        ));
    }
    let mut all = Digest::default();
    for database in cx.keyspace.databases() {
        for entry in cx.keyspace.entries_of(database) {
            all ^= Digest::of_key(entry, cx.now).in_database(database);
        }
    }
    cx.reply.simple(&all.to_string());
    Ok(())
}

/// `DEBUG DIGEST-VALUE`: a digest of each key's value, independent of the key's name.
fn digest_value(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    cx.reply.array(args.len() - 2);
    for key in args.iter().skip(2) {
        let entry = cx.keyspace.held(key);
        let digest = entry.map(|entry| Digest::of_value(entry, cx.now));
        cx.reply.simple(&digest.unwrap_or_default().to_string());
    }
    Ok(())
}
