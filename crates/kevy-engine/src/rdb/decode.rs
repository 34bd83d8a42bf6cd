//! Decodes values from the RDB format.

use super::element::Element;
use super::primitive::Reader;
use super::{Kind, intset, listpack, stream, ziplist, zipmap};
use crate::double;
use crate::keyspace::Value;
use crate::types::Stored;
use crate::value::hash::{Field, LATEST_DEADLINE_MS};
use crate::value::sorted_set::Accumulator;
use crate::value::{Collection, EncodingLimits, End, Hash, List, Member, Set, Stream};
use alloc::borrow::Cow;
use alloc::boxed::Box;

/// A value decoded from the RDB format.
#[derive(Debug)]
pub enum Decoded<'a> {
    /// A string.
    String(Cow<'a, [u8]>),
    /// A collection. Only a stream may be empty.
    Collection(Value),
    /// A value of a [module type](crate::types), such as a JSON document.
    #[expect(private_interfaces, reason = "other crates only pass the value on")]
    Module(Box<Stored>),
}

impl Decoded<'_> {
    /// The memory of a JSON document or Bloom filter, and 0 for other types.
    #[cfg(any(feature = "bloom", feature = "json"))]
    pub(crate) fn module_bytes(&self) -> usize {
        match self {
            Self::String(_) | Self::Collection(_) => 0,
            Self::Module(stored) => stored.heap_bytes(),
        }
    }

    /// The bytes, if the value is a string.
    pub fn string(&self) -> Option<&[u8]> {
        match self {
            Self::String(text) => Some(text),
            Self::Collection(_) | Self::Module(_) => None,
        }
    }
}

/// Receives one element. Returns `None` if the element is invalid there.
type One<'t> = &'t mut dyn FnMut(&[u8]) -> Option<()>;
/// A callback that receives a hash field's name, value and deadline (0 for none).
type Fields<'t> = &'t mut dyn FnMut(&[u8], &[u8], i64) -> Option<()>;
/// A callback that receives two consecutive elements, such as a hash field and its value.
type Pair<'t> = &'t mut dyn FnMut(&[u8], &[u8]) -> Option<()>;
/// A callback that receives a sorted set member and its score.
type Scored<'t> = &'t mut dyn FnMut(&[u8], f64) -> Option<()>;

/// Decodes a value of `kind`, choosing its in-memory encoding by `limits`. Returns `None` if it is
/// corrupt, or is an empty collection other than a stream.
pub fn decode<'a>(
    kind: Kind,
    reader: &mut Reader<'a>,
    limits: &EncodingLimits,
) -> Option<Decoded<'a>> {
    let value = match kind {
        Kind::String => return reader.string().map(Decoded::String),
        Kind::List => list(limits, |push| strings(reader, push)),
        Kind::ListZiplist => list(limits, |push| {
            elements(ziplist::open(&reader.string()?)?, push)
        }),
        Kind::ListZiplists => list(limits, |push| {
            (0..reader.length()?)
                .try_for_each(|_| elements(ziplist::open(&reader.string()?)?, &mut *push))
        }),
        Kind::ListListpacks => list(limits, |push| {
            (0..reader.length()?).try_for_each(|_| list_node(reader, &mut *push))
        }),
        Kind::Set => set(limits, |add| strings(reader, add)),
        Kind::SetIntset => set(limits, |add| {
            intset::open(&reader.string()?)?.try_for_each(|number| add(&Member::from(number)))
        }),
        Kind::SetListpack => set(limits, |add| {
            elements(listpack::open(&reader.string()?)?, add)
        }),
        Kind::Hash => {
            let count = reader.length()?;
            fill_hash(Hash::for_count(count, limits), limits, |set| {
                (0..count).try_for_each(|_| set(&reader.string()?, &reader.string()?, 0))
            })
        }
        Kind::HashZipmap => hash(limits, |set| {
            zipmap::open(&reader.string()?)?.try_for_each(|(name, value)| set(name, value, 0))
        }),
        Kind::HashZiplist => hash(limits, |set| {
            let mut set = |name: &[u8], value: &[u8]| set(name, value, 0);
            pairs(ziplist::open(&reader.string()?)?, &mut set)
        }),
        Kind::HashListpack => hash(limits, |set| {
            let mut set = |name: &[u8], value: &[u8]| set(name, value, 0);
            pairs(listpack::open(&reader.string()?)?, &mut set)
        }),
        Kind::HashDeadlines => hash(limits, |set| {
            fields(reader.milliseconds()?.checked_sub(1)?, reader, set)
        }),
        Kind::HashDeadlinesDraft => hash(limits, |set| fields(0, reader, set)),
        Kind::HashDeadlinesListpack => hash(limits, |set| {
            reader.milliseconds()?;
            packed_fields(reader, set)
        }),
        Kind::HashDeadlinesListpackDraft => hash(limits, |set| packed_fields(reader, set)),
        Kind::HashDeadlinesValkey => hash(limits, |set| valkey_fields(reader, set)),
        Kind::SortedSet => sorted_set(limits, |add| {
            (0..reader.length()?).try_for_each(|_| add(&reader.string()?, reader.double()?))
        }),
        Kind::SortedSetText => sorted_set(limits, |add| {
            (0..reader.length()?).try_for_each(|_| add(&reader.string()?, reader.double_text()?))
        }),
        Kind::SortedSetZiplist => sorted_set(limits, |add| {
            let mut add = |member: &[u8], score: &[u8]| add(member, double::parse(score)?);
            pairs(ziplist::open(&reader.string()?)?, &mut add)
        }),
        Kind::SortedSetListpack => sorted_set(limits, |add| {
            let mut add = |member: &[u8], score: &[u8]| add(member, double::parse(score)?);
            pairs(listpack::open(&reader.string()?)?, &mut add)
        }),
        Kind::Stream1 | Kind::Stream2 | Kind::Stream3 | Kind::Stream4 | Kind::Stream5 => {
            stream::decode(kind, reader).map(Stream::into_value)
        }
    };
    value.map(Decoded::Collection)
}

