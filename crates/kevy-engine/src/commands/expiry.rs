//! Key expiry: the `EXPIRE` and `TTL` commands and `PERSIST`.
//!
//! An expiry is always stored and logged as an absolute Unix time in milliseconds.

use super::columns::in_group;
use crate::keyspace::{HIDDEN_AT, KeyAccess};
use crate::number::integer;
use crate::{Command, Context, EventClasses};
use alloc::string::String;
use core::cmp::Ordering;
use kevy_proto::command::{Flags, Kind, Tip};
use kevy_proto::resp::{Args, ErrorReply};
use kevy_proto::time::UnixMillis;

/// The commands of this family.
pub(super) const COMMANDS: &[Command] = &[
    write_row(
        "expire",
        -3,
        "1.0.0",
        "Lets a key live for a number of seconds.",
        |cx, args| expire(cx, args, Given::SECONDS_FROM_NOW),
    )
    .of(Kind::Update)
    .syntax("@key #seconds [NX | XX | GT | LT]"),
    write_row(
        "pexpire",
        -3,
        "2.6.0",
        "Lets a key live for a number of milliseconds.",
        |cx, args| expire(cx, args, Given::MILLIS_FROM_NOW),
    )
    .of(Kind::Update)
    .syntax("@key #milliseconds [NX | XX | GT | LT]"),
    write_row(
        "expireat",
        -3,
        "1.2.0",
        "Sets when a key goes, as a Unix time in seconds.",
        |cx, args| expire(cx, args, Given::UNIX_SECONDS),
    )
    .of(Kind::Update)
    .syntax("@key ^unix-time-seconds [NX | XX | GT | LT]"),
    write_row(
        "pexpireat",
        -3,
        "2.6.0",
        "Sets when a key goes, as a Unix time in milliseconds.",
        |cx, args| expire(cx, args, Given::UNIX_MILLIS),
    )
    .of(Kind::Update)
    .syntax("@key ^unix-time-milliseconds [NX | XX | GT | LT]"),
    write_row(
        "persist",
        2,
        "2.2.0",
        "Lets a key live indefinitely.",
        persist,
    )
    .of(Kind::Update)
    .syntax("@key"),
    read_row(
        "ttl",
        "1.0.0",
        "Tells how many seconds a key has left.",
        |cx, args| ttl(cx, args, Given::SECONDS_FROM_NOW),
    )
    .syntax("@key")
    .tips(&[Tip::RandomOutput]),
    read_row(
        "pttl",
        "2.6.0",
        "Tells how many milliseconds a key has left.",
        |cx, args| ttl(cx, args, Given::MILLIS_FROM_NOW),
    )
    .syntax("@key")
    .tips(&[Tip::RandomOutput]),
    read_row(
        "expiretime",
        "7.0.0",
        "Returns when a key goes, as a Unix time in seconds.",
        |cx, args| ttl(cx, args, Given::UNIX_SECONDS),
    )
    .syntax("@key"),
    read_row(
        "pexpiretime",
        "7.0.0",
        "Returns when a key goes, as a Unix time in milliseconds.",
        |cx, args| ttl(cx, args, Given::UNIX_MILLIS),
    )
    .syntax("@key"),
];

const fn write_row(
    name: &'static str,
    arity: i32,
    since: &'static str,
    summary: &'static str,
    run: crate::Run,
) -> Command {
    Command {
        name,
        arity,
        flags: Flags::WRITE.with(Flags::FAST),
        since,
        complexity: "O(1)",
        summary,
        run,
        ..in_group("generic")
    }
}

const fn read_row(
    name: &'static str,
    since: &'static str,
    summary: &'static str,
    run: crate::Run,
) -> Command {
    Command {
        flags: Flags::READONLY.with(Flags::FAST),
        ..write_row(name, 2, since, summary, run)
    }
}

/// The format of a time in an argument or reply: seconds or milliseconds, relative or absolute.
#[derive(Clone, Copy)]
pub(super) struct Given {
    pub(super) in_seconds: bool,
    pub(super) from_now: bool,
}

