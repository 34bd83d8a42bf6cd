//! `HOTKEYS`: the keys that take the most time and traffic (<https://redis.io/docs/latest/commands/hotkeys/>).

use super::{Answered, HELP, NodeCommand, Outcome, ROW, help, is, ok};
use crate::base::Env;
use crate::clients::Session;
use crate::exec::control::query::{Finish, Query};
use crate::metrics::hot_keys::{Options, Survey};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_engine::number::parse_i64;
use kevy_proto::command::{Flags, Tip};
use kevy_proto::resp::{Args, Encoder, ErrorReply};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_COUNT: usize = 10;
const LAST_SLOT: u16 = 16383;

const SUBCOMMAND: NodeCommand = NodeCommand {
    arity: 2,
    flags: Flags::ADMIN.with(Flags::NOSCRIPT),
    group: "server",
    since: "8.6.0",
    tips: &[Tip::SpecialRequest],
    ..ROW
};

/// The command table entry for `HOTKEYS`.
pub(super) const COMMANDS: &[NodeCommand] = &[NodeCommand {
    name: "hotkeys",
    group: "server",
    since: "8.6.0",
    summary: "Finds the keys that take the most time and traffic.",
    subcommands: &[
        NodeCommand {
            name: "start",
            arity: -2,
            summary: "Begins to count the time or the traffic of each key.",
            syntax: "METRICS=#count [CPU] [NET] [COUNT=#k] [DURATION=#seconds] [SAMPLE=#ratio] [SLOTS=#count #slot+]",
            run: start,
            ..SUBCOMMAND
        },
        NodeCommand {
            name: "stop",
            summary: "Ends the counting, and keeps its results.",
            run: stop,
            ..SUBCOMMAND
        },
        NodeCommand {
            name: "get",
            complexity: "O(N) for N shards",
            summary: "Lists the busiest keys, with the totals of all keys.",
            tips: &[Tip::RandomOutput, Tip::SpecialRequest, Tip::SpecialResponse],
            run: get,
            ..SUBCOMMAND
        },
        NodeCommand {
            name: "reset",
            summary: "Drops the results.",
            run: reset,
            ..SUBCOMMAND
        },
        NodeCommand {
            group: "server",
            since: "8.6.1",
            run: |_, session, _, reply| help(session, reply, HOTKEYS_HELP),
            ..HELP
        },
    ],
    ..ROW
}];

const HOTKEYS_HELP: &[&str] = &[
    "HOTKEYS <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "START METRICS <count> [CPU] [NET] [COUNT <k>] [DURATION <seconds>] [SAMPLE <ratio>] [SLOTS <count> <slot> ...]",
    "    Begins to count the time (CPU) or the bytes (NET) of the commands on each key.",
    "    COUNT is the number of keys to list, 10 by default. DURATION ends the counting by itself.",
    "    SAMPLE counts one in <ratio> commands. SLOTS counts only the keys of these slots, in cluster mode.",
    "STOP",
    "    Ends the counting, and keeps its results.",
    "GET",
    "    Lists the busiest keys, with the totals of all keys.",
    "RESET",
    "    Drops the results, once the counting has ended.",
    "HELP",
    "    Lists the subcommands.",
];

fn start(shard: &mut Shard, _: &mut Session, args: Args<'_>, _: &mut BytesMut) -> Answered {
    let latest = shard.metrics.shared_survey();
    let mut survey = latest.lock();
    if survey.as_ref().is_some_and(|of| of.is_running(&shard.env)) {
        return Err(ErrorReply::text(
            "ERR hotkey tracking session already in progress",
        ));
    }
    let options = parse_options(args.skip(2), shard.env.settings().cluster.enabled)?;
    *survey = Some(Arc::new(Survey::start(&shard.env, options)));
    drop(survey);
    shard.follow_survey();
    // A shard takes up the survey before it answers any query, so no command after the reply is missed.
    let query = Query::Ping;
    Ok(Outcome::Ask(query, Finish::ok()))
}

fn stop(shard: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    if shard.survey().is_some_and(|survey| survey.stop(&shard.env)) {
        shard.follow_survey();
        return ok(session, reply);
    }
    Encoder::new(reply, session.client.version).null();
    Ok(Outcome::Replied)
}

