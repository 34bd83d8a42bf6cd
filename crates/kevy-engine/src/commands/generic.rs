//! Whole keys, whatever they hold: `DEL UNLINK EXISTS TOUCH TYPE RENAME RENAMENX COPY MOVE`.

use super::columns::in_group;
use super::is_option;
use crate::keyspace::{Derivation, Detached, Reads, RenameByName};
use crate::number::database_below;
use crate::{Command, Context, EventClasses};
use kevy_proto::command::{ALL_KEYS, Cost, Flags, Join, Kind, Placement, TWO_KEYS, Tip};
use kevy_proto::log::MAX_DATABASES;
use kevy_proto::resp::{Args, ErrorReply};

const SAME_OBJECT: ErrorReply = ErrorReply::text("ERR source and destination objects are the same");

/// The commands of this family.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "del",
        arity: -2,
        flags: Flags::WRITE,
        keys: ALL_KEYS,
        placement: Placement::Split(Join::Sum),
        since: "1.0.0",
        complexity: "O(N) for N keys, plus the elements that they hold",
        cost: Cost::Request,
        summary: "Removes keys.",
        syntax: "@key+",
        tips: &[Tip::MultiShard, Tip::Sum],
        run: del,
        ..in_group("generic")
    }
    .of(Kind::Delete),
    Command {
        name: "unlink",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: ALL_KEYS,
        placement: Placement::Split(Join::Sum),
        since: "4.0.0",
        complexity: "O(N) for N keys; large values are freed in the background",
        summary: "Deletes one or more keys; here the same as DEL.",
        syntax: "@key+",
        tips: &[Tip::MultiShard, Tip::Sum],
        run: del,
        ..in_group("generic")
    }
    .of(Kind::Delete),
    Command {
        name: "exists",
        arity: -2,
        flags: Flags::READONLY.with(Flags::FAST),
        keys: ALL_KEYS,
        placement: Placement::Split(Join::Sum),
        since: "1.0.0",
        complexity: "O(N) for N keys",
        summary: "Counts how many of the given keys exist, each as often as it is given.",
        syntax: "@key+",
        tips: &[Tip::MultiShard, Tip::Sum],
        run: exists,
        ..in_group("generic")
    }
    .of(Kind::Inspect),
    Command {
        name: "touch",
        arity: -2,
        flags: Flags::READONLY.with(Flags::FAST),
        keys: ALL_KEYS,
        placement: Placement::Split(Join::Sum),
        since: "3.2.1",
        complexity: "O(N) for N keys",
        summary: "Notes an access of the given keys and counts those that exist.",
        syntax: "@key+",
        tips: &[Tip::MultiShard, Tip::Sum],
        run: touch,
        ..in_group("generic")
    }
    .of(Kind::Inspect),
    Command {
        name: "type",
        arity: 2,
        flags: Flags::READONLY.with(Flags::FAST),
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Returns the type of the value that a key holds.",
        syntax: "@key",
        run: type_of,
        ..in_group("generic")
    }
    .of(Kind::Inspect),
    Command {
        name: "rename",
        arity: 3,
        flags: Flags::WRITE,
        keys: TWO_KEYS,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Renames a key, in the place of what the new name held.",
        syntax: "@key @newkey",
        run: rename,
        ..in_group("generic")
    }
    .of(Kind::Rename),
    Command {
        name: "renamenx",
        arity: 3,
        flags: Flags::WRITE.with(Flags::FAST),
        keys: TWO_KEYS,
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Gives a key another name unless that is taken.",
        syntax: "@key @newkey",
        run: renamenx,
        ..in_group("generic")
    }
    .of(Kind::RenameIfAbsent),
    Command {
        name: "copy",
        arity: -3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: TWO_KEYS,
        since: "6.2.0",
        complexity: "O(N) for N bytes of value",
        cost: Cost::Values,
        summary: "Duplicates a value under another key.",
        syntax: "@source @destination [DB=#destination-db] [REPLACE]",
        run: copy,
        ..in_group("generic")
    }
    .of(Kind::Copy),
    Command {
        name: "move",
        arity: 3,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "1.0.0",
        complexity: "O(1)",
        summary: "Puts a key into a different database.",
        syntax: "@key #db",
        run: move_to_database,
        ..in_group("generic")
    }
    .of(Kind::Move),
];

