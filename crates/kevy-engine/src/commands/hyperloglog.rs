//! The `HyperLogLog` commands: `PFADD PFCOUNT PFMERGE PFDEBUG`.

use super::columns::{KEY_OF_SUBCOMMAND, in_group};
use super::expiry::is;
use super::string::is_raw;
use crate::hyperloglog::{self, Corrupted, Encoding, Observation, REGISTERS};
use crate::keyspace::{self, Expiry, ExpiryMode, KeyAccess};
use crate::keyspace::{Derivation, Reads};
use crate::{Command, Context, EventClasses};
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use core::fmt::Write as _;
use kevy_proto::command::{ALL_KEYS, Cost, Flags, Keys, Kind};
use kevy_proto::resp::{Args, ErrorReply};

/// The commands of this family.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "pfadd",
        arity: -2,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::FAST),
        since: "2.8.9",
        complexity: "O(N) for N elements given",
        summary: "Adds elements to a HyperLogLog; says whether its count may have changed.",
        syntax: "@key [element]+",
        run: pfadd,
        ..in_group("hyperloglog")
    }
    .of(Kind::Insert),
    Command {
        name: "pfcount",
        arity: -2,
        flags: Flags::READONLY.with(Flags::MAY_REPLICATE),
        keys: ALL_KEYS,
        since: "2.8.9",
        complexity: "O(N) for N keys, of up to 16,384 registers each",
        cost: Cost::Request,
        summary: "Estimates how many different elements HyperLogLogs hold together.",
        syntax: "@key+",
        run: pfcount,
        ..in_group("hyperloglog")
    }
    .of(Kind::CachedRead),
    Command {
        name: "pfmerge",
        arity: -2,
        flags: Flags::WRITE.with(Flags::DENYOOM),
        keys: ALL_KEYS,
        since: "2.8.9",
        complexity: "O(N) for N keys, of up to 16,384 registers each",
        cost: Cost::Request,
        summary: "Adds the elements of HyperLogLogs to the first of them.",
        syntax: "@destkey [@sourcekey]+",
        run: pfmerge,
        ..in_group("hyperloglog")
    }
    .of(Kind::Merge),
    Command {
        name: "pfdebug",
        arity: 3,
        flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::ADMIN),
        keys: KEY_OF_SUBCOMMAND,
        since: "2.8.9",
        complexity: "N/A",
        cost: Cost::Request,
        summary: "Shows the inside of a HyperLogLog: ENCODING, GETREG, DECODE; or makes it dense: TODENSE.",
        syntax: "subcommand @key",
        run: pfdebug,
        ..in_group("hyperloglog")
    },
    Command {
        name: "pfselftest",
        arity: 1,
        flags: Flags::ADMIN,
        keys: Keys::None,
        since: "2.8.9",
        complexity: "N/A",
        cost: Cost::Request,
        summary: "Counts known numbers of elements and says whether the estimates are near.",
        run: pfselftest,
        ..in_group("hyperloglog")
    },
];

const NOT_VALID: ErrorReply =
    ErrorReply::text("WRONGTYPE Key is not a valid HyperLogLog string value.");

fn corrupted(_: Corrupted) -> ErrorReply {
    ErrorReply::text("INVALIDOBJ Corrupted HLL object detected")
}

fn encoding(bytes: &[u8]) -> Result<Encoding, ErrorReply> {
    hyperloglog::encoding(bytes).ok_or(NOT_VALID)
}

fn pfadd(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    let limit = cx.keyspace.encoding_limits().hll_sparse_max_bytes;
    let observations = args.skip(2).iter().map(Observation::of);
    let access = cx.keyspace.lookup_for_write(key, cx.now, cx.effects);
    let found = access.string()?;
    let was_raw = is_raw(&access) || !access.exists();
    let (changed, became_dense) = match found.map(encoding).transpose()? {
        Some(Encoding::Dense) => (add_dense(access, observations)?, false),
        Some(Encoding::Sparse) | None => {
            let (changed, after) = add_sparse(access, observations, limit)?;
            (changed, after == Encoding::Dense)
        }
    };
    if changed {
        cx.effects
            .emit_with_tail(&[b"PFADD", key], args.skip(2).iter());
        cx.keyspace.note_event(EventClasses::STRING, "pfadd", key);
    } else if !was_raw {
        cx.effects.emit_unnoticed(&[b"PFADD", key]);
    }
    // The conversion is logged because `hll-sparse-max-bytes` may be higher on replay.
    if became_dense {
        cx.effects.emit_unnoticed(&[b"PFDEBUG", b"TODENSE", key]);
    }
    cx.reply.integer(i64::from(changed));
    Ok(())
}