fn reset(shard: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    let latest = shard.metrics.shared_survey();
    let mut survey = latest.lock();
    if survey.as_ref().is_some_and(|of| of.is_running(&shard.env)) {
        return Err(ErrorReply::text(
            "ERR hotkey tracking session in progress, stop tracking first",
        ));
    }
    *survey = None;
    ok(session, reply)
}

fn get(shard: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    let reply = &mut Encoder::new(reply, session.client.version);
    match shard.survey() {
        Some(survey) => write_report(&survey, &shard.env, reply),
        None => reply.null(),
    }
    Ok(Outcome::Replied)
}

fn write_report(survey: &Survey, env: &Env, reply: &mut Encoder<'_>) {
    let (options, is_running) = (&survey.options, survey.is_running(env));
    let mut lists = Vec::new();
    if options.by_time {
        lists.push(("by-cpu-time-us", survey.by_time(), 1000));
    }
    if options.by_bytes {
        lists.push(("by-net-bytes", survey.by_bytes(), 1));
    }
    let figures = figures(survey, env);
    reply.array(1);
    reply.map(3 + figures.len() + lists.len());
    reply.bulk(b"tracking-active");
    reply.integer(is_running.into());
    reply.bulk(b"sample-ratio");
    reply.integer(options.sample_ratio as i64);
    reply.bulk(b"selected-slots");
    write_slots(&options.slots, reply);
    for (name, figure) in figures {
        reply.bulk(name.as_bytes());
        reply.integer(figure as i64);
    }
    for (name, mut keys, unit) in lists {
        keys.retain(|(_, amount)| *amount >= unit);
        reply.bulk(name.as_bytes());
        reply.array(2 * keys.len());
        for (key, amount) in keys {
            reply.bulk(&key);
            reply.integer((amount / unit) as i64);
        }
    }
}

/// The totals and times of a report, as far as the survey's options call for them.
fn figures(survey: &Survey, env: &Env) -> Vec<(&'static str, u64)> {
    let (options, totals) = (&survey.options, survey.totals());
    let (all, selected, sampled) = (totals.all, totals.selected, totals.sampled);
    let (duration, [user, system]) = survey.elapsed(env);
    let has_slots = !options.slots.is_empty();
    let is_sampled = has_slots && options.sample_ratio > 1;
    let millis = |time: Duration| time.as_millis() as u64;
    #[rustfmt::skip]
    let figures = [
        ("sampled-commands-selected-slots-us", sampled.nanos / 1000, is_sampled),
        ("all-commands-selected-slots-us", selected.nanos / 1000, has_slots),
        ("all-commands-all-slots-us", all.nanos / 1000, true),
        ("net-bytes-sampled-commands-selected-slots", sampled.bytes, is_sampled),
        ("net-bytes-all-commands-selected-slots", selected.bytes, has_slots),
        ("net-bytes-all-commands-all-slots", all.bytes, true),
        ("collection-start-time-unix-ms", survey.start.unix.0 as u64, true),
        ("collection-duration-ms", millis(duration), true),
        ("total-cpu-time-user-ms", millis(user), options.by_time),
        ("total-cpu-time-sys-ms", millis(system), options.by_time),
        ("total-net-bytes", totals.shared_bytes, options.by_bytes),
    ];
    (figures.into_iter())
        .filter_map(|(name, figure, is_shown)| is_shown.then_some((name, figure)))
        .collect()
}

/// Writes slots as ranges, of which each is its first and its last slot, or its only one.
fn write_slots(slots: &BTreeSet<u16>, reply: &mut Encoder<'_>) {
    let slots: Vec<u16> = slots.iter().copied().collect();
    let runs = slots.chunk_by(|slot, next| slot + 1 == *next);
    let mut ranges: Vec<_> = runs.map(|run| vec![run[0], run[run.len() - 1]]).collect();
    if ranges.is_empty() {
        ranges.push(vec![0, LAST_SLOT]);
    }
    reply.array(ranges.len());
    for mut range in ranges {
        range.dedup();
        reply.array(range.len());
        range.into_iter().for_each(|end| reply.integer(end.into()));
    }
}

