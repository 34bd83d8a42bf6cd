//! The commands that create and change a filter.
//!
//! Only new items are logged. A creation is logged with all of its parameters, because a Redis replica may have other defaults. A
//! replayed command may come from a Redis, so it sizes new sub-filters (layers) as Redis does, unless the word `PADDED` asks for kevy's
//! larger sizes.

use super::filter::{Filter, Growth, Refusal, Sizing};
use super::layer::is_error_rate;
use super::{NOT_FOUND, encoding};
use crate::commands::columns::in_group;
use crate::commands::is_option;
use crate::number::parse_i64;
use crate::types::BloomDefaults;
use crate::{Command, Context, Effects, EventClasses, double};
use alloc::format;
use alloc::vec::Vec;
use kevy_proto::command::{Cost, Flags};
use kevy_proto::resp::{Args, ErrorReply};

pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "bf.reserve",
        arity: -4,
        flags: WRITE.flags.with(Flags::FAST),
        complexity: "O(1)",
        summary: "Creates an empty Bloom filter.",
        syntax: "@key %error-rate #capacity [EXPANSION=#expansion] [NONSCALING]",
        run: reserve,
        ..WRITE
    },
    Command {
        name: "bf.add",
        arity: 3,
        complexity: "O(K) for K hashes in all layers",
        cost: Cost::Request,
        summary: "Adds an item to a Bloom filter, which is created if needed.",
        syntax: "@key item",
        run: add,
        ..WRITE
    },
    Command {
        name: "bf.madd",
        arity: -3,
        complexity: "O(N * K) for N items, and K hashes in all layers",
        cost: Cost::Request,
        summary: "Adds items to a Bloom filter, which is created if needed.",
        syntax: "@key item+",
        run: |cx, args| add_each(cx, args, args.skip(2), Some(Parameters::configured(cx))),
        ..WRITE
    },
    Command {
        name: "bf.insert",
        arity: -4,
        complexity: "O(N * K) for N items, and K hashes in all layers",
        cost: Cost::Request,
        summary: "Adds items to a Bloom filter, with options for its creation.",
        syntax: "@key [CAPACITY=#capacity] [ERROR=%error] [EXPANSION=#expansion] [NOCREATE] [NONSCALING] ITEMS item+",
        run: insert,
        ..WRITE
    },
    Command {
        name: "bf.loadchunk",
        arity: 4,
        complexity: "O(N) for N bytes of the chunk",
        cost: Cost::Request,
        summary: "Restores one chunk of a Bloom filter from BF.SCANDUMP.",
        syntax: "@key #iterator data",
        run: load_chunk,
        ..WRITE
    },
];

const WRITE: Command = Command {
    flags: Flags::WRITE.with(Flags::DENYOOM).with(Flags::AMPLIFIES),
    since: "1.0.0",
    ..in_group("bloom")
};

/// A logged `BF.RESERVE ... NONSCALING` cannot state an expansion, so its unused one must not come from the settings.
const NOT_SCALING: Growth = Growth {
    is_scaling: false,
    expansion: 2,
};

/// The parameters of a new filter.
#[derive(Clone, Copy)]
struct Parameters {
    capacity: u64,
    error_rate: f64,
    growth: Growth,
}

impl Parameters {
    fn configured(cx: &Context<'_>) -> Self {
        let BloomDefaults {
            error_rate,
            capacity,
            expansion,
        } = cx.keyspace.bloom_defaults();
        let growth = match expansion {
            0 => NOT_SCALING,
            _ => Growth {
                is_scaling: true,
                expansion,
            },
        };
        Self {
            capacity,
            error_rate,
            growth,
        }
    }

    fn create(self, sizing: Sizing, limit_bytes: u64) -> Result<Filter, ErrorReply> {
        if sizing == Sizing::Padded && self.error_rate < super::padding::LOWEST_RATE {
            return Err(ErrorReply::text(
                "ERR could not create filter: the error rate must be at least 1e-10",
            ));
        }
        Filter::new(
            self.capacity,
            self.error_rate,
            self.growth,
            sizing,
            limit_bytes,
        )
        .map_err(|refusal| match refusal {
            Refusal::TooLarge | Refusal::NeverFits => error_of(refusal),
            Refusal::NotScaling | Refusal::NoPrecision => {
                ErrorReply::text("ERR could not create filter")
            }
        })
    }

