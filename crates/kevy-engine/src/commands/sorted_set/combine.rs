//! Several sorted sets that become one: `ZUNION ZINTER ZDIFF`, stored or not, and `ZINTERCARD`.

use super::source::Source;
use super::{reply_elements, store};
use crate::commands::columns::{COUNTED_KEYS, DESTINATION_AND_COUNTED, in_group};
use crate::commands::cost;
use crate::commands::is_option;
use crate::keyspace::{Derivation, Reads};
use crate::number::integer;
use crate::value::EncodingLimits;
use crate::value::sorted_set::Accumulator;
use crate::{Command, Context, double};
use alloc::format;
use alloc::vec;
use alloc::vec::Vec;
use kevy_proto::command::{Cost, Flags, Kind};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this file.
pub(in crate::commands) const COMMANDS: &[Command] = &[
    Command {
        name: "zunion",
        arity: -3,
        flags: Flags::READONLY.with(Flags::MOVABLEKEYS),
        keys: COUNTED_KEYS,
        since: "6.2.0",
        complexity: "O(N + M log M) for N members in all inputs and M results",
        summary: "Lists the members that are in any of several sorted sets, with combined scores.",
        syntax: "#numkeys @key+ [WEIGHTS=%weight]+ [AGGREGATE=(SUM | MIN | MAX | COUNT)] [WITHSCORES]",
        cost: Cost::Values,
        run: zunion,
        ..in_group("sorted-set")
    },
    Command {
        name: "zinter",
        arity: -3,
        flags: Flags::READONLY.with(Flags::MOVABLEKEYS),
        keys: COUNTED_KEYS,
        since: "6.2.0",
        complexity: "O(K N + M log M) for K sets, the smallest with N members, and M results",
        summary: "Lists the members that several sorted sets share, with combined scores.",
        syntax: "#numkeys @key+ [WEIGHTS=%weight]+ [AGGREGATE=(SUM | MIN | MAX | COUNT)] [WITHSCORES]",
        cost: Cost::Smallest,
        run: zinter,
        ..in_group("sorted-set")
    },
    Command {
        name: "zdiff",
        arity: -3,
        flags: Flags::READONLY.with(Flags::MOVABLEKEYS),
        keys: COUNTED_KEYS,
        since: "6.2.0",
        complexity: "O(N + M log M) for N members in all inputs and M results",
        summary: "Lists the members that only the first of several sorted sets has.",
        syntax: "#numkeys @key+ [WITHSCORES]",
        cost: Cost::Part(cost::all),
        run: zdiff,
        ..in_group("sorted-set")
    },
    Command {
        name: "zunionstore",
        arity: -4,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::MOVABLEKEYS),
        keys: DESTINATION_AND_COUNTED,
        since: "2.0.0",
        complexity: "O(N + M log M) for N members in all inputs and M results",
        cost: Cost::Values,
        summary: "As ZUNION, writing the result to a key.",
        syntax: "@destination #numkeys @key+ [WEIGHTS=%weight]+ [AGGREGATE=(SUM | MIN | MAX | COUNT)]",
        run: zunionstore,
        ..in_group("sorted-set")
    }
    .of(Kind::Store),
    Command {
        name: "zinterstore",
        arity: -4,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::MOVABLEKEYS),
        keys: DESTINATION_AND_COUNTED,
        since: "2.0.0",
        complexity: "O(K N + M log M) for K sets, the smallest with N members, and M results",
        cost: Cost::Smallest,
        summary: "As ZINTER, writing the result to a key.",
        syntax: "@destination #numkeys @key+ [WEIGHTS=%weight]+ [AGGREGATE=(SUM | MIN | MAX | COUNT)]",
        run: zinterstore,
        ..in_group("sorted-set")
    }
    .of(Kind::Store),
    Command {
        name: "zdiffstore",
        arity: -4,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::MOVABLEKEYS),
        keys: DESTINATION_AND_COUNTED,
        since: "6.2.0",
        complexity: "O(N + M log M) for N members in all inputs and M results",
        cost: Cost::Part(cost::all),
        summary: "As ZDIFF, writing the result to a key.",
        syntax: "@destination #numkeys @key+",
        run: zdiffstore,
        ..in_group("sorted-set")
    }
    .of(Kind::Store),
    Command {
        name: "zintercard",
        arity: -3,
        flags: Flags::READONLY.with(Flags::MOVABLEKEYS),
        keys: COUNTED_KEYS,
        since: "7.0.0",
        complexity: "O(K N) for K sets, the smallest with N members",
        summary: "Counts the members that several sorted sets share.",
        syntax: "#numkeys @key+ [LIMIT=#limit]",
        cost: Cost::Smallest,
        run: zintercard,
        ..in_group("sorted-set")
    },
];

/// The operation that combines sorted sets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

/// Describes a command of the `ZUNION` family, including the position of its `numkeys` argument.
#[derive(Clone, Copy)]
struct Form {
    name: &'static str,
    operation: Operation,
    count_at: usize,
    /// Only the number of members is wanted.
    cardinality: bool,
}