/// Adds to a dense `HyperLogLog` in place.
fn add_dense(
    access: KeyAccess<'_>,
    observations: impl Iterator<Item = Observation>,
) -> Result<bool, ErrorReply> {
    let mut string = access.string_mut(0)?;
    let bytes = string.bytes_mut();
    let mut changed = false;
    for observation in observations {
        changed |= hyperloglog::raise_dense(bytes, observation);
    }
    if changed {
        hyperloglog::forget_count(bytes);
    }
    Ok(changed)
}

/// Adds to a sparse or new `HyperLogLog`, which may become dense. Returns whether it changed, and its encoding afterwards.
fn add_sparse(
    mut access: KeyAccess<'_>,
    observations: impl Iterator<Item = Observation>,
    limit: usize,
) -> Result<(bool, Encoding), ErrorReply> {
    let mut changed = !access.exists();
    let mut bytes = access
        .string()?
        .map_or_else(hyperloglog::empty, <[u8]>::to_vec);
    for observation in observations {
        changed |= hyperloglog::raise(&mut bytes, observation, limit).map_err(corrupted)?;
    }
    if changed {
        hyperloglog::forget_count(&mut bytes);
    }
    // As in Redis, the string's encoding is raw afterwards, even if nothing changed.
    if changed || !is_raw(&access) {
        store(&mut access, &bytes);
    }
    Ok((changed, encoding(&bytes)?))
}

/// Stores `bytes` as a raw string and keeps the key's expiry, as Redis does.
fn store(access: &mut KeyAccess<'_>, bytes: &[u8]) {
    access.set_encoded(bytes, keyspace::Encoding::Raw, Expiry::Keep);
}

fn pfcount(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let count = if args.len() == 2 {
        count_one(cx, args.at(1))?
    } else {
        hyperloglog::count_registers(&union(cx, args.skip(1))?.into_registers())
    };
    cx.reply.integer(count);
    Ok(())
}

/// `PFCOUNT` of a single key. The estimate is cached in the `HyperLogLog` header for the next call.
fn count_one(cx: &mut Context<'_>, key: &[u8]) -> Result<i64, ErrorReply> {
    let Some(bytes) = cx.keyspace.string(key, cx.now, cx.effects)? else {
        return Ok(0);
    };
    encoding(bytes)?;
    if let Some(count) = hyperloglog::cached_count(bytes) {
        return Ok(count);
    }
    let count = hyperloglog::count(bytes).map_err(corrupted)?;
    let mut cached = bytes.to_vec();
    // A replica does not cache the count, since its bytes must equal the primary's.
    if cx.keyspace.expiry_mode() != ExpiryMode::Hide && !cx.keyspace.is_foreign(key) {
        hyperloglog::cache_count(&mut cached, count);
        let mut access = cx.keyspace.lookup_for_write(key, cx.now, cx.effects);
        store(&mut access, &cached);
        cx.effects.emit(&[b"PFCOUNT", key]);
    }
    Ok(count)
}

/// The merged registers of several `HyperLogLog` keys.
#[derive(Default)]
struct Union {
    /// Those of the sparse keys, with one byte each. It is empty if there are none.
    sparse: Vec<u8>,
    dense: Option<hyperloglog::DenseUnion>,
}

impl Union {
    /// All registers, with one byte each.
    fn into_registers(mut self) -> Vec<u8> {
        self.sparse.resize(REGISTERS, 0);
        if let Some(dense) = self.dense {
            dense.merge_into(&mut self.sparse);
        }
        self.sparse
    }
}

fn union(cx: &mut Context<'_>, keys: Args<'_>) -> Result<Union, ErrorReply> {
    let mut union = Union::default();
    for key in keys.iter() {
        let Some(bytes) = cx.keyspace.string(key, cx.now, cx.effects)? else {
            continue;
        };
        match encoding(bytes)? {
            Encoding::Dense => (union.dense)
                .get_or_insert_with(hyperloglog::DenseUnion::new)
                .add(bytes),
            Encoding::Sparse => {
                union.sparse.resize(REGISTERS, 0);
                hyperloglog::merge_into(&mut union.sparse, bytes).map_err(corrupted)?;
            }
        }
    }
    Ok(union)
}

