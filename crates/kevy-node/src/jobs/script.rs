//! The host that a script calls when it runs as a job. It has only a scratch keyspace with the declared keys.
//!
//! Whatever it cannot answer exactly as a shard would makes it give up. The script then runs again on its shard, which loses only time.

use super::Reservation;
use super::clock::{ScriptClock, SeenTime, Start};
use super::task::{Clock, Signals};
use crate::scripting::{SideVm, Source, split_arguments};
use bytes::BytesMut;
use kevy_engine::commands::reads_clock;
use kevy_engine::keyspace::Scratch;
use kevy_engine::{Command, Context, Effects};
use kevy_lua::ScriptFlags;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::{Args, Encoder, ErrorReply, RespVersion};
use std::collections::BTreeSet;
use std::time::Duration;

/// After this time a script begins to look for a request to stop.
const PATIENCE: Duration = Duration::from_millis(1);
/// The most failed calls of one script that are kept for the statistics.
const MOST_ERRORS: usize = 4096;
/// A worker collects the garbage of a script that has left more than this, since its memory is no longer reserved.
const KEPT_LUA_BYTES: usize = 1 << 20;

/// What a script needs from its shard.
#[derive(Debug)]
pub(crate) struct ScriptTerms {
    pub(crate) source: Source,
    /// The version of the scripts and libraries that `source` comes from.
    pub(crate) version: u64,
    /// The hash under which the history knows the script.
    pub(crate) hash: u64,
    pub(crate) start: Start,
    pub(crate) reservation: Reservation,
    /// The memory that `maxmemory` leaves for the script's writes. A job copies the values that it changes and compresses none, so a
    /// script that writes more needs less on its shard.
    pub(crate) room_bytes: u64,
    pub(crate) busy_after: Duration,
    pub(crate) is_cluster: bool,
}