const UNION: Form = Form {
    name: "zunion",
    operation: Operation::Union,
    count_at: 1,
    cardinality: false,
};
const INTERSECTION: Form = Form {
    name: "zinter",
    operation: Operation::Intersection,
    ..UNION
};
const DIFFERENCE: Form = Form {
    name: "zdiff",
    operation: Operation::Difference,
    ..UNION
};

fn zunion(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    reply_combined(cx, args, UNION)
}

fn zinter(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    reply_combined(cx, args, INTERSECTION)
}

fn zdiff(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    reply_combined(cx, args, DIFFERENCE)
}

fn zunionstore(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    store_combined(cx, args, "zunionstore", UNION)
}

fn zinterstore(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    store_combined(cx, args, "zinterstore", INTERSECTION)
}

fn zdiffstore(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    store_combined(cx, args, "zdiffstore", DIFFERENCE)
}

fn reply_combined(cx: &mut Context<'_>, args: Args<'_>, form: Form) -> Result<(), ErrorReply> {
    let limits = cx.keyspace.encoding_limits();
    let (inputs, options) = read(cx, args, form)?;
    let result = combine(form.operation, inputs, options.aggregate, &limits).into_large();
    reply_elements(
        &mut cx.reply,
        result.len(),
        result.elements(),
        options.with_scores,
    );
    Ok(())
}

fn store_combined(
    cx: &mut Context<'_>,
    args: Args<'_>,
    name: &'static str,
    form: Form,
) -> Result<(), ErrorReply> {
    let form = Form {
        name,
        count_at: 2,
        ..form
    };
    let limits = cx.keyspace.encoding_limits();
    let (inputs, options) = read(cx, args, form)?;
    let from = Derivation {
        request: args,
        inputs: args.skip(form.count_at + 1).first(inputs.len()),
        reads: match form.operation {
            Operation::Union => Reads::All,
            Operation::Intersection => Reads::Smallest,
            Operation::Difference => Reads::First,
        },
    };
    let result = combine(form.operation, inputs, options.aggregate, &limits).into_set();
    let count = store(cx, args.at(1), result, name, Some(from));
    cx.reply.length(count);
    Ok(())
}

fn zintercard(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let form = Form {
        name: "zintercard",
        cardinality: true,
        ..INTERSECTION
    };
    let (mut inputs, options) = read(cx, args, form)?;
    inputs.sort_by_key(|input| input.source.len());
    let (first, others) = inputs.split_first().ok_or(ErrorReply::Syntax)?;
    let mut count = 0;
    first.source.each(|member, _| {
        let is_common = others
            .iter()
            .all(|input| input.source.score(member).is_some());
        count += usize::from(is_common);
        options.limit == 0 || count < options.limit
    });
    cx.reply.length(count);
    Ok(())
}

/// An input set and its factor from `WEIGHTS`.
#[derive(Clone, Copy)]
struct Input<'a> {
    source: Source<'a>,
    weight: f64,
}

impl Input<'_> {
    /// Multiplies a score by this input's weight. NaN (infinity times 0) becomes 0.
    fn weighted(&self, score: f64) -> f64 {
        let weighted = self.weight * score;
        if weighted.is_nan() { 0.0 } else { weighted }
    }
}

/// The `AGGREGATE` option, which combines a member's scores from several inputs.
#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
    /// Adds up the `WEIGHTS` of the inputs that contain the member, ignoring its scores.
    Count,
}

impl Aggregate {
    /// The value that a score contributes before weighting: 1 for `COUNT`, and otherwise the score.
    fn score(self, score: f64) -> f64 {
        if matches!(self, Self::Count) {
            1.0
        } else {
            score
        }
    }

    fn apply(self, old: f64, new: f64) -> f64 {
        match self {
            Self::Sum | Self::Count => {
                let sum = old + new;
                // Infinity minus infinity is 0 here.
                if sum.is_nan() { 0.0 } else { sum }
            }
            Self::Min if new < old => new,
            Self::Max if new > old => new,
            Self::Min | Self::Max => old,
        }
    }
}

/// The options that follow the keys.
struct Options {
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
    /// The `LIMIT` at which counting stops; 0 for none.
    limit: usize,
}

/// Reads keys and options in Redis's order: the types of the keys are checked before the options.
fn read<'a>(
    cx: &'a mut Context<'_>,
    args: Args<'_>,
    form: Form,
) -> Result<(Vec<Input<'a>>, Options), ErrorReply> {
    let count = key_count(args, form)?;
    let keys = args.skip(form.count_at + 1).iter().take(count);
    let mut present = Vec::with_capacity(count);
    for key in keys.clone() {
        let entry = cx.keyspace.lookup(key, cx.now, cx.effects);
        Source::of(entry)?;
        present.push(entry.is_some());
    }
    let options = Options::parse(args, form, count)?;
    let keyspace = &*cx.keyspace;
    let inputs = keys.zip(present).zip(&options.weights);
    let inputs: Result<Vec<Input<'_>>, ErrorReply> = inputs
        .map(|((key, present), &weight)| {
            let entry = keyspace.held(key).filter(|_| present);
            let source = Source::of(entry)?;
            Ok(Input { source, weight })
        })
        .collect();
    Ok((inputs?, options))
}

