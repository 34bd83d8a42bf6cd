//! Reading what is new: `XREAD`, and `XREADGROUP` as a consumer of a group.

use super::{
    GroupChange, GroupName, id, limit, no_group, reply_entry, reply_id, reply_id_and_fields,
    reply_range,
};
use crate::commands::columns::in_group;
use crate::commands::cost;
use crate::commands::is_option;
use crate::number::{integer, parse_i64};
use crate::value::EncodingLimits;
use crate::value::stream::{ConsumerNumber, Entries, Entry, Group, Pending, Stream, StreamId};
use crate::{Command, Context};
use alloc::vec::Vec;
use bytes::BytesMut;
use kevy_proto::command::{Cost, Flags, Keys, Kind};
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "xread",
        arity: -4,
        flags: Flags::READONLY
            .with(Flags::BLOCKING)
            .with(Flags::MOVABLEKEYS),
        keys: Keys::AfterOption { option: "STREAMS" },
        since: "5.0.0",
        complexity: "O(log N + M) per stream, for M of N entries",
        cost: Cost::Part(cost::unknown),
        summary: "Reads what follows given IDs in streams, and can wait for it.",
        syntax: "[COUNT=#count] [BLOCK=#milliseconds] STREAMS=(@key+ id+)",
        run: xread,
        ..in_group("stream")
    },
    Command {
        name: "xreadgroup",
        arity: -7,
        flags: Flags::WRITE.with(Flags::BLOCKING).with(Flags::MOVABLEKEYS),
        keys: Keys::AfterOption { option: "STREAMS" },
        since: "5.0.0",
        complexity: "O(log N + M) per stream, for M of N entries",
        cost: Cost::InPlace,
        summary: "Delivers new or pending entries to a consumer, and can wait for them.",
        syntax: "GROUP=(group consumer) [COUNT=#count] [BLOCK=#milliseconds] [CLAIM=#min-idle-time] [NOACK] STREAMS=(@key+ id+)",
        run: xreadgroup,
        ..in_group("stream")
    }
    .of(Kind::GroupRead),
];

/// The parsed arguments of `XREAD` or `XREADGROUP`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Read<'a> {
    pub(super) args: Args<'a>,
    /// How long to wait, in milliseconds, 0 for ever; `None`: not at all.
    pub(super) block_ms: Option<i64>,
    /// The most entries per stream.
    limit: usize,
    pub(super) group: Option<GroupOption<'a>>,
    /// Position of the first key.
    pub(super) keys_at: usize,
    /// Number of streams: their ids follow their keys.
    pub(super) streams: usize,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct GroupOption<'a> {
    pub(super) name: &'a [u8],
    consumer: &'a [u8],
    /// `NOACK`: delivered entries are not added to the pending list.
    noack: bool,
    /// `CLAIM`: pending entries that are idle for this many milliseconds come before new ones.
    pub(super) min_idle_ms: Option<i64>,
}

