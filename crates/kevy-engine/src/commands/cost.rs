//! Estimates how long a command takes, from the [`Cost`] in its row, its arguments and the sizes of its values.
//!
//! An estimate is a lower bound. The server uses it to decide which commands run as jobs, and measures those that it cannot predict.

use super::is_option;
use super::sorted_set::get::count_between;
use crate::Command;
use crate::keyspace::{Entry, ValueRef};
use crate::number::parse_i64;
use core::time::Duration;
use kevy_proto::command::{Cost, Keys, Kind};
use kevy_proto::resp::Args;

/// The time to go through one byte of a collection or a document, and through this many bytes of a string.
const NANOS_PER_BYTE: u64 = 4;
const STRING_BYTES_PER_NANO: u64 = 4;
/// A request that names fewer elements than this is short, whatever its value.
const FEW_ELEMENTS: usize = 256;
/// In a sorted set of this size, it pays to count the members between two bounds.
const MANY_MEMBERS: usize = 2048;

/// The size of a value.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extent {
    /// The number of elements, or of bytes in a string.
    len: usize,
    /// The time to go through all of them.
    nanos: u64,
    /// The number of members between the bounds that follow the key of a large sorted set.
    between: Option<usize>,
}

impl Extent {
    /// Measures the value of the key at position `at` of a request.
    pub fn of(entry: &Entry, cost: Cost, args: Args<'_>, at: usize) -> Self {
        let mut between = None;
        let bytes = entry.plain_bytes() as u64;
        let (len, nanos) = match entry {
            // The size of a compressed value stands for its length, which only expanding it would tell. That takes a nanosecond a byte.
            _ if entry.compressed_kind().is_some() && entry.is_string() => (bytes as usize, bytes),
            _ if entry.compressed_kind().is_some() => (1, bytes * NANOS_PER_BYTE),
            Entry::String(blob) => (blob.value().len(), bytes / STRING_BYTES_PER_NANO),
            Entry::Object(object) => {
                let len = match object.contents() {
                    ValueRef::String(bytes) => bytes.len(),
                    ValueRef::List(list) => list.len(),
                    ValueRef::Hash(hash) => hash.len(i64::MIN),
                    ValueRef::Set(set) => set.len(),
                    ValueRef::SortedSet(set) => {
                        let is_unknown = || matches!(cost, Cost::Part(visited) if visited(args, set.len()).is_none());
                        if set.len() >= MANY_MEMBERS && is_unknown() {
                            let limit = count_after(args, at + 3, "limit", 2).unwrap_or(usize::MAX);
                            between = count_between(set, args.at(at + 1), args.at(at + 2))
                                .map(|count| count.min(limit));
                        }
                        set.len()
                    }
                    ValueRef::Stream(stream) => stream.entries().len() as usize,
                    ValueRef::Module(_) => 1,
                };
                (len, bytes * NANOS_PER_BYTE)
            }
        };
        Self {
            len,
            nanos,
            between,
        }
    }
}

/// The predicted running time of a request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Estimate {
    /// The request takes about this long, or longer.
    pub least: Duration,
    /// The time to go through all values that the request names. Copying them takes less.
    pub of_values: Duration,
}

/// Whether the arguments alone show that a request is short, so that its values need not be looked at.
#[inline]
pub fn is_short(cost: Cost, args: Args<'_>) -> bool {
    matches!(cost, Cost::Part(visited) if visited(args, isize::MAX as usize).is_some_and(|count| count < FEW_ELEMENTS))
}

/// A bound on both times of the [`estimate`] for a request with `keys` values of at most `bytes` each. `None` if they do not bound it.
#[inline]
pub fn at_most(cost: Cost, args: Args<'_>, keys: usize, bytes: usize) -> Option<Duration> {
    let passes = match cost {
        Cost::Values | Cost::Smallest => 1,
        Cost::Product => bytes,
        // Only a draw with repetitions visits more elements than a value has.
        Cost::Part(visited) => visited(args, 1).unwrap_or(1),
        Cost::Unstated
        | Cost::Request
        | Cost::InPlace
        | Cost::Keyspace
        | Cost::Script
        | Cost::Query => return None,
    };
    let bytes = keys.saturating_mul(bytes).saturating_mul(passes.max(1)) as u64;
    Some(Duration::from_nanos(bytes.saturating_mul(NANOS_PER_BYTE)))
}

