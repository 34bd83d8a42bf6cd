//! The RDB encoding of streams.
//!
//! ```text
//! stream   = [number of nodes]([first id, as a string][listpack])..[entries][last id] counters groups producers
//! counters = [first id][highest id deleted][entries ever added]            since kind 2
//! groups   = [number]([name][last id][entries read, since kind 2] pending consumers released)..
//! pending  = [number]([id: 16][delivered at: 8][deliveries])..
//! consumers = [number]([name][seen at: 8][active at: 8, since kind 3][number]([id: 16])..)..
//! released = [number]([id: 16])..                                          since kind 5: pending for nobody
//! producers = [seconds][most ids][number]([name][number]([its id][id])..)..[added][duplicates]      since kind 4
//! ```
//!
//! An id is encoded as two RDB lengths, except that `[id: 16]` means 16 big-endian bytes.
//!
//! kevy writes kinds 2 and 3, which older servers can read. There, released entries belong to a consumer with the empty name, and the rest
//! is in an [`extension`] that Redis ignores:
//!
//! ```text
//! extension = ([1 if that consumer is made up, else 0] released).. for each group, then [0] or [1] producers
//! ```

use super::primitive::{Reader, put_bytes, put_length, put_string};
use super::{Decoded, Kind, listpack};
use crate::keyspace::{Entry, Value};
use crate::value::Collection;
use crate::value::Stream;
use crate::value::stream::producers::Counts;
use crate::value::stream::times::restore_active_times;
use crate::value::stream::{
    Block, Consumer, Entries, Group, Pending, Producers, Retention, StreamId,
};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The label of an [`extension`]. In an RDB file it names an auxiliary field before the key; in a `DUMP` payload it follows the value.
pub(super) const EXTENSION: &[u8] = b"kevy-stream";
/// The entries-read value that means unknown.
const UNKNOWN: u64 = u64::MAX;
/// Bytes of an id in big endian order.
const ID_BYTES: usize = 16;

/// Reads a stream; `None` if it is damaged.
pub(super) fn decode(kind: Kind, reader: &mut Reader<'_>) -> Option<Stream> {
    // Buffer the stream's listpack nodes. They are validated against the stream's last id and counters, which follow
    // them in the input.
    let mut nodes = Vec::new();
    for _ in 0..reader.length()? {
        nodes.push(node(reader)?);
    }
    let length = reader.length()?;
    let last_id = id(reader)?;
    let (mut max_deleted_id, mut added) = (StreamId::MIN, None);
    if kind != Kind::Stream1 {
        id(reader)?;
        max_deleted_id = id(reader)?;
        added = Some(number(reader)?);
    }
    let entries = Entries::from_blocks(nodes, last_id, max_deleted_id, added)?;
    if entries.len() != length {
        return None;
    }
    let mut stream = Stream::from_entries(entries);
    for _ in 0..reader.length()? {
        let name = reader.string()?;
        let group = group(kind, reader, stream.entries())?;
        if !stream.create_group(&name, group) {
            return None;
        }
    }
    if kind.stream_format() >= Some(4) {
        let producers = producers(reader)?;
        // Redis writes the defaults for every stream.
        let is_unused = producers.counts == Counts::default() && producers.iter().next().is_none();
        if !is_unused || producers.retention() != Retention::DEFAULT {
            stream.set_producers(producers);
        }
    }
    Some(stream)
}

fn producers(reader: &mut Reader<'_>) -> Option<Producers> {
    let mut within = |range: core::ops::RangeInclusive<usize>| {
        let number = usize::try_from(reader.length()?).ok()?;
        range.contains(&number).then_some(number)
    };
    let (seconds, ids) = (within(Retention::SECONDS)?, within(Retention::IDS)?);
    let mut producers = Producers::new(Retention { seconds, ids });
    for _ in 0..reader.length()? {
        let name = reader.string()?;
        for _ in 0..reader.length()? {
            let message = reader.string()?;
            if name.is_empty() || message.is_empty() {
                return None;
            }
            producers.record(&name, &message, id(reader)?);
        }
    }
    let (added, duplicates) = (number(reader)?, number(reader)?);
    producers.counts = Counts { added, duplicates };
    Some(producers)
}

fn put_producers(out: &mut Vec<u8>, producers: &Producers) {
    put_length(out, producers.retention().seconds as u64);
    put_length(out, producers.retention().ids as u64);
    put_length(out, producers.iter().count() as u64);
    for (name, messages) in producers.iter() {
        put_string(out, name);
        put_length(out, messages.clone().count() as u64);
        for (message, entry) in messages {
            put_string(out, message);
            put_id(out, entry);
        }
    }
    put_length(out, producers.counts.added.cast_unsigned());
    put_length(out, producers.counts.duplicates.cast_unsigned());
}