impl<'a> Read<'a> {
    pub(super) fn parse(args: Args<'a>, in_group: bool) -> Result<Self, ErrorReply> {
        let (mut block_ms, mut count, mut group, mut noack) = (None, 0, None, false);
        let (mut streams_at, mut min_idle_ms) = (None, None);
        let mut at = 1;
        while streams_at.is_none() && at < args.len() {
            let more = args.len() - at - 1;
            if is_option(args, at, "block") && more > 0 {
                block_ms = Some(parse_timeout_ms(args.at(at + 1))?);
                at += 2;
            } else if is_option(args, at, "count") && more > 0 {
                count = integer(args.at(at + 1))?;
                at += 2;
            } else if is_option(args, at, "streams") && more > 0 {
                if !more.is_multiple_of(2) {
                    return Err(if in_group {
                        UNBALANCED_XREADGROUP
                    } else {
                        UNBALANCED_XREAD
                    });
                }
                streams_at = Some(at + 1);
            } else if is_option(args, at, "group") && more > 1 {
                only_in_group(in_group, GROUP_IN_XREAD)?;
                group = Some((args.at(at + 1), args.at(at + 2)));
                at += 3;
            } else if is_option(args, at, "claim") && more > 0 {
                only_in_group(in_group, CLAIM_IN_XREAD)?;
                min_idle_ms = Some(parse_min_idle_ms(args.at(at + 1))?);
                at += 2;
            } else if is_option(args, at, "noack") {
                only_in_group(in_group, NOACK_IN_XREAD)?;
                noack = true;
                at += 1;
            } else {
                return Err(ErrorReply::Syntax);
            }
        }
        let keys_at = streams_at.ok_or(ErrorReply::Syntax)?;
        if in_group && group.is_none() {
            return Err(ErrorReply::text("ERR Missing GROUP option for XREADGROUP"));
        }
        Ok(Self {
            args,
            block_ms,
            limit: limit(count),
            group: group.map(|(name, consumer)| GroupOption {
                name,
                consumer,
                noack,
                min_idle_ms,
            }),
            keys_at,
            streams: (args.len() - keys_at) / 2,
        })
    }

    fn key(&self, index: usize) -> &'a [u8] {
        self.args.at(self.keys_at + index)
    }

    /// The id after which a stream is read. `>` is represented by the highest id.
    pub(super) fn after(&self, cx: &mut Context<'_>, index: usize) -> Result<StreamId, ErrorReply> {
        let key = self.key(index);
        let stream = cx.keyspace.collection::<Stream>(key, cx.now, cx.effects)?;
        if let Some(group) = self.group
            && stream.is_none_or(|stream| stream.group(group.name).is_none())
        {
            const AFTER: &str = " in XREADGROUP with GROUP option";
            return Err(no_group(key, group.name, AFTER));
        }
        let last_id = stream.map_or(StreamId::MIN, |stream| stream.entries().last_id());
        match (
            self.args.at(self.keys_at + self.streams + index),
            self.group,
        ) {
            (b"$", None) => Ok(last_id),
            (b"+", None) => {
                let newest = stream.and_then(|stream| stream.entries().last()?.id.previous());
                Ok(newest.unwrap_or(last_id))
            }
            (b"+", Some(_)) => Err(NEWEST_IN_XREADGROUP),
            (b">", Some(_)) => Ok(StreamId::MAX),
            (b"$", Some(_)) => Err(LAST_ID_IN_XREADGROUP),
            (b">", None) => Err(NEW_IN_XREAD),
            (text, _) => id::parse(text),
        }
    }
}

const GROUP_IN_XREAD: ErrorReply = ErrorReply::text(
    "ERR The GROUP option is only supported by XREADGROUP. You called XREAD instead.",
);
const NOACK_IN_XREAD: ErrorReply = ErrorReply::text(
    "ERR The NOACK option is only supported by XREADGROUP. You called XREAD instead.",
);
const CLAIM_IN_XREAD: ErrorReply = ErrorReply::text(
    "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.",
);
const UNBALANCED_XREAD: ErrorReply = ErrorReply::text(
    "ERR Unbalanced 'xread' list of streams: for each stream key an ID, '+', or '$' must be specified.",
);
const UNBALANCED_XREADGROUP: ErrorReply = ErrorReply::text(
    "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an ID or '>' must be specified.",
);
const NEWEST_IN_XREADGROUP: ErrorReply = ErrorReply::text(
    "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
     specifying a proper ID, or use the > ID to get new messages. The + ID would just return an empty result set.",
);
const NEW_IN_XREAD: ErrorReply = ErrorReply::text(
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option.",
);
const LAST_ID_IN_XREADGROUP: ErrorReply = ErrorReply::text(
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by \
     specifying a proper ID, or use the > ID to get new messages. The $ ID would just return an empty result set.",
);

fn only_in_group(in_group: bool, otherwise: ErrorReply) -> Result<(), ErrorReply> {
    if in_group { Ok(()) } else { Err(otherwise) }
}

