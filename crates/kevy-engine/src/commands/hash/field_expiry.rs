//! Expiry of hash fields: the `HEXPIRE` and `HTTL` commands and `HPERSIST` of Redis 7.4.
//!
//! A deadline is always stored and logged as an absolute Unix time in milliseconds.

use super::{READ, WRITE, edit, row};
use crate::commands::expiry::{Condition, Given, is, name_of};
use crate::number::{integer, parse_i64};
use crate::value::Hash;
use crate::value::hash::LATEST_DEADLINE_MS;
use crate::{Command, Context, EventClasses};
use alloc::vec::Vec;
use kevy_proto::command::Tip;
use kevy_proto::resp::{Args, ErrorReply};
use kevy_proto::time::UnixMillis;

/// There is no such field, or no such key.
const NO_FIELD: i64 = -2;
/// The field has no deadline.
const NO_DEADLINE: i64 = -1;
/// The condition does not allow the change.
const NOT_ALLOWED: i64 = 0;
/// The field was changed.
const CHANGED: i64 = 1;
/// The field was deleted, because its new deadline is in the past.
const REMOVED: i64 = 2;

const PER_FIELD: &str = "O(N) where N is the number of specified fields";
const SINCE: &str = "7.4.0";

/// The commands about field expiry.
#[rustfmt::skip]
pub(in crate::commands) const COMMANDS: &[Command] = &[
    row("hexpire", -6, WRITE, SINCE, PER_FIELD, "Sets the time to live of fields of a hash in seconds.", |cx, args| hexpire(cx, args, Given::SECONDS_FROM_NOW)).syntax("@key #seconds [NX | XX | GT | LT] FIELDS=(#numfields field+)"),
    row("hpexpire", -6, WRITE, SINCE, PER_FIELD, "Sets the time to live of fields of a hash in milliseconds.", |cx, args| hexpire(cx, args, Given::MILLIS_FROM_NOW)).syntax("@key #milliseconds [NX | XX | GT | LT] FIELDS=(#numfields field+)"),
    row("hexpireat", -6, WRITE, SINCE, PER_FIELD, "Sets when fields of a hash go, as a Unix time in seconds.", |cx, args| hexpire(cx, args, Given::UNIX_SECONDS)).syntax("@key ^unix-time-seconds [NX | XX | GT | LT] FIELDS=(#numfields field+)"),
    row("hpexpireat", -6, WRITE, SINCE, PER_FIELD, "Sets when fields of a hash go, as a Unix time in milliseconds.", |cx, args| hexpire(cx, args, Given::UNIX_MILLIS)).syntax("@key ^unix-time-milliseconds [NX | XX | GT | LT] FIELDS=(#numfields field+)"),
    row("hpersist", -5, WRITE, SINCE, PER_FIELD, "Removes the expiry of fields of a hash.", hpersist).syntax("@key FIELDS=(#numfields field+)"),
    row("httl", -5, READ, SINCE, PER_FIELD, "Returns the time to live of fields of a hash in seconds.", |cx, args| httl(cx, args, Given::SECONDS_FROM_NOW)).syntax("@key FIELDS=(#numfields field+)").tips(&[Tip::RandomOutput]),
    row("hpttl", -5, READ, SINCE, PER_FIELD, "Returns the time to live of fields of a hash in milliseconds.", |cx, args| httl(cx, args, Given::MILLIS_FROM_NOW)).syntax("@key FIELDS=(#numfields field+)").tips(&[Tip::RandomOutput]),
    row("hexpiretime", -5, READ, SINCE, PER_FIELD, "Returns when fields of a hash go, as a Unix time in seconds.", |cx, args| httl(cx, args, Given::UNIX_SECONDS)).syntax("@key FIELDS=(#numfields field+)"),
    row("hpexpiretime", -5, READ, SINCE, PER_FIELD, "Returns when fields of a hash go, as a Unix time in milliseconds.", |cx, args| httl(cx, args, Given::UNIX_MILLIS)).syntax("@key FIELDS=(#numfields field+)"),
];

