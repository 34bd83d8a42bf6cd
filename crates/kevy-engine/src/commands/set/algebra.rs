//! Sets combined: `SINTER SUNION SDIFF`, the same with `STORE`, and `SINTERCARD`.

use super::row;
use crate::commands::columns::COUNTED_KEYS;
use crate::commands::cost;
use crate::commands::is_option;
use crate::keyspace::{Derivation, Entry, Reads};
use crate::number::parse_i64;
use crate::value::{Collection, EncodingLimits, Member, Set};
use crate::{Command, Context, Effects, EventClasses, Keyspace};
use alloc::vec::Vec;
use either::Either;
use kevy_proto::command::{ALL_KEYS, Cost, Flags, Kind, Tip};
use kevy_proto::resp::{Args, ErrorReply};
use kevy_proto::time::Now;

/// The commands of this family.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        complexity: INTERSECTION_COMPLEXITY,
        cost: Cost::Smallest,
        summary: "Returns the intersection of sets.",
        syntax: "@key+",
        tips: &[Tip::RandomOrder],
        ..row("sinter", -2, Flags::READONLY, ALL_KEYS, |cx, args| {
            reply_combined(cx, args, Combination::Intersection)
        })
    },
    Command {
        complexity: INTERSECTION_COMPLEXITY,
        cost: Cost::Smallest,
        summary: "As SINTER, writing the result to a key.",
        syntax: "@destination @key+",
        ..row("sinterstore", -3, STORE, ALL_KEYS, |cx, args| {
            store_combined(cx, args, Combination::Intersection)
        })
    }
    .of(Kind::StoreAsUpdate),
    Command {
        since: "7.0.0",
        complexity: INTERSECTION_COMPLEXITY,
        cost: Cost::Smallest,
        summary: "Counts the members that several sets share.",
        syntax: "#numkeys @key+ [LIMIT=#limit]",
        ..row(
            "sintercard",
            -3,
            Flags::READONLY.with(Flags::MOVABLEKEYS),
            COUNTED_KEYS,
            sintercard,
        )
    },
    Command {
        complexity: TOTAL_COMPLEXITY,
        cost: Cost::Values,
        summary: "Lists the members that are in any of several sets.",
        syntax: "@key+",
        tips: &[Tip::RandomOrder],
        ..row("sunion", -2, Flags::READONLY, ALL_KEYS, |cx, args| {
            reply_combined(cx, args, Combination::Union)
        })
    },
    Command {
        complexity: TOTAL_COMPLEXITY,
        cost: Cost::Values,
        summary: "As SUNION, writing the result to a key.",
        syntax: "@destination @key+",
        ..row("sunionstore", -3, STORE, ALL_KEYS, |cx, args| {
            store_combined(cx, args, Combination::Union)
        })
    }
    .of(Kind::Store),
    Command {
        complexity: TOTAL_COMPLEXITY,
        cost: Cost::Part(cost::all),
        summary: "Returns what a set has and others have not.",
        syntax: "@key+",
        tips: &[Tip::RandomOrder],
        ..row("sdiff", -2, Flags::READONLY, ALL_KEYS, |cx, args| {
            reply_combined(cx, args, Combination::Difference)
        })
    },
    Command {
        complexity: TOTAL_COMPLEXITY,
        cost: Cost::Part(cost::all),
        summary: "Stores what a set has and others have not in a key.",
        syntax: "@destination @key+",
        ..row("sdiffstore", -3, STORE, ALL_KEYS, |cx, args| {
            store_combined(cx, args, Combination::Difference)
        })
    }
    .of(Kind::Store),
];

const STORE: Flags = Flags::WRITE.with(Flags::DENYOOM);
const INTERSECTION_COMPLEXITY: &str = "O(K N) for K sets, the smallest with N members";
const TOTAL_COMPLEXITY: &str = "O(N) for N members in all inputs";

/// The operation that combines sets.
#[derive(Clone, Copy)]
enum Combination {
    Intersection,
    Union,
    Difference,
}

impl Combination {
    /// The name of the keyspace event for storing the result.
    fn store_event(self) -> &'static str {
        match self {
            Self::Intersection => "sinterstore",
            Self::Union => "sunionstore",
            Self::Difference => "sdiffstore",
        }
    }

    fn reads(self) -> Reads {
        match self {
            Self::Intersection => Reads::Smallest,
            Self::Union => Reads::All,
            Self::Difference => Reads::First,
        }
    }
}

fn reply_combined(
    cx: &mut Context<'_>,
    args: Args<'_>,
    combination: Combination,
) -> Result<(), ErrorReply> {
    let limits = cx.keyspace.encoding_limits();
    let sets = sets_at(cx.keyspace, cx.now, cx.effects, args.skip(1))?;
    if let Combination::Intersection = combination {
        let common: Vec<Member<'_>> = intersection(&sets).collect();
        cx.reply.set(common.len());
        common.iter().for_each(|member| cx.reply.bulk(member));
        return Ok(());
    }
    let combined = combine(&sets, combination, &limits);
    cx.reply.set(combined.len());
    combined.iter().for_each(|member| cx.reply.bulk(&member));
    Ok(())
}