fn parse_timeout_ms(text: &[u8]) -> Result<i64, ErrorReply> {
    let timeout = parse_i64(text).ok_or(ErrorReply::text(
        "ERR timeout is not an integer or out of range",
    ))?;
    if timeout < 0 {
        return Err(ErrorReply::text("ERR timeout is negative"));
    }
    Ok(timeout)
}

fn parse_min_idle_ms(text: &[u8]) -> Result<i64, ErrorReply> {
    match parse_i64(text) {
        None => Err(ErrorReply::text(
            "ERR min-idle-time is not an integer or out of range",
        )),
        Some(..0) => Err(ErrorReply::text(
            "ERR min-idle-time must be a positive integer",
        )),
        Some(min_idle_ms) => Ok(min_idle_ms),
    }
}

fn xread(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let read = Read::parse(args, false)?;
    let after: Vec<StreamId> = (0..read.streams)
        .map(|index| read.after(cx, index))
        .collect::<Result<_, _>>()?;
    let mut parts = Parts::new(&cx.reply);
    for (index, after) in after.into_iter().enumerate() {
        let key = read.key(index);
        let stream = cx.keyspace.collection::<Stream>(key, cx.now, cx.effects)?;
        let entries = stream.map(Stream::entries);
        let newest = entries.and_then(|entries| Some((entries, entries.last()?.id)));
        if let (Some((entries, newest)), Some(start)) = (newest, after.next())
            && newest >= start
        {
            let mut reply = parts.next(key);
            reply_range(&mut reply, entries, (start, StreamId::MAX), read.limit);
        }
    }
    parts.write(&mut cx.reply);
    if parts.count == 0 {
        read.wait(cx);
    }
    Ok(())
}

fn xreadgroup(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let read = Read::parse(args, true)?;
    let after: Vec<StreamId> = (0..read.streams)
        .map(|index| read.after(cx, index))
        .collect::<Result<_, _>>()?;
    let Some(option) = read.group else {
        return Ok(());
    };
    let mut parts = Parts::new(&cx.reply);
    for (index, after) in after.into_iter().enumerate() {
        let key = read.key(index);
        let now_ms = cx.now.unix.0;
        let deliver = |stream: &mut Stream, _: &EncodingLimits| {
            stream.edit_group(option.name, |entries, group| {
                let (consumer, consumer_created) = group.see(option.consumer, now_ms);
                let mut turn = Turn {
                    option,
                    consumer,
                    limit: read.limit,
                    now_ms,
                    change: GroupChange {
                        consumer_created,
                        ..GroupChange::default()
                    },
                };
                match after.next() {
                    None => turn.deliver_new(entries, group, || parts.next(key)),
                    Some(start) => turn.deliver_again(entries, group, start, parts.next(key)),
                }
                turn.change.at(entries, group)
            })
        };
        let change = cx.keyspace.edit(key, cx.now, cx.effects, deliver)?;
        if let Some(change) = change.flatten() {
            let name = option.name;
            change.emit(GroupName { key, name }, option.consumer, cx);
        }
    }
    parts.write(&mut cx.reply);
    if parts.count == 0 {
        read.wait(cx);
    }
    Ok(())
}

/// The state of `XREADGROUP` while it reads one of its streams.
struct Turn<'a> {
    option: GroupOption<'a>,
    consumer: ConsumerNumber,
    limit: usize,
    now_ms: i64,
    change: GroupChange,
}

