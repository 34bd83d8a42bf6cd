//! Bitmap commands: `SETBIT GETBIT BITCOUNT BITPOS BITOP`.

mod bits;

use super::columns::in_group;
use super::string::{clamped_range, is_backwards, is_raw};
use crate::commands::cost;
use crate::keyspace::{Derivation, Reads};
use crate::keyspace::{Encoding, Expiry};
use crate::{Command, Context, EventClasses, number};
use alloc::vec::Vec;
use bits::Operation;
use kevy_proto::command::{Cost, Flags, Keys, Kind};
use kevy_proto::resp::{Args, ErrorReply};

const BAD_OFFSET: ErrorReply = ErrorReply::text("ERR bit offset is not an integer or out of range");

/// The commands of this file.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "setbit",
        arity: 4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        since: "2.2.0",
        complexity: "O(1)",
        summary: "Writes one bit of a string.",
        syntax: "@key #offset #value",
        run: setbit,
        ..in_group("bitmap")
    }
    .with(Flags::AMPLIFIES),
    Command {
        name: "getbit",
        arity: 3,
        flags: Flags::READONLY.with(Flags::FAST),
        since: "2.2.0",
        complexity: "O(1)",
        summary: "Reads one bit of a string.",
        syntax: "@key #offset",
        run: getbit,
        ..in_group("bitmap")
    },
    Command {
        name: "bitcount",
        arity: -2,
        flags: Flags::READONLY,
        since: "2.6.0",
        complexity: "O(N)",
        cost: Cost::Part(cost::ranks_or_all),
        summary: "Tells how many bits of a string are 1.",
        syntax: "@key [#start #end [BYTE | BIT]]",
        run: bitcount,
        ..in_group("bitmap")
    },
    Command {
        name: "bitpos",
        arity: -3,
        flags: Flags::READONLY,
        since: "2.8.7",
        complexity: "O(N)",
        cost: Cost::Part(cost::unknown),
        summary: "Tells where a string first has a 0 bit or a 1 bit.",
        syntax: "@key #bit [#start [#end [BYTE | BIT]]]",
        run: bitpos,
        ..in_group("bitmap")
    },
    Command {
        name: "bitop",
        arity: -4,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: Keys::Range {
            first: 2,
            last: -1,
            step: 1,
        },
        since: "2.6.0",
        complexity: "O(N)",
        cost: Cost::Values,
        summary: "Combines strings bit by bit, and stores the result.",
        syntax: "(AND | OR | XOR | NOT | DIFF | DIFF1 | ANDOR | ONE) @destkey @key+",
        run: bitop,
        ..in_group("bitmap")
    }
    .of(Kind::Store),
];

/// Parses a bit offset. With a `#` prefix, the number is multiplied by `unit_bits`. The offset must
/// fit in a string of `longest_bytes`.
pub(super) fn bit_offset(
    text: &[u8],
    unit_bits: Option<u32>,
    longest_bytes: usize,
) -> Result<usize, ErrorReply> {
    let offset = match (text, unit_bits) {
        // Redis multiplies without a check for overflow, so that some huge offsets come out small.
        ([b'#', number @ ..], Some(bits)) => {
            number::parse_i64(number).map(|number| number.wrapping_mul(i64::from(bits)))
        }
        (number, Some(_) | None) => number::parse_i64(number),
    };
    offset
        .filter(|offset| usize::try_from(offset >> 3).is_ok_and(|byte| byte < longest_bytes))
        .map(|offset| offset as usize)
        .ok_or(BAD_OFFSET)
}

fn bit_at(bytes: &[u8], offset: usize) -> bool {
    bytes
        .get(offset / 8)
        .is_some_and(|byte| byte << (offset % 8) & 0x80 != 0)
}

