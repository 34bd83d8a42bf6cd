//! `SORT` and `SORT_RO`, for lists, sets and sorted sets.
//!
//! Elements are loaded ([`elements`]), sorted by their own values or by a `BY` pattern ([`order`],
//! [`pattern`]), and returned or stored. Patterns can read only this keyspace, so a sharded caller
//! must first gather the keys that they refer to ([`reach`]).

mod elements;
mod order;
mod pattern;
mod reach;

pub(crate) use reach::sort_reach;
pub use reach::{sort_follows_patterns, sort_prefixes};

use super::columns::in_group;
use super::is_option;
use crate::commands::cost;
use crate::keyspace::{Derivation, Reads};
use crate::number::integer;
use crate::value::{Collection, End, List};
use crate::{Command, Context, EventClasses};
use alloc::vec::Vec;
use core::ops::Range;
use kevy_proto::command::{Cost, Flags, Keys, Kind};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this family.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "sort",
        arity: -2,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::MOVABLEKEYS),
        keys: Keys::WithOption {
            first: 1,
            option: "store",
        },
        since: "1.0.0",
        complexity: COMPLEXITY,
        cost: Cost::Part(cost::sorted),
        summary: "Orders a collection by its elements or by other keys, and can store the result.",
        syntax: "@key [BY=~pattern] [LIMIT=(#offset #count)] [GET=~pattern]++ [ASC | DESC] [ALPHA] [STORE=@destination]",
        run: |cx, args| sort(cx, args, true),
        ..in_group("generic")
    }
    .of(Kind::Sort)
    .with(Flags::DANGEROUS),
    Command {
        name: "sort_ro",
        arity: -2,
        flags: Flags::READONLY.with(Flags::MOVABLEKEYS),
        since: "7.0.0",
        complexity: COMPLEXITY,
        cost: Cost::Part(cost::sorted),
        summary: "As SORT, without STORE.",
        syntax: "@key [BY=~pattern] [LIMIT=(#offset #count)] [GET=~pattern]++ [ASC | DESC] [ALPHA]",
        run: |cx, args| sort(cx, args, false),
        ..in_group("generic")
    }
    .of(Kind::Sort)
    .with(Flags::DANGEROUS),
];

const COMPLEXITY: &str = "O(N log N) for N elements";

fn sort(cx: &mut Context<'_>, args: Args<'_>, may_store: bool) -> Result<(), ErrorReply> {
    let options = Options::read(args, may_store)?;
    let (elements, options) = elements::load(cx, args.at(1), options)?;
    let chosen = match options.order {
        Order::AsTheyAre => elements,
        Order::By { .. } => order::ordered(cx, elements, &options)?,
    };
    if let Some(destination) = options.destination {
        let mut found = Vec::new();
        answer(cx, chosen, &options.gets, |_, value| found.push(value));
        // Only a sort without `BY` or `GET` may be logged as a command, because patterns read keys
        // that the request does not name.
        // Redis and Valkey differ in the elements that they take for numbers.
        let is_plain = options.gets.is_empty()
            && matches!(options.order, Order::By { pattern: None, alphabetic } if alphabetic || !cx.keyspace.derives_for_redis());
        let from = Derivation {
            request: args,
            inputs: args.skip(1).first(1),
            reads: Reads::All,
        };
        store(cx, destination, &found, is_plain.then_some(from));
        return Ok(());
    }
    // Write each value to the reply as it is looked up, so that the reply size limit bounds the
    // memory used.
    cx.reply.array(chosen.len() * options.gets.len().max(1));
    answer(cx, chosen, &options.gets, |cx, value| {
        cx.reply.bulk_or_null(value.as_deref());
    });
    Ok(())
}