impl Turn<'_> {
    /// Handles the id `>`: delivers idle pending entries if `CLAIM` was given, then new entries.
    /// Writes no reply if there are none.
    fn deliver_new<'p>(
        &mut self,
        entries: &Entries,
        group: &mut Group,
        part: impl FnOnce() -> Encoder<'p>,
    ) {
        let idle = self
            .option
            .min_idle_ms
            .map_or_else(Vec::new, |min_idle_ms| {
                group.delivered_by(entries, self.now_ms.saturating_sub(min_idle_ms), self.limit)
            });
        let start = group.last_id.next();
        let count = start.map_or(0, |start| {
            entries.count(start, StreamId::MAX, self.limit - idle.len())
        });
        if idle.len() + count == 0 {
            return;
        }
        group.note_active(self.consumer, self.now_ms);
        self.change.advanced = count > 0;
        let mut reply = part();
        reply.array(idle.len() + count);
        for (entry, before) in idle
            .iter()
            .filter_map(|(id, before)| Some((entries.get(*id)?, before)))
        {
            let idle_ms = self.now_ms.saturating_sub(before.time_ms());
            self.reply_delivery(&mut reply, &entry, idle_ms, before.deliveries);
            self.assign(group, entry.id, before.deliveries);
        }
        for entry in entries
            .range(start.unwrap_or(StreamId::MAX), StreamId::MAX)
            .take(count)
        {
            self.reply_delivery(&mut reply, &entry, 0, 0);
            group.advance(entries, entry.id);
            if !self.option.noack {
                self.assign(group, entry.id, 0);
            }
        }
    }

    /// Replies with one entry. With `CLAIM`, also includes its idle time and previous delivery
    /// count.
    fn reply_delivery(
        &self,
        reply: &mut Encoder<'_>,
        entry: &Entry<'_>,
        idle_ms: i64,
        deliveries: i64,
    ) {
        if self.option.min_idle_ms.is_none() {
            return reply_entry(reply, entry);
        }
        reply.array(4);
        reply_id_and_fields(reply, entry);
        reply.integer(idle_ms);
        reply.integer(deliveries);
    }

    /// Makes an entry pending for the consumer. `before` counts its earlier deliveries.
    fn assign(&mut self, group: &mut Group, id: StreamId, before: i64) {
        let pending = Pending {
            consumer: self.consumer,
            delivered_ms: self.now_ms,
            deliveries: before.saturating_add(1),
        };
        group.assign(id, pending);
        self.change.claimed.push((id, pending));
    }

    /// Redelivers the consumer's pending entries from `start` on. A deleted entry is returned as
    /// its id with null fields.
    fn deliver_again(
        &mut self,
        entries: &Entries,
        group: &mut Group,
        start: StreamId,
        mut reply: Encoder<'_>,
    ) {
        let pending: Vec<(StreamId, Pending)> = group
            .pending_of(self.consumer, start, StreamId::MAX)
            .take(self.limit)
            .map(|(id, pending)| (id, *pending))
            .collect();
        reply.array(pending.len());
        for (id, pending) in pending {
            let Some(entry) = entries.get(id) else {
                reply.array(2);
                reply_id(&mut reply, id);
                reply.null_array();
                continue;
            };
            reply_entry(&mut reply, &entry);
            self.assign(group, id, pending.deliveries);
        }
    }
}

/// Buffers the per-stream parts of a reply, because the array header needs their number, which is
/// known only at the end.
struct Parts {
    bytes: BytesMut,
    version: RespVersion,
    limit: usize,
    count: usize,
}

impl Parts {
    fn new(reply: &Encoder<'_>) -> Self {
        Self {
            bytes: BytesMut::new(),
            version: reply.version(),
            limit: reply.limit(),
            count: 0,
        }
    }

    /// Starts the reply element for the stream at `key`, and returns an encoder for its entries.
    fn next(&mut self, key: &[u8]) -> Encoder<'_> {
        self.count += 1;
        let mut reply = Encoder::new(&mut self.bytes, self.version).with_limit(self.limit);
        if self.version == RespVersion::V2 {
            reply.array(2);
        }
        reply.bulk(key);
        reply
    }

    fn write(&self, reply: &mut Encoder<'_>) {
        if self.count == 0 {
            return reply.null_array();
        }
        match self.version {
            RespVersion::V2 => reply.array(self.count),
            RespVersion::V3 => reply.map(self.count),
        }
        reply.raw(&self.bytes);
    }
}
