//! Completes the events of a reader that wants values. They are shared with a scratch keyspace at one moment, and encoded afterwards.

use super::Batch;
use super::batch::{PART_BYTES, REPLY_BYTES};
use crate::COMMANDS;
use bytes::BytesMut;
use kevy_engine::keyspace::{Entry, Scratch};
use kevy_engine::{Context, Effects, Keyspace};
use kevy_proto::changes::Cursor;
use kevy_proto::resp::{Encoder, RequestBuffer, RespVersion};
use kevy_proto::time::Now;

/// An event that still lacks its value.
#[derive(Debug)]
pub(super) struct Slot {
    /// Where the event begins among the encoded ones.
    pub(super) start: usize,
    /// The cursor of a reply that ends before this event.
    pub(super) before: Cursor,
    pub(super) begins_entry: bool,
    pub(super) key: Option<(u32, Vec<u8>)>,
}

/// The values for the first events of a batch.
#[derive(Debug)]
pub struct SharedValues {
    scratch: Scratch,
    now: Now,
    /// How many events they suffice for.
    count: usize,
}

impl SharedValues {
    /// Has `add` put the keys of `batch`, each with its database, into `scratch`, as far as a reply has room for their values. Returns
    /// `None` if `add` fails.
    pub fn share(
        batch: &Batch,
        (mut scratch, now): (Scratch, Now),
        mut add: impl FnMut(&mut Scratch, u32, &[u8]) -> bool,
    ) -> Option<Self> {
        let (mut count, mut entry_start) = (0, 0);
        for slot in &batch.slots {
            let bytes = scratch.shared_bytes() + slot.start;
            if slot.begins_entry {
                entry_start = bytes;
            }
            if (slot.begins_entry && bytes >= REPLY_BYTES) || bytes - entry_start >= PART_BYTES {
                break;
            }
            if let Some((database, key)) = &slot.key {
                add(&mut scratch, *database, key).then_some(())?;
            }
            count += 1;
        }
        Some(Self {
            scratch,
            now,
            count,
        })
    }

    /// Adds the values to the events of `batch`, which `cursor` follows, and drops the events without one. Returns the cursor that follows
    /// the others.
    pub fn complete(mut self, batch: &mut Batch, mut cursor: Cursor) -> Cursor {
        let mut slots = std::mem::take(&mut batch.slots);
        if let Some(first_dropped) = slots.get(self.count) {
            batch.encoded.truncate(first_dropped.start);
            (batch.count, batch.is_partial) = (self.count, !first_dropped.begins_entry);
            cursor = first_dropped.before;
            slots.truncate(self.count);
        }
        batch.mark_if_partial();
        let (events, version) = (batch.encoded.split(), batch.selection().version);
        let ends = slots.iter().skip(1).map(|next| next.start);
        for (slot, end) in slots.iter().zip(ends.chain([events.len()])) {
            batch.encoded.extend_from_slice(&events[slot.start..end]);
            let keyspace = self.scratch.keyspace();
            let key = slot.key.as_ref().map(|(database, key)| {
                keyspace.select(*database);
                &key[..]
            });
            push_value(keyspace, key, (self.now, version), &mut batch.encoded);
        }
        cursor
    }
}

/// Appends the fields `type`, `expires` and `value`.
fn push_value(
    keyspace: &mut Keyspace,
    key: Option<&[u8]>,
    (now, version): (Now, RespVersion),
    out: &mut BytesMut,
) {
    let (entry, mut out) = (
        key.and_then(|key| keyspace.held(key)),
        Encoder::new(out, version),
    );
    let kind = key.map(|_| entry.map_or("none", |entry| entry.type_name()));
    out.bulk(b"type");
    out.bulk_or_null(kind.map(str::as_bytes));
    out.bulk(b"expires");
    match entry.and_then(Entry::deadline) {
        Some(deadline) => out.integer(deadline.0),
        None => out.null(),
    }
    out.bulk(b"value");
    let (name, options): (_, &[_]) = match kind {
        None | Some("none") => return out.null(),
        Some("string") => ("GET", &[]),
        Some("hash") => ("HGETALL", &[]),
        Some("list") => ("LRANGE", &["0", "-1"]),
        Some("set") => ("SMEMBERS", &[]),
        Some("zset") => ("ZRANGE", &["0", "-1", "WITHSCORES"]),
        Some("stream") => ("XRANGE", &["-", "+"]),
        Some("ReJSON-RL") => ("JSON.GET", &[]),
        Some(_) => ("DUMP", &[]),
    };
    let options = options.iter().map(|option: &&str| option.as_bytes());
    let request =
        RequestBuffer::from_slices([name.as_bytes()].into_iter().chain(key).chain(options));
    let command = COMMANDS
        .find(request.args())
        .expect("the engine reads its own types");
    // A command that fails has written its error, which then stands for the value.
    _ = Context::new(keyspace, out, &mut Effects::off(), now).run(command, request.args());
}