fn del(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let mut removed = 0;
    for key in args.skip(1).iter() {
        if cx.keyspace.remove(key, cx.now, cx.effects) {
            cx.effects.emit(&[b"DEL", key]);
            cx.keyspace.note_event(EventClasses::GENERIC, "del", key);
            removed += 1;
        }
    }
    cx.reply.length(removed);
    Ok(())
}

fn exists(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let keys = args.skip(1).iter();
    let found = keys.filter(|key| cx.keyspace.peek(key, cx.now, cx.effects).is_some());
    let count = found.count();
    cx.reply.length(count);
    Ok(())
}

fn touch(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let keys = args.skip(1).iter();
    let found = keys.filter(|key| cx.keyspace.lookup(key, cx.now, cx.effects).is_some());
    let count = found.count();
    cx.reply.length(count);
    Ok(())
}

fn type_of(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let entry = cx.keyspace.peek(args.at(1), cx.now, cx.effects);
    cx.reply.simple(entry.map_or("none", |e| e.type_name()));
    Ok(())
}

fn rename(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (from, to) = (args.at(1), args.at(2));
    require_key(cx, from)?;
    if from != to {
        move_key(cx, from, to);
    }
    cx.reply.ok();
    Ok(())
}

fn renamenx(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (from, to) = (args.at(1), args.at(2));
    require_key(cx, from)?;
    let free = !cx
        .keyspace
        .lookup_for_write(to, cx.now, cx.effects)
        .exists();
    if free {
        move_key(cx, from, to);
    }
    cx.reply.integer(i64::from(free));
    Ok(())
}

fn require_key(cx: &mut Context<'_>, key: &[u8]) -> Result<(), ErrorReply> {
    if cx
        .keyspace
        .lookup_for_write(key, cx.now, cx.effects)
        .exists()
    {
        Ok(())
    } else {
        Err(ErrorReply::NoSuchKey)
    }
}

/// Gives the entry at `from`, which exists, the name `to`.
fn move_key(cx: &mut Context<'_>, from: &[u8], to: &[u8]) {
    let is_by_name = cx.effects.wanted() && cx.keyspace.renames_by_name(from, to);
    let staged = cx.keyspace.take_staged(from, (cx.keyspace.database(), to));
    if !is_by_name {
        cx.effects.labelled(from, "rename_from", |effects| {
            effects.emit(&[b"DEL", from]);
        });
    }
    // Remove an expired destination first, so that its expiry is logged and counted.
    let before = cx.keyspace.replaced_type(to, cx.now, cx.effects);
    cx.keyspace.remove(to, cx.now, cx.effects);
    cx.keyspace.rename(from, to);
    if is_by_name {
        // Log a separate `DEL` for the destination, because code that processes logged commands takes only argument 1 as the changed key.
        cx.effects.labelled(to, "", |effects| {
            effects.emit_unnoticed(&[b"DEL", to]);
        });
        cx.effects.emit(&[b"RENAME", from, to]);
    } else if cx.effects.wanted()
        && let Some(moved) = cx.keyspace.held(to)
    {
        cx.effects
            .labelled(to, "rename_to", |effects| match staged {
                Some(staged) => staged.emit_rename(moved, effects),
                None => moved.emit_effects(effects),
            });
    }
    cx.keyspace.note_event(EventClasses::NEW, "new", to);
    cx.keyspace
        .note_event(EventClasses::GENERIC, "rename_from", from);
    cx.keyspace
        .note_event(EventClasses::GENERIC, "rename_to", to);
    cx.keyspace.note_replaced(to, before);
}

/// Stores the result of `COPY` in the selected database, replacing any existing value. If `request` (the source database and the `COPY`
/// command) is given, that command is logged. Otherwise the whole value is.
fn place(cx: &mut Context<'_>, entry: Detached, request: Option<(u32, Derivation<'_>)>) {
    let (key, database) = (entry.key(), cx.keyspace.database());
    // Remove an expired destination first, so that its expiry is logged and counted.
    cx.keyspace.remove(key, cx.now, cx.effects);
    cx.effects.in_database(database, |effects| {
        effects.labelled(key, "copy_to", |effects| match request {
            None => entry.emit_effects(effects),
            Some((source, request)) if source == database => request.emit(key, effects),
            Some((source, request)) => {
                // The `COPY` is logged in the source database, so emit a `DEL` that marks the key
                // as changed in the destination database.
                effects.emit(&[b"DEL", key]);
                effects.in_database(source, |effects| {
                    effects.unnoticed(|effects| request.emit(key, effects));
                });
            }
        });
    });
    cx.keyspace.note_event(EventClasses::NEW, "new", key);
    cx.keyspace.put(entry);
}