/// What a script has done, for the checks and statistics of its shard.
#[derive(Debug)]
pub(crate) struct ScriptReport {
    pub(crate) outcome: kevy_lua::Outcome,
    pub(crate) was_killed: bool,
    /// The script has called a write command, or its flags announce that it may.
    pub(super) writes: bool,
    /// How often each command was called, by name.
    pub(crate) calls: Vec<(&'static str, u64)>,
    pub(crate) errors: Vec<(&'static str, ErrorReply)>,
    pub(crate) seen_time: Option<SeenTime>,
}

/// Why a job has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    NeedsShard,
    /// The script needs more memory than other scripts have left.
    LacksMemory,
}

pub(super) struct Script<'a> {
    terms: &'a mut ScriptTerms,
    clock: ScriptClock,
    scratch: &'a mut Scratch,
    effects: &'a mut Effects,
    signals: &'a Signals,
    declared: BTreeSet<&'a [u8]>,
    positions: Vec<usize>,
    is_read_only: bool,
    failure: Option<Failure>,
    writes: bool,
    lua_bytes: usize,
    /// How far `TIME` has advanced. As on a shard, it stands still until the script counts as busy.
    elapsed: Duration,
    calls: Vec<(&'static str, u64)>,
    errors: Vec<(&'static str, ErrorReply)>,
}

impl<'a> Script<'a> {
    pub(super) fn new(
        terms: &'a mut ScriptTerms,
        clock: Clock,
        (scratch, effects): (&'a mut Scratch, &'a mut Effects),
        signals: &'a Signals,
    ) -> Self {
        Self {
            clock: ScriptClock::new(terms.start, clock),
            terms,
            scratch,
            effects,
            signals,
            declared: BTreeSet::new(),
            positions: Vec::new(),
            is_read_only: false,
            failure: None,
            writes: false,
            lua_bytes: 0,
            elapsed: Duration::ZERO,
            calls: Vec::new(),
            errors: Vec::new(),
        }
    }

    /// Runs the request `args`.
    pub(super) fn run(
        mut self,
        vm: &mut SideVm,
        command: &Command,
        args: Args<'a>,
        reply: &mut Encoder<'_>,
    ) -> Result<ScriptReport, Failure> {
        let (vm, code) = (vm.find(&self.terms.source, |_| true)).ok_or(Failure::NeedsShard)?;
        let has = |flag| code.flags().is_some_and(|flags| flags.contains(flag));
        self.writes = code.flags().is_some() && !has(ScriptFlags::NO_WRITES);
        self.is_read_only = command.flags.contains(Flags::READONLY) || has(ScriptFlags::NO_WRITES);
        if (self.writes && self.is_read_only)
            || (self.terms.is_cluster && has(ScriptFlags::NO_CLUSTER))
        {
            return Err(Failure::NeedsShard);
        }
        let arguments = split_arguments(args);
        self.declared = arguments.0.iter().collect();
        let ending = vm.execute(&code, arguments, PATIENCE, &mut self, reply);
        if vm.used_bytes() > KEPT_LUA_BYTES {
            vm.collect_garbage();
        }
        // Other clients would have run between the times that the script has seen, so only one that merely reads may see several.
        let is_validated = |seen: &SeenTime| seen.lead.is_some() || !self.effects.is_empty();
        let seen_time = self.clock.seen();
        if !ending.was_killed && seen_time.is_some_and(|it| it.has_advanced && is_validated(&it)) {
            return Err(Failure::NeedsShard);
        }
        self.failure.map_or(Ok(()), Err)?;
        Ok(ScriptReport {
            seen_time: seen_time.filter(|_| !ending.was_killed),
            outcome: ending.outcome,
            was_killed: ending.was_killed,
            writes: self.writes,
            calls: self.calls,
            errors: self.errors,
        })
    }

    /// Runs one command, and returns its name. Returns `None` if only a shard can answer it.
    fn answer(&mut self, args: Args<'_>, mut reply: Encoder<'_>) -> Option<&'static str> {
        if args.len() == 1 && args.at(0).eq_ignore_ascii_case(b"time") {
            let micros = self.clock.unix_micros(self.elapsed);
            reply.array(2);
            reply.bulk_integer(micros.div_euclid(1_000_000));
            reply.bulk_integer(micros.rem_euclid(1_000_000));
            return Some("time");
        }
        let command = kevy_log::COMMANDS.find(args).ok()?;
        self.positions.clear();
        command.keys.positions(args, &mut self.positions);
        let has = |flag| command.flags.contains(flag);
        let writes = has(Flags::WRITE) || has(Flags::MAY_REPLICATE);
        if self.positions.is_empty()
            || !self.positions.iter().all(|at| self.declared.contains(args.at(*at)))
            || (has(Flags::NOSCRIPT) && !has(Flags::BLOCKING))
            // These could write to another database.
            || matches!(command.kind, Kind::Copy | Kind::Move)
            || (writes && self.is_read_only)
            || self.errors.len() == MOST_ERRORS
        {
            return None;
        }
        self.writes |= writes;
        let now = self.clock.now(|| reads_clock(command, args));
        let mut context = Context::new(self.scratch.keyspace(), reply, self.effects, now);
        if let Err(error) = context.run(command, args) {
            self.errors.push((command.name, error));
        }
        let has_answered = context.wait.is_none();
        if writes {
            self.reserve_memory();
        }
        has_answered.then_some(command.name)
    }

    /// Counts the Lua state and, once the script has written, its effects and all its values, since a write copies a shared value.
    fn reserve_memory(&mut self) {
        let written_bytes = if self.effects.is_empty() {
            0
        } else {
            self.effects.encoded().bytes().len() + self.scratch.keyspace().used_bytes()
        };
        if written_bytes as u64 > self.terms.room_bytes {
            self.failure.get_or_insert(Failure::NeedsShard);
        } else if !(self.terms.reservation).extend((self.lua_bytes + written_bytes) as u64) {
            self.failure.get_or_insert(Failure::LacksMemory);
        }
    }
}

impl kevy_lua::Host for Script<'_> {
    fn call(&mut self, args: Args<'_>, version: RespVersion, out: &mut BytesMut) {
        let mark = out.len();
        let answer =
            (self.failure.is_none()).then(|| self.answer(args, Encoder::new(out, version)));
        let Some(name) = answer.flatten() else {
            self.failure.get_or_insert(Failure::NeedsShard);
            out.truncate(mark);
            return Encoder::new(out, version).error(&ErrorReply::text("ERR the job has ended"));
        };
        match self.calls.iter_mut().find(|(known, _)| *known == name) {
            Some((_, count)) => *count += 1,
            None => self.calls.push((name, 1)),
        }
    }