/// Estimates a request. `extents` are those of its keys, in the order of [`Keys::positions`].
pub fn estimate(cost: Cost, command: &Command, args: Args<'_>, extents: &[Extent]) -> Estimate {
    let sum = |extents: &[Extent]| extents.iter().map(|extent| extent.nanos).sum();
    let sources = match command.keys {
        _ if !command.is_write() => extents,
        _ if command.kind == Kind::Copy => extents.get(..1).unwrap_or_default(),
        Keys::WithOption { .. } => extents.get(..1).unwrap_or_default(),
        Keys::None
        | Keys::Range { .. }
        | Keys::Counted { .. }
        | Keys::CountedPairs { .. }
        | Keys::AfterOption { .. } => extents.get(1..).unwrap_or_default(),
    };
    let first = sources.first().copied().unwrap_or_default();
    let least = match cost {
        Cost::Values => sum(sources),
        // An intersection with a limit may end after a few members.
        Cost::Smallest if args.len() > 4 && is_option(args, args.len() - 2, "limit") => 0,
        Cost::Smallest => {
            let smallest = sources.iter().map(|extent| extent.nanos).min();
            smallest.unwrap_or(0) * sources.len() as u64
        }
        Cost::Product => (sources.iter()).fold(1_u64, |product, extent| {
            product.saturating_mul(extent.len as u64)
        }),
        Cost::Part(visited) => {
            let count = visited(args, first.len).or(first.between).unwrap_or(0) as u128;
            let nanos = u128::from(first.nanos) * count / first.len.max(1) as u128;
            u64::try_from(nanos).unwrap_or(u64::MAX)
        }
        Cost::Unstated
        | Cost::Request
        | Cost::InPlace
        | Cost::Keyspace
        | Cost::Script
        | Cost::Query => 0,
    };
    Estimate {
        least: Duration::from_nanos(least),
        of_values: Duration::from_nanos(sum(extents)),
    }
}

pub(crate) fn all(_: Args<'_>, len: usize) -> Option<usize> {
    Some(len)
}

pub(crate) fn unknown(_: Args<'_>, _: usize) -> Option<usize> {
    None
}

/// For `key start stop`, where a negative index counts from the end.
pub(crate) fn ranks(args: Args<'_>, len: usize) -> Option<usize> {
    // Most requests ask for a first page. An upper bound is enough for them, and saves the parsing.
    if let Some([b'0'..=b'9'] | [b'0'..=b'9', _]) = args.get(3) {
        return Some(len.min(100));
    }
    let index = |at| {
        let index = parse_i64(args.get(at)?)?;
        Some(if index < 0 { index + len as i64 } else { index })
    };
    let (start, stop) = (index(2)?.max(0), index(3)?.min(len as i64 - 1));
    Some(usize::try_from(stop.saturating_sub(start) + 1).unwrap_or(0))
}

/// For `key [start stop]`. A range of bits is not estimated.
pub(crate) fn ranks_or_all(args: Args<'_>, len: usize) -> Option<usize> {
    match args.len() {
        2 => Some(len),
        4 => ranks(args, len),
        _ => None,
    }
}

/// For `key min max [LIMIT offset count | COUNT count]`. The length of a range is known only if it is open at both ends.
pub(crate) fn bounds(args: Args<'_>, len: usize) -> Option<usize> {
    let is_open = |at| {
        ["-", "+", "-inf", "+inf", "inf"]
            .into_iter()
            .any(|end| is_option(args, at, end))
    };
    let limit = count_after(args, 4, "limit", 2).or_else(|| count_after(args, 4, "count", 1));
    match limit {
        Some(limit) if limit < FEW_ELEMENTS => Some(limit),
        _ => (is_open(2) && is_open(3) && args.at(2) != args.at(3))
            .then(|| limit.map_or(len, |limit| limit.min(len))),
    }
}

