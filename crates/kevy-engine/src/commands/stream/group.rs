//! Consumer groups: `XGROUP`, and `XACK`.

use super::delete::emit_with_ids;
use super::{GroupName, bad_subcommand, id, no_group_in_key, note_consumer_created};
use crate::commands::columns::{KEY_OF_SUBCOMMAND, in_group};
use crate::commands::is_option;
use crate::commands::reply_help;
use crate::number::integer;
use crate::value::EncodingLimits;
use crate::value::stream::{Group, Progress, Stream, StreamId};
use crate::{Command, Context, EventClasses};
use alloc::vec::Vec;
use kevy_proto::command::{Cost, Flags, Keys, Kind};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "xgroup",
        arity: -2,
        flags: Flags::NONE,
        keys: Keys::None,
        since: "5.0.0",
        complexity: "See the subcommands",
        summary: "Manages the consumer groups of a stream.",
        run: help,
        subcommands: SUBCOMMANDS,
        ..in_group("stream")
    },
    Command {
        name: "xack",
        arity: -4,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "5.0.0",
        complexity: "O(M log N) for M of N pending entries",
        summary: "Confirms delivered entries, so that they are no longer pending.",
        syntax: "@key group id+",
        run: xack,
        ..in_group("stream")
    }
    .of(Kind::Update),
];

const SUBCOMMANDS: &[Command] = &[
    Command {
        arity: -5,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        syntax: "@key group (id | '$') [MKSTREAM] [ENTRIESREAD=#entries-read]",
        ..row(
            "create",
            "Starts a group at an ID. MKSTREAM also makes a missing stream.",
            create,
        )
    },
    Command {
        flags: Flags::WRITE.with(Flags::DENYOOM),
        since: "6.2.0",
        syntax: "@key group consumer",
        ..row(
            "createconsumer",
            "Registers a name with a group.",
            create_consumer,
        )
    },
    row(
        "delconsumer",
        "Drops a consumer and its pending entries.",
        delete_consumer,
    )
    .syntax("@key group consumer"),
    Command {
        arity: 4,
        complexity: "O(N) for N pending entries",
        syntax: "@key group",
        cost: Cost::InPlace,
        ..row("destroy", "Drops a group with all of its state.", destroy)
    },
    Command {
        arity: 2,
        flags: Flags::LOADING.with(Flags::STALE),
        keys: Keys::None,
        ..row("help", "Lists the subcommands.", help)
    },
    Command {
        arity: -5,
        syntax: "@key group (id | '$') [ENTRIESREAD=#entries-read]",
        ..row(
            "setid",
            "Chooses the ID after which a group goes on reading.",
            set_id,
        )
    },
];

const fn row(name: &'static str, summary: &'static str, run: crate::Run) -> Command {
    Command {
        name,
        arity: 5,
        flags: Flags::WRITE,
        keys: KEY_OF_SUBCOMMAND,
        since: "5.0.0",
        complexity: "O(1)",
        summary,
        run,
        ..in_group("stream")
    }
}

const NO_KEY: ErrorReply = ErrorReply::text(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use the MKSTREAM option \
     to create an empty stream automatically.",
);

/// The options that follow the id in `XGROUP CREATE` and `XGROUP SETID`.
#[derive(Debug, Default)]
struct Options {
    mkstream: bool,
    entries_read: Option<i64>,
}

impl Options {
    fn parse(args: Args<'_>, creates: bool) -> Result<Self, ErrorReply> {
        let mut options = Self::default();
        let mut at = 5;
        while at < args.len() {
            if creates && is_option(args, at, "mkstream") {
                options.mkstream = true;
                at += 1;
            } else if is_option(args, at, "entriesread") && at + 1 < args.len() {
                options.entries_read = match integer(args.at(at + 1))? {
                    -1 => None,
                    ..0 => {
                        return Err(ErrorReply::text(
                            "ERR value for ENTRIESREAD must be positive or -1",
                        ));
                    }
                    count => Some(count),
                };
                at += 2;
            } else {
                return Err(bad_subcommand(args.at(1), "XGROUP"));
            }
        }
        Ok(options)
    }

