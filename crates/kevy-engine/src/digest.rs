//! 160-bit digests of keys and values, used to check that two engines hold the same data.
//!
//! A key's digest is a SHA-1 over a canonical form of its persistent, client-visible state: name,
//! type, value, deadline, field deadlines, and a stream's ids, counters, groups, consumers and
//! pending entries. It does not depend on the encoding, or on the insertion order in sets, hashes
//! and sorted sets, because element digests are combined by XOR. Key digests are combined in the
//! same way, so the digest of a dataset is the XOR of its shards' digests, for any number of
//! shards.
//!
//! A stream consumer's last-seen time is excluded, because it is neither logged nor replicated.

use crate::keyspace::{Entry, HIDDEN, ValueRef};
use crate::rdb::module::ModuleEncoder;
use crate::types::Stored;
use crate::value::capture::Piece;
use crate::value::stream::{Group, StreamId};
use crate::value::string::BLOCK_BYTES;
use crate::value::{Hash, List, Set, SortedSet, Stream};
use alloc::vec::Vec;
use core::fmt;
use core::ops::BitXorAssign;
use kevy_proto::resp::Args;
use kevy_proto::time::{Now, UnixMillis};
use sha1::{Digest as _, Sha1};

/// Bytes of a digest.
const BYTES: usize = 20;

/// A digest, displayed as 40 hexadecimal digits. The digest of an empty dataset is zero.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest([u8; BYTES]);

impl Digest {
    /// The digest of a key and its value, or zero if the key has expired.
    pub fn of_key(entry: &Entry, now: Now) -> Self {
        let value = Self::of_value(entry, now);
        if value == Self::default() {
            return value;
        }
        Form::default().bytes(entry.key()).digest(value).finish()
    }

    /// Mixes the database number into a key's digest. Database 0 leaves the digest unchanged.
    #[must_use]
    pub(crate) fn in_database(self, database: u32) -> Self {
        if database == 0 || self == Self::default() {
            return self;
        }
        let number = database.to_le_bytes();
        Form::default().bytes(&number).digest(self).finish()
    }

    /// Like [`Digest::of_key`], but without the key's name.
    pub fn of_value(entry: &Entry, now: Now) -> Self {
        let is_due = |at: UnixMillis| now.unix > at;
        if entry.deadline().is_some_and(is_due) {
            return Self::default();
        }
        let value = match &*entry.plain() {
            Entry::String(blob) => string(blob.value()),
            Entry::Object(object) => match object.contents() {
                ValueRef::String(bytes) => string(bytes),
                ValueRef::List(found) => list(found),
                ValueRef::Set(found) => set(found),
                ValueRef::Hash(found) => hash(found, now.unix.0),
                ValueRef::SortedSet(found) => sorted_set(found),
                ValueRef::Stream(found) => stream(found),
                ValueRef::Module(stored) => module(stored),
            },
        };
        if value == Self::default() {
            return value;
        }
        let deadline = entry.deadline().map(|at| at.0);
        Form::default()
            .bytes(entry.type_name().as_bytes())
            .digest(value)
            .optional(deadline)
            .finish()
    }
}

/// An incremental digest of the commands (effects) with which a [`Transfer`](crate::keyspace::Transfer) rebuilds a value, used to compare
/// two collections. It does not depend on how elements are batched into effects, or on the order of elements in hashes, sets and sorted
/// sets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TransferDigest {
    digest: Digest,
    /// The number of items hashed so far whose order matters, such as list elements.
    ordered: u64,
}

impl TransferDigest {
    /// Adds the next of the commands that rebuild the value to the digest.
    pub fn add(&mut self, effect: Args<'_>) {
        let name = effect.get(0).unwrap_or_default();
        let (words, is_ordered) = match name {
            b"DEL" => return *self = Self::default(),
            b"PEXPIREAT" if effect.get(2) == Some(HIDDEN) => return,
            // Hash a string in fixed-size blocks, so that the digest does not depend on how it was split into `APPEND`s.
            b"APPEND" => {
                for block in effect.get(2).unwrap_or_default().chunks(BLOCK_BYTES) {
                    self.ordered += 1;
                    self.digest ^= Form::default().number(self.ordered).bytes(block).finish();
                }
                return;
            }
            b"HSET" | b"ZADD" => (2, false),
            b"SADD" => (1, false),
            b"RPUSH" => (1, true),
            _ => (effect.len().max(1), name != b"HPEXPIREAT"),
        };
        // Hash each element (`words` arguments) after the command name and key. `max(3)` makes the loop run once for a
        // command with no such arguments.
        for start in (2..effect.len().max(3)).step_by(words) {
            self.ordered += u64::from(is_ordered);
            let form = Form::default()
                .bytes(name)
                .number(self.ordered * u64::from(is_ordered));
            let element = (start..start + words).filter_map(|at| effect.get(at));
            self.digest ^= element.fold(form, Form::bytes).finish();
        }
    }
}