    /// Sets the expansion, or returns `None` if it is out of range. 0 turns scaling off.
    fn set_expansion(&mut self, expansion: i64) -> Option<()> {
        self.growth = match u32::try_from(expansion).ok()? {
            0 => NOT_SCALING,
            expansion => Growth {
                is_scaling: true,
                expansion,
            },
        };
        Some(())
    }

    /// Logs the creation of a filter with its first items, if any.
    fn emit(self, key: &[u8], items: &[&[u8]], is_padded: bool, effects: &mut Effects) {
        let Self {
            capacity,
            error_rate,
            growth: Growth {
                is_scaling,
                expansion,
            },
        } = self;
        let mark = if is_padded { "PADDED " } else { "" };
        let (name, options): (&[u8], _) = match (items, is_scaling) {
            ([], true) => (
                b"BF.RESERVE",
                format!("{error_rate:?} {capacity} {mark}EXPANSION {expansion}"),
            ),
            ([], false) => (
                b"BF.RESERVE",
                format!("{error_rate:?} {capacity} {mark}NONSCALING"),
            ),
            _ => {
                let last = if is_scaling {
                    "ITEMS"
                } else {
                    "NONSCALING ITEMS"
                };
                (
                    b"BF.INSERT",
                    format!(
                        "{mark}CAPACITY {capacity} ERROR {error_rate:?} EXPANSION {expansion} {last}"
                    ),
                )
            }
        };
        let options = options.split(' ').map(str::as_bytes);
        effects.emit_with_tail(&[name, key], options.chain(items.iter().copied()));
    }
}

fn error_of(refusal: Refusal) -> ErrorReply {
    ErrorReply::text(match refusal {
        Refusal::NotScaling => "ERR non scaling filter is full",
        Refusal::NoPrecision => "ERR problem inserting into filter",
        Refusal::TooLarge => "ERR the filter would exceed the limit of 4 GiB",
        Refusal::NeverFits => "OOM the filter would be larger than 'maxmemory'",
    })
}

fn reserve(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, parameters) = (
        args.at(1),
        parameters_of_reserve(args, Parameters::configured(cx).growth)?,
    );
    let (sizing, limit_bytes) = (sizing(cx, args), limit_bytes(cx));
    let mut access = cx.keyspace.lookup_for_write(key, cx.now, cx.effects);
    if access.module_value::<Filter>()?.is_some() {
        return Err(ErrorReply::text("ERR item exists"));
    }
    let filter = parameters.create(sizing, limit_bytes)?;
    parameters.emit(key, &[], filter.is_padded_after(0), cx.effects);
    access.set_module_value(filter);
    access.note_event(EventClasses::MODULE, "bf.reserve");
    cx.reply.ok();
    Ok(())
}

fn parameters_of_reserve(args: Args<'_>, growth: Growth) -> Result<Parameters, ErrorReply> {
    let error = ErrorReply::text;
    if args.len() > 7 {
        return Err(ErrorReply::WrongArity("bf.reserve".into()));
    }
    let error_rate = double::parse(args.at(2)).ok_or(error("ERR bad error rate"))?;
    if !is_error_rate(error_rate) {
        return Err(error("ERR (0 < error rate range < 1)"));
    }
    let capacity = parse_i64(args.at(3)).ok_or(error("ERR bad capacity"))?;
    if capacity < 1 {
        return Err(error("ERR (capacity should be larger than 0)"));
    }
    let mut parameters = Parameters {
        capacity: capacity as u64,
        error_rate,
        growth,
    };
    // Ignore unknown arguments. Redis does too, and propagates them, so they can appear in its replication stream or AOF.
    let position = |option| (4..args.len()).find(|at| is_option(args, *at, option));
    let may_scale = position("nonscaling").is_none();
    if !may_scale {
        parameters.growth = NOT_SCALING;
    }
    if let Some(at) = position("expansion") {
        let expansion = args.get(at + 1).ok_or(error("ERR no expansion"))?;
        if !may_scale {
            return Err(error("Nonscaling filters cannot expand"));
        }
        let expansion = parse_i64(expansion).ok_or(error("ERR bad expansion"))?;
        parameters
            .set_expansion(expansion)
            .ok_or(error(if expansion < 0 {
                "ERR expansion should be greater or equal to 1"
            } else {
                "ERR bad expansion"
            }))?;
    }
    Ok(parameters)
}

