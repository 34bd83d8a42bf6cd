//! Encodes values in the RDB format.

use super::file::FileVersion;
use super::module;
use super::primitive::{put_bytes, put_length, put_string};
use super::unsupported::MODULE_2;
use super::{Kind, intset, listpack, payload, stream};
use crate::keyspace::{Encoding, Entry, Value, ValueRef};
use crate::number::parse_i64;
use crate::value::hash::Field;
use crate::value::{Collection, Hash, List, Set, SortedSet};
use alloc::vec::Vec;
use kevy_proto::resp::DoubleBuffer;

/// A value in Redis's format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Encoded {
    /// The RDB type.
    pub kind: Kind,
    /// The encoded value, without its type byte.
    pub bytes: Vec<u8>,
}

impl Encoded {
    /// The value of `entry`. Fields of hashes that have expired at `fields_now_ms` (see
    /// [`Keyspace::fields_now_ms`](crate::Keyspace::fields_now_ms)) are left out; `None` if that leaves none, or if
    /// the value is of a type that [`Kind`] lacks, such as a JSON document.
    pub fn of(entry: &Entry, fields_now_ms: i64) -> Option<Self> {
        match &*entry.plain() {
            Entry::String(blob) => {
                let mut bytes = Vec::new();
                let kind = string(&mut bytes, blob.value());
                Some(Self { kind, bytes })
            }
            Entry::Object(object) => {
                Self::of_value(object.contents(), fields_now_ms, Kind::Stream2)
            }
        }
    }

    /// As [`Encoded::of`], for Valkey 9.
    fn for_valkey(entry: &Entry, fields_now_ms: i64) -> Option<Self> {
        let expires = |hash: &&Hash| {
            hash.fields(fields_now_ms)
                .any(|field| field.deadline.is_some())
        };
        let Some(hash) = entry.as_hash().filter(expires) else {
            return Self::of(entry, fields_now_ms);
        };
        let mut bytes = Vec::new();
        put_length(&mut bytes, hash.len(fields_now_ms) as u64);
        let kind = Kind::HashDeadlinesValkey;
        for field in hash.fields(fields_now_ms) {
            put_field(&mut bytes, &field, kind, 0);
        }
        Some(Self { kind, bytes })
    }

    /// Encodes `value`, including expired hash fields, with an RDB type that every kevy release can
    /// read from its log.
    pub(super) fn for_log(value: &Value) -> Option<Self> {
        Self::of_value(value.into(), i64::MIN, Kind::Stream3)
    }

    fn of_value(value: ValueRef<'_>, fields_now_ms: i64, stream_kind: Kind) -> Option<Self> {
        let mut bytes = Vec::new();
        let kind = match value {
            ValueRef::String(value) => string(&mut bytes, value),
            ValueRef::List(found) => list(&mut bytes, found),
            ValueRef::Set(found) => set(&mut bytes, found),
            ValueRef::Hash(found) => hash(&mut bytes, found, fields_now_ms)?,
            ValueRef::SortedSet(found) => sorted_set(&mut bytes, found),
            ValueRef::Module(_) => return None,
            ValueRef::Stream(found) => {
                stream::encode(&mut bytes, found, stream_kind);
                stream_kind
            }
        };
        Some(Self { kind, bytes })
    }

    /// The value as `DUMP` replies it.
    pub fn into_payload(self) -> Vec<u8> {
        Serialized::from(self).into_payload()
    }
}

/// A value in Redis's format with the type byte that precedes it. Unlike [`Encoded`], it may be of a module type.
pub(crate) struct Serialized {
    pub(super) type_byte: u8,
    /// The first RDB version that can hold the value.
    pub(super) version: u16,
    pub(super) bytes: Vec<u8>,
}

impl Serialized {
    /// As [`Encoded::of`], for a server that reads files of `version`.
    pub(crate) fn of(entry: &Entry, version: FileVersion, fields_now_ms: i64) -> Option<Self> {
        let entry = &*entry.plain();
        if let Some(stored) = entry.module() {
            let mut bytes = Vec::new();
            module::encode(&mut bytes, stored);
            return Some(Self {
                type_byte: MODULE_2,
                version: FileVersion::Redis7_0 as u16,
                bytes,
            });
        }
        let encoded = match version {
            FileVersion::Redis7_0 | FileVersion::Redis7_4 => Encoded::of(entry, fields_now_ms),
            FileVersion::Valkey9 => Encoded::for_valkey(entry, fields_now_ms),
        };
        encoded.map(Self::from)
    }

