//! Loads the input elements of `SORT`.

use super::{Options, Order};
use crate::Context;
use crate::keyspace::{Entry, ValueRef};
use crate::value::{List, Set, SortedSet};
use alloc::vec::Vec;
use core::ops::Range;
use kevy_proto::resp::ErrorReply;

/// Loads the elements of the collection at `key`: only the requested range if no sorting follows, and otherwise all. An
/// unsorted set that is to be stored is sorted as text, so that the result is deterministic.
pub(super) fn load<'a>(
    cx: &mut Context<'_>,
    key: &[u8],
    mut options: Options<'a>,
) -> Result<(Vec<Vec<u8>>, Options<'a>), ErrorReply> {
    let sorts_sets = options.destination.is_some() || cx.keyspace.sorts_sets();
    let Some(entry) = cx.keyspace.lookup(key, cx.now, cx.effects) else {
        return Ok((Vec::new(), options));
    };
    let Entry::Object(object) = entry else {
        return Err(ErrorReply::WrongType);
    };
    let unsorted = matches!(options.order, Order::AsTheyAre);
    let elements = match object.contents() {
        ValueRef::List(list) if unsorted => list_part(list, &options),
        ValueRef::List(list) => list.iter().map(<[u8]>::to_vec).collect(),
        ValueRef::SortedSet(set) if unsorted => sorted_set_part(set, &options),
        ValueRef::SortedSet(set) => set.elements().map(|(member, _)| member.to_vec()).collect(),
        ValueRef::Set(set) if unsorted && !sorts_sets => set_part(set, &options),
        ValueRef::Set(set) => {
            if unsorted {
                options.order = Order::By {
                    pattern: None,
                    alphabetic: true,
                };
            }
            set.iter().map(|member| member.to_vec()).collect()
        }
        ValueRef::String(_) | ValueRef::Hash(_) | ValueRef::Stream(_) | ValueRef::Module(_) => {
            return Err(ErrorReply::WrongType);
        }
    };
    Ok((elements, options))
}

fn list_part(list: &List, options: &Options<'_>) -> Vec<Vec<u8>> {
    let range = options.range(list.len());
    if !options.descending {
        return list.range(range).map(<[u8]>::to_vec).collect();
    }
    let part = list.range(from_end(range, list.len()));
    let mut part: Vec<Vec<u8>> = part.map(<[u8]>::to_vec).collect();
    part.reverse();
    part
}

fn sorted_set_part(set: &SortedSet, options: &Options<'_>) -> Vec<Vec<u8>> {
    let mut ranks = options.range(set.len());
    if options.descending {
        ranks = from_end(ranks, set.len());
    }
    let part = set.range(ranks, options.descending);
    part.map(|(member, _)| member.to_vec()).collect()
}

fn set_part(set: &Set, options: &Options<'_>) -> Vec<Vec<u8>> {
    let range = options.range(set.len());
    let part = set.iter().skip(range.start).take(range.len());
    part.map(|member| member.to_vec()).collect()
}

/// The same range counted from the other end.
fn from_end(range: Range<usize>, length: usize) -> Range<usize> {
    length - range.end..length - range.start
}
