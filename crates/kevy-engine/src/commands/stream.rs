//! Stream commands: adding and removing entries ([`write`], [`delete`]), reading ([`range`],
//! [`read`]), consumer groups ([`group`]), pending entries ([`pending`], [`claim`], [`nack`]),
//! idempotent producers ([`idempotence`]) and introspection ([`info`]).

pub(super) mod claim;
pub(super) mod delete;
pub(super) mod group;
mod id;
pub(super) mod idempotence;
pub(super) mod info;
pub(super) mod nack;
pub(super) mod pending;
pub(super) mod range;
pub(super) mod read;
pub(super) mod set_id;
mod wait;
pub(super) mod write;

pub(crate) use wait::{awaited_group, group_has_news, stream_blocks};
pub use wait::{claims_idle_entries, has_idle_entries};

use crate::value::stream::{Element, Entries, Entry, Group, Pending, Progress, StreamId};
use crate::{Context, Effects, EventClasses, Keyspace};
use alloc::format;
use alloc::vec::Vec;
use kevy_proto::resp::{Encoder, ErrorReply};

/// Replies an id.
fn reply_id(reply: &mut Encoder<'_>, id: StreamId) {
    reply.bulk(id.text().as_bytes());
}

/// Replies an entry: id and fields.
fn reply_entry(reply: &mut Encoder<'_>, entry: &Entry<'_>) {
    reply.array(2);
    reply_id_and_fields(reply, entry);
}

fn reply_id_and_fields(reply: &mut Encoder<'_>, entry: &Entry<'_>) {
    reply_id(reply, entry.id);
    reply.array(2 * entry.len());
    for element in entry.elements() {
        match element {
            Element::Integer(number) => reply.bulk_integer(number),
            Element::Bytes(bytes) => reply.bulk(bytes),
        }
    }
}

/// Replies the entries from `start` to `end`, both included, the oldest first, at most `limit`.
fn reply_range(
    reply: &mut Encoder<'_>,
    entries: &Entries,
    (start, end): (StreamId, StreamId),
    limit: usize,
) {
    let count = entries.count(start, end, limit);
    reply.array(count);
    for entry in entries.range(start, end).take(count) {
        reply_entry(reply, &entry);
    }
}

/// Identifies a consumer group by its stream's key and its name.
#[derive(Clone, Copy, Debug)]
struct GroupName<'a> {
    key: &'a [u8],
    name: &'a [u8],
}

/// The changes that a command made to a consumer group, collected so that they can be logged and replicated.
#[derive(Debug, Default)]
struct GroupChange {
    /// Whether the command created the consumer.
    consumer_created: bool,
    /// The entries that were delivered to or claimed by the consumer.
    claimed: Vec<(StreamId, Pending)>,
    /// The ids that were removed from the pending list.
    released: Vec<StreamId>,
    /// Whether the group's last delivered id increased.
    advanced: bool,
    progress: Progress,
}

impl GroupChange {
    /// Records the group's current last id and entries-read counter.
    fn at(mut self, entries: &Entries, group: &Group) -> Self {
        self.progress = Progress::of(entries, group);
        self
    }

    fn emit(&self, group: GroupName<'_>, consumer: &[u8], cx: &mut Context<'_>) {
        let GroupName { key, name } = group;
        if self.consumer_created {
            note_consumer_created(cx.keyspace, key);
        }
        let effects = &mut *cx.effects;
        if self.consumer_created {
            effects.emit(&[b"XGROUP", b"CREATECONSUMER", key, name, consumer]);
        }
        for id in &self.released {
            effects.emit(&[b"XACK", key, name, id.text().as_bytes()]);
        }
        for (id, pending) in &self.claimed {
            self.emit_claim(group, consumer, (*id, pending), effects);
        }
        if self.advanced {
            self.progress.emit(key, name, effects);
        }
    }

    fn emit_claim(
        &self,
        group: GroupName<'_>,
        consumer: &[u8],
        (id, pending): (StreamId, &Pending),
        effects: &mut Effects,
    ) {
        let (mut time, mut count) = (itoa::Buffer::new(), itoa::Buffer::new());
        effects.emit(&[
            b"XCLAIM",
            group.key,
            group.name,
            consumer,
            b"0",
            id.text().as_bytes(),
            b"TIME",
            time.format(pending.delivered_ms).as_bytes(),
            b"RETRYCOUNT",
            count.format(pending.deliveries).as_bytes(),
            b"FORCE",
            b"JUSTID",
            b"LASTID",
            self.progress.last_id.text().as_bytes(),
        ]);
    }
}

/// The error for a missing stream or group. `after` is a suffix that depends on the command.
fn no_group(key: &[u8], group: &[u8], after: &str) -> ErrorReply {
    const MIDDLE: &[u8] = b"' or consumer group '";
    let names = [shown(key), MIDDLE, shown(group)].concat();
    ErrorReply::quoting("NOGROUP No such key '", &names, &["'", after].concat())
}

/// The error for a group that is missing from an existing stream.
fn no_group_in_key(key: &[u8], group: &[u8]) -> ErrorReply {
    let names = [shown(group), b"' for key name '", shown(key)].concat();
    ErrorReply::quoting("NOGROUP No such consumer group '", &names, "'")
}

/// The error for options that do not suit the subcommand `given` of `container`.
fn bad_subcommand(given: &[u8], container: &str) -> ErrorReply {
    const LONGEST_QUOTED_BYTES: usize = 128;
    let given = &given[..given.len().min(LONGEST_QUOTED_BYTES)];
    ErrorReply::quoting(
        "ERR unknown subcommand or wrong number of arguments for '",
        given,
        &format!("'. Try {container} HELP."),
    )
}

/// An argument as Redis shows it in errors: to its first zero byte.
fn shown(argument: &[u8]) -> &[u8] {
    let end = memchr::memchr(0, argument).unwrap_or(argument.len());
    &argument[..end]
}

/// The count of a `COUNT` option that means "all" if it is not positive.
fn limit(count: i64) -> usize {
    if count <= 0 {
        usize::MAX
    } else {
        count as usize
    }
}

/// Queues the `xgroup-createconsumer` event for the stream at `key`.
fn note_consumer_created(keyspace: &mut Keyspace, key: &[u8]) {
    keyspace.note_event(EventClasses::STREAM, "xgroup-createconsumer", key);
}
