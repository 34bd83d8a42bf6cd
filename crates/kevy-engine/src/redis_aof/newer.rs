//! Translates requests in Redis's AOF and replication stream that kevy has no command for, or that
//! its command would not reproduce exactly.

use crate::keyspace::Entry;
use crate::number::parse_i64;
use crate::rdb::UnsupportedType;
use crate::types::ModuleType;
use crate::value::EncodingLimits;
use crate::value::stream::{Entries, Group, Progress, Stream, StreamId};
use crate::{Effects, Keyspace};
use alloc::borrow::ToOwned;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Range;
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer};
use kevy_proto::time::Now;

/// The write commands of each built-in Redis type that kevy lacks.
const WRITERS: [(&str, &[&str]); 2] = [
    (
        "array",
        &[
            "ARSET",
            "ARMSET",
            "ARINSERT",
            "ARRING",
            "ARDEL",
            "ARDELRANGE",
            "ARSEEK",
        ],
    ),
    ("vectorset", &["VADD", "VREM", "VSETATTR"]),
];

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// If the request writes a value of a type that kevy lacks, returns the type's name. The key is
/// argument 1.
pub fn unsupported_type(args: Args<'_>) -> Option<String> {
    let (name, _key) = (args.at(0), args.get(1)?);
    if is(name, "RESTORE") {
        return UnsupportedType::of_payload(args.get(3)?).map(|kind| kind.to_string());
    }
    if ModuleType::of_command(name).is_some() {
        return None;
    }
    // The commands of a module have its name before a dot: `TS.ADD`.
    if let Some(dot) = name.iter().position(|byte| *byte == b'.') {
        return Some(name[..dot].to_ascii_uppercase().escape_ascii().to_string());
    }
    let writes = |(_, writers): &(&str, &[&str])| writers.iter().any(|writer| is(name, writer));
    WRITERS
        .into_iter()
        .find(writes)
        .map(|(kind, _)| kind.to_owned())
}

/// Finds the argument range of an `XADD`'s `IDMP producer id` or `IDMPAUTO producer` option. Also returns the entry's id.
fn producer_of(args: Args<'_>) -> Option<(Range<usize>, &[u8])> {
    if !is(args.at(0), "XADD") {
        return None;
    }
    let (mut at, mut producer) = (2, None);
    loop {
        at += match &args.get(at)?.to_ascii_uppercase()[..] {
            b"IDMP" => producer.insert(at..at + 3).len(),
            b"IDMPAUTO" => producer.insert(at..at + 2).len(),
            b"NOMKSTREAM" | b"KEEPREF" | b"DELREF" | b"ACKED" => 1,
            b"MAXLEN" | b"MINID" if matches!(args.get(at + 1)?, b"=" | b"~") => 3,
            b"MAXLEN" | b"MINID" | b"LIMIT" => 2,
            _ => return Some((producer?, args.at(at))),
        };
    }
}

/// Whether the command is a duplicate idempotent `XADD`, which added nothing. Redis propagates it
/// with the id `*`.
pub fn is_repeated_entry(args: Args<'_>) -> bool {
    producer_of(args).is_some_and(|(_, id)| id == b"*")
}

/// Removes the `IDMP` or `IDMPAUTO` option from an `XADD`. Returns `None` if it has neither.
pub fn without_producer(args: Args<'_>) -> Option<RequestBuffer> {
    let (producer, _) = producer_of(args)?;
    let words = args
        .iter()
        .take(producer.start)
        .chain(args.iter().skip(producer.end));
    Some(RequestBuffer::from_slices(words))
}

/// Whether the command is the `XCLAIM` that Redis 7.0 propagates for each entry that `XREADGROUP`
/// delivers.
pub fn is_delivery(args: Args<'_>) -> bool {
    args.len() == 14
        && is(args.at(0), "XCLAIM")
        && is(args.at(12), "LASTID")
        && args.at(13) == args.at(5)
}

/// Advances the group's entries-read counter for a [propagated delivery](is_delivery). The `XCLAIM`
/// alone would leave the group's lag permanently too high.
pub fn count_delivery(keyspace: &mut Keyspace, now: Now, args: Args<'_>, effects: &mut Effects) {
    let (key, name) = (args.at(1), args.at(2));
    let Some(id) = id_of(&String::from_utf8_lossy(args.at(5))) else {
        return;
    };
    let advance = |stream: &mut Stream, _: &EncodingLimits| {
        stream.edit_group(name, |entries, group| {
            (id > group.last_id).then(|| {
                // Unlike later versions, Redis 7.0 also counts on if the group's last id is below the first entry.
                let counted = group.entries_read.filter(|_| !entries.deleted_since(id));
                group.advance(entries, id);
                let counted = counted.map(|read| read.saturating_add(1));
                group.entries_read = counted.or(group.entries_read);
                Progress::of(entries, group)
            })
        })
    };
    // If the group advanced, log its new last id and entries-read counter. A missing group or a wrong type is ignored
    // here, because the `XCLAIM` itself reports it.
    if let Ok(Some(Some(Some(progress)))) = keyspace.edit(key, now, effects, advance) {
        progress.emit(key, name, effects);
    }
}

