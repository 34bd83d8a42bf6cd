//! Overwriting a stream's last id and counters: `XSETID`.

use super::id;
use crate::commands::columns::in_group;
use crate::commands::is_option;
use crate::number::integer;
use crate::value::EncodingLimits;
use crate::value::stream::{Entries, Stream, StreamId};
use crate::{Command, Context, EventClasses};
use alloc::vec::Vec;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[Command {
    name: "xsetid",
    arity: -3,
    flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
    since: "5.0.0",
    complexity: "O(1)",
    summary: "Overwrites the last ID and the counters of a stream.",
    syntax: "@key last-id [ENTRIESADDED=#entries-added] [MAXDELETEDID=max-deleted-id]",
    run: xsetid,
    ..in_group("stream")
}
.of(Kind::Update)];

fn xsetid(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    let last_id = id::parse(args.at(2))?;
    let (added, max_deleted_id) = setid_options(args, last_id)?;
    let is_replayed = cx.keyspace.is_replaying();
    // From a client, `MAXDELETEDID 0-0` leaves the id unchanged.
    let max_deleted_id = max_deleted_id.filter(|id| *id != StreamId::MIN || is_replayed);
    let set = |stream: &mut Stream, _: &EncodingLimits| {
        if last_id < stream.entries().max_deleted_id() && !is_replayed {
            return Err(ErrorReply::text(
                "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
            ));
        }
        let ids =
            |entries: &Entries| (entries.last_id(), entries.added(), entries.max_deleted_id());
        let before = ids(stream.entries());
        stream.set_id(last_id, added, max_deleted_id)?;
        let after = ids(stream.entries());
        Ok((before != after).then_some(after))
    };
    let changed = cx.keyspace.edit(key, cx.now, cx.effects, set)?;
    if changed.ok_or(ErrorReply::NoSuchKey)??.is_some() {
        let (last, deleted) = (last_id.text(), max_deleted_id.map(StreamId::text));
        let mut digits = itoa::Buffer::new();
        let mut request = Vec::from([&b"XSETID"[..], key, last.as_bytes()]);
        if let Some(added) = added {
            request.extend([&b"ENTRIESADDED"[..], digits.format(added).as_bytes()]);
        }
        if let Some(deleted) = &deleted {
            request.extend([&b"MAXDELETEDID"[..], deleted.as_bytes()]);
        }
        cx.effects.emit(&request);
    }
    cx.keyspace.note_event(EventClasses::STREAM, "xsetid", key);
    cx.reply.ok();
    Ok(())
}

/// Reads `[ENTRIESADDED n] [MAXDELETEDID id]`.
fn setid_options(
    args: Args<'_>,
    last_id: StreamId,
) -> Result<(Option<i64>, Option<StreamId>), ErrorReply> {
    let (mut added, mut max_deleted_id) = (None, None);
    let mut at = 3;
    while at < args.len() {
        if at + 1 == args.len() {
            return Err(ErrorReply::Syntax);
        }
        let value = args.at(at + 1);
        if is_option(args, at, "entriesadded") {
            let count = integer(value)?;
            if count < 0 {
                return Err(ErrorReply::text("ERR entries_added must be positive"));
            }
            added = Some(count);
        } else if is_option(args, at, "maxdeletedid") {
            max_deleted_id = Some(id::parse(value)?);
            if Some(last_id) < max_deleted_id {
                return Err(ErrorReply::text(
                    "ERR The ID specified in XSETID is smaller than the provided max_deleted_entry_id",
                ));
            }
        } else {
            return Err(ErrorReply::Syntax);
        }
        at += 2;
    }
    Ok((added, max_deleted_id))
}