    /// Caps a client's `ENTRIESREAD` at the number of entries ever added. A replayed value is kept.
    fn limit_entries_read(&mut self, stream: Option<&Stream>, is_replayed: bool) {
        let added = stream.map_or(0, |stream| stream.entries().added());
        if !is_replayed {
            self.entries_read = self.entries_read.map(|read| read.min(added));
        }
    }
}

/// The most arguments of `XGROUP CREATE key group id MKSTREAM ENTRIESREAD n`.
const LONGEST_CREATE: usize = 8;
/// The most arguments of `XGROUP SETID key group id ENTRIESREAD n`.
const LONGEST_SETID: usize = 7;

/// Refuses a request longer than one with each option given once. As in Redis, this is checked after the key and the group.
fn limit_repetition(args: Args<'_>, longest: usize) -> Result<(), ErrorReply> {
    if args.len() > longest {
        return Err(bad_subcommand(args.at(1), "XGROUP"));
    }
    Ok(())
}

fn create(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let mut options = Options::parse(args, true)?;
    let is_replayed = cx.keyspace.is_replaying();
    let (key, name) = (args.at(2), args.at(3));
    let is_there = cx.keyspace.is_alive(key, cx.now, cx.effects);
    let stream = if is_there {
        cx.keyspace.collection::<Stream>(key, cx.now, cx.effects)?
    } else {
        None
    };
    if stream.is_none() && !options.mkstream {
        return Err(NO_KEY);
    }
    limit_repetition(args, LONGEST_CREATE)?;
    options.limit_entries_read(stream, is_replayed);
    let last_id = match args.at(4) {
        b"$" => last_id(stream),
        text => id::parse(text)?,
    };
    if stream.is_some_and(|stream| stream.group(name).is_some()) {
        return Err(ErrorReply::text(
            "BUSYGROUP Consumer Group name already exists",
        ));
    }
    let create = |stream: &mut Stream, _: &EncodingLimits| {
        stream.create_group(name, Group::new(last_id, options.entries_read))
    };
    cx.keyspace
        .edit_or_create(key, cx.now, cx.effects, create)?;
    let mut digits = itoa::Buffer::new();
    cx.effects.emit(&[
        b"XGROUP",
        b"CREATE",
        key,
        name,
        last_id.text().as_bytes(),
        b"MKSTREAM",
        b"ENTRIESREAD",
        digits.format(options.entries_read.unwrap_or(-1)).as_bytes(),
    ]);
    cx.keyspace
        .note_event(EventClasses::STREAM, "xgroup-create", key);
    cx.reply.ok();
    Ok(())
}

fn last_id(stream: Option<&Stream>) -> StreamId {
    stream.map_or(StreamId::MIN, |stream| stream.entries().last_id())
}

fn set_id(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let mut options = Options::parse(args, false)?;
    let is_replayed = cx.keyspace.is_replaying();
    let group = GroupName {
        key: args.at(2),
        name: args.at(3),
    };
    let changed = edit_group(cx, group, |stream, _| {
        limit_repetition(args, LONGEST_SETID)?;
        options.limit_entries_read(Some(stream), is_replayed);
        let last_id = match args.at(4) {
            b"$" => last_id(Some(stream)),
            text => id::parse_bound(text, 0)?,
        };
        let changed = stream.edit_group(group.name, |entries, group| {
            let before = (group.last_id, group.entries_read);
            group.last_id = last_id;
            group.entries_read = options.entries_read;
            (before != (last_id, options.entries_read)).then(|| Progress::of(entries, group))
        });
        Ok(changed.flatten())
    })??;
    if let Some(progress) = changed {
        progress.emit(group.key, group.name, cx.effects);
    }
    cx.keyspace
        .note_event(EventClasses::STREAM, "xgroup-setid", group.key);
    cx.reply.ok();
    Ok(())
}