impl BitXorAssign for Digest {
    fn bitxor_assign(&mut self, other: Self) {
        let pairs = self.0.iter_mut().zip(other.0);
        pairs.for_each(|(byte, other)| *byte ^= other);
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

/// A canonical encoding that feeds the hash function. Every item is prefixed with its length, so different values never
/// encode alike.
#[derive(Default)]
struct Form(Sha1);

impl Form {
    fn bytes(mut self, bytes: &[u8]) -> Self {
        self.0.update((bytes.len() as u64).to_le_bytes());
        self.0.update(bytes);
        self
    }

    fn number(mut self, number: u64) -> Self {
        self.0.update(number.to_le_bytes());
        self
    }

    fn optional(self, number: Option<i64>) -> Self {
        match number {
            Some(number) => self.number(1).number(number.cast_unsigned()),
            None => self.number(0),
        }
    }

    fn id(self, id: StreamId) -> Self {
        self.number(id.ms).number(id.seq)
    }

    fn digest(mut self, digest: Digest) -> Self {
        self.0.update(digest.0);
        self
    }

    fn finish(self) -> Digest {
        Digest(self.0.finalize().into())
    }
}

/// An order-independent digest of distinct elements.
#[derive(Default)]
struct Unordered {
    count: u64,
    all: Digest,
}

impl Unordered {
    fn add(&mut self, element: Form) {
        self.count += 1;
        self.all ^= element.finish();
    }

    fn finish(self) -> Digest {
        Form::default().number(self.count).digest(self.all).finish()
    }
}

fn string(value: &[u8]) -> Digest {
    Form::default().bytes(value).finish()
}

/// The digest of a module value's RDB encoding, which is produced in pieces to save memory.
fn module(stored: &Stored) -> Digest {
    const PIECE_BYTES: usize = 64 * 1024;
    let (mut form, mut bytes) = (Form::default(), Vec::new());
    let mut encoder = ModuleEncoder::begin(stored, &mut bytes);
    loop {
        let piece = encoder.advance(PIECE_BYTES, &mut bytes);
        form.0.update(bytes.drain(..));
        if piece == Piece::Last {
            return form.finish();
        }
    }
}

fn list(list: &List) -> Digest {
    list.iter().fold(Form::default(), Form::bytes).finish()
}

fn set(set: &Set) -> Digest {
    let mut members = Unordered::default();
    set.iter()
        .for_each(|member| members.add(Form::default().bytes(&member)));
    members.finish()
}

/// The digest of a hash, or zero if all of its fields have expired.
fn hash(hash: &Hash, now_ms: i64) -> Digest {
    let mut fields = Unordered::default();
    for field in hash.fields(now_ms) {
        let named = Form::default().bytes(field.name).bytes(field.value);
        fields.add(named.optional(field.deadline));
    }
    if fields.count == 0 {
        return Digest::default();
    }
    fields.finish()
}

fn sorted_set(set: &SortedSet) -> Digest {
    let mut members = Unordered::default();
    for (member, score) in set.elements() {
        members.add(Form::default().bytes(member).number(score.to_bits()));
    }
    members.finish()
}

fn stream(stream: &Stream) -> Digest {
    let entries = stream.entries();
    let mut form = Form::default()
        .id(entries.last_id())
        .id(entries.max_deleted_id())
        .number(entries.added().cast_unsigned())
        .number(entries.len());
    for entry in entries.range(StreamId::MIN, StreamId::MAX) {
        form = form.id(entry.id).number(entry.elements().count() as u64);
        for element in entry.elements() {
            form = element.with_text(|text| form.bytes(text));
        }
    }
    let groups = stream.groups();
    form = form.number(groups.len() as u64);
    groups
        .fold(form, |form, (name, found)| group(form.bytes(name), found))
        .finish()
}

fn group(form: Form, group: &Group) -> Form {
    let mut form = form
        .id(group.last_id)
        .optional(group.entries_read)
        .number(group.consumers_len() as u64);
    for consumer in group.consumers() {
        form = form.bytes(consumer.name());
    }
    form = form.number(group.pending_len() as u64);
    for (id, pending) in group.pending_range(StreamId::MIN, StreamId::MAX) {
        let consumer = group.consumer(pending.consumer);
        form = form
            .id(id)
            .bytes(consumer.map_or(&[][..], |consumer| consumer.name()))
            .number(pending.time_ms().cast_unsigned())
            .number(pending.deliveries.cast_unsigned());
    }
    form
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn combining_digests_is_commutative_and_its_own_inverse() {
        let (a, b) = (string(b"a"), string(b"b"));
        let (mut one, mut other) = (a, b);
        one ^= b;
        other ^= a;
        assert_eq!(one, other);
        one ^= b;
        assert_eq!(one, a);
    }

    #[test]
    fn the_same_bytes_split_into_different_items_have_different_digests() {
        let of = |parts: [&[u8]; 2]| {
            parts
                .into_iter()
                .fold(Form::default(), Form::bytes)
                .finish()
        };
        assert_ne!(of([b"a", b"bc"]), of([b"ab", b"c"]));
        assert_ne!(
            Form::default().optional(None).finish(),
            Form::default().optional(Some(0)).finish()
        );
    }

    #[test]
    fn a_digest_is_shown_as_forty_digits() {
        assert_eq!(Digest::default().to_string(), "0".repeat(40));
        assert_eq!(
            Form::default().finish().to_string(),
            "da39a3ee5e6b4b0d3255bfef95601890afd80709"
        );
    }
}
