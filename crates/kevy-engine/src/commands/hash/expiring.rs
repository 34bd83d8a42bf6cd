//! `HGETEX HSETEX HGETDEL` of Redis 8.0: values of fields that are read or written together with their expiry, or read and
//! removed.

use super::field_expiry::{counted, deadline_of, in_any_order, shown_fields};
use super::{GROW, WRITE, edit, edit_or_create, row};
use crate::commands::expiry::{Given, is};
use crate::value::hash::Field;
use crate::value::{Collection, EncodingLimits, Hash};
use crate::{Command, Context, EventClasses};
use alloc::vec::Vec;
use kevy_proto::resp::{Args, ErrorReply};
use kevy_proto::time::UnixMillis;

const PER_FIELD: &str = "O(N) where N is the number of specified fields";
const SINCE: &str = "8.0.0";
const BAD_COUNT: &str = "ERR invalid number of fields";

/// The commands of this file.
#[rustfmt::skip]
pub(in crate::commands) const COMMANDS: &[Command] = &[
    row("hgetdel", -5, WRITE, SINCE, PER_FIELD, "Returns the values of fields of a hash and deletes the fields.", hgetdel).syntax("@key FIELDS=(#numfields field+)"),
    row("hgetex", -5, WRITE, SINCE, PER_FIELD, "Returns the values of fields of a hash and optionally sets their expiry.", hgetex).syntax("@key [EX=#seconds | PX=#milliseconds | EXAT=^unix-time-seconds | PXAT=^unix-time-milliseconds | PERSIST] FIELDS=(#numfields field+)"),
    row("hsetex", -6, GROW, SINCE, PER_FIELD, "Sets fields of a hash and optionally their expiry.", hsetex).syntax("@key [NX | XX] [FNX | FXX] [EX=#seconds | PX=#milliseconds | EXAT=^unix-time-seconds | PXAT=^unix-time-milliseconds | KEEPTTL] FIELDS=(#numfields (field value)+)"),
];

/// What happens to the expiry of the fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExpiryRequest {
    /// No expiry option was given: `HGETEX` keeps a field's expiry, and `HSETEX` removes it.
    Unsaid,
    /// `PERSIST`.
    Persist,
    /// `KEEPTTL`.
    Keep,
    /// The fields expire at this time.
    At(UnixMillis),
}

impl ExpiryRequest {
    /// Parses `EX|PX|EXAT|PXAT time`, or the option `lone` (`PERSIST` or `KEEPTTL`), at the start
    /// of `rest`. Returns the number of arguments consumed, or 0 for any other option.
    fn read(
        &mut self,
        cx: &mut Context<'_>,
        (args, rest): (Args<'_>, Args<'_>),
        (lone, meaning): (&str, Self),
    ) -> Result<usize, ErrorReply> {
        const TIMES: [(&str, Given); 4] = [
            ("ex", Given::SECONDS_FROM_NOW),
            ("px", Given::MILLIS_FROM_NOW),
            ("exat", Given::UNIX_SECONDS),
            ("pxat", Given::UNIX_MILLIS),
        ];
        let given = TIMES.iter().find(|(name, _)| is(rest.at(0), name));
        if given.is_none() && !is(rest.at(0), lone) {
            return Ok(0);
        }
        if *self != Self::Unsaid {
            let (before, after) = (
                "ERR Only one of EX, PX, EXAT, PXAT or ",
                " arguments can be specified",
            );
            return Err(ErrorReply::quoting(before, lone.as_bytes(), after));
        }
        let Some((_, given)) = given else {
            *self = meaning;
            return Ok(1);
        };
        let time = rest
            .get(1)
            .ok_or(ErrorReply::text("ERR missing expire time"))?;
        *self = Self::At(deadline_of(cx, args, time, *given)?);
        Ok(2)
    }

    /// Whether the deadline has passed, so that the fields are removed at once. In a replay they stay until their `HDEL` follows.
    fn has_passed(self, cx: &Context<'_>) -> bool {
        match self {
            Self::At(at) => at <= cx.now.unix && !cx.keyspace.is_replaying(),
            Self::Unsaid | Self::Persist | Self::Keep => false,
        }
    }
}

/// Parses what follows `FIELDS`.
fn fields<'a>(
    command: &str,
    rest: Args<'a>,
    args_per_field: usize,
) -> Result<Args<'a>, ErrorReply> {
    rest.get(0)
        .ok_or_else(|| ErrorReply::WrongArity(command.into()))?;
    counted(rest, args_per_field, BAD_COUNT)
}

/// `HGETDEL key FIELDS count field ...`
fn hgetdel(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    edit(cx, key, |_, _, _| ())?;
    let names = shown_fields(args)?;
    let values = edit(cx, key, |hash, now_ms, _| {
        let take = |name: &[u8]| {
            let value = hash.get(name, now_ms)?.value.to_vec();
            hash.remove(name, now_ms);
            Some(value)
        };
        names.iter().map(take).collect::<Vec<_>>()
    })?
    .unwrap_or_default();
    emit_removed(cx, key, names, |at| {
        values.get(at).is_some_and(Option::is_some)
    });
    reply_values(cx, names.len(), &values);
    Ok(())
}