fn key_count(args: Args<'_>, form: Form) -> Result<usize, ErrorReply> {
    let count = integer(args.at(form.count_at))?;
    if count < 1 {
        let text = format!(
            "ERR at least 1 input key is needed for '{}' command",
            form.name
        );
        return Err(ErrorReply::Other(text.into()));
    }
    usize::try_from(count)
        .ok()
        .filter(|&count| count < args.len() - form.count_at)
        .ok_or(ErrorReply::Syntax)
}

impl Options {
    fn parse(args: Args<'_>, form: Form, keys: usize) -> Result<Self, ErrorReply> {
        let weighted = form.operation != Operation::Difference && !form.cardinality;
        let replies = form.count_at == 1 && !form.cardinality;
        let mut options = Self {
            weights: vec![1.0; keys],
            aggregate: Aggregate::Sum,
            with_scores: false,
            limit: 0,
        };
        let mut at = form.count_at + 1 + keys;
        while at < args.len() {
            let (is, left) = (|name| is_option(args, at, name), args.len() - at - 1);
            if weighted && is("weights") && left >= keys {
                options.weights = weights(args.skip(at + 1), keys)?;
                at += keys;
            } else if weighted && is("aggregate") && left >= 1 {
                options.aggregate = aggregate(args, at + 1)?;
                at += 1;
            } else if replies && is("withscores") {
                options.with_scores = true;
            } else if form.cardinality && is("limit") && left >= 1 {
                let limit = integer(args.at(at + 1)).ok();
                let limit = limit.and_then(|limit| usize::try_from(limit).ok());
                options.limit = limit.ok_or(ErrorReply::text("ERR LIMIT can't be negative"))?;
                at += 1;
            } else {
                return Err(ErrorReply::Syntax);
            }
            at += 1;
        }
        Ok(options)
    }
}

fn weights(args: Args<'_>, count: usize) -> Result<Vec<f64>, ErrorReply> {
    let texts = args.iter().take(count);
    texts
        .map(|text| double::parse(text).ok_or(ErrorReply::text("ERR weight value is not a float")))
        .collect()
}

fn aggregate(args: Args<'_>, at: usize) -> Result<Aggregate, ErrorReply> {
    if is_option(args, at, "sum") {
        Ok(Aggregate::Sum)
    } else if is_option(args, at, "min") {
        Ok(Aggregate::Min)
    } else if is_option(args, at, "max") {
        Ok(Aggregate::Max)
    } else if is_option(args, at, "count") {
        Ok(Aggregate::Count)
    } else {
        Err(ErrorReply::Syntax)
    }
}

fn combine(
    operation: Operation,
    mut inputs: Vec<Input<'_>>,
    aggregate: Aggregate,
    limits: &EncodingLimits,
) -> Accumulator {
    let result = Accumulator::new(limits);
    if operation != Operation::Difference {
        // Process the smallest input first. This also fixes the order in which scores are summed, which affects rounding.
        inputs.sort_by_key(|input| input.source.len());
    }
    match operation {
        Operation::Union => union(&inputs, aggregate, result),
        Operation::Intersection => intersection(&inputs, aggregate, result),
        Operation::Difference => difference(&inputs, result),
    }
}

fn union(inputs: &[Input<'_>], aggregate: Aggregate, mut result: Accumulator) -> Accumulator {
    for input in inputs {
        input.source.each(|member, score| {
            let score = input.weighted(aggregate.score(score));
            result.add(member, score, |old, new| aggregate.apply(old, new));
            true
        });
    }
    result
}

/// The members of the smallest input that are in all others.
fn intersection(
    inputs: &[Input<'_>],
    aggregate: Aggregate,
    mut result: Accumulator,
) -> Accumulator {
    let Some((first, others)) = inputs.split_first() else {
        return result;
    };
    first.source.each(|member, score| {
        let common =
            others
                .iter()
                .try_fold(first.weighted(aggregate.score(score)), |sum, input| {
                    let score = input.source.score(member)?;
                    Some(aggregate.apply(sum, aggregate.score(score) * input.weight))
                });
        if let Some(score) = common {
            result.add(member, score, |_, new| new);
        }
        true
    });
    result
}

fn difference(inputs: &[Input<'_>], mut result: Accumulator) -> Accumulator {
    let Some((first, others)) = inputs.split_first() else {
        return result;
    };
    let others_len: usize = others.iter().map(|input| input.source.len()).sum();
    // Choose the cheaper method: look up each member of the first set in the others, or remove the others' members from it.
    let seek = first.source.len().saturating_mul(others.len()) / 2 <= others_len;
    first.source.each(|member, score| {
        let is_in = |input: &Input<'_>| input.source.score(member).is_some();
        if !(seek && others.iter().any(is_in)) {
            result.add(member, score, |_, new| new);
        }
        true
    });
    if !seek {
        for input in others {
            input.source.each(|member, _| {
                result.remove(member);
                !result.is_empty()
            });
        }
    }
    result
}