pub(crate) fn zrange(args: Args<'_>, len: usize) -> Option<usize> {
    if (4..args.len()).any(|at| is_option(args, at, "byscore") || is_option(args, at, "bylex")) {
        bounds(args, len)
    } else {
        ranks(args, len)
    }
}

pub(crate) fn zrangestore(args: Args<'_>, len: usize) -> Option<usize> {
    zrange(args.skip(1), len)
}

/// For `key [count]`, where a negative count allows repetitions.
pub(crate) fn drawn(args: Args<'_>, len: usize) -> Option<usize> {
    let count = args.get(2).and_then(parse_i64).unwrap_or(1);
    Some(usize::try_from(count).map_or(count.unsigned_abs() as usize, |count| count.min(len)))
}

/// For `key cursor [COUNT count]`.
pub(crate) fn scanned(args: Args<'_>, len: usize) -> Option<usize> {
    Some(count_after(args, 3, "count", 1).unwrap_or(0).min(len))
}

/// For `SORT`, which sorts all elements unless `BY` names no pattern.
pub(crate) fn sorted(args: Args<'_>, len: usize) -> Option<usize> {
    (2..args.len())
        .all(|at| !is_option(args, at, "by"))
        .then_some(len)
}

/// For `key [path ...]`. Only the size of a whole document is known.
#[cfg(feature = "json")]
pub(crate) fn document(args: Args<'_>, len: usize) -> Option<usize> {
    (args.len() == 2 || args.iter().skip(2).any(|path| matches!(path, b"$" | b"."))).then_some(len)
}

/// The count that stands `distance` arguments after `option`, which is looked for from position `first` on.
fn count_after(args: Args<'_>, first: usize, option: &str, distance: usize) -> Option<usize> {
    let at = (first..args.len()).rfind(|at| is_option(args, *at, option))?;
    usize::try_from(parse_i64(args.get(at + distance)?)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::families;
    use kevy_proto::command::Flags;
    use kevy_proto::resp::RequestBuffer;

    #[test]
    fn every_command_that_is_not_fast_states_its_cost() {
        for spec in families()
            .flatten()
            .flat_map(|spec| spec.subcommands.iter().chain([spec]))
        {
            let is_fast = spec.complexity == "O(1)" || spec.flags.contains(Flags::FAST);
            let has_handler = spec.subcommands.is_empty() && spec.name != "help";
            let is_stated = !matches!(spec.cost, Cost::Unstated);
            assert!(
                is_fast || is_stated || !has_handler,
                "{} needs a cost",
                spec.name
            );
        }
    }

    #[test]
    fn the_arguments_give_the_number_of_visited_elements() {
        type Visited = fn(Args<'_>, usize) -> Option<usize>;
        let cases: [(Visited, &str, Option<usize>); 14] = [
            (ranks, "LRANGE k 0 -1", Some(1000)),
            (ranks, "LRANGE k -10 9223372036854775807", Some(10)),
            (
                ranks,
                "LRANGE k 9223372036854775807 -9223372036854775808",
                Some(0),
            ),
            (zrange, "ZRANGE k +inf -inf BYSCORE REV", Some(1000)),
            (zrange, "ZRANGE k 1 2 BYSCORE", None),
            (zrangestore, "ZRANGESTORE to k 105 109", Some(5)),
            (ranks, "LRANGE k 0 9", Some(100)),
            (bounds, "ZRANGEBYSCORE k 0 5 LIMIT 0 10", Some(10)),
            (bounds, "XRANGE k - + COUNT 500", Some(500)),
            (drawn, "SRANDMEMBER k -5000", Some(5000)),
            (scanned, "HSCAN k 0 COUNT 5000", Some(1000)),
            (sorted, "SORT k BY nosort LIMIT 0 1", None),
            (document, "JSON.GET k INDENT x $", Some(1000)),
            (document, "JSON.GET k $.a", None),
        ];
        for (visited, line, expected) in cases {
            let request = RequestBuffer::from_slices(line.split(' ').map(str::as_bytes));
            assert_eq!(visited(request.args(), 1000), expected, "{line}");
        }
    }
}