fn move_to_database(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, from) = (args.at(1), cx.keyspace.database());
    let to = database_below(args.at(2), cx.keyspace.database_count())?;
    if from == to {
        return Err(SAME_OBJECT);
    }
    let is_movable = exists_in(cx, from, key) && !exists_in(cx, to, key);
    let entry = is_movable.then(|| cx.keyspace.take(key)).flatten();
    if let Some(entry) = entry.map(|entry| entry.with_database(to)) {
        let staged = cx.keyspace.take_staged(key, (to, key));
        if staged.is_some() || cx.keyspace.rename_by_name() == RenameByName::Never {
            cx.effects
                .labelled(key, "move_from", |effects| effects.emit(&[b"DEL", key]));
            let first = cx.effects.len();
            match staged {
                Some(staged) => staged.emit_rename(entry.entry(), cx.effects),
                None => entry.emit_effects(cx.effects),
            }
            cx.effects
                .in_database(to, |effects| effects.label(first, key, "move_to"));
        } else {
            // Log a separate `DEL` in the destination database, because a logged command marks only one key as changed: its argument 1.
            cx.effects
                .in_database(to, |effects| effects.emit(&[b"DEL", key]));
            cx.effects.emit(&[b"MOVE", key, args.at(2)]);
        }
        cx.keyspace.put_as_changed(entry);
        for (database, class, event) in [
            (to, EventClasses::NEW, "new"),
            (from, EventClasses::GENERIC, "move_from"),
            (to, EventClasses::GENERIC, "move_to"),
        ] {
            cx.keyspace
                .in_database(database, |keyspace| keyspace.note_event(class, event, key));
        }
    }
    cx.reply.integer(i64::from(is_movable));
    Ok(())
}

fn exists_in(cx: &mut Context<'_>, database: u32, key: &[u8]) -> bool {
    cx.keyspace.in_database(database, |keyspace| {
        keyspace.lookup_for_write(key, cx.now, cx.effects).exists()
    })
}

fn copy(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (from, to, source) = (args.at(1), args.at(2), cx.keyspace.database());
    let (replace, database) = copy_options(args, cx.keyspace.database_count())?;
    let database = database.unwrap_or(source);
    if (source, from) == (database, to) {
        return Err(SAME_OBJECT);
    }
    let is_copied = cx.keyspace.lookup(from, cx.now, cx.effects).is_some()
        && (!exists_in(cx, database, to) || replace);
    if let Some(copied) = is_copied.then(|| cx.keyspace.copy_as(from, to)).flatten() {
        let request = Derivation {
            request: args,
            inputs: args.skip(1).first(1),
            reads: Reads::Result,
        };
        let is_derived = cx.keyspace.derives(copied.entry().memory_bytes(), request);
        cx.keyspace.select(database);
        let before = cx.keyspace.replaced_type(to, cx.now, cx.effects);
        place(
            cx,
            copied.with_database(database),
            is_derived.then_some((source, request)),
        );
        // For eviction, the copy counts as a new key.
        let mut copy = cx.keyspace.lookup_for_write(to, cx.now, cx.effects);
        copy.set_access(0, None);
        copy.note_event(EventClasses::GENERIC, "copy_to");
        cx.keyspace.note_replaced(to, before);
        cx.keyspace.select(source);
    }
    cx.reply.integer(i64::from(is_copied));
    Ok(())
}

/// The destination database in the `DB` option of a `COPY`, if any.
pub fn copy_database(args: Args<'_>) -> Option<u32> {
    copy_options(args, MAX_DATABASES).ok()?.1
}

/// Parses `[DB index] [REPLACE]`. Returns whether to replace, and the index, which must be below
/// `count`.
fn copy_options(args: Args<'_>, count: u32) -> Result<(bool, Option<u32>), ErrorReply> {
    let (mut replace, mut database) = (false, None);
    let mut at = 3;
    while at < args.len() {
        if is_option(args, at, "replace") {
            replace = true;
            at += 1;
        } else if is_option(args, at, "db") && at + 1 < args.len() {
            database = Some(database_below(args.at(at + 1), count)?);
            at += 2;
        } else {
            return Err(ErrorReply::Syntax);
        }
    }
    Ok((replace, database))
}