fn insert(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let error = ErrorReply::text;
    let mut parameters = Parameters::configured(cx);
    let (mut may_create, mut may_scale, mut expansion) = (true, true, None);
    let mut at = 1 + usize::from(cx.keyspace.is_replaying() && is_marked_as_padded(args));
    let mut next = || {
        at += 1;
        args.get(at)
            .ok_or_else(|| ErrorReply::WrongArity("bf.insert".into()))
    };
    loop {
        let word = next()?;
        // Redis accepts abbreviated options.
        let is = |option: &str| {
            !word.is_empty()
                && option
                    .as_bytes()
                    .get(..word.len())
                    .is_some_and(|start| start.eq_ignore_ascii_case(word))
        };
        if is("items") {
            next()?;
            break;
        } else if is("capacity") {
            parameters.capacity = parse_i64(next()?).ok_or(error("Bad capacity"))?.max(0) as u64;
        } else if is("expansion") {
            expansion = Some(parse_i64(next()?).ok_or(error("Bad expansion"))?);
        } else if is("error") {
            parameters.error_rate = double::parse(next()?).ok_or(error("Bad error rate"))?;
        } else if is("nonscaling") {
            may_scale = false;
        } else if is("nocreate") {
            may_create = false;
        } else {
            return Err(error("Unknown argument received"));
        }
    }
    if expansion.is_some_and(|expansion| parameters.set_expansion(expansion).is_none())
        || parameters.capacity == 0
        || !is_error_rate(parameters.error_rate)
    {
        return Err(error("Bad argument received"));
    }
    parameters.growth.is_scaling &= may_scale;
    add_each(cx, args, args.skip(at), may_create.then_some(parameters))
}

fn add(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let mut outcome = Ok(false);
    add_items(
        cx,
        (args, args.skip(2)),
        Some(Parameters::configured(cx)),
        |added| {
            outcome = added;
        },
    )?;
    // Redis propagates a `BF.ADD` even if the filter was full and refused the item. So when replaying a log or
    // replication stream, report the item as not added instead of failing.
    if outcome.is_err() && cx.keyspace.is_replaying() {
        outcome = Ok(false);
    }
    cx.reply.boolean(outcome.map_err(error_of)?);
    Ok(())
}

fn add_each(
    cx: &mut Context<'_>,
    args: Args<'_>,
    items: Args<'_>,
    creation: Option<Parameters>,
) -> Result<(), ErrorReply> {
    let mut outcomes = Vec::with_capacity(items.len());
    add_items(cx, (args, items), creation, |added| outcomes.push(added))?;
    cx.reply.array(outcomes.len());
    for outcome in outcomes {
        match outcome {
            Ok(is_new) => cx.reply.boolean(is_new),
            Err(refusal) => cx.reply.error(&error_of(refusal)),
        }
    }
    Ok(())
}

