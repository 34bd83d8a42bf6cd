//! `DUMP` and `RESTORE`, with payloads that are compatible with Redis.

use super::columns::in_group;
use super::is_option;
use crate::keyspace::{Entry, Value};
use crate::number::integer;
use crate::rdb::{Decoded, payload};
use crate::value::Stream;
use crate::{Command, Context, Effects, EventClasses};
use kevy_proto::command::{Cost, Flags, Kind, Tip};
use kevy_proto::resp::{Args, ErrorReply};
use kevy_proto::time::UnixMillis;

/// The commands of this family.
pub(super) const COMMANDS: &[Command] = &[
    Command {
        name: "dump",
        arity: 2,
        flags: Flags::READONLY,
        since: "2.6.0",
        complexity: "O(N) for N bytes of value",
        cost: Cost::Values,
        summary: "Returns a serialized form of the value that a key holds.",
        syntax: "@key",
        tips: &[Tip::RandomOutput],
        run: dump,
        ..in_group("generic")
    },
    RESTORE.syntax(
        "@key #ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME=#seconds] [FREQ=#frequency]",
    ),
    Command {
        name: "restore-asking",
        flags: RESTORE.flags.with(Flags::ASKING),
        group: "server",
        since: "3.0.0",
        cost: Cost::InPlace,
        summary: "Creates a key from the serialized form of a value while its slot moves.",
        syntax: "@key #ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME=#seconds] [FREQ=#frequency]",
        ..RESTORE
    },
];

const RESTORE: Command = Command {
    name: "restore",
    arity: -4,
    flags: Flags::WRITE.with(Flags::DENYOOM),
    since: "2.6.0",
    complexity: "O(N) for N bytes of value; O(M log M) for a sorted set of M members",
    cost: Cost::InPlace,
    summary: "Writes a key from the output of DUMP.",
    run: restore,
    ..in_group("generic")
}
.of(Kind::Overwrite)
.with(Flags::DANGEROUS)
.with(Flags::AMPLIFIES);

fn dump(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let fields_now_ms = cx.keyspace.fields_now_ms(cx.now);
    let entry = cx.keyspace.lookup(args.at(1), cx.now, cx.effects);
    match entry.and_then(|entry| payload::of(entry, fields_now_ms)) {
        Some(payload) => cx.reply.bulk(&payload),
        None => cx.reply.null(),
    }
    Ok(())
}

fn restore(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let options = Options::read(args)?;
    let key = args.at(1);
    let exists = cx.keyspace.peek(key, cx.now, cx.effects).is_some();
    if options.merge && exists {
        return merge(cx, key, args.at(3));
    }
    if exists && !options.replace {
        return Err(ErrorReply::text("BUSYKEY Target key name already exists."));
    }
    let ttl_ms = integer(args.at(2))?;
    if ttl_ms < 0 {
        return Err(ErrorReply::text("ERR Invalid TTL value, must be >= 0"));
    }
    let is_replayed = cx.keyspace.is_replaying();
    let (value, logged) =
        payload::restore(args.at(3), &cx.keyspace.encoding_limits(), is_replayed)?;
    #[cfg(any(feature = "bloom", feature = "json"))]
    if value.module_bytes() > cx.keyspace.memory_limit_bytes() {
        return Err(ErrorReply::text(
            "OOM the value would be larger than 'maxmemory'",
        ));
    }
    let deadline = options.deadline(ttl_ms, cx.now.unix);
    let passed = deadline.is_some_and(|at| at <= cx.now.unix) && !is_replayed;
    if passed {
        remove(cx, key);
    } else {
        let before = cx.keyspace.replaced_type(key, cx.now, cx.effects);
        let mut access = cx.keyspace.lookup_for_write(key, cx.now, cx.effects);
        let first = cx.effects.len();
        emit_effects(cx.effects, (key, &logged), value.string(), deadline);
        if exists && value.string().is_some() {
            // Redis publishes the `new` keyspace event even if `RESTORE` replaced an existing key.
            access.note_event(EventClasses::NEW, "new");
        }
        access.set_loaded(value, deadline);
        access.set_access(options.idle_seconds, options.frequency);
        access.note_event(EventClasses::GENERIC, "restore");
        cx.keyspace.note_replaced(key, before);
        cx.effects
            .label_cause(cx.effects.len() - first, key, "restore");
    }
    cx.reply.ok();
    Ok(())
}

