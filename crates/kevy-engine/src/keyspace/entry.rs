//! The compact representation of a key and its value.

use super::access;
use super::blob::Blob;
use super::garbage::LARGE_VALUE_BYTES;
use super::object::Object;
use super::stored_value::StoredValue;
use crate::Effects;
use crate::deadline_index::RECORD_BYTES;
use crate::heap::allocated;
use crate::mover::Mover;
use crate::types::Stored;
use crate::value::capture::Capturable;
use crate::value::{Collection, Hash, List, Set, SortedSet, Stream};
use alloc::boxed::Box;
use alloc::vec::Vec;
use kevy_proto::resp::{Encoder, ErrorReply};
use kevy_proto::time::{Now, UnixMillis};

/// The longest string that Redis keeps beside its header (`OBJ_ENCODING_EMBSTR_SIZE_LIMIT`), in bytes.
pub(crate) const EMBSTR_LIMIT_BYTES: usize = 44;

/// The table memory charged for each key: its entry, spare capacity and a share of the segment's index.
pub(super) const TABLE_SHARE_BYTES: usize = 21;

/// How a value is stored, by the names that `OBJECT ENCODING` uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// A string that is a 64-bit integer in its canonical form.
    Int,
    /// A string of at most 44 bytes that has not been edited in place.
    Embstr,
    /// Any other string.
    Raw,
    /// A small collection in one allocation.
    Listpack,
    /// A small set of integers in one allocation.
    Intset,
    /// A large set or hash.
    Hashtable,
    /// A large list.
    Quicklist,
    /// A large sorted set.
    Skiplist,
    /// A stream.
    Stream,
}

impl Encoding {
    /// The encoding that Redis chooses for a string stored by `SET`.
    pub(crate) fn of_string(value: &[u8]) -> Self {
        if value.len() > EMBSTR_LIMIT_BYTES {
            Self::Raw
        } else if crate::number::parse_i64(value).is_some() {
            Self::Int
        } else {
            Self::Embstr
        }
    }

    /// The name that `OBJECT ENCODING` replies.
    pub fn name(self) -> &'static str {
        match self {
            Self::Int => "int",
            Self::Embstr => "embstr",
            Self::Raw => "raw",
            Self::Listpack => "listpack",
            Self::Intset => "intset",
            Self::Hashtable => "hashtable",
            Self::Quicklist => "quicklist",
            Self::Skiplist => "skiplist",
            Self::Stream => "stream",
        }
    }
}

/// A key and its value. The entry takes 16 bytes in the table, and points to the data on the heap.
#[derive(Clone, Debug)]
pub enum Entry {
    /// A string that has not been edited in place, or any large string.
    String(Blob),
    /// A collection, a module value such as JSON, or a small string that has been edited in place.
    Object(Box<Object>),
}

/// A value that grows in place.
#[derive(Clone, Debug)]
pub enum Value {
    /// A string edited by `APPEND`, `SETRANGE` or `SETBIT`. It becomes an [`Entry::String`] once it
    /// is large.
    String(Vec<u8>),
    /// A list.
    List(Box<List>),
    /// A hash.
    Hash(Hash),
    /// A set.
    Set(Set),
    /// A sorted set.
    SortedSet(SortedSet),
    /// A stream.
    Stream(Box<Stream>),
}