/// `HGETEX key [EX time|PX time|EXAT time|PXAT time|PERSIST] FIELDS count field ...`
fn hgetex(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    edit(cx, key, |_, _, _| ())?;
    let mut expiry_request = ExpiryRequest::Unsaid;
    let names = in_any_order(
        args.skip(2),
        |rest| fields("hgetex", rest, 1),
        |rest| expiry_request.read(cx, (args, rest), ("PERSIST", ExpiryRequest::Persist)),
    )?;
    let passed = expiry_request.has_passed(cx);
    let mut changed = Vec::new();
    // A field may be named many times, so stop copying values once the reply exceeds its size
    // limit. Such a reply is dropped anyway.
    let mut room = Some(cx.reply.limit());
    let values = edit(cx, key, |hash, now_ms, _| {
        let get = |name| {
            let field = hash.get(name, now_ms)?;
            let value = room.map(|_| field.value.to_vec()).unwrap_or_default();
            room = room.and_then(|room| room.checked_sub(value.len()));
            let (had, deadline) = (field.deadline.is_some(), wish_for(expiry_request));
            if passed {
                hash.remove(name, now_ms);
            } else if deadline.is_some() || expiry_request == ExpiryRequest::Persist && had {
                hash.set_deadline(name, deadline, now_ms);
            } else {
                return Some(value);
            }
            changed.push(name);
            Some(value)
        };
        names.iter().map(get).collect::<Vec<_>>()
    })?
    .unwrap_or_default();
    if passed {
        emit_removed(cx, key, names, |at| {
            values.get(at).is_some_and(Option::is_some)
        });
    } else if !changed.is_empty() {
        emit_deadline(cx, key, wish_for(expiry_request), changed);
        let event = match expiry_request {
            ExpiryRequest::At(_) => "hexpire",
            ExpiryRequest::Persist | ExpiryRequest::Keep | ExpiryRequest::Unsaid => "hpersist",
        };
        cx.keyspace.note_event(EventClasses::HASH, event, key);
    }
    reply_values(cx, names.len(), &values);
    Ok(())
}

fn wish_for(expiry_request: ExpiryRequest) -> Option<i64> {
    match expiry_request {
        ExpiryRequest::At(at) => Some(at.0),
        ExpiryRequest::Unsaid | ExpiryRequest::Persist | ExpiryRequest::Keep => None,
    }
}

/// The parsed arguments of `HSETEX`.
struct Order<'a> {
    /// Whether all of the fields must be there (`FXX`), or none (`FNX`).
    must_exist: Option<bool>,
    /// Whether the key must exist or must not: Valkey's `XX` and `NX`.
    key_must_exist: Option<bool>,
    expiry_request: ExpiryRequest,
    /// Alternating field names and values.
    pairs: Args<'a>,
}

impl<'a> Order<'a> {
    /// Reads `[NX|XX] [FNX|FXX] [EX time|PX time|EXAT time|PXAT time|KEEPTTL] FIELDS count field value ...`
    fn read(cx: &mut Context<'_>, args: Args<'a>) -> Result<Self, ErrorReply> {
        let (mut must_exist, mut key_must_exist, mut expiry_request) =
            (None, None, ExpiryRequest::Unsaid);
        let option = |rest: Args<'a>| {
            if is(rest.at(0), "nx") || is(rest.at(0), "xx") {
                let exist = is(rest.at(0), "xx");
                let conflicts = key_must_exist.replace(exist) == Some(!exist);
                return (!conflicts).then_some(1).ok_or(ErrorReply::Syntax);
            }
            let exist = is(rest.at(0), "fxx");
            if !exist && !is(rest.at(0), "fnx") {
                return expiry_request.read(cx, (args, rest), ("KEEPTTL", ExpiryRequest::Keep));
            }
            match must_exist.replace(exist) {
                None => Ok(1),
                Some(_) => Err(ErrorReply::text(
                    "ERR Only one of FXX or FNX arguments can be specified",
                )),
            }
        };
        let pairs = in_any_order(args.skip(2), |rest| fields("hsetex", rest, 2), option)?;
        Ok(Self {
            must_exist,
            key_must_exist,
            expiry_request,
            pairs,
        })
    }

    /// Whether the existence conditions on the key and the fields hold.
    fn permits(&self, hash: &Hash, now_ms: i64) -> bool {
        if self
            .key_must_exist
            .is_some_and(|exist| exist != (hash.len(now_ms) > 0))
        {
            return false;
        }
        let Some(exist) = self.must_exist else {
            return true;
        };
        names(self.pairs).all(|name| hash.get(name, now_ms).is_some() == exist)
    }

    /// Sets the fields in `hash`, and returns the resulting deadline of each.
    fn apply(&self, hash: &mut Hash, now_ms: i64, limits: &EncodingLimits) -> Vec<Option<i64>> {
        hash.fit(self.pairs.iter(), limits);
        let set = |at: usize| {
            let name = self.pairs.at(at);
            let kept = hash.get(name, now_ms).and_then(|field| field.deadline);
            let deadline = if self.expiry_request == ExpiryRequest::Keep {
                kept
            } else {
                wish_for(self.expiry_request)
            };
            let field = Field {
                name,
                value: self.pairs.at(at + 1),
                deadline,
            };
            hash.set(field, now_ms, limits);
            deadline
        };
        (0..self.pairs.len()).step_by(2).map(set).collect()
    }
}

