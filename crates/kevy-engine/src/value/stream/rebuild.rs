//! Emits the commands that rebuild a stream.
//!
//! Pending entries that were deleted from the stream need care, because `XCLAIM` requires the entry
//! to exist. So placeholders are added first, claimed, and removed by `XTRIM`, which leaves no
//! trace. Then the last id is reset, and the real entries are added.

use super::group::Consumer;
use super::{Entries, Entry, Group, Pending, Stream, StreamId};
use crate::Effects;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::mem::replace;

/// Emits the requests that make `stream` under `key`, one per entry, group, consumer and pending entry.
pub(super) fn emit(stream: &Stream, key: &[u8], effects: &mut Effects) {
    let gone = emit_before_entries(stream, key, effects);
    let entries = stream.entries.range(StreamId::MIN, StreamId::MAX);
    emit_entries(entries, key, effects);
    emit_after_entries(stream, key, &gone, effects);
}

/// Emits the groups, and the pending entries that were deleted from the stream. Returns the ids of
/// the placeholder entries used.
pub(super) fn emit_before_entries(
    stream: &Stream,
    key: &[u8],
    effects: &mut Effects,
) -> BTreeSet<StreamId> {
    let mut gone = pending_but_gone(stream);
    // An empty stream without groups is created by adding a dummy entry and trimming it, since no other command would create its key.
    let nothing_else = stream.entries.is_empty() && stream.groups.is_empty();
    if nothing_else {
        gone.insert(StreamId { ms: 0, seq: 1 });
    }
    for id in &gone {
        emit_placeholder(key, *id, effects);
    }
    for (name, group) in stream.groups() {
        emit_group(key, name, group, effects);
        emit_pending(key, name, group, effects, |id| gone.contains(&id));
    }
    if !gone.is_empty() {
        emit_removal_of_placeholders(key, effects);
    }
    gone
}

pub(super) fn emit_placeholder(key: &[u8], id: StreamId, effects: &mut Effects) {
    effects.emit(&[b"XADD", key, id.text().as_bytes(), b"", b""]);
}

pub(super) fn emit_removal_of_placeholders(key: &[u8], effects: &mut Effects) {
    effects.emit(&[b"XTRIM", key, b"MAXLEN", b"=", b"0"]);
    effects.emit(&[b"XSETID", key, StreamId::MIN.text().as_bytes()]);
}

/// Emits the stream's counters, and the pending entries except those in `gone`, whose stream entries were deleted.
fn emit_after_entries(
    stream: &Stream,
    key: &[u8],
    gone: &BTreeSet<StreamId>,
    effects: &mut Effects,
) {
    for (name, group) in stream.groups() {
        emit_pending(key, name, group, effects, |id| !gone.contains(&id));
    }
    emit_ids(stream, key, effects);
}

fn pending_but_gone(stream: &Stream) -> BTreeSet<StreamId> {
    let pending = stream
        .groups
        .iter()
        .flat_map(|(_, group)| group.pending_range(StreamId::MIN, StreamId::MAX));
    pending
        .map(|(id, _)| id)
        .filter(|id| stream.entries.get(*id).is_none())
        .collect()
}

pub(super) fn emit_entries<'a>(
    entries: impl Iterator<Item = Entry<'a>>,
    key: &[u8],
    effects: &mut Effects,
) {
    let mut texts = Vec::new();
    let mut ends = Vec::new();
    for entry in entries {
        texts.clear();
        ends.clear();
        for element in entry.elements() {
            element.with_text(|text| texts.extend_from_slice(text));
            ends.push(texts.len());
        }
        let id = entry.id.text();
        let words = (ends.iter()).scan(0, |start, &end| Some(&texts[replace(start, end)..end]));
        effects.emit_with_tail(&[b"XADD", key, id.as_bytes()], words);
    }
}

pub(super) fn emit_group(key: &[u8], name: &[u8], group: &Group, effects: &mut Effects) {
    let mut digits = itoa::Buffer::new();
    effects.emit(&[
        b"XGROUP",
        b"CREATE",
        key,
        name,
        group.last_id.text().as_bytes(),
        b"MKSTREAM",
        b"ENTRIESREAD",
        digits.format(group.entries_read.unwrap_or(-1)).as_bytes(),
    ]);
    for consumer in group.consumers() {
        effects.emit(&[b"XGROUP", b"CREATECONSUMER", key, name, consumer.name()]);
    }
}

fn emit_pending(
    key: &[u8],
    name: &[u8],
    group: &Group,
    effects: &mut Effects,
    wanted: impl Fn(StreamId) -> bool,
) {
    let pending = group.pending_range(StreamId::MIN, StreamId::MAX);
    for (id, pending) in pending.filter(|(id, _)| wanted(*id)) {
        let consumer = group.consumer(pending.consumer).map(Consumer::name);
        emit_claim(key, name, consumer, (id, pending), effects);
    }
}

