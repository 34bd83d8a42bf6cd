//! How `SORT` orders elements.

use super::{Options, Order, pattern};
use crate::{Context, double};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cmp::Ordering;
use kevy_proto::resp::ErrorReply;

/// What an element is ordered by.
enum Weight {
    Number(f64),
    /// A text weight. A missing one sorts first.
    Text(Option<Vec<u8>>),
    /// By the element itself.
    Own,
}

/// Sorts the elements and applies `LIMIT`. Selecting M of N elements takes O(N + M log M) time.
///
/// # Errors
/// If a weight is no number although numbers are asked for.
pub(super) fn ordered(
    cx: &mut Context<'_>,
    elements: Vec<Vec<u8>>,
    options: &Options<'_>,
) -> Result<Vec<Vec<u8>>, ErrorReply> {
    let mut items = Vec::with_capacity(elements.len());
    for (index, element) in elements.into_iter().enumerate() {
        let weight = weight(cx, &element, options.order)?;
        items.push((weight, element, index));
    }
    if cx.keyspace.is_replaying() && has_ties(&items) {
        cx.effects.note_ambiguity();
    }
    let order = |a: &Item, b: &Item| {
        let order = compare(a, b);
        let order = if options.descending {
            order.reverse()
        } else {
            order
        };
        // Equal elements keep their original order.
        order.then(a.2.cmp(&b.2))
    };
    let range = options.range(items.len());
    if range.is_empty() {
        return Ok(Vec::new());
    }
    if range.end < items.len() {
        items.select_nth_unstable_by(range.end, order);
        items.truncate(range.end);
    }
    if range.start > 0 {
        items.select_nth_unstable_by(range.start, order);
        items.drain(..range.start);
    }
    items.sort_unstable_by(order);
    Ok(items.into_iter().map(|(_, element, _)| element).collect())
}

/// A weight, its element, and the element's original index.
type Item = (Weight, Vec<u8>, usize);

/// Whether distinct elements have equal `ALPHA` sort keys. In Redis their order depends on the
/// sorting algorithm.
fn has_ties(items: &[Item]) -> bool {
    let mut by_text = BTreeMap::new();
    items.iter().any(|(weight, element, _)| {
        matches!(weight, Weight::Text(text) if *by_text.entry(text).or_insert(element) != element)
    })
}

fn compare(a: &Item, b: &Item) -> Ordering {
    match (&a.0, &b.0) {
        (Weight::Number(x), Weight::Number(y)) => x
            .partial_cmp(y)
            .unwrap_or(Ordering::Equal)
            // Equal numeric weights are ordered by the element, to make the order deterministic.
            .then_with(|| a.1.cmp(&b.1)),
        (Weight::Text(x), Weight::Text(y)) => x.cmp(y),
        _ => a.1.cmp(&b.1),
    }
}

fn weight(cx: &mut Context<'_>, element: &[u8], order: Order<'_>) -> Result<Weight, ErrorReply> {
    let (pattern, alphabetic) = match order {
        Order::AsTheyAre => (None, true),
        Order::By {
            pattern,
            alphabetic,
        } => (pattern, alphabetic),
    };
    let looked_up = pattern.map(|pattern| pattern::lookup(cx, pattern, element));
    match (looked_up, alphabetic) {
        (None, true) => Ok(Weight::Own),
        (Some(text), true) => Ok(Weight::Text(text)),
        (None, false) => number(element).map(Weight::Number),
        (Some(None), false) => Ok(Weight::Number(0.0)),
        (Some(Some(text)), false) => number(&text).map(Weight::Number),
    }
}

/// Parses a numeric sort weight. As in Redis, the text ends at its first zero byte.
fn number(text: &[u8]) -> Result<f64, ErrorReply> {
    let text = &text[..memchr::memchr(0, text).unwrap_or(text.len())];
    double::parse(text)
        .filter(|number| *number == 0.0 || number.abs() >= f64::MIN_POSITIVE)
        .ok_or(ErrorReply::text(
            "ERR One or more scores can't be converted into double",
        ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sort_parses_numbers_as_redis_does() {
        for (text, value) in [
            (&b"1.5"[..], 1.5),
            (b"0x1p-3", 0.125),
            (b"1\0abc", 1.0),
            (b"-inf", f64::NEG_INFINITY),
        ] {
            assert_eq!(number(text), Ok(value));
        }
        for text in [
            &b" "[..],
            b"",
            b" \t5",
            b"1 ",
            b"nan",
            b"1e400",
            b"1e-310",
            b"1e-400",
            b"x",
        ] {
            assert!(number(text).is_err(), "{text:?}");
        }
    }
}
