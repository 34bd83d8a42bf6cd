//! Requests that Redis logs and replicates, and that kevy has no command for, or whose command does not say everything.

use crate::keyspace::Entry;
use crate::number::parse_i64;
use crate::rdb::UnsupportedType;
use crate::value::stream::{Entries, Group, Stream, StreamId};
use crate::value::{Collection, EncodingLimits, Hash};
use crate::{Effects, Keyspace};
use alloc::borrow::ToOwned;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Range;
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer};
use kevy_proto::time::{Now, UnixMillis};

/// The commands that write the types which Redis has without further modules.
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

/// How long a source normally takes at most to remove an expired field and to propagate that.
#[doc(hidden)]
pub const FIELD_REMOVAL_MS: i64 = 2000;

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// The type of the key at argument 1, if the request writes one that kevy does not have.
pub fn unsupported_type(args: Args<'_>) -> Option<String> {
    let (name, _key) = (args.at(0), args.get(1)?);
    if is(name, "RESTORE") {
        return UnsupportedType::of_payload(args.get(3)?).map(|kind| kind.to_string());
    }
    // The commands of a module have its name before a dot: `JSON.SET`.
    if let Some(dot) = name.iter().position(|byte| *byte == b'.') {
        return Some(name[..dot].to_ascii_uppercase().escape_ascii().to_string());
    }
    let writes = |(_, writers): &(&str, &[&str])| writers.iter().any(|writer| is(name, writer));
    WRITERS
        .into_iter()
        .find(writes)
        .map(|(kind, _)| kind.to_owned())
}

/// Where an `XADD` has `IDMP producer id` or `IDMPAUTO producer`, and the entry's id.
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

/// Whether it is an `XADD` that its producer had sent before, and that added nothing. Redis passes it on with the id `*`.
pub fn is_repeated_entry(args: Args<'_>) -> bool {
    producer_of(args).is_some_and(|(_, id)| id == b"*")
}

/// An `XADD` without its producer, if it has one.
pub fn without_producer(args: Args<'_>) -> Option<RequestBuffer> {
    let (producer, _) = producer_of(args)?;
    let words = args
        .iter()
        .take(producer.start)
        .chain(args.iter().skip(producer.end));
    Some(RequestBuffer::from_slices(words))
}

/// Whether it is the `XCLAIM` by which Redis 7.0 tells of an entry that `XREADGROUP` has delivered.
pub fn is_delivery(args: Args<'_>) -> bool {
    args.len() == 14
        && is(args.at(0), "XCLAIM")
        && is(args.at(12), "LASTID")
        && args.at(13) == args.at(5)
}

/// Counts [such an entry](is_delivery) as read. The `XCLAIM` alone would leave the group's lag too high for good.
pub fn count_delivery(keyspace: &mut Keyspace, now: Now, args: Args<'_>, effects: &mut Effects) {
    let (key, name) = (args.at(1), args.at(2));
    let Some(id) = id_of(&String::from_utf8_lossy(args.at(5))) else {
        return;
    };
    let advance = |stream: &mut Stream, _: &EncodingLimits| {
        stream.edit_group(name, |entries, group| {
            (id > group.last_id).then(|| {
                group.advance(entries, id);
                group.entries_read.unwrap_or(-1).to_string()
            })
        })
    };
    // What is wrong with the key or the group, the `XCLAIM` says.
    if let Ok(Some(Some(Some(read)))) = keyspace.edit(key, now, effects, advance) {
        let id = id.text();
        effects.emit(&[
            b"XGROUP",
            b"SETID",
            key,
            name,
            id.as_bytes(),
            b"ENTRIESREAD",
            read.as_bytes(),
        ]);
    }
}

/// An `HPERSIST` that has just arrived from a primary, without the fields that had probably expired there, if there are any.
///
/// Redis skips such fields but propagates the whole request. The field with the latest deadline was alive, or nothing would have
/// been propagated. So was probably a field whose deadline is long past: this copy lags, or the source would have removed it. If
/// such a field had expired after all, its `HDEL` is still to come. If none comes for a field that this leaves out, see
/// [`with_fields_due_by`].
#[doc(hidden)]
pub fn without_expired_fields(
    keyspace: &mut Keyspace,
    now: Now,
    args: Args<'_>,
    effects: &mut Effects,
) -> Option<RequestBuffer> {
    let (hash, names) = (hash_at(keyspace, args.get(1)?)?, field_names(args));
    let deadline_of = |name: &[u8]| hash.get(name, i64::MIN)?.deadline;
    let latest = names.iter().filter_map(deadline_of).max()?;
    let expired = now.unix.0.saturating_sub(FIELD_REMOVAL_MS)..now.unix.0.min(latest);
    let is_kept = |name: &[u8]| !deadline_of(name).is_some_and(|at| expired.contains(&at));
    if names.iter().all(is_kept) {
        return None;
    }
    effects.note_ambiguity();
    with_fields(args, is_kept)
}