fn filled<T: Collection>(collection: T) -> Option<Value> {
    (!collection.is_vacant()).then(|| collection.into_value())
}

fn list(limits: &EncodingLimits, fill: impl FnOnce(One<'_>) -> Option<()>) -> Option<Value> {
    let mut list = List::default();
    fill(&mut |text| {
        list.push(End::Right, core::iter::once(text), limits);
        Some(())
    })?;
    filled(list)
}

fn set(limits: &EncodingLimits, fill: impl FnOnce(One<'_>) -> Option<()>) -> Option<Value> {
    let mut set = Set::default();
    fill(&mut |member| set.add(member, limits).then_some(()))?;
    filled(set)
}

fn hash(limits: &EncodingLimits, fill: impl FnOnce(Fields<'_>) -> Option<()>) -> Option<Value> {
    fill_hash(Hash::default(), limits, fill)
}

fn fill_hash(
    mut hash: Hash,
    limits: &EncodingLimits,
    fill: impl FnOnce(Fields<'_>) -> Option<()>,
) -> Option<Value> {
    fill(&mut |name, value, deadline| {
        let field = Field {
            name,
            value,
            deadline: (deadline != 0).then_some(deadline),
        };
        let may_be = (0..=LATEST_DEADLINE_MS).contains(&deadline);
        (may_be && hash.set(field, i64::MIN, limits)).then_some(())
    })?;
    filled(hash)
}

fn sorted_set(
    limits: &EncodingLimits,
    fill: impl FnOnce(Scored<'_>) -> Option<()>,
) -> Option<Value> {
    let mut all = Accumulator::new(limits);
    fill(&mut |member, score| {
        let before = all.len();
        all.add(member, score, |old, _| old);
        (all.len() > before).then_some(())
    })?;
    filled(all.into_set())
}

/// Reads a count and then that many strings, passing each to `take`.
fn strings(reader: &mut Reader<'_>, take: One<'_>) -> Option<()> {
    (0..reader.length()?).try_for_each(|_| take(&reader.string()?))
}

/// Passes each element to `take` as a string.
fn elements<'a>(mut all: impl Iterator<Item = Element<'a>>, take: One<'_>) -> Option<()> {
    all.try_for_each(|element| element.with_text(&mut *take))
}

/// Passes the elements to `take` as pairs of strings. Returns `None` if their number is odd.
fn pairs<'a>(mut all: impl Iterator<Item = Element<'a>>, take: Pair<'_>) -> Option<()> {
    while let Some(first) = all.next() {
        let second = all.next()?;
        first.with_text(|first| second.with_text(|second| take(first, second)))?;
    }
    Some(())
}

/// Reads a quicklist node: one plain element, or a listpack of elements.
fn list_node(reader: &mut Reader<'_>, push: One<'_>) -> Option<()> {
    match reader.length()? {
        1 => push(&reader.string()?),
        2 => elements(listpack::open(&reader.string()?)?, push),
        _ => None,
    }
}

/// Reads a hash with field deadlines in Valkey's format: `[count]([name][value][deadline: 8 bytes, -1 for none])..`
fn valkey_fields(reader: &mut Reader<'_>, set: Fields<'_>) -> Option<()> {
    (0..reader.length()?).try_for_each(|_| {
        let (name, value) = (reader.string()?, reader.string()?);
        let deadline = match reader.milliseconds()? {
            -1 => 0,
            // Valkey allows a wider range of deadlines than kevy, so clamp them.
            at @ 0.. => at.clamp(1, LATEST_DEADLINE_MS),
            _ => return None,
        };
        set(&name, &value, deadline)
    })
}

/// Reads a hash with field deadlines in Redis's format: `[count]([deadline - before_first, 0 for none][name][value])..`
fn fields(before_first: i64, reader: &mut Reader<'_>, set: Fields<'_>) -> Option<()> {
    (0..reader.length()?).try_for_each(|_| {
        let deadline = match reader.length()? {
            0 => 0,
            after => before_first.checked_add_unsigned(after)?,
        };
        set(&reader.string()?, &reader.string()?, deadline)
    })
}

/// Reads a hash from a listpack of triples: name, value, and deadline (0 for none).
fn packed_fields(reader: &mut Reader<'_>, set: Fields<'_>) -> Option<()> {
    let bytes = reader.string()?;
    let mut elements = listpack::open(&bytes)?;
    while let Some(name) = elements.next() {
        let (value, deadline) = (elements.next()?, elements.next()?.integer()?);
        name.with_text(|name| value.with_text(|value| set(name, value, deadline)))?;
    }
    Some(())
}