fn pfmerge(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    let union = union(cx, args.skip(1))?;
    let limit = cx.keyspace.encoding_limits().hll_sparse_max_bytes;
    let mut access = cx.keyspace.lookup_for_write(key, cx.now, cx.effects);
    let mut bytes = access
        .string()?
        .map_or_else(hyperloglog::empty, <[u8]>::to_vec);
    let is_dense = union.dense.is_some();
    // Overwriting the destination's registers loses nothing, because the union already includes them.
    match union.dense {
        Some(dense) if union.sparse.is_empty() => hyperloglog::set_union(&mut bytes, dense),
        Some(_) => hyperloglog::set_dense(&mut bytes, &union.into_registers()),
        None => {
            for observation in hyperloglog::observations(&union.into_registers()) {
                hyperloglog::raise(&mut bytes, observation, limit).map_err(corrupted)?;
            }
        }
    }
    hyperloglog::forget_count(&mut bytes);
    store(&mut access, &bytes);
    access.note_event(EventClasses::STRING, "pfadd");
    let first = cx.effects.len();
    let from = Derivation {
        request: args,
        inputs: args.skip(1),
        reads: Reads::All,
    };
    // Log the command itself only if an input is dense. Otherwise the result's encoding depends on
    // `hll-sparse-max-bytes`, which may differ on replay.
    if !cx
        .keyspace
        .emit_derived((key, bytes.len()), is_dense.then_some(from), cx.effects)
    {
        emit_value(cx, key);
    }
    cx.effects.label(first, key, "pfadd");
    cx.reply.ok();
    Ok(())
}

/// Logs the whole value of `key`, so that a replay does not need the source keys.
fn emit_value(cx: &mut Context<'_>, key: &[u8]) {
    if let Some(copy) = cx.keyspace.copy_as(key, key) {
        copy.emit_effects(cx.effects);
    }
}

/// `PFSELFTEST`: checks the error of the estimate in both encodings.
fn pfselftest(cx: &mut Context<'_>, _args: Args<'_>) -> Result<(), ErrorReply> {
    const ELEMENTS: u32 = 20_000;
    /// The tolerated error is one part in this many, about five times the standard error of 0.81 %
    /// for 16384 registers.
    const TOLERATED: i64 = 25;
    let mut sparse = hyperloglog::empty();
    let mut dense = hyperloglog::empty();
    hyperloglog::make_dense(&mut dense).map_err(corrupted)?;
    for number in 1..=ELEMENTS {
        let observation = Observation::of(&number.to_be_bytes());
        hyperloglog::raise(&mut sparse, observation, usize::MAX).map_err(corrupted)?;
        hyperloglog::raise_dense(&mut dense, observation);
        if number.is_power_of_two() || number == ELEMENTS {
            let counts = [&sparse, &dense].map(|bytes| hyperloglog::count(bytes));
            let near =
                |count: i64| (count - i64::from(number)).abs() <= 1 + i64::from(number) / TOLERATED;
            if counts[0] != counts[1] || !counts[0].is_ok_and(near) {
                return Err(ErrorReply::text("TESTFAILED too large an error"));
            }
        }
    }
    cx.reply.ok();
    Ok(())
}

fn pfdebug(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (subcommand, key) = (args.at(1), args.at(2));
    let mut access = cx.keyspace.lookup_for_write(key, cx.now, cx.effects);
    let found = access.string()?;
    let mut bytes = found
        .ok_or(ErrorReply::text("ERR The specified key does not exist"))?
        .to_vec();
    let encoding = encoding(&bytes)?;
    if is(subcommand, "encoding") {
        cx.reply.simple(match encoding {
            Encoding::Dense => "dense",
            Encoding::Sparse => "sparse",
        });
    } else if is(subcommand, "decode") {
        if encoding == Encoding::Dense {
            return Err(ErrorReply::text("ERR HLL encoding is not sparse"));
        }
        cx.reply.bulk(decoded(&bytes).as_bytes());
    } else if is(subcommand, "getreg") || is(subcommand, "todense") {
        hyperloglog::make_dense(&mut bytes).map_err(corrupted)?;
        if encoding == Encoding::Sparse {
            store(&mut access, &bytes);
            cx.effects.emit(&[b"PFDEBUG", b"TODENSE", key]);
        }
        if is(subcommand, "getreg") {
            return reply_registers(cx, &bytes);
        }
        cx.reply.integer(i64::from(encoding == Encoding::Sparse));
    } else {
        let before = "ERR Unknown PFDEBUG subcommand '";
        return Err(ErrorReply::quoting(before, subcommand, "'"));
    }
    Ok(())
}

fn reply_registers(cx: &mut Context<'_>, bytes: &[u8]) -> Result<(), ErrorReply> {
    let mut registers = vec![0; REGISTERS];
    hyperloglog::merge_into(&mut registers, bytes).map_err(corrupted)?;
    cx.reply.array(REGISTERS);
    for register in registers {
        cx.reply.integer(i64::from(register));
    }
    Ok(())
}

/// Formats sparse registers as `PFDEBUG DECODE` does: `z:len` for zeros, `Z:len` for a long run of
/// zeros, and `v:value,len`.
fn decoded(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (count, length, long) in hyperloglog::sparse_runs(bytes) {
        let separator = if text.is_empty() { "" } else { " " };
        // Writing to a string cannot fail.
        let _ = match (count, long) {
            (0, true) => write!(text, "{separator}Z:{length}"),
            (0, false) => write!(text, "{separator}z:{length}"),
            (_, _) => write!(text, "{separator}v:{count},{length}"),
        };
    }
    text
}