/// Adds to a stream the entries and groups of a payload that it lacks. `XADD` cannot do that, since their ids may be lower than its last.
fn merge(cx: &mut Context<'_>, key: &[u8], payload: &[u8]) -> Result<(), ErrorReply> {
    let limits = cx.keyspace.encoding_limits();
    let Decoded::Collection(Value::Stream(other)) = payload::restore(payload, &limits, false)?.0
    else {
        return Err(ErrorReply::text("ERR MERGE needs the payload of a stream"));
    };
    let own = cx.keyspace.collection::<Stream>(key, cx.now, cx.effects)?;
    let union = own.map_or(&*other, |own| own).union(&other, &limits);
    let deadline = cx.keyspace.held(key).and_then(Entry::deadline);
    let mut access = cx.keyspace.lookup_for_write(key, cx.now, cx.effects);
    access.set_loaded(Decoded::Collection(Value::Stream(union.into())), deadline);
    access.note_event(EventClasses::GENERIC, "restore");
    let logged = (cx.keyspace.held(key)).and_then(|entry| payload::of(entry, cx.now.unix.0));
    let logged = logged.expect("every stream has a payload");
    emit_effects(cx.effects, (key, &logged), None, deadline);
    cx.effects.label_cause(1, key, "restore");
    cx.reply.ok();
    Ok(())
}

fn remove(cx: &mut Context<'_>, key: &[u8]) {
    if cx.keyspace.remove(key, cx.now, cx.effects) {
        cx.effects.emit(&[b"DEL", key]);
        cx.keyspace.note_event(EventClasses::GENERIC, "del", key);
    }
}

/// Logs the restored key: a string as its value, and any other type as its `DUMP` payload.
fn emit_effects(
    effects: &mut Effects,
    (key, payload): (&[u8], &[u8]),
    text: Option<&[u8]>,
    deadline: Option<UnixMillis>,
) {
    let mut digits = itoa::Buffer::new();
    let at = digits.format(deadline.map_or(0, |at| at.0)).as_bytes();
    match (text, deadline) {
        (Some(text), Some(_)) => effects.emit(&[b"SET", key, text, b"PXAT", at]),
        (Some(text), None) => effects.emit(&[b"SET", key, text]),
        (None, _) => {
            let request = [&b"RESTORE"[..], key, at, payload, b"REPLACE", b"ABSTTL"];
            effects.emit(&request);
        }
    }
}

/// `[REPLACE | MERGE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]`; the last two exclude each other.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent options")]
struct Options {
    replace: bool,
    merge: bool,
    absolute: bool,
    idle_seconds: u32,
    has_idle: bool,
    frequency: Option<u8>,
}

impl Options {
    fn read(args: Args<'_>) -> Result<Self, ErrorReply> {
        let mut options = Self::default();
        let mut at = 4;
        while at < args.len() {
            let value = args.get(at + 1);
            match value {
                _ if is_option(args, at, "replace") && !options.merge => options.replace = true,
                _ if is_option(args, at, "merge") && !options.replace => options.merge = true,
                _ if is_option(args, at, "absttl") => options.absolute = true,
                Some(value) if is_option(args, at, "idletime") && options.frequency.is_none() => {
                    options.idle_seconds = idle_seconds(value)?;
                    options.has_idle = true;
                    at += 1;
                }
                Some(value) if is_option(args, at, "freq") && !options.has_idle => {
                    options.frequency = Some(frequency(value)?);
                    at += 1;
                }
                Some(_) | None => return Err(ErrorReply::Syntax),
            }
            at += 1;
        }
        Ok(options)
    }

    fn deadline(&self, ttl_ms: i64, now: UnixMillis) -> Option<UnixMillis> {
        let base = if self.absolute { 0 } else { now.0 };
        (ttl_ms > 0).then(|| UnixMillis(base.saturating_add(ttl_ms)))
    }
}

fn idle_seconds(text: &[u8]) -> Result<u32, ErrorReply> {
    let seconds = integer(text)?;
    if seconds < 0 {
        return Err(ErrorReply::text("ERR Invalid IDLETIME value, must be >= 0"));
    }
    Ok(u32::try_from(seconds).unwrap_or(u32::MAX))
}

fn frequency(text: &[u8]) -> Result<u8, ErrorReply> {
    u8::try_from(integer(text)?)
        .map_err(|_| ErrorReply::text("ERR Invalid FREQ value, must be >= 0 and <= 255"))
}