/// Emits the `XNACK` that makes an entry released. Only a replay accepts its option `RANK`.
pub(crate) fn emit_release(
    key: &[u8],
    name: &[u8],
    id: StreamId,
    (rank, deliveries): (i64, i64),
    effects: &mut Effects,
) {
    let (id, [mut count, mut digits]) = (id.text(), [itoa::Buffer::new(); 2]);
    let head: [&[u8]; 7] = [b"XNACK", key, name, b"FAIL", b"IDS", b"1", id.as_bytes()];
    let (count, rank) = (
        count.format(deliveries).as_bytes(),
        digits.format(rank).as_bytes(),
    );
    effects.emit_with_tail(&head, [b"RETRYCOUNT", count, b"FORCE", b"RANK", rank]);
}

/// Emits the command that recreates one pending entry with its delivery time and count.
pub(super) fn emit_claim(
    key: &[u8],
    name: &[u8],
    consumer: Option<&[u8]>,
    (id, pending): (StreamId, &Pending),
    effects: &mut Effects,
) {
    if let Some(rank) = pending.rank() {
        return emit_release(key, name, id, (rank, pending.deliveries), effects);
    }
    let (mut time, mut count) = (itoa::Buffer::new(), itoa::Buffer::new());
    effects.emit(&[
        b"XCLAIM",
        key,
        name,
        consumer.unwrap_or_default(),
        b"0",
        id.text().as_bytes(),
        b"TIME",
        time.format(pending.delivered_ms).as_bytes(),
        b"RETRYCOUNT",
        count.format(pending.deliveries).as_bytes(),
        b"FORCE",
        b"JUSTID",
    ]);
}

/// Emits the stream's ids and counters, and its producers.
pub(super) fn emit_ids(stream: &Stream, key: &[u8], effects: &mut Effects) {
    let entries = &stream.entries;
    let mut digits = itoa::Buffer::new();
    let (last, deleted) = (entries.last_id(), entries.max_deleted_id());
    // A stream's last id can be below its highest deleted id, but `XSETID` rejects that combination in one command. So
    // set the last id to the higher of the two, and lower it with a second `XSETID` without `MAXDELETEDID`.
    let highest = last.max(deleted);
    effects.emit(&[
        b"XSETID",
        key,
        highest.text().as_bytes(),
        b"ENTRIESADDED",
        digits.format(entries.added()).as_bytes(),
        b"MAXDELETEDID",
        deleted.text().as_bytes(),
    ]);
    if last != highest {
        effects.emit(&[b"XSETID", key, last.text().as_bytes()]);
    }
    // Redis 8 lowers a group's count to the entries added so far, and the groups were created before the entries.
    for (name, group) in stream.groups() {
        if group.entries_read > Some(0) {
            Progress::of(entries, group).emit(key, name, effects);
        }
    }
    if let Some(producers) = stream.producers() {
        producers.emit_rebuild(key, effects);
    }
}

/// How far a group has read, in the form that the log and replicas need.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// The group's last delivered id.
    pub(crate) last_id: StreamId,
    entries_read: Option<i64>,
    stream_last_id: StreamId,
    entries_added: i64,
}

impl Progress {
    pub(crate) fn of(entries: &Entries, group: &Group) -> Self {
        Self {
            last_id: group.last_id,
            entries_read: group.entries_read,
            stream_last_id: entries.last_id(),
            entries_added: entries.added(),
        }
    }

    /// Emits the `XGROUP SETID` that sets the last id and the entries-read counter of the group `name`.
    pub(crate) fn emit(self, key: &[u8], name: &[u8], effects: &mut Effects) {
        // The counter passes the number of entries added if a client has given it too high a start. Redis 8 would lower it, so the
        // stream's own counter is raised for the duration of the command.
        let excessive = self.entries_read.filter(|read| *read > self.entries_added);
        if let Some(read) = excessive {
            self.emit_entries_added(key, read, effects);
        }
        let mut digits = itoa::Buffer::new();
        effects.emit(&[
            b"XGROUP",
            b"SETID",
            key,
            name,
            self.last_id.text().as_bytes(),
            b"ENTRIESREAD",
            digits.format(self.entries_read.unwrap_or(-1)).as_bytes(),
        ]);
        if excessive.is_some() {
            self.emit_entries_added(key, self.entries_added, effects);
        }
    }

    fn emit_entries_added(self, key: &[u8], added: i64, effects: &mut Effects) {
        effects.labelled(key, "", |effects| {
            effects.emit_unnoticed(&[
                b"XSETID",
                key,
                self.stream_last_id.text().as_bytes(),
                b"ENTRIESADDED",
                itoa::Buffer::new().format(added).as_bytes(),
            ]);
        });
    }
}
