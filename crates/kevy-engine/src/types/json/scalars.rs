//! The commands that change numbers, strings and booleans.

use super::get::reply_number;
use super::writer::{Effect, reply_results, write};
use super::{CHANGES, ENLARGES, ROOT, no_match, parse_operand, wrong_kind};
use crate::{Command, Context};
use alloc::vec;
use kevy_json::{Budget, Document, Kind, Layout, Number, Path, Printer, Strictness};
use kevy_proto::command::{Cost, Flags};
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};

const COMPUTES: Command = Command {
    arity: -4,
    syntax: "@key path %value",
    ..CHANGES
};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "json.numincrby",
        cost: Cost::InPlace,
        summary: "Adds to numbers.",
        run: |cx, args| compute(cx, args, &ADD),
        ..COMPUTES
    },
    Command {
        name: "json.nummultby",
        cost: Cost::InPlace,
        summary: "Multiplies numbers.",
        run: |cx, args| compute(cx, args, &MULTIPLY),
        ..COMPUTES
    },
    Command {
        name: "json.numpowby",
        cost: Cost::InPlace,
        summary: "Raises numbers to a power.",
        run: |cx, args| compute(cx, args, &RAISE),
        ..COMPUTES
    },
    Command {
        name: "json.strappend",
        arity: -3,
        cost: Cost::InPlace,
        summary: "Appends to strings.",
        syntax: "@key [path] value",
        run: strappend,
        ..ENLARGES
    },
    Command {
        name: "json.toggle",
        arity: -3,
        since: "2.0.0",
        cost: Cost::InPlace,
        summary: "Negates booleans.",
        syntax: "@key path",
        run: toggle,
        ..CHANGES
    }
    .with(Flags::DENYOOM),
];

struct Operation {
    name: &'static str,
    event: &'static str,
    /// Returns the wrapped result, and whether it has overflowed.
    on_integers: fn(i64, i64) -> (i64, bool),
    on_floats: fn(f64, f64) -> f64,
}

const ADD: Operation = Operation {
    name: "JSON.NUMINCRBY",
    event: "json.numincrby",
    on_integers: i64::overflowing_add,
    on_floats: |left, right| left + right,
};
const MULTIPLY: Operation = Operation {
    name: "JSON.NUMMULTBY",
    event: "json.nummultby",
    on_integers: i64::overflowing_mul,
    on_floats: |left, right| left * right,
};
const RAISE: Operation = Operation {
    name: "JSON.NUMPOWBY",
    event: "json.numpowby",
    on_integers: |base, exponent| {
        let (power, overflows) = base.overflowing_pow(exponent as u32);
        (power, overflows || u32::try_from(exponent).is_err())
    },
    on_floats: libm::pow,
};

impl Operation {
    fn apply(
        &self,
        left: Number,
        right: Number,
        strictness: Strictness,
    ) -> Result<Number, ErrorReply> {
        if let (Number::Integer(left), Number::Integer(right)) = (left, right) {
            // Integer overflow is an error for clients. But a replayed command wraps around, because it may come from a
            // Redis primary, which has stored the wrapped result.
            return match (self.on_integers)(left, right) {
                (_, true) if strictness != Strictness::Replayed => {
                    Err(ErrorReply::text("ERR numeric overflow"))
                }
                (result, _) => Ok(Number::Integer(result)),
            };
        }
        match (self.on_floats)(left.to_f64(), right.to_f64()) {
            result if result.is_finite() => Ok(Number::Float(result)),
            _ => Err(ErrorReply::text("ERR result is not a number")),
        }
    }
}

fn compute(cx: &mut Context<'_>, args: Args<'_>, operation: &Operation) -> Result<(), ErrorReply> {
    let (path, operands) = (args.at(2), [args.at(3)]);
    let results = write(cx, args.at(1), |writer| {
        let targets = writer.find(path, |value| value.as_number().is_some())?;
        let (mut results, strictness) = (vec![None; targets.matches()], writer.strictness());
        if targets.list().is_empty() {
            return Ok(results);
        }
        let operand = parse_operand(args.at(3), strictness)?
            .document
            .root()
            .as_number();
        let operand = operand.ok_or(ErrorReply::text("bad input number"))?;
        let (root, _) = writer.root()?;
        // A path such as `$[0,0]` matches the same number twice. Group the matches by location, so that each repeat
        // applies the operation to the previous result.
        for repeats in targets
            .list()
            .chunk_by(|left, right| left.location() == right.location())
        {
            let mut number = repeats[0].value(root).as_number();
            for target in repeats {
                number = number
                    .map(|number| operation.apply(number, operand, strictness))
                    .transpose()?;
                results[target.rank()] = number;
            }
        }
        let effect = Effect::new(operation.name, operation.event, path, &operands);
        writer.apply(&effect, &targets, &mut |document, target, _| {
            if let Some(number) = results[target.rank()] {
                document.edit(target.location(), &mut |value| {
                    *value = Document::number(number);
                });
            }
        })?;
        Ok(results)
    })?;
    if cx.reply.version() == RespVersion::V3 {
        // In RESP3 the reply is an array even for a legacy path. Passing `$` instead of the real path selects that
        // form.
        reply_results(&mut cx.reply, b"$", results, reply_number);
        return Ok(());
    }
    let mut printer = Printer::new(Layout::default(), &Budget::UNLIMITED);
    if Path::is_legacy(path) {
        let last = results.into_iter().flatten().next_back();
        printer.number(Some(
            last.ok_or_else(|| no_match(path, " or does not contains a number"))?,
        ));
    } else {
        printer.items(
            Kind::Array,
            results.into_iter().map(|number| (&b""[..], number)),
            |printer, number| {
                printer.number(number);
                Ok(())
            },
        )?;
    }
    cx.reply.bulk(&printer.into_text());
    Ok(())
}

fn strappend(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (path, text) = args
        .get(3)
        .map_or((ROOT, args.at(2)), |text| (args.at(2), text));
    let lengths = write(cx, args.at(1), |writer| {
        let targets = writer.find(path, |value| value.kind() == Kind::String)?;
        if targets.list().is_empty() {
            return Ok(vec![None; targets.matches()]);
        }
        let operand = parse_operand(text, writer.strictness())?.document;
        let suffix = operand
            .root()
            .as_string()
            .ok_or_else(|| wrong_kind("string", text))?;
        writer.budget().grow(targets.list().len(), text.len(), 0)?;
        writer.edit(
            &Effect::new("JSON.STRAPPEND", "json.strappend", path, &[text]),
            &targets,
            |value, _| {
                value.append(suffix);
                value.root().as_string().map(<[u8]>::len)
            },
        )
    })?;
    reply_results(&mut cx.reply, path, lengths, Encoder::length)
        .ok_or_else(|| no_match(path, " or not a string"))
}

fn toggle(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let path = args.at(2);
    let results = write(cx, args.at(1), |writer| {
        let targets = writer.find(path, |value| value.kind() == Kind::Boolean)?;
        writer.edit(
            &Effect::new("JSON.TOGGLE", "json.toggle", path, &[]),
            &targets,
            |value, _| {
                *value = Document::boolean(!value.root().is_true());
                Some(value.root().is_true())
            },
        )
    })?;
    let replied = reply_results(&mut cx.reply, path, results, |reply, is_true| {
        if Path::is_legacy(path) {
            reply.bulk(if is_true { b"true" } else { b"false" });
        } else {
            reply.integer(is_true.into());
        }
    });
    replied.ok_or_else(|| no_match(path, " or not a bool"))
}
