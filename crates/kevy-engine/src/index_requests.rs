//! Encodes and translates the requests that define search indexes, for RDB files, other cluster members and replication from Redis.
//! This module is also built without the feature `search`, since `kevy-member` uses it.
//!
//! A definition is the `FT.CREATE` of an index, the `FT.ALIASUPDATE` of an alias or the `FT.DICTADD` of a dictionary,
//! as [`Keyspace::index_definitions`](crate::Keyspace::index_definitions) gives it.

use crate::commands::is_option;
use crate::rdb::file::ModuleId;
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};
use kevy_proto::resp::{Args, Decoded, Decoder, RequestBuffer, encode_request};

/// The name of the RDB auxiliary field in which kevy saves one [encoded](encode) definition of a search index, alias or
/// dictionary. Redis ignores the field.
#[cfg(feature = "search")]
pub(crate) const RDB_FIELD: &[u8] = b"kevy-index";

/// Maps the search commands that Redis writes to its replication stream and AOF (named here without `FT.`) to the
/// equivalent kevy commands.
const PROPAGATED: [(&str, &str); 10] = [
    ("_CREATEIFNX", "FT.CREATE"),
    ("_ALTERIFNX", "FT.ALTER"),
    ("_DROPINDEXIFX", "FT.DROPINDEX"),
    ("_DROPIFX", "FT.DROPINDEX"),
    ("_ALIASADDIFNX", "FT.ALIASUPDATE"),
    ("_ALIASDELIFX", "FT.ALIASDEL"),
    ("ALIASUPDATE", "FT.ALIASUPDATE"),
    ("SYNUPDATE", "FT.SYNUPDATE"),
    ("DICTADD", "FT.DICTADD"),
    ("DICTDEL", "FT.DICTDEL"),
];

/// Encodes a command that defines a search index, alias or dictionary, such as `FT.CREATE`, in RESP.
pub fn encode(definition: &RequestBuffer) -> Bytes {
    let mut bytes = BytesMut::new();
    encode_request(definition.args().iter(), &mut bytes);
    bytes.freeze()
}

/// Reverses [`encode`]. Returns `None` unless `bytes` is exactly one `FT.CREATE`, `FT.ALIASUPDATE` or `FT.DICTADD`.
pub fn decode(bytes: &[u8]) -> Option<RequestBuffer> {
    let mut decoder = Decoder::new();
    let is_whole = matches!(decoder.decode(bytes), Ok(Decoded::Request { consumed }) if consumed == bytes.len());
    let args = is_whole.then(|| decoder.args(bytes))?;
    matches!(args.at(0), b"FT.CREATE" | b"FT.ALIASUPDATE" | b"FT.DICTADD")
        .then(|| RequestBuffer::from_args(args))
}

/// The request that removes what `definition` has created.
pub fn removal_of(definition: Args<'_>) -> RequestBuffer {
    let (name, count) = match definition.at(0) {
        b"FT.CREATE" => ("FT.DROPINDEX", 1),
        b"FT.DICTADD" => ("FT.DICTDEL", definition.len()),
        _ => ("FT.ALIASDEL", 1),
    };
    RequestBuffer::from_slices(
        [name.as_bytes()]
            .into_iter()
            .chain(definition.skip(1).iter().take(count)),
    )
}

/// The requests that turn the definition `old` into `new` of the same name, if they need not remove it first. The index then keeps what
/// it has built.
pub fn additions(old: Args<'_>, new: Args<'_>) -> Option<Vec<RequestBuffer>> {
    if old.at(0) != b"FT.CREATE" {
        return None;
    }
    #[cfg(feature = "search")]
    return kevy_search::Definition::additions(old, new);
    #[cfg(not(feature = "search"))]
    {
        _ = new;
        None
    }
}

/// The definition of an index after some `FT.SYNUPDATE` commands. `None` without the feature `search`.
pub fn with_synonyms(definition: Args<'_>, updates: &[RequestBuffer]) -> Option<RequestBuffer> {
    #[cfg(feature = "search")]
    {
        let (definition, mut synonyms) = kevy_search::Definition::parse(definition).ok()?;
        (updates
            .iter()
            .try_for_each(|update| synonyms.update(update.args())))
        .ok()?;
        Some(definition.to_command(&synonyms))
    }
    #[cfg(not(feature = "search"))]
    {
        _ = (definition, updates);
        None
    }
}

/// Whether the first definition is that of an alias for the index that the second creates.
pub fn is_alias_of(alias: Args<'_>, index: Args<'_>) -> bool {
    alias.at(0) == b"FT.ALIASUPDATE" && index.at(0) == b"FT.CREATE" && alias.at(2) == index.at(1)
}

/// Merges two lists of search definitions, such as `FT.CREATE` commands. Appends each one from `more`, unless `all`
/// already has one with the same command and name.
pub fn merge(all: &mut Vec<RequestBuffer>, more: impl IntoIterator<Item = RequestBuffer>) {
    for definition in more {
        if !all.iter().any(|known| {
            known
                .args()
                .first(2)
                .iter()
                .eq(definition.args().first(2).iter())
        }) {
            all.push(definition);
        }
    }
}

/// Translates a search command from Redis's replication stream or AOF, such as `FT._CREATEIFNX`, to kevy's equivalent.
/// Returns `None` for commands that are not in `PROPAGATED`.
pub fn from_redis(args: Args<'_>) -> Option<RequestBuffer> {
    let (family, given) = args.at(0).split_at_checked(3)?;
    let mut known = PROPAGATED
        .into_iter()
        .take_while(|_| family.eq_ignore_ascii_case(b"FT."));
    let (_, name) = known.find(|(sent, _)| given.eq_ignore_ascii_case(sent.as_bytes()))?;
    // For `FT.DROPINDEX`, keep only the index name. An option to delete the documents is not needed, because Redis
    // propagates a `DEL` for each of them.
    let count = if name == "FT.DROPINDEX" {
        1
    } else {
        args.len()
    };
    let words = args.iter().skip(1).take(count);
    Some(RequestBuffer::from_slices(
        [name.as_bytes()].into_iter().chain(words),
    ))
}

/// Whether `id` identifies Redis's search module, which saves its index definitions in auxiliary RDB records.
pub fn is_redis_module(id: ModuleId) -> bool {
    id == ModuleId::new("ft_index0", id.version())
}

/// Whether a request is an `FT.DROPINDEX` or `FT.DROP` that also deletes the documents.
pub fn deletes_documents(args: Args<'_>) -> bool {
    (is_option(args, 0, "FT.DROPINDEX") && is_option(args, 2, "DD"))
        || (is_option(args, 0, "FT.DROP") && args.at(2).is_empty())
}
