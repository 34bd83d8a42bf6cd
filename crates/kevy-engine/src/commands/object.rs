//! `OBJECT`: how a value is stored and when it was used.

use super::columns::{KEY_OF_SUBCOMMAND, in_group};
use super::reply_help;
use crate::keyspace::{AccessTracking, Entry};
use crate::{Command, Context};
use kevy_proto::command::{Flags, Keys, Spec, Tip};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this family.
pub(super) const COMMANDS: &[Command] = &[Spec {
    name: "object",
    arity: -2,
    flags: Flags::NONE,
    keys: Keys::None,
    since: "2.2.3",
    complexity: "See the subcommands",
    summary: "Inspects how a value is stored and used.",
    run: help,
    subcommands: &[
        row(
            "encoding",
            "2.2.3",
            "Names the layout of a value in memory.",
            encoding,
        )
        .syntax("@key")
        .tips(&[Tip::RandomOutput]),
        row(
            "freq",
            "4.0.0",
            "Tells how often a key is used, as LFU eviction counts it.",
            freq,
        )
        .syntax("@key")
        .tips(&[Tip::RandomOutput]),
        Spec {
            arity: 2,
            flags: Flags::LOADING.with(Flags::STALE),
            keys: Keys::None,
            ..row("help", "6.2.0", "Lists the subcommands.", help)
        },
        row(
            "idletime",
            "2.2.3",
            "Tells for how many seconds a key has been unused.",
            idletime,
        )
        .syntax("@key")
        .tips(&[Tip::RandomOutput]),
        row(
            "refcount",
            "2.2.3",
            "Replies 1 for any key, because values are never shared.",
            refcount,
        )
        .syntax("@key")
        .tips(&[Tip::RandomOutput]),
    ],
    ..in_group("generic")
}];

const fn row(
    name: &'static str,
    since: &'static str,
    summary: &'static str,
    run: crate::Run,
) -> Command {
    Spec {
        name,
        arity: 3,
        flags: Flags::READONLY,
        keys: KEY_OF_SUBCOMMAND,
        since,
        complexity: "O(1)",
        summary,
        run,
        ..in_group("generic")
    }
}

fn encoding(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let entry = cx.keyspace.inspect(args.at(2), cx.now, cx.effects);
    let name = entry.map(|entry| entry.encoding().name().as_bytes());
    cx.reply.bulk_or_null(name);
    Ok(())
}

fn freq(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    if cx
        .keyspace
        .inspect(args.at(2), cx.now, cx.effects)
        .is_none()
    {
        cx.reply.null();
        return Ok(());
    }
    // Its counts stop at about six uses, so `redis-cli --hotkeys` would list ordinary keys as the busiest.
    if cx.keyspace.has_tiny_lfu() {
        return Err(ErrorReply::text(
            "ERR An LFU maxmemory policy is not selected: allkeys-tinylfu does not tell busy keys from the busiest. Use HOTKEYS to find those.",
        ));
    }
    let count = cx.keyspace.frequency_of(args.at(2), cx.now.unix).ok_or(ErrorReply::text(
        "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.",
    ))?;
    cx.reply.integer(count.into());
    Ok(())
}

fn idletime(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let tracking = cx.keyspace.access_tracking();
    let Some(entry) = cx.keyspace.inspect(args.at(2), cx.now, cx.effects) else {
        cx.reply.null();
        return Ok(());
    };
    match tracking {
        AccessTracking::Lru => cx.reply.integer(i64::from(entry.idle_seconds(cx.now))),
        AccessTracking::Lfu => {
            return Err(ErrorReply::text(
                "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between policies at runtime LRU and LFU data will take some time to adjust.",
            ));
        }
    }
    Ok(())
}

fn refcount(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    // kevy never shares a value between keys, so the reference count is always 1.
    let references = |_: &Entry| 1;
    match cx
        .keyspace
        .inspect(args.at(2), cx.now, cx.effects)
        .map(references)
    {
        Some(count) => cx.reply.integer(count),
        None => cx.reply.null(),
    }
    Ok(())
}

fn help(cx: &mut Context<'_>, _args: Args<'_>) -> Result<(), ErrorReply> {
    const LINES: [&str; 11] = [
        "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "ENCODING <key>",
        "    Names the layout of a value in memory.",
        "FREQ <key>",
        "    Tells how often a key is used, as LFU eviction counts it.",
        "IDLETIME <key>",
        "    Tells for how many seconds a key has been unused.",
        "REFCOUNT <key>",
        "    Replies 1 for any key, because values are never shared.",
        "HELP",
        "    Lists the subcommands.",
    ];
    reply_help(&mut cx.reply, &LINES);
    Ok(())
}