fn destroy(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, name) = (args.at(2), args.at(3));
    let destroy = |stream: &mut Stream, _: &EncodingLimits| stream.destroy_group(name);
    let destroyed = cx.keyspace.edit(key, cx.now, cx.effects, destroy)?;
    let destroyed = destroyed.ok_or(NO_KEY)?;
    if destroyed {
        cx.effects.emit(&[b"XGROUP", b"DESTROY", key, name]);
        cx.keyspace
            .note_event(EventClasses::STREAM, "xgroup-destroy", key);
    }
    cx.reply.integer(i64::from(destroyed));
    Ok(())
}

fn create_consumer(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, name, consumer) = (args.at(2), args.at(3), args.at(4));
    let now_ms = cx.now.unix.0;
    let created = edit_group(cx, GroupName { key, name }, |stream, _| {
        stream.edit_group(name, |_, group| {
            group.find(consumer).is_none() && group.see(consumer, now_ms).1
        })
    })?;
    let created = created == Some(true);
    if created {
        cx.effects
            .emit(&[b"XGROUP", b"CREATECONSUMER", key, name, consumer]);
        note_consumer_created(cx.keyspace, key);
    }
    cx.reply.integer(i64::from(created));
    Ok(())
}

fn delete_consumer(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, name, consumer) = (args.at(2), args.at(3), args.at(4));
    let pending = edit_group(cx, GroupName { key, name }, |stream, _| {
        stream.edit_group(name, |_, group| group.remove_consumer(consumer))
    })?;
    let pending = pending.flatten();
    if pending.is_some() {
        cx.effects
            .emit(&[b"XGROUP", b"DELCONSUMER", key, name, consumer]);
        cx.keyspace
            .note_event(EventClasses::STREAM, "xgroup-delconsumer", key);
    }
    cx.reply.length(pending.unwrap_or(0));
    Ok(())
}

/// Runs `change` on the stream at `key`. Fails if the stream or the consumer group `name` does not exist.
fn edit_group<R>(
    cx: &mut Context<'_>,
    GroupName { key, name }: GroupName<'_>,
    change: impl FnOnce(&mut Stream, &EncodingLimits) -> R,
) -> Result<R, ErrorReply> {
    let change = |stream: &mut Stream, limits: &EncodingLimits| {
        let known = stream.group(name).is_some();
        known.then(|| change(stream, limits))
    };
    let changed = cx.keyspace.edit(key, cx.now, cx.effects, change)?;
    changed
        .ok_or(NO_KEY)?
        .ok_or_else(|| no_group_in_key(key, name))
}

fn help(cx: &mut Context<'_>, _args: Args<'_>) -> Result<(), ErrorReply> {
    const LINES: [&str; 13] = [
        "XGROUP <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
        "CREATE <key> <groupname> <id|$> [option]",
        "    Starts a group at an ID. MKSTREAM also makes a missing stream.",
        "CREATECONSUMER <key> <groupname> <consumer>",
        "    Registers a name with a group.",
        "DELCONSUMER <key> <groupname> <consumer>",
        "    Drops a consumer and its pending entries.",
        "DESTROY <key> <groupname>",
        "    Drops a group with all of its state.",
        "SETID <key> <groupname> <id|$> [ENTRIESREAD entries_read]",
        "    Chooses the ID after which a group goes on reading.",
        "HELP",
        "    Lists the subcommands.",
    ];
    reply_help(&mut cx.reply, &LINES);
    Ok(())
}

fn xack(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, name) = (args.at(1), args.at(2));
    let acknowledge = |stream: &mut Stream, _: &EncodingLimits| {
        let acknowledged = stream.edit_group(name, |_, group| {
            let ids: Result<Vec<StreamId>, _> = args.skip(3).iter().map(id::parse).collect();
            let mut ids = ids?;
            ids.retain(|id| group.release(*id));
            Ok(ids)
        });
        acknowledged.unwrap_or(Ok(Vec::new()))
    };
    let acknowledged = cx.keyspace.edit(key, cx.now, cx.effects, acknowledge)?;
    if acknowledged.is_none() {
        cx.keyspace.note_miss(key);
    }
    let acknowledged = acknowledged.transpose()?.unwrap_or_default();
    emit_with_ids(cx.effects, &[b"XACK", key, name], &acknowledged);
    cx.reply.length(acknowledged.len());
    Ok(())
}