/// Parses the arguments after `START`.
fn parse_options(args: Args<'_>, is_cluster: bool) -> Result<Options, ErrorReply> {
    let words: Vec<&[u8]> = args.iter().collect();
    let (mut options, mut rest) = parse_metrics(&words)?;
    while let [name, value, after @ ..] = rest {
        rest = after;
        if is(name, "count") {
            options.count = number(value, 1..=64, "ERR COUNT must be between 1 and 64")? as usize;
        } else if is(name, "duration") {
            let error = "ERR DURATION must be between 1 and 1000000";
            options.duration = Some(Duration::from_secs(number(value, 1..=1_000_000, error)?));
        } else if is(name, "sample") {
            let error = "ERR SAMPLE ratio must be positive";
            options.sample_ratio = number(value, 1..=i32::MAX.into(), error)?;
        } else if !is(name, "slots") {
            return Err(ErrorReply::Syntax);
        } else if !is_cluster {
            return Err(ErrorReply::text(
                "ERR SLOTS parameter cannot be used in non-cluster mode",
            ));
        } else {
            rest = parse_slots(value, rest, &mut options.slots)?;
        }
    }
    rest.is_empty().then_some(options).ok_or(ErrorReply::Syntax)
}

type Words<'a> = &'a [&'a [u8]];

/// Parses the leading `METRICS`, and returns the words after them. As in Redis, an unknown metric beside a known one is ignored.
fn parse_metrics(words: Words<'_>) -> Result<(Options, Words<'_>), ErrorReply> {
    let (count, rest) = match words {
        [name, count, rest @ ..] if is(name, "metrics") => (count, rest),
        _ => return Err(ErrorReply::text("ERR METRICS parameter is required")),
    };
    let count = number(count, 1..=2, "ERR METRICS count must be > 0 and <= 2")?;
    let (metrics, rest) = rest
        .split_at_checked(count as usize)
        .ok_or(ErrorReply::text(
            "ERR METRICS count does not match number of metric types provided",
        ))?;
    let times = |name| metrics.iter().filter(|metric| is(metric, name)).count();
    let error = match (times("cpu"), times("net")) {
        (2, _) => "ERR METRICS CPU defined more than once!",
        (_, 2) => "ERR METRICS NET defined more than once!",
        (0, 0) => "ERR METRICS no valid metrics passed. Supported: CPU|NET",
        (cpu, net) => {
            let options = Options {
                by_time: cpu > 0,
                by_bytes: net > 0,
                count: DEFAULT_COUNT,
                duration: None,
                sample_ratio: 1,
                slots: BTreeSet::new(),
            };
            return Ok((options, rest));
        }
    };
    Err(ErrorReply::text(error))
}

/// Moves `count` slots from `words` into `slots`, and returns the words after them.
fn parse_slots<'a>(
    count: &[u8],
    words: Words<'a>,
    slots: &mut BTreeSet<u16>,
) -> Result<Words<'a>, ErrorReply> {
    if !slots.is_empty() {
        return Err(ErrorReply::text("ERR SLOTS parameter already specified"));
    }
    let error = "ERR SLOTS count must be between 1 and 16384";
    let (given, rest) = (words.split_at_checked(number(count, 1..=16384, error)? as usize))
        .ok_or(ErrorReply::text("ERR not enough slot numbers provided"))?;
    for slot in given {
        let error = "ERR Invalid or out of range slot";
        if !slots.insert(number(slot, 0..=LAST_SLOT.into(), error)? as u16) {
            return Err(ErrorReply::text("ERR duplicate slot number"));
        }
    }
    Ok(rest)
}

fn number(arg: &[u8], range: RangeInclusive<i64>, error: &'static str) -> Result<u64, ErrorReply> {
    let number = parse_i64(arg).filter(|number| range.contains(number));
    number.map(i64::unsigned_abs).ok_or(ErrorReply::text(error))
}

impl Shard {
    /// The survey of hot keys that runs, or ran last.
    pub(super) fn survey(&self) -> Option<Arc<Survey>> {
        self.metrics.shared_survey().lock().clone()
    }
}