impl Given {
    pub(super) const SECONDS_FROM_NOW: Self = Self::new(true, true);
    pub(super) const MILLIS_FROM_NOW: Self = Self::new(false, true);
    pub(super) const UNIX_SECONDS: Self = Self::new(true, false);
    pub(super) const UNIX_MILLIS: Self = Self::new(false, false);

    const fn new(in_seconds: bool, from_now: bool) -> Self {
        Self {
            in_seconds,
            from_now,
        }
    }

    /// The Unix milliseconds that `number` means; `None` if they leave the range of 64 bits.
    pub(super) fn to_unix(self, number: i64, now: UnixMillis) -> Option<UnixMillis> {
        let ms = if self.in_seconds {
            number.checked_mul(1000)?
        } else {
            number
        };
        let base = if self.from_now { now.0 } else { 0 };
        ms.checked_add(base).map(UnixMillis)
    }

    fn show(self, deadline: UnixMillis, now: UnixMillis) -> i64 {
        let base = if self.from_now { now.0 } else { 0 };
        let ms = deadline.0.saturating_sub(base).max(0);
        if self.in_seconds {
            // Rounded to the nearest second, as in Redis.
            ms / 1000 + i64::from(ms % 1000 >= 500)
        } else {
            ms
        }
    }
}

fn expire(cx: &mut Context<'_>, args: Args<'_>, given: Given) -> Result<(), ErrorReply> {
    let condition = Condition::read(args.skip(3))?;
    let number = integer(args.at(2))?;
    let deadline = given
        .to_unix(number, cx.now.unix)
        .ok_or_else(|| ErrorReply::InvalidExpire(name_of(args)))?;
    let key = args.at(1);
    // During replay or replication, store a deadline even if it has passed. The key's `DEL` follows
    // in the log.
    let passed = deadline <= cx.now.unix && !cx.keyspace.is_replaying();
    let mut access = cx.keyspace.lookup_for_write(key, cx.now, cx.effects);
    let changes = condition.allows(&access, deadline);
    if changes && passed {
        access.remove();
        access.note_event(EventClasses::GENERIC, "del");
        cx.effects.emit(&[b"DEL", key]);
    } else if changes {
        change_deadline(&mut access, Some(deadline), "expire");
        let mut digits = itoa::Buffer::new();
        let at = digits.format(deadline.0).as_bytes();
        cx.effects.emit(&[b"PEXPIREAT", key, at]);
    }
    cx.reply.integer(i64::from(changes));
    Ok(())
}

pub(super) fn name_of(args: Args<'_>) -> String {
    String::from_utf8_lossy(args.at(0)).to_ascii_lowercase()
}

/// When an expiry may change: the options `NX XX GT LT`.
#[derive(Clone, Copy)]
pub(super) struct Condition {
    /// Whether there must (`XX`) or must not (`NX`) be an expiry already.
    has_expiry: Option<bool>,
    /// How the new deadline must compare to the current one (`GT`, `LT`).
    order: Option<Ordering>,
}