/// `HEXPIRE key time [NX|XX|GT|LT] FIELDS count field ...`
fn hexpire(cx: &mut Context<'_>, args: Args<'_>, given: Given) -> Result<(), ErrorReply> {
    let key = args.at(1);
    // This empty edit only checks the key's type, because Redis reports `WRONGTYPE` before it parses the other arguments.
    edit(cx, key, |_, _, _| ())?;
    let deadline = deadline_of(cx, args, args.at(2), given)?;
    let (condition, names) = condition_and_fields(args, cx.keyspace.is_replaying())?;
    // During replay or replication, store a deadline even if it has passed. The field's `HDEL`
    // follows in the log.
    let passed = deadline <= cx.now.unix && !cx.keyspace.is_replaying();
    let expiry_request = ExpiryRequest {
        condition,
        deadline,
        passed,
    };
    let outcomes = edit(cx, key, |hash, now_ms, _| {
        let names = names.iter();
        names
            .map(|name| expiry_request.apply(hash, name, now_ms))
            .collect::<Vec<i64>>()
    })?;
    let changed = changed_fields(names, outcomes.as_deref());
    if !changed.is_empty() && passed {
        cx.effects.emit_with_tail(&[b"HDEL", key], changed);
        cx.keyspace.note_event(EventClasses::HASH, "hdel", key);
    } else if !changed.is_empty() {
        let [mut at, mut count] = [itoa::Buffer::new(); 2];
        let at = at.format(deadline.0).as_bytes();
        let count = count.format(changed.len()).as_bytes();
        cx.effects
            .emit_with_tail(&[b"HPEXPIREAT", key, at, b"FIELDS", count], changed);
        cx.keyspace.note_event(EventClasses::HASH, "hexpire", key);
    }
    reply_outcomes(cx, names, outcomes);
    Ok(())
}

/// Parses and validates the argument `time` as an absolute deadline.
pub(super) fn deadline_of(
    cx: &mut Context<'_>,
    args: Args<'_>,
    time: &[u8],
    given: Given,
) -> Result<UnixMillis, ErrorReply> {
    let number = integer(time)?;
    if number < 0 {
        return Err(ErrorReply::text("ERR invalid expire time, must be >= 0"));
    }
    match given.to_unix(number, cx.now.unix) {
        Some(deadline) if deadline.0 <= LATEST_DEADLINE_MS => Ok(deadline),
        // Valkey accepts and propagates later deadlines than Redis.
        Some(_) if cx.keyspace.is_replaying() => {
            cx.effects.note_ambiguity();
            Ok(UnixMillis(LATEST_DEADLINE_MS))
        }
        Some(_) | None => Err(ErrorReply::InvalidExpire(name_of(args))),
    }
}

/// Reads `[NX|XX|GT|LT]` and `FIELDS count field ...`, in either order. A replay may have `XX` with `GT` or `LT`, as Valkey allows.
fn condition_and_fields<'a>(
    args: Args<'a>,
    is_replayed: bool,
) -> Result<(Condition, Args<'a>), ErrorReply> {
    let mut conditions: Vec<&[u8]> = Vec::new();
    let fields = |rest: Args<'a>| match rest.len() {
        ..2 => Err(ErrorReply::text(
            "ERR FIELDS requires at least numfields and one field argument",
        )),
        _ => counted(
            rest,
            1,
            "ERR Parameter `numFields` should be greater than 0",
        ),
    };
    let names = in_any_order(args.skip(3), fields, |rest| {
        let word = rest.at(0);
        let is_condition = ["nx", "xx", "gt", "lt"].iter().any(|name| is(word, name));
        if is_condition
            && !conditions
                .iter()
                .any(|condition| condition.eq_ignore_ascii_case(word))
        {
            conditions.push(word);
        }
        Ok(usize::from(is_condition))
    })?;
    if conditions.len() > 1 && !is_replayed {
        return Err(ErrorReply::text("ERR Multiple condition flags specified"));
    }
    Ok((Condition::of(&conditions), names))
}