fn setbit(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    let offset = bit_offset(args.at(2), None, ctx.keyspace.longest_string_bytes())?;
    let bit = match args.at(3) {
        b"0" => false,
        b"1" => true,
        _ => {
            return Err(ErrorReply::text(
                "ERR bit is not an integer or out of range",
            ));
        }
    };
    let access = ctx.keyspace.lookup_for_write(key, ctx.now, ctx.effects);
    let bytes = access.string()?.unwrap_or_default();
    let (old, length) = (bit_at(bytes, offset), bytes.len());
    ctx.reply.integer(i64::from(old));
    if old == bit && offset / 8 < length && is_raw(&access) {
        return Ok(());
    }
    let end = offset / 8 + 1;
    let mut string = access.string_mut(end.saturating_sub(length))?;
    string.extend_to(end);
    let byte = &mut string.edit(&(end - 1..end))[end - 1];
    let mask = 0x80 >> (offset % 8);
    *byte = if bit { *byte | mask } else { *byte & !mask };
    drop(string);
    let effect = [&b"SETBIT"[..], key, args.at(2), args.at(3)];
    if old != bit || end > length {
        ctx.effects.emit(&effect);
        ctx.keyspace.note_event(EventClasses::STRING, "setbit", key);
    } else {
        // Only the encoding changed, so log the command without notifying clients that `WATCH` the
        // key.
        ctx.effects.emit_unnoticed(&effect);
    }
    Ok(())
}

fn getbit(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let offset = bit_offset(args.at(2), None, ctx.keyspace.longest_string_bytes())?;
    let value = ctx.keyspace.string(args.at(1), ctx.now, ctx.effects)?;
    let bit = bit_at(value.unwrap_or_default(), offset);
    ctx.reply.integer(i64::from(bit));
    Ok(())
}

/// Parses the unit of a range, in bits: 1 for `BIT`, and 8 for `BYTE` or by default.
fn parse_unit(unit: Option<&[u8]>) -> Result<usize, ErrorReply> {
    match unit {
        None => Ok(8),
        Some(unit) if unit.eq_ignore_ascii_case(b"BYTE") => Ok(8),
        Some(unit) if unit.eq_ignore_ascii_case(b"BIT") => Ok(1),
        Some(_) => Err(ErrorReply::Syntax),
    }
}

fn bitcount(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (start, end) = match args.len() {
        2 => (0, -1),
        4 | 5 => (number::integer(args.at(2))?, number::integer(args.at(3))?),
        _ => return Err(ErrorReply::Syntax),
    };
    let unit = parse_unit(args.get(4))?;
    let value = ctx.keyspace.string(args.at(1), ctx.now, ctx.effects)?;
    let bytes = value
        .filter(|_| !is_backwards(start, end))
        .unwrap_or_default();
    let range = clamped_range(start, end, bytes.len() * 8 / unit);
    let count = bits::count_range(bytes, range.start * unit..range.end * unit);
    ctx.reply.integer(count as i64);
    Ok(())
}

fn bitpos(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let bit = match number::integer(args.at(2))? {
        0 => false,
        1 => true,
        _ => return Err(ErrorReply::text("ERR The bit argument must be 1 or 0.")),
    };
    if args.len() > 6 {
        return Err(ErrorReply::Syntax);
    }
    let start = args.get(3).map_or(Ok(0), number::integer)?;
    let unit = parse_unit(args.get(5))?;
    let end = args.get(4).map_or(Ok(-1), number::integer)?;
    let value = ctx.keyspace.string(args.at(1), ctx.now, ctx.effects)?;
    let Some(bytes) = value else {
        // A missing key counts as an endless string of zeros.
        ctx.reply.integer(if bit { -1 } else { 0 });
        return Ok(());
    };
    let range = clamped_range(start, end, bytes.len() * 8 / unit);
    // Without an explicit end, the string counts as padded with zeros.
    let open = !bit && args.len() < 5 && !range.is_empty();
    let position = bits::find(bytes, bit, range.start * unit..range.end * unit)
        .or_else(|| open.then_some(bytes.len() * 8));
    ctx.reply
        .integer(position.map_or(-1, |position| position as i64));
    Ok(())
}