/// For each element, calls `take` with the value of each `GET` pattern, or with the element itself
/// if there are no patterns.
fn answer(
    cx: &mut Context<'_>,
    elements: Vec<Vec<u8>>,
    gets: &[&[u8]],
    mut take: impl FnMut(&mut Context<'_>, Option<Vec<u8>>),
) {
    for element in elements {
        for get in gets {
            let value = pattern::lookup(cx, get, &element);
            take(cx, value);
        }
        if gets.is_empty() {
            take(cx, Some(element));
        }
    }
}

/// Stores the values as a list at `destination`, with empty strings for missing values. An empty
/// result deletes the key.
fn store(
    cx: &mut Context<'_>,
    destination: &[u8],
    found: &[Option<Vec<u8>>],
    from: Option<Derivation<'_>>,
) {
    let values = found
        .iter()
        .map(|value| value.as_deref().unwrap_or_default());
    let mut list = List::default();
    for value in values {
        list.push(
            End::Right,
            core::iter::once(value),
            &cx.keyspace.encoding_limits(),
        );
    }
    let before = cx.keyspace.is_live(destination, cx.now, cx.effects);
    let first = cx.effects.len();
    if !cx
        .keyspace
        .emit_derived((destination, list.heap_bytes()), from, cx.effects)
    {
        if before {
            cx.effects.emit(&[b"DEL", destination]);
        }
        list.emit_rebuild(destination, cx.effects);
    }
    cx.reply.length(list.len());
    let now = cx
        .keyspace
        .set_collection(destination, list, cx.now, cx.effects);
    let event = (EventClasses::LIST, "sortstore");
    cx.keyspace
        .note_stored(event, destination, (before, now), (cx.effects, first));
}

/// In which order elements come.
#[derive(Clone, Copy)]
enum Order<'a> {
    /// No sorting: keep the collection's own order (`BY` without `*`).
    AsTheyAre,
    /// Sort by the elements themselves, or by the values that `pattern` looks up.
    By {
        pattern: Option<&'a [u8]>,
        /// `ALPHA`: compare as text instead of as numbers.
        alphabetic: bool,
    },
}

/// `[BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA] [STORE destination]`.
struct Options<'a> {
    order: Order<'a>,
    descending: bool,
    offset: i64,
    /// The count of `LIMIT`. A negative count selects all remaining elements.
    count: i64,
    gets: Vec<&'a [u8]>,
    destination: Option<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn read(args: Args<'a>, may_store: bool) -> Result<Self, ErrorReply> {
        let mut options = Self {
            order: Order::AsTheyAre,
            descending: false,
            offset: 0,
            count: -1,
            gets: Vec::new(),
            destination: None,
        };
        let (mut pattern, mut alphabetic, mut unsorted) = (None, false, false);
        let mut at = 2;
        while at < args.len() {
            let left = args.len() - at - 1;
            let is = |name| is_option(args, at, name);
            if is("asc") || is("desc") {
                options.descending = is("desc");
                at += 1;
            } else if is("alpha") {
                alphabetic = true;
                at += 1;
            } else if is("limit") && left >= 2 {
                options.offset = integer(args.at(at + 1))?;
                options.count = integer(args.at(at + 2))?;
                at += 3;
            } else if may_store && is("store") && left >= 1 {
                options.destination = args.get(at + 1);
                at += 2;
            } else if is("by") && left >= 1 {
                pattern = args.get(at + 1);
                unsorted |= !args.at(at + 1).contains(&b'*');
                at += 2;
            } else if is("get") && left >= 1 {
                options.gets.push(args.at(at + 1));
                at += 2;
            } else {
                return Err(ErrorReply::Syntax);
            }
        }
        if !unsorted {
            options.order = Order::By {
                pattern,
                alphabetic,
            };
        }
        Ok(options)
    }

    /// The range that `LIMIT` selects from `length` sorted elements.
    fn range(&self, length: usize) -> Range<usize> {
        let start = usize::try_from(self.offset).unwrap_or(0).min(length);
        let end = match usize::try_from(self.count) {
            Ok(count) => start.saturating_add(count).min(length),
            Err(_) => length,
        };
        start..end
    }
}