    fn has_command(&mut self, _: Args<'_>) -> bool {
        self.failure.get_or_insert(Failure::NeedsShard);
        false
    }

    fn note_memory(&mut self, bytes: usize) {
        self.lua_bytes = bytes;
        self.reserve_memory();
    }

    fn attend(&mut self, elapsed: Duration) -> bool {
        if elapsed >= self.terms.busy_after {
            self.elapsed = elapsed;
            if self.signals.note_busy() {
                tracing::warn!(
                    "A script has run as a job for longer than busy-reply-threshold. Other clients are served meanwhile. SCRIPT KILL or FUNCTION KILL ends it, and drops its writes"
                );
            }
        }
        self.failure.is_some() || self.signals.must_stop()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_engine::Keyspace;
    use kevy_proto::resp::RequestBuffer;

    /// Runs a script with the key `k`, and returns its report, its reply and its number of effects. The command `name` stands in for
    /// `EVAL` or `EVAL_RO`, of which only the flag `READONLY` matters.
    fn run(name: &str, text: &str) -> Option<(ScriptReport, BytesMut, usize)> {
        let request = RequestBuffer::from_slices([name, text, "1", "k"].map(str::as_bytes));
        let command = kevy_log::COMMANDS
            .find(RequestBuffer::from_slices([name, "k"].map(str::as_bytes)).args())
            .unwrap();
        let mut terms = ScriptTerms {
            source: Source::of_text(text),
            version: 0,
            hash: 0,
            room_bytes: u64::MAX,
            start: Start {
                unix_micros: 5_000_007,
                ..Start::default()
            },
            reservation: Reservation {
                shared: std::sync::Arc::default(),
                owner: crate::jobs::Owner::Replica,
                most_bytes: u64::MAX,
                peak_bytes: 0,
            },
            busy_after: Duration::MAX,
            is_cluster: false,
        };
        let (mut scratch, mut effects) = (Scratch::like(&mut Keyspace::new(1)), Effects::on());
        let (signals, mut out) = (Signals::default(), BytesMut::new());
        let script = Script::new(
            &mut terms,
            Clock::default(),
            (&mut scratch, &mut effects),
            &signals,
        );
        let reply = &mut Encoder::new(&mut out, RespVersion::V2);
        let report = script.run(&mut SideVm::default(), command, request.args(), reply);
        Some((report.ok()?, out, effects.len()))
    }

    #[test]
    fn a_script_reads_its_own_writes_and_reports_its_calls() {
        let text = "redis.call('set', KEYS[1], redis.call('time')[2]) redis.pcall('lpop', KEYS[1]) return redis.call('incr', KEYS[1])";
        let (report, reply, effects) = run("incr", text).unwrap();
        assert_eq!(
            (&reply[..], effects, report.writes),
            (&b":8\r\n"[..], 2, true)
        );
        assert_eq!(
            report.calls,
            [("time", 1), ("set", 1), ("lpop", 1), ("incr", 1)]
        );
        assert_eq!(report.errors, [("lpop", ErrorReply::WrongType)]);
    }

    #[test]
    fn a_script_gives_up_where_only_a_shard_has_the_answer() {
        for call in ["'get', 'other'", "'ping'", "'dbsize'", "'get'"] {
            assert!(
                run("incr", &format!("redis.pcall({call})")).is_none(),
                "{call}"
            );
        }
        assert!(run("get", "redis.pcall('del', KEYS[1])").is_none());
    }
}