/// A borrowed view of a value, independent of how its object stores it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ValueRef<'a> {
    String(&'a Vec<u8>),
    List(&'a List),
    Hash(&'a Hash),
    Set(&'a Set),
    SortedSet(&'a SortedSet),
    Stream(&'a Stream),
    Module(&'a Stored),
}

impl<'a> From<&'a Value> for ValueRef<'a> {
    #[inline]
    fn from(value: &'a Value) -> Self {
        match value {
            Value::String(bytes) => Self::String(bytes),
            Value::List(list) => Self::List(list),
            Value::Hash(hash) => Self::Hash(hash),
            Value::Set(set) => Self::Set(set),
            Value::SortedSet(set) => Self::SortedSet(set),
            Value::Stream(stream) => Self::Stream(stream),
        }
    }
}

/// Evaluates `$call` on the [`Collection`] in `$value`, which is a [`Value`] or a [`ValueRef`]. For
/// a string, evaluates `$string`. Further match arms may follow.
macro_rules! on_collection {
    ($kind:ident: $value:expr, $bytes:ident => $string:expr, $found:ident => $call:expr $(, $other:pat => $result:expr)*) => {
        match $value {
            $kind::String($bytes) => $string,
            $kind::List($found) => $call,
            $kind::Hash($found) => $call,
            $kind::Set($found) => $call,
            $kind::SortedSet($found) => $call,
            $kind::Stream($found) => $call,
            $($other => $result,)*
        }
    };
}

impl ValueRef<'_> {
    pub(super) fn type_name(self) -> &'static str {
        match self {
            Self::String(_) => "string",
            Self::List(_) => "list",
            Self::Hash(_) => "hash",
            Self::Set(_) => "set",
            Self::SortedSet(_) => "zset",
            Self::Stream(_) => "stream",
            Self::Module(stored) => stored.value().module_type().name(),
        }
    }

    pub(super) fn encoding(self) -> Encoding {
        on_collection!(Self: self, _bytes => Encoding::Raw, found => found.encoding(), Self::Module(_) => Encoding::Raw)
    }
}

impl Value {
    /// The encoding that `OBJECT ENCODING` reports.
    #[cfg(test)]
    pub(crate) fn encoding(&self) -> Encoding {
        ValueRef::from(self).encoding()
    }

    /// The estimated heap usage of the value.
    pub(super) fn heap_bytes(&self) -> usize {
        on_collection!(Self: self, bytes => allocated(bytes.capacity()), found => found.heap_bytes())
    }

    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        if let Self::List(list) = self {
            mover.move_box(list);
        } else if let Self::Stream(stream) = self {
            mover.move_box(stream);
        }
        on_collection!(Self: self, bytes => mover.move_vec(bytes), found => found.relocate(mover));
    }
}

impl Entry {
    /// Creates an entry for a collection, or for a string that is edited in place.
    pub(super) fn of_value(key: &[u8], value: Value, deadline: Option<i64>, clock: u32) -> Self {
        Self::Object(Box::new(Object::new(
            key,
            StoredValue::Core(value),
            deadline,
            clock,
        )))
    }

    /// The key.
    #[inline]
    pub fn key(&self) -> &[u8] {
        match self {
            Self::String(blob) => blob.key(),
            Self::Object(object) => object.key(),
        }
    }

    /// The bytes of a string.
    ///
    /// # Errors
    /// [`ErrorReply::WrongType`] if it is no string.
    #[inline]
    pub fn string(&self) -> Result<&[u8], ErrorReply> {
        match self {
            Self::String(blob) => Ok(blob.value()),
            Self::Object(object) => object.string().ok_or(ErrorReply::WrongType),
        }
    }

    /// Replies with the string. A long string is shared instead of copied, if the encoder supports
    /// that.
    ///
    /// # Errors
    /// [`ErrorReply::WrongType`] if it is no string; nothing is written then.
    #[inline]
    pub fn reply_string(&self, reply: &mut Encoder<'_>) -> Result<(), ErrorReply> {
        let value = self.string()?;
        if value.len() >= LARGE_VALUE_BYTES
            && let Self::String(blob) = self
            && let Some(long) = blob.as_long()
        {
            reply.bulk_shared(long.share());
        } else {
            reply.bulk(value);
        }
        Ok(())
    }

    /// When the key expires, if ever.
    pub fn deadline(&self) -> Option<UnixMillis> {
        self.deadline_ms().map(UnixMillis)
    }

    /// The name that `TYPE` replies.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::String(_) => "string",
            Self::Object(object) => object.type_name(),
        }
    }

    /// How the value is stored.
    pub fn encoding(&self) -> Encoding {
        match self {
            Self::String(blob) => blob.encoding(),
            Self::Object(object) => object.encoding(),
        }
    }

    /// Seconds since the last access. Valid only under
    /// [`AccessTracking::Lru`](super::AccessTracking::Lru).
    pub(crate) fn idle_seconds(&self, now: Now) -> u32 {
        access::idle_seconds(self.clock(), now.unix)
    }

    /// An estimate of the memory that the key takes, its shares of the table and of the index of deadlines included.
    #[inline]
    pub fn memory_bytes(&self) -> usize {
        let heap = match self {
            Self::String(blob) => blob.memory_bytes(),
            Self::Object(object) => allocated(size_of::<Object>()) + object.heap_bytes(),
        };
        TABLE_SHARE_BYTES + heap + self.deadline_record_bytes()
    }

    #[inline]
    pub(super) fn deadline_record_bytes(&self) -> usize {
        usize::from(self.has_deadline()) * RECORD_BYTES
    }

    #[inline]
    fn has_deadline(&self) -> bool {
        match self {
            Self::String(blob) => blob.has_deadline(),
            Self::Object(object) => object.deadline().is_some(),
        }
    }

    /// Defragments the entry by moving its allocations off sparsely used pages.
    #[inline]
    pub(super) fn relocate(&mut self, mover: &mut Mover<'_>) {
        match self {
            Self::String(blob) => blob.relocate(mover),
            Self::Object(object) => {
                mover.move_box(object);
                object.relocate(mover);
            }
        }
    }

    /// Emits the commands that rebuild this entry, whatever its key held before.
    pub fn emit_effects(&self, effects: &mut Effects) {
        if !self.is_string() {
            effects.emit(&[b"DEL", self.key()]);
        }
        self.emit_creation(effects);
    }

    /// Emits the commands that rebuild this entry, assuming that its key does not exist.
    pub(super) fn emit_creation(&self, effects: &mut Effects) {
        if let Some(plain) = self.expanded(usize::MAX) {
            return plain.emit_creation(effects);
        }
        let mut digits = itoa::Buffer::new();
        let deadline = self.deadline_ms().map(|at| digits.format(at).as_bytes());
        match self.string() {
            // `SET` alone would encode a short string as `embstr` or `int`. `APPEND` preserves the
            // `raw` encoding.
            Ok(value) if self.encoding() == Encoding::Raw && value.len() <= EMBSTR_LIMIT_BYTES => {
                emit_set(effects, self.key(), b"", deadline);
                effects.emit(&[b"APPEND", self.key(), value]);
            }
            Ok(value) => emit_set(effects, self.key(), value, deadline),
            Err(_) => self.emit_collection(effects, deadline),
        }
    }

    fn emit_collection(&self, effects: &mut Effects, deadline: Option<&[u8]>) {
        let Self::Object(object) = self else { return };
        on_collection!(ValueRef: object.contents(), _bytes => {}, found => found.emit_rebuild(object.key(), effects),
            ValueRef::Module(stored) => stored.emit_rebuild(object.key(), effects));
        if let Some(at) = deadline {
            effects.emit(&[b"PEXPIREAT", object.key(), at]);
        }
    }

    /// The earliest field deadline, if the value is a hash with expiring fields.
    #[inline]
    pub(crate) fn part_deadline_ms(&self) -> Option<i64> {
        match self {
            Self::String(_) => None,
            Self::Object(object) => {
                on_collection!(ValueRef: object.plain_contents()?, _bytes => None, found => found.next_deadline(), ValueRef::Module(_) => None)
            }
        }
    }

    /// Whether the value is a hash whose fields have all expired.
    #[inline]
    pub(super) fn has_only_expired_fields(&self, now: Now) -> bool {
        matches!(self, Self::Object(object) if matches!(object.plain_contents(), Some(ValueRef::Hash(hash)) if hash.is_all_due(now.unix.0)))
    }

    #[inline]
    pub(super) fn deadline_ms(&self) -> Option<i64> {
        match self {
            Self::String(blob) => blob.deadline(),
            Self::Object(object) => object.deadline(),
        }
    }

    pub(super) fn set_deadline_ms(&mut self, deadline: Option<i64>) {
        match self {
            Self::String(blob) => blob.set_deadline(deadline),
            Self::Object(object) => object.set_deadline(deadline),
        }
    }

    #[inline]
    pub(super) fn clock(&self) -> u32 {
        match self {
            Self::String(blob) => blob.clock(),
            Self::Object(object) => object.clock(),
        }
    }

    #[inline]
    pub(super) fn set_clock(&mut self, clock: u32) {
        match self {
            Self::String(blob) => blob.set_clock(clock),
            Self::Object(object) => object.set_clock(clock),
        }
    }

    /// The same value under another key.
    pub(super) fn with_key(mut self, key: &[u8]) -> Self {
        if u16::try_from(key.len()).is_err()
            && let Some(plain) = self.expanded(LARGE_VALUE_BYTES)
        {
            // A compressed entry cannot hold so long a key.
            self = plain;
        }
        match &mut self {
            Self::String(blob) => blob.set_key(key),
            Self::Object(object) => object.set_key(key),
        }
        self
    }

    /// Whether the entry is a string in one allocation with its key. Such an entry can be freed as
    /// soon as it is replaced.
    #[inline]
    pub(super) fn is_short_string(&self) -> bool {
        matches!(self, Self::String(blob) if blob.as_long().is_none())
    }

    /// The value, if it supports incremental serialization.
    pub(crate) fn capturable(&mut self) -> Option<&mut dyn Capturable> {
        match self {
            Self::Object(object) => object.value_mut()?.capturable(),
            Self::String(blob) => Some(blob.as_long_mut()?),
        }
    }

    /// The value, if it is of a module type.
    #[inline]
    pub(crate) fn module(&self) -> Option<&Stored> {
        match self {
            Self::Object(object) => object.module(),
            Self::String(_) => None,
        }
    }

    pub(crate) fn stream_mut(&mut self) -> Option<&mut Stream> {
        match self {
            Self::Object(object) => object.collection_mut(),
            Self::String(_) => None,
        }
    }

    /// Whether the value is larger than `piece_bytes` and can be serialized incrementally.
    pub(super) fn has_pieces(&mut self, piece_bytes: usize) -> bool {
        self.memory_bytes() > piece_bytes
            && match self {
                Self::Object(object) => object.value_mut().is_some_and(StoredValue::is_capturable),
                Self::String(blob) => blob.as_long().is_some(),
            }
    }
}

fn emit_set(effects: &mut Effects, key: &[u8], value: &[u8], deadline: Option<&[u8]>) {
    match deadline {
        Some(at) => effects.emit(&[b"SET", key, value, b"PXAT", at]),
        None => effects.emit(&[b"SET", key, value]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_takes_sixteen_bytes() {
        assert_eq!(size_of::<Entry>(), 16);
    }

    #[test]
    fn a_string_gets_the_same_object_encoding_as_in_redis() {
        for (value, encoding) in [
            (&b"12"[..], "int"),
            (b"-9223372036854775808", "int"),
            (b"9223372036854775808", "embstr"),
            (b"012", "embstr"),
            (b"", "embstr"),
            (&[b'x'; 44], "embstr"),
            (&[b'x'; 45], "raw"),
        ] {
            assert_eq!(Encoding::of_string(value).name(), encoding);
        }
    }
}