/// The [`extension`] of an entry that is a stream.
#[inline]
pub(super) fn extension_of(entry: &Entry) -> Option<Vec<u8>> {
    match entry {
        Entry::Object(object) => extension(object.collection::<Stream>()?),
        Entry::String(_) => None,
    }
}

/// Encodes the released entries and the producers of a stream, if it has any.
pub(super) fn extension(stream: &Stream) -> Option<Vec<u8>> {
    if stream.producers().is_none() && stream.groups().all(|(_, group)| group.released_len() == 0) {
        return None;
    }
    let mut out = Vec::new();
    for (_, group) in stream.groups() {
        put_length(&mut out, needs_stand_in(group).into());
        put_ids(
            &mut out,
            group.released_len(),
            group.released_ids().into_iter(),
        );
    }
    put_length(&mut out, stream.producers().is_some().into());
    if let Some(producers) = stream.producers() {
        put_producers(&mut out, producers);
    }
    Some(out)
}

/// Gives a stream the [`extension`] and the consumers' active times that it was written with, either of which may be empty. Returns `None`
/// if the extension is damaged.
#[inline]
pub(super) fn restore_extras(
    decoded: &mut Decoded<'_>,
    extension: &[u8],
    times: &[u8],
) -> Option<()> {
    if let Decoded::Collection(value) = decoded {
        if !extension.is_empty() {
            extend(value, extension)?;
        }
        if !times.is_empty() {
            restore_active_times(value, times);
        }
    }
    Some(())
}

fn extend(value: &mut Value, extension: &[u8]) -> Option<()> {
    let (stream, reader) = (Stream::view_mut(value)?, &mut Reader::new(extension));
    let names: Vec<_> = stream.groups().map(|(name, _)| name.to_vec()).collect();
    for name in names {
        stream.edit_group(&name, |_, group| {
            let has_stand_in = reader.length()? == 1;
            for _ in 0..reader.length()? {
                let id = StreamId::from_be_bytes(reader.array()?);
                group.assign_to_nobody(id, group.pending(id)?.deliveries);
            }
            (!has_stand_in || group.remove_consumer(b"")? == 0).then_some(())
        })??;
    }
    if reader.length()? == 1 {
        stream.set_producers(producers(reader)?);
    }
    Some(())
}

/// Whether a consumer must be made up for the group's released entries.
fn needs_stand_in(group: &Group) -> bool {
    group.released_len() > 0 && group.find(b"").is_none()
}

fn node(reader: &mut Reader<'_>) -> Option<(StreamId, Block)> {
    let base: [u8; ID_BYTES] = (*reader.string()?).try_into().ok()?;
    let base = StreamId::from_be_bytes(base);
    let bytes = reader.string()?;
    Some((base, Block::from_node(base, listpack::open(&bytes)?)?))
}

fn id(reader: &mut Reader<'_>) -> Option<StreamId> {
    Some(StreamId {
        ms: reader.length()?,
        seq: reader.length()?,
    })
}

fn number(reader: &mut Reader<'_>) -> Option<i64> {
    i64::try_from(reader.length()?).ok()
}

fn group(kind: Kind, reader: &mut Reader<'_>, entries: &Entries) -> Option<Group> {
    let last_id = id(reader)?;
    let entries_read = if kind == Kind::Stream1 {
        entries.read_up_to(last_id)
    } else {
        match reader.length()? {
            UNKNOWN => None,
            read => Some(i64::try_from(read).ok()?),
        }
    };
    let mut group = Group::new(last_id, entries_read);
    let mut pending = BTreeMap::new();
    for _ in 0..reader.length()? {
        let id = StreamId::from_be_bytes(reader.array()?);
        let delivery = (reader.milliseconds()?, number(reader)?);
        if pending.insert(id, delivery).is_some() {
            return None;
        }
    }
    for _ in 0..reader.length()? {
        consumer(kind, reader, &mut group, &mut pending)?;
    }
    if kind == Kind::Stream5 {
        for _ in 0..reader.length()? {
            let id = StreamId::from_be_bytes(reader.array()?);
            group.assign_to_nobody(id, pending.remove(&id)?.1);
        }
    }
    // Reading the consumers removed their entries from `pending`. An entry that is left has no owner, so the input is
    // corrupt.
    pending.is_empty().then_some(group)
}