/// The request with only those of its fields that are still here with a deadline before `arrival`, if there are any. These are
/// the fields that [`without_expired_fields`] has left out, and that the primary has not removed since.
#[doc(hidden)]
pub fn with_fields_due_by(
    keyspace: &Keyspace,
    arrival: UnixMillis,
    args: Args<'_>,
) -> Option<RequestBuffer> {
    let hash = hash_at(keyspace, args.get(1)?)?;
    with_fields(args, |name| {
        hash.get(name, i64::MIN)
            .is_some_and(|field| field.is_due(arrival.0))
    })
}

fn hash_at<'a>(keyspace: &'a Keyspace, key: &[u8]) -> Option<&'a Hash> {
    match keyspace.held(key)? {
        Entry::Object(object) => Hash::view(object.value()),
        Entry::String(_) => None,
    }
}

/// The names in `HPERSIST key FIELDS count name..`.
#[doc(hidden)]
pub fn field_names(args: Args<'_>) -> Args<'_> {
    args.skip(4)
}

/// The request with only some of its [fields](field_names), if any is left. `is_kept` sees each name once, in order.
#[doc(hidden)]
pub fn with_fields(
    args: Args<'_>,
    mut is_kept: impl FnMut(&[u8]) -> bool,
) -> Option<RequestBuffer> {
    let names = field_names(args);
    let kept: Vec<&[u8]> = names.iter().filter(|name| is_kept(name)).collect();
    if kept.is_empty() {
        return None;
    }
    let count = kept.len().to_string();
    let head = args.iter().take(3);
    let words = head.chain([count.as_bytes()]).chain(kept);
    Some(RequestBuffer::from_slices(words))
}

/// Whether a Redis of this version lowers the `ENTRIESREAD` of an `XGROUP` to the entries ever added. It propagates the request
/// as it was given.
#[doc(hidden)]
pub fn limits_entries_read(version: &[u8]) -> bool {
    let major = version.split(|byte| *byte == b'.').next();
    matches!(major.and_then(parse_i64), Some(8..))
}

/// An `XGROUP CREATE` or `SETID` with the `ENTRIESREAD` that [such a Redis](limits_entries_read) has made of it.
#[doc(hidden)]
pub fn with_entries_read_limited(keyspace: &Keyspace, args: Args<'_>) -> Option<RequestBuffer> {
    if !is(args.at(0), "XGROUP") {
        return None;
    }
    let value_at = (5..args.len()).rfind(|at| is(args.at(*at), "ENTRIESREAD"))? + 1;
    let read = parse_i64(args.get(value_at)?)?;
    let added = match keyspace.held(args.at(2)) {
        Some(Entry::Object(object)) => Stream::view(object.value())?.entries().added(),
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
        // `XCLAIM` would drop an entry that is deleted.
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

/// An entry that anybody may claim now.
struct Released {
    id: StreamId,
    deliveries: i64,
    is_deleted: bool,
}

#[derive(Debug, Default)]
struct Nack {
    ids: Vec<StreamId>,
    /// The count of deliveries, if it is set.
    deliveries: Option<i64>,
    /// The last delivery does not count.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::value::hash::Field;

    /// What is left at 10 s of an `HPERSIST` of fields that are named after their deadlines.
    fn persisted(deadlines: &[i64]) -> Option<String> {
        let (mut keyspace, mut effects) = (Keyspace::new(0), Effects::on());
        let now = Now {
            unix: UnixMillis(10_000),
            ..Now::default()
        };
        let count = deadlines.len().to_string();
        let mut request =
            RequestBuffer::from_slices(["HPERSIST", "h", "FIELDS", &count].map(str::as_bytes));
        for &at in deadlines {
            let name = at.to_string();
            let field = Field {
                name: name.as_bytes(),
                value: b"v",
                deadline: Some(at),
            };
            let set = |hash: &mut Hash, limits: &EncodingLimits| hash.set(field, 0, limits);
            assert_eq!(
                keyspace.edit_or_create(b"h", now, &mut effects, set),
                Ok(true)
            );
            request.push(name.as_bytes());
        }
        let left = without_expired_fields(&mut keyspace, now, request.args(), &mut effects);
        assert_eq!(effects.take_ambiguity(), left.is_some());
        let left = left?;
        let words: Vec<_> = left.args().iter().map(String::from_utf8_lossy).collect();
        Some(words.join(" "))
    }

    #[test]
    fn hpersist_skips_a_field_that_has_just_expired() {
        let left = persisted(&[9_999, 50_000, 10_000]);
        assert_eq!(left.as_deref(), Some("HPERSIST h FIELDS 2 50000 10000"));
        let left = persisted(&[9_990, 9_999]);
        assert_eq!(left.as_deref(), Some("HPERSIST h FIELDS 1 9999"));
    }

    #[test]
    fn hpersist_that_arrives_late_keeps_its_fields() {
        for deadlines in [&[9_999][..], &[9_999, 7_999], &[7_999, 50_000]] {
            assert_eq!(persisted(deadlines), None, "{deadlines:?}");
        }
    }
}