fn names(pairs: Args<'_>) -> impl Iterator<Item = &[u8]> {
    (0..pairs.len()).step_by(2).map(move |at| pairs.at(at))
}

/// `HSETEX key [NX|XX] [FNX|FXX] [expiry] FIELDS count field value ...`
fn hsetex(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    let order = Order::read(cx, args)?;
    let passed = order.expiry_request.has_passed(cx);
    let (mut removed, mut has_grown) = (Vec::new(), false);
    let deadlines = edit_or_create(cx, key, |hash, now_ms, limits| {
        if !order.permits(hash, now_ms) {
            return None;
        }
        if passed {
            // As in Redis, the encoding grows although the fields are not kept.
            let encoding = hash.encoding();
            hash.fit(order.pairs.iter(), limits);
            has_grown = hash.encoding() != encoding && hash.len(now_ms) > 0;
            removed.extend(names(order.pairs).filter(|name| hash.remove(name, now_ms)));
            return Some(Vec::new());
        }
        Some(order.apply(hash, now_ms, limits))
    })?;
    let Some(deadlines) = deadlines else {
        cx.reply.integer(0);
        return Ok(());
    };
    if has_grown {
        // A replay gets the same encoding only by setting the fields too.
        cx.effects.labelled(key, "", |effects| {
            effects.emit_with_tail(&[b"HSET", key], order.pairs.iter());
        });
        removed = names(order.pairs).collect();
    }
    if !removed.is_empty() {
        cx.effects.emit_with_tail(&[b"HDEL", key], removed);
        cx.keyspace.note_event(EventClasses::HASH, "hdel", key);
    }
    if !passed {
        cx.effects
            .emit_with_tail(&[b"HSET", key], order.pairs.iter());
        cx.keyspace.note_event(EventClasses::HASH, "hset", key);
        emit_deadlines(cx, key, &order, &deadlines);
    }
    cx.reply.integer(1);
    Ok(())
}

/// Logs the deadlines of the fields that `HSETEX` has set: one command for a new deadline, or one per field with `KEEPTTL`.
fn emit_deadlines(cx: &mut Context<'_>, key: &[u8], order: &Order<'_>, deadlines: &[Option<i64>]) {
    match order.expiry_request {
        ExpiryRequest::At(at) => {
            let mut all: Vec<&[u8]> = names(order.pairs).collect();
            all.sort_unstable();
            all.dedup();
            emit_deadline(cx, key, Some(at.0), all);
            cx.keyspace.note_event(EventClasses::HASH, "hexpire", key);
        }
        ExpiryRequest::Keep => {
            let mut seen: Vec<&[u8]> = Vec::new();
            for (name, deadline) in names(order.pairs).zip(deadlines) {
                if deadline.is_some() && !seen.contains(&name) {
                    seen.push(name);
                    let first = cx.effects.len();
                    emit_deadline(cx, key, *deadline, alloc::vec![name]);
                    cx.effects.label(first, key, "");
                }
            }
        }
        ExpiryRequest::Unsaid | ExpiryRequest::Persist => {}
    }
}

/// Logs the command that sets or removes the deadline of fields.
fn emit_deadline(cx: &mut Context<'_>, key: &[u8], deadline: Option<i64>, names: Vec<&[u8]>) {
    let [mut at, mut count] = [itoa::Buffer::new(); 2];
    let count = count.format(names.len()).as_bytes();
    match deadline {
        Some(deadline) => {
            let at = at.format(deadline).as_bytes();
            cx.effects
                .emit_with_tail(&[b"HPEXPIREAT", key, at, b"FIELDS", count], names);
        }
        None => cx
            .effects
            .emit_with_tail(&[b"HPERSIST", key, b"FIELDS", count], names),
    }
}

/// Logs an `HDEL` of the fields that existed, and queues the `hdel` event. `was_there` takes an index into `names`.
fn emit_removed(
    cx: &mut Context<'_>,
    key: &[u8],
    names: Args<'_>,
    was_there: impl Fn(usize) -> bool,
) {
    let gone = names.iter().enumerate().filter(|(at, _)| was_there(*at));
    let gone: Vec<&[u8]> = gone.map(|(_, name)| name).collect();
    if !gone.is_empty() {
        cx.effects.emit_with_tail(&[b"HDEL", key], gone);
        cx.keyspace.note_event(EventClasses::HASH, "hdel", key);
    }
}

/// Replies with `count` values. If the hash is missing, `values` is empty and all are null.
fn reply_values(cx: &mut Context<'_>, count: usize, values: &[Option<Vec<u8>>]) {
    cx.reply.array(count);
    for at in 0..count {
        let value = values.get(at).and_then(Option::as_deref);
        cx.reply.bulk_or_null(value);
    }
}