/// Adds items until a filter that does not scale is full, and reports the outcome for each.
fn add_items(
    cx: &mut Context<'_>,
    (args, items): (Args<'_>, Args<'_>),
    creation: Option<Parameters>,
    mut report: impl FnMut(Result<bool, Refusal>),
) -> Result<(), ErrorReply> {
    let (key, sizing, limit_bytes) = (args.at(1), sizing(cx, args), limit_bytes(cx));
    let mut access = cx.keyspace.lookup_for_write(key, cx.now, cx.effects);
    let creation = creation.filter(|_| !access.exists());
    if let Some(parameters) = creation {
        access.set_module_value(parameters.create(sizing, limit_bytes)?);
    }
    let (mut new, mut is_too_large, mut is_full) = (Vec::new(), false, false);
    let add = |filter: &mut Filter| {
        let old_layers = creation.map_or(filter.layers().len(), |_| 0);
        for item in items.iter() {
            let added = filter.add(item, sizing, limit_bytes);
            report(added);
            match added {
                Ok(true) => new.push(item),
                Ok(false) | Err(Refusal::NoPrecision | Refusal::NeverFits) => {}
                Err(Refusal::TooLarge) => is_too_large = true,
                Err(Refusal::NotScaling) => {
                    is_full = true;
                    break;
                }
            }
        }
        filter.is_padded_after(old_layers)
    };
    let is_padded = access.edit_module_value(add)?.ok_or(NOT_FOUND)?;
    match (creation, &new[..]) {
        (Some(parameters), _) => parameters.emit(key, &new, is_padded, cx.effects),
        (None, []) => {}
        (None, _) if is_padded => cx.effects.emit_with_tail(
            &[b"BF.INSERT", key, b"PADDED", b"ITEMS"],
            new.iter().copied(),
        ),
        (None, [item]) => cx.effects.emit(&[b"BF.ADD", key, item]),
        (None, _) => cx
            .effects
            .emit_with_tail(&[b"BF.MADD", key], new.iter().copied()),
    }
    if !new.is_empty() {
        access.note_event(EventClasses::MODULE, "bf.add");
    }
    // A Redis with another `bf-initial-size` may have had room for the item.
    if is_full {
        cx.effects.note_ambiguity();
    }
    // The item did not fit kevy's limit on filter size. Redis has no such limit and has added it, so fail the replay instead of silently
    // diverging.
    if is_too_large && cx.keyspace.is_replaying() {
        return Err(error_of(Refusal::TooLarge));
    }
    Ok(())
}

fn sizing(cx: &Context<'_>, args: Args<'_>) -> Sizing {
    if cx.keyspace.is_replaying() && !is_marked_as_padded(args) {
        Sizing::AsRedis
    } else {
        Sizing::Padded
    }
}

/// Whether a logged command has the `PADDED` marker, which means that it created a sub-filter with more bits than Redis would use.
pub(super) fn is_marked_as_padded(effect: Args<'_>) -> bool {
    let first_option = match effect.at(0) {
        b"BF.RESERVE" => effect.get(4),
        b"BF.INSERT" => effect.get(2),
        _ => None,
    };
    first_option == Some(b"PADDED")
}

/// The largest filter that a client may make. A larger one would evict all other keys, and still not fit.
fn limit_bytes(cx: &Context<'_>) -> u64 {
    cx.keyspace.memory_limit_bytes() as u64
}

fn load_chunk(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let (key, chunk) = (args.at(1), args.at(3));
    let iterator =
        parse_i64(args.at(2)).ok_or(ErrorReply::text("ERR Second argument must be numeric"))?;
    let limit_bytes = limit_bytes(cx);
    let mut access = cx.keyspace.lookup_for_write(key, cx.now, cx.effects);
    match access.edit_module_value(|filter| write_chunk(filter, iterator, chunk))? {
        Some(written) => written?,
        None if iterator == 1 => {
            // The pages of a new filter are not allocated yet.
            let filter = encoding::read_header(chunk).ok_or(BAD_DATA)?;
            if filter.bytes() > limit_bytes {
                return Err(error_of(Refusal::NeverFits));
            }
            access.set_module_value(filter);
        }
        None => return Err(NOT_FOUND),
    }
    access.note_event(EventClasses::MODULE, "bf.loadchunk");
    cx.effects.emit(&[b"BF.LOADCHUNK", key, args.at(2), chunk]);
    cx.reply.ok();
    Ok(())
}

const BAD_DATA: ErrorReply = ErrorReply::text("ERR received bad data");

fn write_chunk(filter: &mut Filter, iterator: i64, chunk: &[u8]) -> Result<(), ErrorReply> {
    if iterator < chunk.len().max(1) as i64 {
        return Err(BAD_DATA);
    }
    let offset = (iterator as usize - chunk.len()).checked_sub(1);
    let (index, start) = offset
        .and_then(|offset| filter.locate(offset))
        .ok_or(ErrorReply::text("ERR invalid offset - no link found"))?;
    let bits = filter.layers_mut()[index].bits_mut();
    if start + chunk.len() > bits.len_bytes() {
        return Err(ErrorReply::text(
            "ERR invalid chunk - Too big for current filter",
        ));
    }
    bits.write(start, chunk);
    Ok(())
}