impl Condition {
    fn read(options: Args<'_>) -> Result<Self, ErrorReply> {
        let known = |option: &&[u8]| ["nx", "xx", "gt", "lt"].iter().any(|name| is(option, name));
        if let Some(unknown) = options.iter().find(|option| !known(option)) {
            return Err(unsupported(unknown));
        }
        let has = |name| options.iter().any(|option| is(option, name));
        let (nx, xx, gt, lt) = (has("nx"), has("xx"), has("gt"), has("lt"));
        if nx && (xx || gt || lt) {
            return Err(ErrorReply::text(
                "ERR NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        let order = match (gt, lt) {
            (true, true) => {
                return Err(ErrorReply::text(
                    "ERR GT and LT options at the same time are not compatible",
                ));
            }
            (true, false) => Some(Ordering::Greater),
            (false, true) => Some(Ordering::Less),
            (false, false) => None,
        };
        let has_expiry = (nx || xx).then_some(xx);
        Ok(Self { has_expiry, order })
    }

    /// Builds the condition from options that have already been validated.
    pub(super) fn of(options: &[&[u8]]) -> Self {
        let has = |name| options.iter().any(|option| is(option, name));
        let order = [("gt", Ordering::Greater), ("lt", Ordering::Less)];
        Self {
            has_expiry: (has("nx") || has("xx")).then(|| has("xx")),
            order: order
                .into_iter()
                .find(|(name, _)| has(name))
                .map(|(_, order)| order),
        }
    }

    /// Whether the key of `access` exists and may get `deadline`.
    fn allows(self, access: &KeyAccess<'_>, deadline: UnixMillis) -> bool {
        let current = access.expiry();
        access.exists() && self.permits(current, deadline)
    }

    /// Whether a key or field with the deadline `current` may get `deadline`.
    pub(super) fn permits(self, current: Option<UnixMillis>, deadline: UnixMillis) -> bool {
        // No expiry compares as later than any deadline.
        let order = current.map_or(Ordering::Less, |current| deadline.cmp(&current));
        self.has_expiry.is_none_or(|has| has == current.is_some())
            && self.order.is_none_or(|wanted| wanted == order)
    }
}

pub(super) fn is(option: &[u8], name: &str) -> bool {
    option.eq_ignore_ascii_case(name.as_bytes())
}

fn unsupported(option: &[u8]) -> ErrorReply {
    ErrorReply::quoting("ERR Unsupported option ", option, "")
}

fn persist(cx: &mut Context<'_>, args: Args<'_>) -> Result<(), ErrorReply> {
    let key = args.at(1);
    let mut access = cx.keyspace.lookup_for_write(key, cx.now, cx.effects);
    let changes = access.expiry().is_some();
    if changes {
        change_deadline(&mut access, None, "persist");
        cx.effects.emit(&[b"PERSIST", key]);
    }
    cx.reply.integer(i64::from(changes));
    Ok(())
}

/// Sets the key's deadline and queues the keyspace event `event`. While a large value is replicated in chunks, its key has the past
/// deadline `HIDDEN_AT` so that clients cannot see it. Replacing that internal deadline causes no event.
fn change_deadline(access: &mut KeyAccess<'_>, deadline: Option<UnixMillis>, event: &'static str) {
    let was_hidden = access.expiry() == Some(HIDDEN_AT);
    access.set_expiry(deadline);
    if !was_hidden {
        access.note_event(EventClasses::GENERIC, event);
    }
}

fn ttl(cx: &mut Context<'_>, args: Args<'_>, given: Given) -> Result<(), ErrorReply> {
    let shown = match cx
        .keyspace
        .peek(args.at(1), cx.now, cx.effects)
        .map(crate::keyspace::Entry::deadline)
    {
        None => -2,
        Some(None) => -1,
        Some(Some(deadline)) => given.show(deadline, cx.now.unix),
    };
    cx.reply.integer(shown);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_times_that_overflow_are_refused() {
        let now = UnixMillis(1_700_000_000_000);
        let given = Given::SECONDS_FROM_NOW;
        assert_eq!(given.to_unix(2, now), Some(UnixMillis(1_700_000_002_000)));
        assert_eq!(given.to_unix(i64::MAX / 1000, now), None);
        assert_eq!(given.to_unix(i64::MIN, now), None);
        assert_eq!(
            Given::UNIX_MILLIS.to_unix(i64::MAX, now),
            Some(UnixMillis(i64::MAX))
        );
    }

    #[test]
    fn a_ttl_in_seconds_is_rounded_to_the_nearest_second() {
        let now = UnixMillis(0);
        let shown = |ms| Given::SECONDS_FROM_NOW.show(UnixMillis(ms), now);
        assert_eq!([shown(499), shown(500), shown(1499)], [0, 1, 1]);
        assert_eq!(shown(i64::MAX), 9_223_372_036_854_776);
        assert_eq!(shown(-5), 0);
    }
}
