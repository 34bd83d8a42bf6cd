//! Idempotent producers: `XCFGSET XIDMPRECORD`, and the options `IDMP` and `IDMPAUTO` of `XADD`.

use super::id;
use crate::commands::columns::in_group;
use crate::commands::is_option;
use crate::number::integer;
use crate::value::EncodingLimits;
use crate::value::stream::producers::{Counts, emit_counts, emit_record, emit_retention};
use crate::value::stream::{Producers, Retention, Stream, StreamId};
use crate::{Command, Context};
use alloc::borrow::Cow;
use alloc::format;
use alloc::vec::Vec;
use core::ops::RangeInclusive;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};
use xxhash_rust::xxh3::Xxh3;

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "xcfgset",
        arity: -2,
        flags: Flags::WRITE.with(Flags::FAST),
        since: "8.6.0",
        complexity: "O(1), plus the message IDs forgotten",
        summary: "Sets for how long a stream remembers the message IDs of idempotent producers, and how many.",
        syntax: "@key [IDMP-DURATION=#idmp-duration] [IDMP-MAXSIZE=#idmp-maxsize]",
        run: xcfgset,
        ..in_group("stream")
    }
    .of(Kind::Update),
    Command {
        name: "xidmprecord",
        arity: 5,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        since: "8.6.2",
        complexity: "O(log N) for N message IDs",
        summary: "Records which message of an idempotent producer an entry came from. It serves logs and replicas.",
        syntax: "@key pid iid stream-id",
        run: xidmprecord,
        ..in_group("stream")
    }
    .of(Kind::Update),
];

/// The option `IDMP producer message` or `IDMPAUTO producer`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Origin<'a> {
    producer: &'a [u8],
    message: Option<&'a [u8]>,
}

impl<'a> Origin<'a> {
    /// Reads the option into `origin` and steps over it, if it stands at `at`.
    pub(super) fn parse(
        args: Args<'a>,
        at: &mut usize,
        origin: &mut Option<Self>,
    ) -> Result<bool, ErrorReply> {
        let (name, message) = match args.len() - *at {
            3.. if is_option(args, *at, "idmp") => ("IDMP", Some(args.at(*at + 2))),
            2.. if is_option(args, *at, "idmpauto") => ("IDMPAUTO", None),
            _ => return Ok(false),
        };
        let (producer, refusal) = (args.at(*at + 1), |why| {
            ErrorReply::Other(
                format!("ERR syntax error, {name} requires a non-empty {why} ID").into(),
            )
        });
        if origin.replace(Self { producer, message }).is_some() {
            return Err(ErrorReply::text(
                "ERR syntax error, IDMP/IDMPAUTO specified multiple times",
            ));
        } else if producer.is_empty() {
            return Err(refusal("producer"));
        } else if message.is_some_and(<[u8]>::is_empty) {
            return Err(refusal("idempotent"));
        }
        *at += 2 + usize::from(message.is_some());
        Ok(true)
    }