/// The deadline change that a replicated `HPERSIST` or `HPEXPIREAT` requests for its fields.
#[derive(Clone, Copy)]
pub(crate) struct DeadlineChange<'a> {
    pub(crate) names: Args<'a>,
    /// `None` for `HPERSIST`.
    expiry: Option<(Condition, UnixMillis)>,
}

impl<'a> DeadlineChange<'a> {
    /// Parses an `HPERSIST` or `HPEXPIREAT`. Returns `None` for any other request, and for a malformed one.
    pub(crate) fn parse(args: Args<'a>) -> Option<Self> {
        let (names, expiry) = if is(args.at(0), "hpersist") {
            (shown_fields(args).ok()?, None)
        } else if is(args.at(0), "hpexpireat") {
            let deadline = UnixMillis(parse_i64(args.get(2)?)?);
            let (condition, names) = condition_and_fields(args, true).ok()?;
            (names, Some((condition, deadline)))
        } else {
            return None;
        };
        Some(Self { names, expiry })
    }

    /// The deadline that an unexpired field with the deadline `current` has after this change, in
    /// Unix milliseconds.
    pub(crate) fn applied_to(&self, current: Option<i64>) -> Option<i64> {
        let (condition, deadline) = self.expiry?;
        let is_allowed = condition.permits(current.map(UnixMillis), deadline);
        is_allowed.then_some(deadline.0).or(current)
    }
}

/// Parses options and one `FIELDS` clause, in any order. `fields` parses that clause. `option` parses one option and
/// returns how many arguments it took, or 0 if there is none.
pub(super) fn in_any_order<'a>(
    mut rest: Args<'a>,
    fields: impl Fn(Args<'a>) -> Result<Args<'a>, ErrorReply>,
    mut option: impl FnMut(Args<'a>) -> Result<usize, ErrorReply>,
) -> Result<Args<'a>, ErrorReply> {
    let mut found = None;
    while let Some(word) = rest.get(0) {
        let taken = if !is(word, "fields") {
            option(rest)?
        } else if found.is_some() {
            return Err(ErrorReply::text(
                "ERR FIELDS keyword specified multiple times",
            ));
        } else {
            2 + found.insert(fields(rest.skip(1))?).len()
        };
        if taken == 0 {
            return Err(ErrorReply::quoting("ERR unknown argument: ", word, ""));
        }
        rest = rest.skip(taken);
    }
    found.ok_or(ErrorReply::text("ERR missing FIELDS argument"))
}

/// Parses the `count field ...` that follows `FIELDS`, and returns the arguments after the count. `bad_count` is the error for a count
/// out of range.
pub(super) fn counted<'a>(
    rest: Args<'a>,
    args_per_field: usize,
    bad_count: &'static str,
) -> Result<Args<'a>, ErrorReply> {
    let count = rest
        .get(0)
        .and_then(parse_i64)
        .filter(|count| (1..=i32::MAX.into()).contains(count));
    let length = count.ok_or(ErrorReply::text(bad_count))? as usize * args_per_field;
    if length >= rest.len() {
        return Err(ErrorReply::text("ERR wrong number of arguments"));
    }
    Ok(rest.skip(1).first(length))
}

/// The change that an `HEXPIRE` command applies to each field.
struct ExpiryRequest {
    condition: Condition,
    deadline: UnixMillis,
    /// The deadline has passed, so the field is removed at once.
    passed: bool,
}

impl ExpiryRequest {
    fn apply(&self, hash: &mut Hash, name: &[u8], now_ms: i64) -> i64 {
        let Some(field) = hash.get(name, now_ms) else {
            return NO_FIELD;
        };
        let current = field.deadline.map(UnixMillis);
        if !self.condition.permits(current, self.deadline) {
            return NOT_ALLOWED;
        }
        if self.passed {
            hash.remove(name, now_ms);
            return REMOVED;
        }
        hash.set_deadline(name, Some(self.deadline.0), now_ms);
        CHANGED
    }
}