fn consumer(
    kind: Kind,
    reader: &mut Reader<'_>,
    group: &mut Group,
    pending: &mut BTreeMap<StreamId, (i64, i64)>,
) -> Option<()> {
    let name = reader.string()?;
    let seen_ms = reader.milliseconds()?;
    // The active time is when the consumer last received an entry, or -1 for never.
    let active_ms = if kind.stream_format() >= Some(3) {
        Some(reader.milliseconds()?)
    } else {
        None
    };
    let (number, is_new) = group.see(&name, seen_ms);
    if !is_new {
        return None;
    }
    let pending_len = reader.length()?;
    // Older formats lack the active time. For a consumer with pending entries, use its seen time.
    let active_ms = active_ms.or((pending_len > 0).then_some(seen_ms));
    if let Some(at_ms) = active_ms.filter(|at_ms| *at_ms >= 0) {
        group.note_active(number, at_ms);
    }
    for _ in 0..pending_len {
        let id = StreamId::from_be_bytes(reader.array()?);
        let (delivered_ms, deliveries) = pending.remove(&id)?;
        let delivery = Pending {
            consumer: number,
            delivered_ms,
            deliveries,
        };
        group.assign(id, delivery);
    }
    Some(())
}

/// Appends a stream, in kind [`Kind::Stream2`] or [`Kind::Stream3`].
pub(super) fn encode(out: &mut Vec<u8>, stream: &Stream, kind: Kind) {
    put_length(out, stream.entries().blocks() as u64);
    for (base, block) in stream.entries().all_blocks() {
        put_node(out, base, block);
    }
    put_trailer(out, stream, kind);
}

pub(super) fn put_node(out: &mut Vec<u8>, base: StreamId, block: &Block) {
    let block = block.without_deleted(base);
    let (live, deleted, elements) = block.node();
    let mut packed = listpack::Builder::new();
    packed.push_integer(live.into());
    packed.push_integer(deleted.into());
    packed.push_packed(elements);
    put_bytes(out, &base.to_be_bytes());
    put_bytes(out, &packed.finish());
}

/// Appends the stream's length, ids, counters and groups, which follow its entries.
pub(super) fn put_trailer(out: &mut Vec<u8>, stream: &Stream, kind: Kind) {
    let entries = stream.entries();
    put_length(out, entries.len());
    put_id(out, entries.last_id());
    put_id(out, entries.first_id());
    put_id(out, entries.max_deleted_id());
    put_length(out, entries.added().cast_unsigned());
    put_length(out, stream.groups().len() as u64);
    for (name, group) in stream.groups() {
        put_string(out, name);
        put_group(out, group, kind);
    }
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_length(out, id.ms);
    put_length(out, id.seq);
}

fn put_group(out: &mut Vec<u8>, group: &Group, kind: Kind) {
    put_id(out, group.last_id);
    put_length(out, group.entries_read.map_or(UNKNOWN, i64::cast_unsigned));
    put_length(out, group.pending_len() as u64);
    for (id, pending) in group.pending_range(StreamId::MIN, StreamId::MAX) {
        out.extend_from_slice(&id.to_be_bytes());
        out.extend_from_slice(&pending.time_ms().to_le_bytes());
        put_length(out, pending.deliveries.cast_unsigned());
    }
    let stand_in = needs_stand_in(group).then_some(None);
    put_length(out, (group.consumers_len() + stand_in.iter().len()) as u64);
    for consumer in stand_in.into_iter().chain(group.consumers().map(Some)) {
        let name = consumer.map_or(&[][..], Consumer::name);
        put_string(out, name);
        out.extend_from_slice(&consumer.map_or(0, |it| it.seen_ms).to_le_bytes());
        if kind == Kind::Stream3 {
            let active_ms = consumer.and_then(|it| it.active_ms);
            out.extend_from_slice(&active_ms.unwrap_or(-1).to_le_bytes());
        }
        let released = if name.is_empty() {
            group.released_ids()
        } else {
            Vec::new()
        };
        let count = consumer.map_or(0, Consumer::pending_len) + released.len();
        let own = consumer.into_iter().flat_map(Consumer::pending_ids);
        put_ids(out, count, own.chain(released));
    }
}

fn put_ids(out: &mut Vec<u8>, count: usize, ids: impl Iterator<Item = StreamId>) {
    put_length(out, count as u64);
    ids.for_each(|id| out.extend_from_slice(&id.to_be_bytes()));
}
