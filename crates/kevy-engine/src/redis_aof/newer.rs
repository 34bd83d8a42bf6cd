//! Translates requests in Redis's AOF and replication stream that kevy has no command for, or that
//! its command would not reproduce exactly.

use crate::keyspace::Entry;
use crate::number::parse_i64;
use crate::rdb::UnsupportedType;
use crate::types::ModuleType;
use crate::value::EncodingLimits;
use crate::value::stream::{Progress, Stream, StreamId};
use crate::{Effects, Keyspace};
use alloc::borrow::ToOwned;
use alloc::string::{String, ToString};
use kevy_proto::resp::{Args, RequestBuffer};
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
