//! One element moved from a list to another: `LMOVE RPOPLPUSH`.

use super::pop::{emit_pop, pop_event};
use super::push::push_event;
use super::{end_at, end_name};
use crate::commands::columns::in_group;
use crate::value::{End, List};
use crate::{Command, Context, Effects, EventClasses, Keyspace};
use alloc::vec::Vec;
use kevy_proto::command::{Flags, Kind, TWO_KEYS};
use kevy_proto::resp::{Args, ErrorReply};
use kevy_proto::time::Now;

/// The commands of this family.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "lmove",
        arity: 5,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: TWO_KEYS,
        since: "6.2.0",
        complexity: "O(1)",
        summary: "Moves an element from an end of a list to an end of another and returns it.",
        syntax: "@source @destination (LEFT | RIGHT) (LEFT | RIGHT)",
        run: lmove,
        ..in_group("list")
    }
    .of(Kind::Transfer),
    Command {
        name: "rpoplpush",
        arity: 3,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: TWO_KEYS,
        since: "1.2.0",
        complexity: "O(1)",
        summary: "Moves the last element of a list to the head of another and returns it.",
        syntax: "@source @destination",
        run: rpoplpush,
        ..in_group("list")
    }
    .of(Kind::Transfer),
];

fn lmove(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let ends = (end_at(args, 3)?, end_at(args, 4)?);
    reply_moved(cx, args, ends)
}

fn rpoplpush(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    reply_moved(cx, args, (End::Right, End::Left))
}

fn reply_moved(cx: &mut Context<'_>, args: Args<'_>, ends: (End, End)) -> Result<(), ErrorReply> {
    let keys = (args.at(1), args.at(2));
    let moved = move_element(cx.keyspace, cx.now, cx.effects, keys, ends)?;
    cx.reply.bulk_or_null(moved.as_deref());
    Ok(())
}

/// Moves one element from `source` to `destination`, which may be the same list, and emits the
/// effects. Returns the element, or `None` if `source` does not exist.
///
/// # Errors
/// [`ErrorReply::WrongType`] if one of the keys holds something else; then nothing was changed.
pub(super) fn move_element(
    keyspace: &mut Keyspace,
    now: Now,
    effects: &mut Effects,
    (source, destination): (&[u8], &[u8]),
    (from, to): (End, End),
) -> Result<Option<Vec<u8>>, ErrorReply> {
    let list = keyspace.collection_to_edit::<List>(source, now, effects)?;
    let Some(element) = list.and_then(|list| list.peek(from)).map(<[u8]>::to_vec) else {
        return Ok(None);
    };
    if source == destination {
        rotate(keyspace, now, effects, source, (from, to))?;
        keyspace.note_event(EventClasses::LIST, push_event(to), destination);
        keyspace.note_event(EventClasses::LIST, pop_event(from), source);
        return Ok(Some(element));
    }
    keyspace.edit_or_create(destination, now, effects, |list: &mut List, limits| {
        list.push(to, core::iter::once(element.as_slice()), limits);
    })?;
    keyspace.note_event(EventClasses::LIST, push_event(to), destination);
    keyspace.edit(source, now, effects, |list: &mut List, limits| {
        list.pop(from, 1, limits);
    })?;
    keyspace.note_event(EventClasses::LIST, pop_event(from), source);
    emit_pop(effects, source, from, 1);
    let name: &[u8] = match to {
        End::Left => b"LPUSH",
        End::Right => b"RPUSH",
    };
    effects.emit(&[name, destination, &element]);
    Ok(Some(element))
}

/// Rotates the list at `key`. As in Redis, it counts as a change for `WATCH` even if the element stays in place.
fn rotate(
    keyspace: &mut Keyspace,
    now: Now,
    effects: &mut Effects,
    key: &[u8],
    (from, to): (End, End),
) -> Result<(), ErrorReply> {
    keyspace.edit(key, now, effects, |list: &mut List, limits| {
        if list.len() > 1 && from != to {
            list.rotate(from, limits);
        }
    })?;
    effects.emit(&[b"LMOVE", key, key, end_name(from), end_name(to)]);
    Ok(())
}
