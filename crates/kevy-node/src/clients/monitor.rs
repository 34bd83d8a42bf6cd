//! `MONITOR`: sessions that see every command of every client of the process
//! (<https://redis.io/docs/latest/commands/monitor/>).
//!
//! The shard that executes a request writes its line; it is mailed to the shards that have
//! monitors. All shards know which do, so that nothing is written while there is no monitor. A
//! monitor that does not keep up is disconnected ([`MONITOR_OUTPUT_BYTES`]).

use super::mail::{Address, Mail};
use super::session::{Session, State};
use super::{ClientEvent, Clients};
use crate::base::{Env, Slot};
use bytes::{BufMut, BytesMut};
use kevy_proto::ids::ShardId;
use kevy_proto::resp::Args;
use kevy_proto::time::Now;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

/// The output limit of a monitor. A lower `client-output-buffer-limit` for normal clients takes precedence.
pub(crate) const MONITOR_OUTPUT_BYTES: u64 = 64 * 1024 * 1024;

/// The `MONITOR` sessions of all shards.
#[derive(Debug, Default)]
pub(crate) struct Monitors {
    /// Sessions of this shard.
    own: BTreeSet<Slot>,
    /// How many monitors each shard has, if any.
    by_shard: BTreeMap<ShardId, usize>,
    /// What observes the commands: [`MONITOR`] and [`HOT_KEYS`]. They are bits, so that a request tests for both at once.
    observers: u8,
}

const MONITOR: u8 = 1;
const HOT_KEYS: u8 = 2;

impl Clients {
    /// Makes the session a monitor. The caller must notify the other shards.
    pub(crate) fn add_monitor(&mut self, session: &mut Session) {
        session.is_monitor = true;
        self.monitors.own.insert(session.slot);
    }

    /// Ends the session's `MONITOR` mode, if it is on.
    pub(crate) fn remove_monitor(&mut self, session: &mut Session) {
        if std::mem::take(&mut session.is_monitor) {
            self.monitors.own.remove(&session.slot);
            self.events.push(ClientEvent::MonitorLeft);
        }
    }

    /// Records that `shard` has gained a monitor.
    pub(crate) fn count_monitor(&mut self, shard: ShardId) {
        *self.monitors.by_shard.entry(shard).or_default() += 1;
        self.set_observer(MONITOR, true);
    }

    /// Records that `shard` has lost a monitor.
    pub(crate) fn discount_monitor(&mut self, shard: ShardId) {
        if let Some(count) = self.monitors.by_shard.get_mut(&shard) {
            *count = count.saturating_sub(1);
            if *count == 0 {
                self.monitors.by_shard.remove(&shard);
            }
        }
        self.set_observer(MONITOR, !self.monitors.by_shard.is_empty());
    }

    /// Records whether `HOTKEYS` counts the commands of this shard.
    pub(crate) fn set_counts_hot_keys(&mut self, is_on: bool) {
        self.set_observer(HOT_KEYS, is_on);
    }

    fn set_observer(&mut self, observer: u8, is_on: bool) {
        self.monitors.observers &= !observer;
        self.monitors.observers |= if is_on { observer } else { 0 };
    }

    /// Whether `MONITOR` or `HOTKEYS` needs to see each command.
    #[inline]
    pub(crate) fn has_observers(&self) -> bool {
        self.monitors.observers != 0
    }

    /// Whether any shard has a monitor.
    #[inline]
    pub(crate) fn has_monitors(&self) -> bool {
        self.monitors.observers & MONITOR != 0
    }

    /// Sends all monitors the line for a command. `sender` is its database and its client's address.
    pub(crate) fn show_line(&mut self, env: &Env, sender: (u32, &str), args: Args<'_>) {
        let mut line = BytesMut::new();
        write_line(&mut line, env.now(), sender, args);
        let line = line.freeze();
        let shards: Vec<ShardId> = self.monitors.by_shard.keys().copied().collect();
        for shard in shards {
            self.mail(Address::Shard(shard), Mail::MonitorLine(line.clone()));
        }
    }

    /// Appends lines to the output of this shard's monitors.
    pub(super) fn take_lines(&mut self, env: &mut Env, lines: &[u8]) {
        let slots: Vec<Slot> = self.monitors.own.iter().copied().collect();
        for slot in slots {
            if let Some(session) = self.session_mut(slot)
                && session.state != State::Draining
            {
                session.replies.push_out_of_band(lines);
                self.note_delivery(env, slot);
            }
        }
    }
}

/// `+1339518083.107412 [0 127.0.0.1:60866] "keys" "*"`
fn write_line(out: &mut BytesMut, now: Now, (database, address): (u32, &str), args: Args<'_>) {
    let (seconds, micros) = unix_micros(now);
    let _ = write!(out, "+{seconds}.{micros:06} [{database} {address}]");
    for at in 0..args.len() {
        out.put_slice(b" ");
        write_quoted(out, kevy_config::credentials::redacted(args, at));
    }
    out.put_slice(b"\r\n");
}

/// The timestamp of a `MONITOR` line: seconds since 1970, and microseconds. The wall clock is read only in milliseconds, so the finer
/// digits come from the monotonic clock.
fn unix_micros(now: Now) -> (i64, i64) {
    let millis = now.unix.0;
    let within = (now.monotonic.nanos / 1000 % 1000) as i64;
    (
        millis.div_euclid(1000),
        millis.rem_euclid(1000) * 1000 + within,
    )
}

/// Writes an argument as Redis's `MONITOR` does: quoted, with unprintable bytes escaped.
fn write_quoted(out: &mut BytesMut, arg: &[u8]) {
    out.put_u8(b'"');
    for &byte in arg {
        match byte {
            b'\\' | b'"' => out.put_slice(&[b'\\', byte]),
            b'\n' => out.put_slice(b"\\n"),
            b'\r' => out.put_slice(b"\\r"),
            b'\t' => out.put_slice(b"\\t"),
            0x07 => out.put_slice(b"\\a"),
            0x08 => out.put_slice(b"\\b"),
            b' '..=b'~' => out.put_u8(byte),
            _ => {
                let _ = write!(out, "\\x{byte:02x}");
            }
        }
    }
    out.put_u8(b'"');
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::resp::RequestBuffer;
    use kevy_proto::time::{Instant, UnixMillis};

    #[test]
    fn a_monitor_line_has_the_redis_format() {
        let now = Now {
            monotonic: Instant::from_nanos(5_412_999),
            unix: UnixMillis(1_339_518_083_107),
        };
        let request = RequestBuffer::from_slices([
            &b"SET"[..],
            b"k\x00\xff\"'\\\n\r\t\x07\x08 x\x1b",
            b"\x7f~ \xc3\xa4",
        ]);
        let mut out = BytesMut::new();
        write_line(&mut out, now, (0, "127.0.0.1:60866"), request.args());
        let expected = "+1339518083.107412 [0 127.0.0.1:60866] \"SET\" \
                        \"k\\x00\\xff\\\"'\\\\\\n\\r\\t\\a\\b x\\x1b\" \"\\x7f~ \\xc3\\xa4\"\r\n";
        assert_eq!(out, expected.as_bytes());
    }

    #[test]
    fn monitor_lines_hide_passwords() {
        let request = RequestBuffer::from_slices([&b"auth"[..], b"me", b"secret"]);
        let mut out = BytesMut::new();
        write_line(&mut out, Now::default(), (0, "a"), request.args());
        assert_eq!(
            out,
            &b"+0.000000 [0 a] \"auth\" \"(redacted)\" \"(redacted)\"\r\n"[..]
        );
    }
}