fn bitop(ctx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let is = |name: &[u8]| args.at(1).eq_ignore_ascii_case(name);
    let sources = args.skip(3);
    let result = if is(b"AND") {
        combine(ctx, sources, Operation::And)?
    } else if is(b"OR") {
        combine(ctx, sources, Operation::Or)?
    } else if is(b"XOR") {
        combine(ctx, sources, Operation::Xor)?
    } else if is(b"DIFF") {
        against_others(ctx, sources, "DIFF", |first, others| first & !others)?
    } else if is(b"DIFF1") {
        against_others(ctx, sources, "DIFF1", |first, others| !first & others)?
    } else if is(b"ANDOR") {
        against_others(ctx, sources, "ANDOR", |first, others| first & others)?
    } else if is(b"ONE") {
        in_exactly_one(ctx, sources)?
    } else if !is(b"NOT") {
        return Err(ErrorReply::Syntax);
    } else if sources.len() != 1 {
        return Err(ErrorReply::text(
            "ERR BITOP NOT must be called with a single source key.",
        ));
    } else {
        let source = ctx.keyspace.string(sources.at(0), ctx.now, ctx.effects)?;
        bits::inverted(source.unwrap_or_default())
    };
    let from = Derivation {
        request: args,
        inputs: sources,
        reads: Reads::All,
    };
    store(ctx, args.at(2), &result, from);
    ctx.reply.length(result.len());
    Ok(())
}

fn combine(
    ctx: &mut Context<'_>,
    keys: Args<'_>,
    operation: Operation,
) -> Result<Vec<u8>, ErrorReply> {
    let mut result = Vec::new();
    for (index, key) in keys.iter().enumerate() {
        let value = ctx.keyspace.string(key, ctx.now, ctx.effects)?;
        let source = value.unwrap_or_default();
        if index == 0 {
            result.extend_from_slice(source);
            continue;
        }
        if source.len() > result.len() {
            result.resize(source.len(), 0);
        }
        bits::combine(&mut result, source, operation);
    }
    Ok(result)
}

/// Applies a bitwise operation to the string at the first of `keys` and the bitwise OR of the other strings.
fn against_others(
    ctx: &mut Context<'_>,
    keys: Args<'_>,
    name: &str,
    operation: impl Fn(u64, u64) -> u64,
) -> Result<Vec<u8>, ErrorReply> {
    if keys.len() < 2 {
        let after = " must be called with at least two source keys.";
        return Err(ErrorReply::quoting("ERR BITOP ", name.as_bytes(), after));
    }
    let mut first = combine(ctx, keys.first(1), Operation::Or)?;
    let mut others = combine(ctx, keys.skip(1), Operation::Or)?;
    let length = first.len().max(others.len());
    first.resize(length, 0);
    others.resize(length, 0);
    bits::zip_words(&mut first, &others, operation);
    Ok(first)
}

/// The bits that are set in exactly one of `keys`.
fn in_exactly_one(ctx: &mut Context<'_>, keys: Args<'_>) -> Result<Vec<u8>, ErrorReply> {
    let (mut once, mut seen) = (Vec::new(), Vec::new());
    for key in keys.iter() {
        let source = ctx
            .keyspace
            .string(key, ctx.now, ctx.effects)?
            .unwrap_or_default();
        once.resize(once.len().max(source.len()), 0);
        seen.resize(once.len(), 0);
        for ((once, seen), byte) in once.iter_mut().zip(&mut seen).zip(source) {
            *once = *once & !byte | byte & !*seen;
            *seen |= byte;
        }
    }
    Ok(once)
}

/// Stores the result of `BITOP` at `key` as a raw string, or deletes the key if the result is empty. Logs the change.
fn store(ctx: &mut Context<'_>, key: &[u8], value: &[u8], from: Derivation<'_>) {
    let mut access = ctx.keyspace.lookup_for_write(key, ctx.now, ctx.effects);
    if value.is_empty() {
        if access.remove() {
            ctx.effects.emit(&[b"DEL", key]);
            access.note_event(EventClasses::GENERIC, "del");
        }
        return;
    }
    access.note_overwrite();
    access.set_encoded(value, Encoding::Raw, Expiry::Never);
    access.note_event(EventClasses::STRING, "set");
    if ctx
        .keyspace
        .emit_derived((key, value.len()), Some(from), ctx.effects)
    {
        return;
    }
    if Encoding::of_string(value) == Encoding::Raw {
        ctx.effects.emit(&[b"SET", key, value]);
    } else {
        // `SET` alone would encode a short string as `embstr` or `int`. `APPEND` preserves the
        // `raw` encoding.
        ctx.effects.emit(&[b"SET", key, b""]);
        ctx.effects.labelled(key, "", |effects| {
            effects.emit(&[b"APPEND", key, value]);
        });
    }
}