fn store_combined(
    cx: &mut Context<'_>,
    args: Args<'_>,
    combination: Combination,
) -> Result<(), ErrorReply> {
    let destination = args.at(1);
    let limits = cx.keyspace.encoding_limits();
    let sets = sets_at(cx.keyspace, cx.now, cx.effects, args.skip(2))?;
    let combined = combine(&sets, combination, &limits);
    let before = cx.keyspace.is_live(destination, cx.now, cx.effects);
    let first = cx.effects.len();
    let from = Derivation {
        request: args,
        inputs: args.skip(2),
        reads: combination.reads(),
    };
    let result = (destination, combined.heap_bytes());
    if !cx.keyspace.emit_derived(result, Some(from), cx.effects) {
        if before {
            cx.effects.emit(&[b"DEL", destination]);
        }
        combined.emit_rebuild(destination, cx.effects);
    }
    cx.reply.length(combined.len());
    let now = cx
        .keyspace
        .set_collection(destination, combined, cx.now, cx.effects);
    let event = (EventClasses::SET, combination.store_event());
    cx.keyspace
        .note_stored(event, destination, (before, now), (cx.effects, first));
    Ok(())
}

/// `numkeys key [key ...] [LIMIT limit]`.
fn sintercard(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let count = parse_i64(args.at(1)).and_then(|count| usize::try_from(count).ok());
    let count = count
        .filter(|&count| count > 0)
        .ok_or(ErrorReply::text("ERR numkeys should be greater than 0"))?;
    if count > args.len() - 2 {
        return Err(ErrorReply::text(
            "ERR Number of keys can't be greater than number of args",
        ));
    }
    let mut limit = 0;
    for at in (2 + count..args.len()).step_by(2) {
        let value = args.get(at + 1).filter(|_| is_option(args, at, "limit"));
        let value = parse_i64(value.ok_or(ErrorReply::Syntax)?);
        limit = value
            .and_then(|limit| usize::try_from(limit).ok())
            .ok_or(ErrorReply::text("ERR LIMIT can't be negative"))?;
    }
    let sets = sets_at(cx.keyspace, cx.now, cx.effects, args.skip(2).first(count))?;
    let most = if limit == 0 { usize::MAX } else { limit };
    cx.reply.length(intersection(&sets).take(most).count());
    Ok(())
}

/// The sets at `keys`; `None` where there is no key.
fn sets_at<'k>(
    keyspace: &'k mut Keyspace,
    now: Now,
    effects: &mut Effects,
    keys: Args<'_>,
) -> Result<Vec<Option<&'k Set>>, ErrorReply> {
    let mut absent = Vec::new();
    for (at, key) in keys.iter().enumerate() {
        if keyspace.collection::<Set>(key, now, effects)?.is_none() {
            absent.push(at);
        }
    }
    let (keyspace, mut absent) = (&*keyspace, absent.into_iter().peekable());
    let sets = keys.iter().enumerate().map(|(at, key)| {
        // A replica still holds an expired key, but must not show it.
        let is_visible = absent.next_if_eq(&at).is_none();
        match keyspace.held(key).filter(|_| is_visible)? {
            Entry::Object(object) => object.collection::<Set>(),
            Entry::String(_) => None,
        }
    });
    Ok(sets.collect())
}

fn combine(sets: &[Option<&Set>], combination: Combination, limits: &EncodingLimits) -> Set {
    let mut combined = Set::default();
    match combination {
        Combination::Intersection => intersection(sets).for_each(|member| {
            combined.add(&member, limits);
        }),
        Combination::Union => {
            let members = sets.iter().flatten().flat_map(|set| set.iter());
            members.for_each(|member| {
                combined.add(&member, limits);
            });
        }
        Combination::Difference => return difference(sets, limits),
    }
    combined
}

/// Intersects the sets by looking up each member of the smallest set in the others.
fn intersection<'k>(sets: &[Option<&'k Set>]) -> impl Iterator<Item = Member<'k>> {
    let mut present: Vec<&'k Set> = sets.iter().copied().flatten().collect();
    if present.len() < sets.len() {
        present.clear();
    }
    present.sort_by_key(|set| set.len());
    let Some(smallest) = present.first().copied() else {
        return Either::Left(core::iter::empty());
    };
    let is_common = move |member: &Member<'_>| present[1..].iter().all(|set| set.contains(member));
    Either::Right(smallest.iter().filter(is_common))
}

/// The members of the first set that no other set has: by looking each up in the others, or by removing those of the
/// others, whichever is less work.
fn difference(sets: &[Option<&Set>], limits: &EncodingLimits) -> Set {
    let Some((Some(first), others)) = sets.split_first() else {
        return Set::default();
    };
    let mut others: Vec<&Set> = others.iter().copied().flatten().collect();
    let removals: usize = others.iter().map(|set| set.len()).sum();
    let lookups = first.len() * others.len();
    let mut left = Set::default();
    // The estimated cost of the lookups is halved, because each stops at the first set that has the member.
    if lookups / 2 <= first.len() + removals {
        others.sort_by_key(|set| core::cmp::Reverse(set.len()));
        let kept = first
            .iter()
            .filter(|member| !others.iter().any(|set| set.contains(member)));
        kept.for_each(|member| {
            left.add(&member, limits);
        });
        return left;
    }
    first.iter().for_each(|member| {
        left.add(&member, limits);
    });
    for member in others.into_iter().flat_map(Set::iter) {
        left.remove(&member);
    }
    left
}
