//! How a blocking command reports that it has to wait.
//!
//! Commands never block themselves. A command that finds no data writes the null reply, as it must
//! inside `MULTI`, and leaves a [`Wait`] in its [`Context`](crate::Context). To block the client,
//! the server discards that reply and reruns the request whenever one of its keys may be ready
//! ([`Awaited::suits`]), until a run leaves no `Wait`.

use crate::commands::{awaited_group, group_has_news};
use crate::double;
use crate::keyspace::Entry;
use crate::long_double::LongDouble;
use crate::{Command, Context, commands};
use alloc::boxed::Box;
use core::time::Duration;
use kevy_proto::command::{Flags, Keys};
use kevy_proto::resp::{Args, ErrorReply, RequestBuffer};
use kevy_proto::time::Now;

/// The key positions of commands like `BLPOP`: all arguments except the final timeout.
pub(crate) const KEYS_BEFORE_TIMEOUT: Keys = Keys::Range {
    first: 1,
    last: -2,
    step: 1,
};

/// What a client waits for.
#[derive(Clone, Debug)]
pub struct Wait {
    /// How long to block, or `None` for no limit. On timeout the reply is a null array.
    pub timeout: Option<Duration>,
    /// The request to retry, if it differs from the original.
    pub request: Option<RequestBuffer>,
    /// The number of leading keys to block on. Any later keys are destinations, as in `BLMOVE`.
    pub sources: usize,
    /// The kind of value that unblocks the client.
    pub awaited: Awaited,
}

/// The kind of value that a key must hold for a blocked client's request to be retried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Awaited {
    /// A list.
    List,
    /// A sorted set.
    SortedSet,
    /// A stream.
    Stream,
    /// A stream with entries that the group has not read. A missing key or another type also wakes the client, with an error.
    Group,
}

impl Awaited {
    /// Extracts the condition under which the blocked request `args` should be retried.
    pub fn kind(self, args: Args<'_>) -> WaiterKind {
        WaiterKind(match self {
            Self::List => Need::Type("list"),
            Self::SortedSet => Need::Type("zset"),
            Self::Stream => Need::Type("stream"),
            Self::Group => {
                let (name, min_idle_ms) = awaited_group(args).unwrap_or_default();
                Need::Group(name.into(), min_idle_ms)
            }
        })
    }
}

/// The wake-up condition of a blocked client. Clients with equal conditions are served by the same
/// values.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WaiterKind(Need);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Need {
    Type(&'static str),
    /// `XREADGROUP` on this group, with the minimum idle time of its `CLAIM` option.
    Group(Box<[u8]>, Option<i64>),
}

impl WaiterKind {
    /// Whether the blocked client should be retried, given that its key holds `entry` at the time `now`.
    pub fn suits(&self, entry: Option<&Entry>, now: Now) -> bool {
        self.has_news(entry, now.unix.0)
    }

    fn has_news(&self, entry: Option<&Entry>, now_ms: i64) -> bool {
        match &self.0 {
            Need::Type(name) => entry.is_some_and(|entry| entry.type_name() == *name),
            Need::Group(name, min_idle_ms) => group_has_news(
                entry,
                name,
                min_idle_ms.map(|idle| now_ms.saturating_sub(idle)),
            ),
        }
    }
}

/// Whether the request may have to wait.
#[inline]
pub fn may_block(command: &Command, args: Args<'_>) -> bool {
    command.flags.contains(Flags::BLOCKING)
        && (command.group != "stream" || commands::stream_blocks(args))
}

impl Context<'_> {
    /// Records that the command found nothing, so that the client may block on its first `sources` keys.
    pub(crate) fn wait(&mut self, timeout: Option<Duration>, sources: usize, awaited: Awaited) {
        self.wait = Some(Box::new(Wait {
            timeout,
            request: None,
            sources,
            awaited,
        }));
    }
}

/// Reads a timeout in seconds; `None`: for ever. It is rounded up to milliseconds.
pub(crate) fn timeout(text: &[u8], now: Now) -> Result<Option<Duration>, ErrorReply> {
    const NO_FLOAT: ErrorReply = ErrorReply::text("ERR timeout is not a float or out of range");
    const OUT_OF_RANGE: ErrorReply = ErrorReply::text("ERR timeout is out of range");
    let Some(seconds) = double::parse(text) else {
        let large = LongDouble::parse(text).is_some();
        return Err(if large { OUT_OF_RANGE } else { NO_FLOAT });
    };
    let exact_ms = seconds * 1000.0;
    if exact_ms <= -1.0 {
        return Err(ErrorReply::text("ERR timeout is negative"));
    }
    // Round up to whole milliseconds: the cast truncates, so add one if it dropped a fraction.
    let floor_ms = exact_ms as u64;
    let timeout_ms = floor_ms.saturating_add(u64::from((floor_ms as f64) < exact_ms));
    if timeout_ms > (i64::MAX - now.unix.0.max(0)).unsigned_abs() {
        return Err(OUT_OF_RANGE);
    }
    Ok(Some(Duration::from_millis(timeout_ms)).filter(|timeout| !timeout.is_zero()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::string::ToString;

    #[test]
    fn timeouts_are_rounded_up_to_milliseconds() {
        let read = |text: &str| {
            let timeout = timeout(text.as_bytes(), Now::default());
            timeout.map(|timeout| timeout.map(|timeout| timeout.as_millis()))
        };
        for (text, expected) in [
            ("0", None),
            ("-0.0001", None),
            ("1", Some(1000)),
            ("0.001", Some(1)),
            ("1e-10", Some(1)),
            ("0.0015", Some(2)),
            ("0x1", Some(1000)),
            ("+2.5", Some(2500)),
            ("9223372036854774", Some(9_223_372_036_854_773_760)),
        ] {
            assert_eq!(read(text).unwrap(), expected, "{text}");
        }
        for (text, expected) in [
            ("-1", "ERR timeout is negative"),
            ("-inf", "ERR timeout is negative"),
            ("inf", "ERR timeout is out of range"),
            ("1e16", "ERR timeout is out of range"),
            ("1e400", "ERR timeout is out of range"),
            ("nan", "ERR timeout is not a float or out of range"),
            ("", "ERR timeout is not a float or out of range"),
            (" 1", "ERR timeout is not a float or out of range"),
            ("1 ", "ERR timeout is not a float or out of range"),
            ("abc", "ERR timeout is not a float or out of range"),
        ] {
            assert_eq!(read(text).unwrap_err().to_string(), expected, "{text}");
        }
    }
}
