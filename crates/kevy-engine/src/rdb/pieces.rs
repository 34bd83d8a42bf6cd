//! Incremental point-in-time RDB encoding of a large value, while writes to it continue.
//!
//! It uses the RDB types that begin with an element count and allow the elements in any order.

use super::file::FileVersion;
use super::module::ModuleEncoder;
use super::primitive::{put_length, put_string};
use super::unsupported::MODULE_2;
use super::{Kind, stream};
use crate::keyspace::{Entry, ValueRef};
use crate::value::Collection;
use crate::value::capture::{Piece, Reader};
use crate::value::hash::Field;
use crate::{Effects, double};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The incremental encoder of one value.
#[derive(Debug)]
pub(crate) enum Pieces {
    Core(Box<CorePieces>),
    Module(ModuleEncoder),
}

impl Pieces {
    /// Starts a point-in-time encoding of `entry`, and appends the value's header to `out`. Returns
    /// `None` if the value cannot be encoded incrementally, or is a hash whose fields have all
    /// expired at `now_ms`.
    pub(crate) fn begin(
        entry: &mut Entry,
        version: FileVersion,
        now_ms: i64,
        out: &mut Vec<u8>,
    ) -> Option<Self> {
        Some(match entry.module() {
            Some(stored) => Self::Module(ModuleEncoder::begin(stored, out)),
            None => Self::Core(Box::new(CorePieces::begin(entry, version, now_ms, out)?)),
        })
    }

    pub(crate) fn type_byte(&self) -> u8 {
        match self {
            Self::Core(pieces) => pieces.kind.to_byte(),
            Self::Module(_) => MODULE_2,
        }
    }

    /// Appends about `bytes` more of the value. Returns `None` if the value of `entry` has been
    /// replaced.
    pub(crate) fn advance(
        &mut self,
        entry: &mut Entry,
        bytes: usize,
        out: &mut Vec<u8>,
    ) -> Option<Piece> {
        match self {
            Self::Core(pieces) => pieces.advance(entry, bytes, out),
            Self::Module(encoder) => Some(encoder.advance(bytes, out)),
        }
    }
}

/// The incremental RDB encoder of a string or a built-in collection. While it exists, writes to the value first save
/// the old data that it has not encoded yet.
#[derive(Debug)]
pub(crate) struct CorePieces {
    reader: Reader,
    kind: Kind,
    /// Hash fields that have expired at this time are omitted.
    now_ms: i64,
    /// A lower bound on the hash's field deadlines. Redis's RDB format stores each deadline relative to it.
    first_deadline: i64,
    /// The bytes to append after the last element, such as a stream's groups.
    trailer: Vec<u8>,
    /// A scratch buffer for the commands, such as `RPUSH`, that rebuild the next chunk of the value. `put_elements`
    /// converts them to RDB. It is kept between calls only to reuse its allocation.
    effects: Effects,
}

impl CorePieces {
    fn begin(
        entry: &mut Entry,
        version: FileVersion,
        now_ms: i64,
        out: &mut Vec<u8>,
    ) -> Option<Self> {
        let (mut first_deadline, mut trailer) = (0, Vec::new());
        let (kind, count) = match &*entry {
            Entry::String(blob) => (Kind::String, blob.value().len()),
            Entry::Object(object) => match object.contents() {
                ValueRef::String(bytes) => (Kind::String, bytes.len()),
                ValueRef::List(list) => (Kind::List, list.len()),
                ValueRef::Set(set) => (Kind::Set, set.len()),
                ValueRef::SortedSet(set) => (Kind::SortedSet, set.len()),
                ValueRef::Hash(hash) => {
                    first_deadline = hash.next_deadline().unwrap_or(0).max(now_ms);
                    let kind = match hash.next_deadline() {
                        None => Kind::Hash,
                        Some(_) if version == FileVersion::Valkey9 => Kind::HashDeadlinesValkey,
                        Some(_) => Kind::HashDeadlines,
                    };
                    (kind, Some(hash.len(now_ms)).filter(|count| *count > 0)?)
                }
                ValueRef::Module(_) => return None,
                ValueRef::Stream(found) => {
                    stream::put_trailer(&mut trailer, found, Kind::Stream2);
                    (Kind::Stream2, found.entries().blocks())
                }
            },
        };
        let reader = Reader::new(b"");
        let value = entry.capturable()?;
        value.begin_capture(&reader, &mut Effects::off(), &mut Effects::off());
        if kind == Kind::HashDeadlines {
            out.extend_from_slice(&first_deadline.to_le_bytes());
        }
        put_length(out, count as u64);
        Some(Self {
            reader,
            kind,
            now_ms,
            first_deadline,
            trailer,
            effects: Effects::on(),
        })
    }

    fn advance(&mut self, entry: &mut Entry, bytes: usize, out: &mut Vec<u8>) -> Option<Piece> {
        let piece = if let Some(found) = entry.stream_mut() {
            found.visit_captured(&self.reader, bytes, |base, block| {
                stream::put_node(out, base, block);
            })?
        } else {
            let value = entry.capturable()?;
            let piece = value.emit_piece(&self.reader, bytes, &mut self.effects)?;
            self.put_elements(out)?;
            self.effects.clear();
            piece
        };
        if piece == Piece::Last {
            out.append(&mut self.trailer);
        }
        Some(piece)
    }

    /// Converts the commands in `self.effects`, such as `RPUSH` and `HSET`, to RDB elements and
    /// appends them.
    fn put_elements(&self, out: &mut Vec<u8>) -> Option<()> {
        let (effects, mut deadlines) = (&self.effects, BTreeMap::new());
        for effect in effects
            .iter()
            .filter(|effect| effect.at(0) == b"HPEXPIREAT")
        {
            deadlines.insert(effect.at(5), crate::number::parse_i64(effect.at(2))?);
        }
        for effect in effects.iter() {
            let pairs = (2..effect.len()).step_by(2);
            let pairs = pairs.map(|at| (effect.at(at), effect.at(at + 1)));
            match effect.at(0) {
                b"APPEND" => out.extend_from_slice(effect.at(2)),
                b"RPUSH" | b"SADD" => effect
                    .skip(2)
                    .iter()
                    .for_each(|member| put_string(out, member)),
                b"ZADD" => {
                    for (score, member) in pairs {
                        put_string(out, member);
                        out.extend_from_slice(&double::parse(score)?.to_le_bytes());
                    }
                }
                b"HSET" => pairs.for_each(|(name, value)| {
                    let deadline = deadlines.get(name).copied();
                    let field = Field {
                        name,
                        value,
                        deadline,
                    };
                    self.put_field(&field, out);
                }),
                name => debug_assert_eq!(name, b"HPEXPIREAT"),
            }
        }
        Some(())
    }

    fn put_field(&self, field: &Field<'_>, out: &mut Vec<u8>) {
        if !field.is_due(self.now_ms) {
            super::encode::put_field(out, field, self.kind, self.first_deadline);
        }
    }
}