    /// The value as `DUMP` replies it.
    pub(crate) fn into_payload(self) -> Vec<u8> {
        let mut value = Vec::with_capacity(1 + self.bytes.len() + payload::FOOTER_BYTES);
        value.push(self.type_byte);
        value.extend_from_slice(&self.bytes);
        payload::seal(value, self.version)
    }
}

impl From<Encoded> for Serialized {
    fn from(Encoded { kind, bytes }: Encoded) -> Self {
        Self {
            type_byte: kind.to_byte(),
            version: kind.version(),
            bytes,
        }
    }
}

fn string(out: &mut Vec<u8>, value: &[u8]) -> Kind {
    put_string(out, value);
    Kind::String
}

fn list(out: &mut Vec<u8>, list: &List) -> Kind {
    /// The quicklist container type for a node that is a listpack.
    const PACKED: u64 = 2;
    put_length(out, list.runs().count() as u64);
    for run in list.runs() {
        let mut packed = listpack::Builder::new();
        run.for_each(|element| packed.push(element));
        put_length(out, PACKED);
        put_bytes(out, &packed.finish());
    }
    Kind::ListListpacks
}

fn set(out: &mut Vec<u8>, set: &Set) -> Kind {
    if set.encoding() == Encoding::Intset {
        let numbers: Vec<i64> = set.iter().filter_map(|member| parse_i64(&member)).collect();
        put_bytes(out, &intset::build(&numbers));
        return Kind::SetIntset;
    }
    put_length(out, set.len() as u64);
    set.iter().for_each(|member| put_string(out, &member));
    Kind::Set
}

fn hash(out: &mut Vec<u8>, hash: &Hash, now_ms: i64) -> Option<Kind> {
    let count = hash.len(now_ms);
    let first = hash.fields(now_ms).filter_map(|field| field.deadline).min();
    let small = hash.encoding() == Encoding::Listpack && fits_listpack(hash);
    if count == 0 {
        return None;
    }
    if let Some(first) = first {
        out.extend_from_slice(&first.to_le_bytes());
    }
    if small {
        let mut packed = listpack::Builder::new();
        let mut fields: Vec<Field<'_>> = hash.fields(now_ms).collect();
        // Sort the fields by deadline, because Redis expects the one that expires next to come first.
        fields.sort_by_key(|field| field.deadline.unwrap_or(i64::MAX));
        for field in fields {
            packed.push(field.name);
            packed.push(field.value);
            if first.is_some() {
                packed.push_integer(field.deadline.unwrap_or(0));
            }
        }
        put_bytes(out, &packed.finish());
    } else {
        put_length(out, count as u64);
        let kind = first.map_or(Kind::Hash, |_| Kind::HashDeadlines);
        for field in hash.fields(now_ms) {
            put_field(out, &field, kind, first.unwrap_or(0));
        }
    }
    Some(match (small, first) {
        (true, None) => Kind::HashListpack,
        (true, Some(_)) => Kind::HashDeadlinesListpack,
        (false, None) => Kind::Hash,
        (false, Some(_)) => Kind::HashDeadlines,
    })
}

/// Appends a field of a hash that is not encoded as a listpack. `first` is the earliest deadline of any field.
pub(super) fn put_field(out: &mut Vec<u8>, field: &Field<'_>, kind: Kind, first: i64) {
    if kind == Kind::HashDeadlines {
        // A deadline is stored as its distance from the earliest plus one, so that 0 can mean no deadline.
        put_length(out, field.deadline.map_or(0, |at| at.abs_diff(first) + 1));
    }
    put_string(out, field.name);
    put_string(out, field.value);
    if kind == Kind::HashDeadlinesValkey {
        out.extend_from_slice(&field.deadline.unwrap_or(-1).to_le_bytes());
    }
}

fn sorted_set(out: &mut Vec<u8>, set: &SortedSet) -> Kind {
    if set.encoding() == Encoding::Listpack && fits_listpack(set) {
        let mut packed = listpack::Builder::new();
        let mut text = DoubleBuffer::new();
        for (member, score) in set.elements() {
            packed.push(member);
            packed.push(text.format(score).as_bytes());
        }
        put_bytes(out, &packed.finish());
        return Kind::SortedSetListpack;
    }
    put_length(out, set.len() as u64);
    // Members are written in descending order, as in Redis.
    for (member, score) in set.range(0..set.len(), true) {
        put_string(out, member);
        out.extend_from_slice(&score.to_le_bytes());
    }
    Kind::SortedSet
}

/// Whether a collection is well below a listpack's 4 GiB limit. High `*-max-listpack-*` settings
/// could let it exceed that.
fn fits_listpack(collection: &impl Collection) -> bool {
    const MOST_BYTES: usize = 1 << 30;
    collection.heap_bytes() < MOST_BYTES
}