    fn message(self, pairs: Args<'_>) -> Cow<'a, [u8]> {
        (self.message).map_or_else(|| hash_of(pairs).into(), Cow::Borrowed)
    }

    /// Runs an `XADD` with this option. `add` adds the entry, unless the message is a duplicate.
    pub(super) fn add(
        self,
        cx: &mut Context<'_>,
        (key, pairs): (&[u8], Args<'_>),
        has_id: bool,
        add: impl FnOnce(&mut Context<'_>) -> Result<Option<StreamId>, ErrorReply>,
    ) -> Result<Option<StreamId>, ErrorReply> {
        let (message, is_replayed) = (self.message(pairs), cx.keyspace.is_replaying());
        let now_ms = cx.now.unix.0.max(0) as u64;
        // A Redis has decided already. It propagates a new entry with its id, and a duplicate with `*`.
        let count_duplicate = |stream: &mut Stream, limits: &EncodingLimits| {
            let entry = stream.producers()?.find(self.producer, &message, now_ms);
            (if is_replayed {
                !has_id
            } else {
                entry.is_some()
            })
            .then(|| {
                let counts = &mut stream.producers_or(limits.stream_retention).counts;
                counts.duplicates = counts.duplicates.saturating_add(1);
                (entry, *counts)
            })
        };
        if let Some((entry, counts)) = cx
            .keyspace
            .edit(key, cx.now, cx.effects, count_duplicate)?
            .flatten()
        {
            emit_counts(key, counts, cx.effects);
            return Ok(entry);
        } else if is_replayed && !has_id {
            return Ok(None);
        }
        let entry = add(cx)?;
        if let Some(entry) = entry {
            record(cx, key, (self.producer, &message), entry)?;
        }
        Ok(entry)
    }
}

/// The message id of `IDMPAUTO`: a hash of the entry's fields and values, in which their order does not matter.
///
/// Redis stores these ids in its files, so a retry after a migration is recognized only if both servers derive the same bytes.
fn hash_of(pairs: Args<'_>) -> Vec<u8> {
    let (mut sums, mut parity) = ([0_u64; 2], [0_u64; 2]);
    for at in (0..pairs.len()).step_by(2) {
        let (mut hasher, field) = (Xxh3::new(), pairs.at(at));
        hasher.update(field);
        hasher.update(&(field.len() as u64).to_le_bytes());
        hasher.update(pairs.at(at + 1));
        let hash = hasher.digest128();
        for (index, half) in [hash as u64, (hash >> 64) as u64].into_iter().enumerate() {
            sums[index] = sums[index].wrapping_add(half);
            parity[index] ^= half;
        }
    }
    let half = |index: usize| (sums[index] ^ parity[1 - index].rotate_left(1)).to_le_bytes();
    [half(0), half(1)].concat()
}

/// Makes the stream at `key` remember the entry of a message.
fn record(
    cx: &mut Context<'_>,
    key: &[u8],
    (producer, message): (&[u8], &[u8]),
    entry: StreamId,
) -> Result<(), ErrorReply> {
    let now_ms = cx.now.unix.0.max(0) as u64;
    let change = |stream: &mut Stream, limits: &EncodingLimits| {
        let is_first = stream.producers().is_none();
        stream.free_expired_messages(now_ms);
        let producers = stream.producers_or(limits.stream_retention);
        producers.record(producer, message, entry);
        is_first.then_some(producers.retention())
    };
    // Replicas may have other defaults, so the retention is logged with the first message.
    if let Some(retention) = cx
        .keyspace
        .edit(key, cx.now, cx.effects, change)?
        .ok_or(ErrorReply::NoSuchKey)?
    {
        emit_retention(key, retention, cx.effects);
    }
    emit_record(key, (producer, message), entry, cx.effects);
    Ok(())
}

fn xidmprecord(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, producer, message) = (args.at(1), args.at(2), args.at(3));
    let entry = id::parse(args.at(4))?;
    let (now_ms, is_replayed) = (cx.now.unix.0.max(0) as u64, cx.keyspace.is_replaying());
    let inspect = |stream: &mut Stream, _: &EncodingLimits| {
        let known = (stream.producers()).and_then(|all| all.find(producer, message, now_ms));
        (stream.entries().get(entry).is_some(), known)
    };
    let refusal = match cx
        .keyspace
        .edit(key, cx.now, cx.effects, inspect)?
        .ok_or(ErrorReply::NoSuchKey)?
    {
        _ if producer.is_empty() => "ERR producer ID must be non-empty",
        _ if message.is_empty() => "ERR idempotent ID must be non-empty",
        // The entry of a logged message may have been trimmed since.
        (false, _) if !is_replayed => "ERR No such message in stream",
        (_, Some(known)) if !is_replayed && known != entry => {
            "ERR IID already exists for this producer with a different stream ID"
        }
        (_, known) => {
            if is_replayed || known.is_none() {
                record(cx, key, (producer, message), entry)?;
            }
            cx.reply.ok();
            return Ok(());
        }
    };
    Err(ErrorReply::text(refusal))
}

fn xcfgset(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    if cx.keyspace.is_replaying() && args.len() == 5 && is_option(args, 2, "counts") {
        return set_counts(cx, args);
    }
    let change = |stream: &mut Stream, limits: &EncodingLimits| {
        let before = stream.producers().map(Producers::retention);
        let retention = parse_retention(args, before.unwrap_or(limits.stream_retention))?;
        stream.producers_or(retention).set_retention(retention);
        Ok::<_, ErrorReply>(Some(retention).filter(|_| before != Some(retention)))
    };
    let changed = cx.keyspace.edit(key, cx.now, cx.effects, change)?;
    if let Some(retention) = changed.ok_or(ErrorReply::NoSuchKey)?? {
        emit_retention(key, retention, cx.effects);
    }
    cx.reply.ok();
    Ok(())
}

fn set_counts(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (added, duplicates) = (integer(args.at(3))?.max(0), integer(args.at(4))?.max(0));
    let counts = Counts { added, duplicates };
    let change = |stream: &mut Stream, limits: &EncodingLimits| {
        stream.producers_or(limits.stream_retention).counts = counts;
    };
    let changed = cx.keyspace.edit(args.at(1), cx.now, cx.effects, change)?;
    changed.ok_or(ErrorReply::NoSuchKey)?;
    emit_counts(args.at(1), counts, cx.effects);
    cx.reply.ok();
    Ok(())
}

fn parse_retention(args: Args<'_>, before: Retention) -> Result<Retention, ErrorReply> {
    let (mut seconds, mut ids) = (None, None);
    for at in (2..args.len()).step_by(2) {
        let value = args.get(at + 1).ok_or(ErrorReply::Syntax)?;
        let set =
            |field: &mut Option<usize>, name: &str, range: RangeInclusive<usize>, unit: &str| {
                let refusal = |why: &str| ErrorReply::Other(format!("ERR {name} {why}").into());
                if field.is_some() {
                    return Err(refusal("specified multiple times"));
                }
                *field = usize::try_from(integer(value)?)
                    .ok()
                    .filter(|number| range.contains(number));
                let (least, most) = range.into_inner();
                field
                    .map(drop)
                    .ok_or_else(|| refusal(&format!("must be between {least} and {most} {unit}")))
            };
        if is_option(args, at, "idmp-duration") {
            set(&mut seconds, "IDMP-DURATION", Retention::SECONDS, "seconds")?;
        } else if is_option(args, at, "idmp-maxsize") {
            set(&mut ids, "IDMP-MAXSIZE", Retention::IDS, "entries")?;
        } else {
            return Err(ErrorReply::Syntax);
        }
    }
    if seconds.or(ids).is_none() {
        return Err(ErrorReply::text(
            "ERR At least one parameter must be specified",
        ));
    }
    Ok(Retention {
        seconds: seconds.unwrap_or(before.seconds),
        ids: ids.unwrap_or(before.ids),
    })
}