/// The fields in `names` that were changed or removed, according to `outcomes`.
fn changed_fields<'a>(names: Args<'a>, outcomes: Option<&[i64]>) -> Vec<&'a [u8]> {
    let outcomes = outcomes.unwrap_or_default().iter();
    let both = names.iter().zip(outcomes);
    both.filter(|(_, outcome)| **outcome > NOT_ALLOWED)
        .map(|(name, _)| name)
        .collect()
}

/// Replies with a result code for each field. If the hash is missing, every code is `NO_FIELD`.
fn reply_outcomes(cx: &mut Context<'_>, names: Args<'_>, outcomes: Option<Vec<i64>>) {
    cx.reply.array(names.len());
    match outcomes {
        Some(outcomes) => outcomes.iter().for_each(|&o| cx.reply.integer(o)),
        None => names.iter().for_each(|_| cx.reply.integer(NO_FIELD)),
    }
}

/// `HPERSIST key FIELDS count field ...`
fn hpersist(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    edit(cx, key, |_, _, _| ())?;
    let names = shown_fields(args)?;
    let outcomes = edit(cx, key, |hash, now_ms, _| {
        let names = names.iter();
        names
            .map(|name| persist(hash, name, now_ms))
            .collect::<Vec<i64>>()
    })?;
    let changed = changed_fields(names, outcomes.as_deref());
    if !changed.is_empty() {
        let mut digits = itoa::Buffer::new();
        let count = digits.format(changed.len()).as_bytes();
        cx.effects
            .emit_with_tail(&[b"HPERSIST", key, b"FIELDS", count], changed);
        cx.keyspace.note_event(EventClasses::HASH, "hpersist", key);
    }
    reply_outcomes(cx, names, outcomes);
    Ok(())
}

fn persist(hash: &mut Hash, name: &[u8], now_ms: i64) -> i64 {
    match hash.get(name, now_ms).map(|field| field.deadline) {
        None => NO_FIELD,
        Some(None) => NO_DEADLINE,
        Some(Some(_)) => {
            hash.set_deadline(name, None, now_ms);
            CHANGED
        }
    }
}

/// `HTTL key FIELDS count field ...`
fn httl(cx: &mut Context<'_>, args: Args<'_>, given: Given) -> Result<(), ErrorReply> {
    let now_ms = cx.keyspace.fields_now_ms(cx.now);
    let hash: Option<&Hash> = cx.keyspace.collection(args.at(1), cx.now, cx.effects)?;
    let names = shown_fields(args)?;
    cx.reply.array(names.len());
    for name in names.iter() {
        let field = hash.and_then(|hash| hash.get(name, now_ms));
        cx.reply.integer(match field.map(|field| field.deadline) {
            None => NO_FIELD,
            Some(None) => NO_DEADLINE,
            Some(Some(deadline)) => show(deadline, given, cx.now.unix),
        });
    }
    Ok(())
}

/// `FIELDS count field ...` at argument 2.
pub(super) fn shown_fields(args: Args<'_>) -> Result<Args<'_>, ErrorReply> {
    if !is(args.at(2), "fields") {
        return Err(ErrorReply::text(
            "ERR Mandatory argument FIELDS is missing or not at the right position",
        ));
    }
    let count = parse_i64(args.at(3)).filter(|&count| count > 0);
    let count = count.ok_or(ErrorReply::text(
        "ERR Number of fields must be a positive integer",
    ))?;
    let names = args.skip(4);
    if count != names.len() as i64 {
        return Err(ErrorReply::text(
            "ERR The `numfields` parameter must match the number of arguments",
        ));
    }
    Ok(names)
}

/// Converts a deadline to the format of the reply. Seconds are rounded up, whereas `TTL` rounds to
/// the nearest.
fn show(deadline_ms: i64, given: Given, now: UnixMillis) -> i64 {
    let base = if given.from_now { now.0 } else { 0 };
    let ms = deadline_ms.saturating_sub(base).max(0);
    if given.in_seconds {
        ms.saturating_add(999) / 1000
    } else {
        ms
    }
}