/// Whether this Redis version caps `XGROUP`'s `ENTRIESREAD` at the number of entries ever added. It
/// still propagates the uncapped request.
pub fn limits_entries_read(version: &[u8]) -> bool {
    let major = version.split(|byte| *byte == b'.').next();
    matches!(major.and_then(parse_i64), Some(8..))
}

/// Caps the `ENTRIESREAD` of an `XGROUP CREATE` or `SETID`, as [Redis 8 and
/// later](limits_entries_read) do.
pub fn with_entries_read_limited(keyspace: &Keyspace, args: Args<'_>) -> Option<RequestBuffer> {
    if !is(args.at(0), "XGROUP") {
        return None;
    }
    let value_at = (5..args.len()).rfind(|at| is(args.at(*at), "ENTRIESREAD"))? + 1;
    let read = parse_i64(args.get(value_at)?)?;
    let added = match keyspace.held(args.at(2)) {
        Some(Entry::Object(object)) => object.collection::<Stream>()?.entries().added(),
        Some(Entry::String(_)) | None => 0,
    };
    let limited = read.min(added).to_string();
    let head = args.iter().take(value_at).chain([limited.as_bytes()]);
    Some(RequestBuffer::from_slices(
        head.chain(args.iter().skip(value_at + 1)),
    ))
}

fn id_of(text: &str) -> Option<StreamId> {
    let (ms, seq) = text.split_once('-').unwrap_or((text, "0"));
    let (ms, seq) = (ms.parse().ok()?, seq.parse().ok()?);
    Some(StreamId { ms, seq })
}

/// Carries out `XNACK key group SILENT|FAIL|FATAL IDS count id.. [RETRYCOUNT count] [FORCE]`.
///
/// # Errors
/// The request is malformed, or there is no such group.
pub fn xnack(
    keyspace: &mut Keyspace,
    now: Now,
    args: Args<'_>,
    effects: &mut Effects,
) -> Result<(), ErrorReply> {
    let nack = Nack::parse(args).ok_or(ErrorReply::Syntax)?;
    let release = |stream: &mut Stream, _: &EncodingLimits| {
        stream.edit_group(args.at(2), |entries, group| nack.run(entries, group))
    };
    let (key, group) = (args.at(1), args.at(2));
    let released = keyspace.edit(key, now, effects, release)?.flatten();
    let released = released.ok_or(ErrorReply::text("NOGROUP No such key or consumer group"))?;
    if released.iter().any(|one| one.is_deleted) {
        // `XNACK` is normally logged as one `XCLAIM` per entry. But `XCLAIM` drops a pending entry that was deleted
        // from the stream, so in that case log the whole stream instead.
        if let Some(entry) = keyspace.held(key) {
            entry.emit_effects(effects);
        }
        return Ok(());
    }
    for Released { id, deliveries, .. } in released {
        let (id, count) = (id.text(), deliveries.to_string());
        let head: [&[u8]; 6] = [b"XCLAIM", key, group, b"", b"0", id.as_bytes()];
        let tail: [&[u8]; 6] = [
            b"TIME",
            b"0",
            b"RETRYCOUNT",
            count.as_bytes(),
            b"FORCE",
            b"JUSTID",
        ];
        effects.emit_with_tail(&head, tail);
    }
    Ok(())
}

/// A pending entry that `XNACK` has released for any consumer to claim.
struct Released {
    id: StreamId,
    deliveries: i64,
    is_deleted: bool,
}

#[derive(Debug, Default)]
struct Nack {
    ids: Vec<StreamId>,
    /// The delivery count to give each released entry, from `RETRYCOUNT` or `FATAL`. With `None`, it follows from the
    /// entry's current count.
    deliveries: Option<i64>,
    /// `SILENT`: the delivery count is decremented.
    is_silent: bool,
    force: bool,
}

impl Nack {
    fn parse(args: Args<'_>) -> Option<Self> {
        let mode = args.get(3)?;
        let mut nack = Self {
            deliveries: is(mode, "FATAL").then_some(i64::MAX),
            is_silent: is(mode, "SILENT"),
            ..Self::default()
        };
        let mut words = args.iter().skip(4).map(String::from_utf8_lossy);
        while let Some(word) = words.next() {
            match &*word.to_ascii_uppercase() {
                "FORCE" => nack.force = true,
                "RETRYCOUNT" => {
                    nack.deliveries = Some(words.next()?.parse().ok().filter(|count| *count >= 0)?);
                }
                "IDS" => {
                    for _ in 0..words.next()?.parse::<usize>().ok()? {
                        nack.ids.push(id_of(&words.next()?)?);
                    }
                }
                _ => return None,
            }
        }
        Some(nack)
    }

    fn run(&self, entries: &Entries, group: &mut Group) -> Vec<Released> {
        let mut released = Vec::new();
        for &id in &self.ids {
            let before = match group.pending(id) {
                Some(pending) => pending.deliveries,
                None if self.force && entries.get(id).is_some() => 0,
                None => continue,
            };
            let counted = (before - i64::from(self.is_silent)).max(0);
            let deliveries = self.deliveries.unwrap_or(counted);
            group.assign_to_nobody(id, deliveries);
            released.push(Released {
                id,
                deliveries,
                is_deleted: entries.get(id).is_none(),
            });
        }
        released
    }
}
