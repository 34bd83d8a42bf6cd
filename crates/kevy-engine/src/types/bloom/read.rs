//! The commands that read a filter.

use super::{Filter, NOT_FOUND, encoding};
use crate::commands::columns::in_group;
use crate::commands::is_option;
use crate::keyspace::Entry;
use crate::number::parse_i64;
use crate::{Command, Context};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use kevy_proto::command::{Cost, Flags};
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};

/// `BF.SCANDUMP` must come first, because kevy asks whether a replica knows the first command to decide if it can load
/// kevy's Bloom filters. Valkey's Bloom module cannot load them, and lacks that command.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "bf.scandump",
        arity: 3,
        flags: Flags::READONLY,
        complexity: "O(N) for N bytes of the chunk",
        cost: Cost::Request,
        summary: "Returns one chunk of a Bloom filter, for BF.LOADCHUNK.",
        syntax: "@key #iterator",
        run: scan_dump,
        ..READ
    },
    Command {
        name: "bf.exists",
        arity: 3,
        complexity: "O(K) for K hashes in all layers",
        summary: "Tells whether an item may be in a Bloom filter.",
        syntax: "@key item",
        run: exists,
        ..READ
    },
    Command {
        name: "bf.mexists",
        arity: -3,
        complexity: "O(N * K) for N items, and K hashes in all layers",
        summary: "Tells for each item whether it may be in a Bloom filter.",
        syntax: "@key item+",
        run: exists_each,
        ..READ
    },
    Command {
        name: "bf.card",
        arity: 2,
        since: "2.4.4",
        complexity: "O(L) for L layers",
        summary: "Counts the items that a Bloom filter has taken as new.",
        syntax: "@key",
        run: card,
        ..READ
    },
    Command {
        name: "bf.info",
        arity: -2,
        complexity: "O(L) for L layers",
        summary: "Returns the capacity, the size and the counts of a Bloom filter.",
        syntax: "@key [(CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION)]",
        run: info,
        ..READ
    },
    Command {
        name: "bf.debug",
        arity: 2,
        complexity: "O(L) for L layers",
        summary: "Describes each layer of a Bloom filter.",
        syntax: "@key",
        run: debug,
        ..READ
    },
];

const READ: Command = Command {
    flags: Flags::READONLY.with(Flags::FAST),
    since: "1.0.0",
    ..in_group("bloom")
};

/// The longest chunk of `BF.SCANDUMP`, as in Redis.
const CHUNK_BYTES: usize = 16 << 20;
/// The fixed overheads, per filter and per sub-filter, that Redis adds to the bit arrays in the `Size` field of
/// `BF.INFO`.
const FILTER_OVERHEAD_BYTES: u64 = 32;
const LAYER_OVERHEAD_BYTES: u64 = 64;

/// Looks up the filter at argument 1. The reply is returned too, because both borrow from `cx`.
fn find<'c, 'a>(
    cx: &'c mut Context<'a>,
    args: Args<'_>,
) -> (Result<Option<&'c Filter>, ErrorReply>, &'c mut Encoder<'a>) {
    let entry = cx.keyspace.lookup(args.at(1), cx.now, cx.effects);
    (entry.map(Entry::module_value).transpose(), &mut cx.reply)
}

#[expect(clippy::unnecessary_wraps, reason = "all commands have one signature")]
fn exists(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (filter, reply) = find(cx, args);
    // As in Redis, a key of another type is treated as an empty filter instead of causing `WRONGTYPE`.
    let filter = filter.ok().flatten();
    for item in args.skip(2).iter() {
        reply.boolean(filter.is_some_and(|filter| filter.contains(item)));
    }
    Ok(())
}

fn exists_each(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    cx.reply.array(args.len() - 2);
    exists(cx, args)
}

fn card(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (filter, reply) = find(cx, args);
    reply.integer(filter?.map_or(0, Filter::items) as i64);
    Ok(())
}

fn info(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    if args.len() > 3 {
        return Err(ErrorReply::WrongArity("bf.info".into()));
    }
    let (filter, reply) = find(cx, args);
    let filter = filter?.ok_or(NOT_FOUND)?;
    let (layers, growth) = (filter.layers().len() as u64, filter.growth());
    let size = filter.bytes() + FILTER_OVERHEAD_BYTES + layers * LAYER_OVERHEAD_BYTES;
    let expansion = growth.is_scaling.then_some(growth.expansion.into());
    let all = [
        ("capacity", "Capacity", Some(filter.capacity())),
        ("size", "Size", Some(size)),
        ("filters", "Number of filters", Some(layers)),
        ("items", "Number of items inserted", Some(filter.items())),
        ("expansion", "Expansion rate", expansion),
    ];
    let fields = if args.len() == 2 {
        &all[..]
    } else {
        let chosen = all.iter().find(|(option, ..)| is_option(args, 2, option));
        core::slice::from_ref(chosen.ok_or(ErrorReply::text("Invalid information value"))?)
    };
    let has_names = args.len() == 2 || reply.version() == RespVersion::V3;
    if has_names {
        reply.map(fields.len());
    } else {
        reply.array(1);
    }
    for (_, name, number) in fields {
        if has_names {
            reply.simple(name);
        }
        match number {
            Some(number) => reply.integer(*number as i64),
            None => reply.null(),
        }
    }
    Ok(())
}

fn debug(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (filter, reply) = find(cx, args);
    let filter = filter?.ok_or(NOT_FOUND)?;
    reply.array(1 + filter.layers().len());
    reply.bulk(format!("size:{}", filter.items()).as_bytes());
    for layer in filter.layers() {
        let shape = layer.shape();
        let line = format!(
            "bytes:{} bits:{} hashes:{} hashwidth:64 capacity:{} size:{} ratio:{}",
            shape.bytes(),
            shape.bits,
            shape.hashes,
            shape.capacity,
            layer.items(),
            six_digits(shape.error_rate)
        );
        reply.bulk(line.as_bytes());
    }
    Ok(())
}

/// Formats a rate between 0 and 1 as C's `%g` does.
fn six_digits(rate: f64) -> String {
    let trimmed = |digits: &str| String::from(digits.trim_end_matches('0').trim_end_matches('.'));
    let scientific = format!("{rate:.5e}");
    let (digits, exponent) = scientific.split_once("e-").unwrap_or_default();
    match exponent.parse().unwrap_or(0_usize) {
        places @ ..5 => trimmed(&format!("{rate:.0$}", places + 5)),
        places => format!("{}e-{places:02}", trimmed(digits)),
    }
}

fn scan_dump(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (filter, reply) = find(cx, args);
    let filter = filter?.ok_or(NOT_FOUND)?;
    let iterator =
        parse_i64(args.at(2)).ok_or(ErrorReply::text("Second argument must be numeric"))?;
    let (next, chunk) = match iterator {
        ..0 => (0, Vec::new()),
        0 => (1, encoding::header(filter)),
        1.. => {
            let mut chunk = Vec::new();
            let length = filter.read(iterator as usize - 1, CHUNK_BYTES, &mut chunk) as i64;
            (if length == 0 { 0 } else { iterator + length }, chunk)
        }
    };
    reply.array(2);
    reply.integer(next);
    reply.bulk(&chunk);
    Ok(())
}
