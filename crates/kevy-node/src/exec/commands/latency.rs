//! The `LATENCY` subcommands: latency spikes and command histograms.

mod graph;
mod report;

use super::{ADMIN, Answered, HELP, NodeCommand, Outcome, ROW, help};
use crate::clients::Session;
use crate::exec::control::query::{Answer, Finish, Query};
use crate::exec::parse::command_table::CommandTable;
use crate::metrics::{Histogram, Histograms, Series};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::command::Tip;
use kevy_proto::resp::{Args, Encoder, ErrorReply};

/// The command table entry for `LATENCY`.
pub(super) const COMMANDS: &[NodeCommand] = &[NodeCommand {
    name: "latency",
    group: "server",
    since: "2.8.13",
    summary: "Inspects recorded delays.",
    subcommands: &[
        NodeCommand {
            name: "latest",
            arity: 2,
            flags: ADMIN,
            group: "server",
            since: "2.8.13",
            complexity: "O(1)",
            summary: "Shows the newest and the longest delay of each kind.",
            tips: &[Tip::RandomOutput, Tip::AllNodes, Tip::SpecialResponse],
            run: latest,
            ..ROW
        },
        NodeCommand {
            name: "history",
            arity: 3,
            flags: ADMIN,
            group: "server",
            since: "2.8.13",
            complexity: "O(1)",
            summary: "Lists the recorded delays of one kind.",
            syntax: "event",
            tips: &[Tip::RandomOutput, Tip::AllNodes, Tip::SpecialResponse],
            run: history,
            ..ROW
        },
        NodeCommand {
            name: "graph",
            arity: 3,
            flags: ADMIN,
            group: "server",
            since: "2.8.13",
            complexity: "O(1)",
            summary: "Draws the delays of one kind as text.",
            syntax: "event",
            tips: &[Tip::RandomOutput, Tip::AllNodes, Tip::SpecialResponse],
            run: graph,
            ..ROW
        },
        NodeCommand {
            name: "doctor",
            arity: 2,
            flags: ADMIN,
            group: "server",
            since: "2.8.13",
            complexity: "O(1)",
            summary: "Sums the recorded delays up in words.",
            tips: &[Tip::RandomOutput, Tip::AllNodes, Tip::SpecialResponse],
            run: doctor,
            ..ROW
        },
        NodeCommand {
            name: "histogram",
            arity: -2,
            flags: ADMIN,
            group: "server",
            since: "7.0.0",
            complexity: "O(N) for N commands",
            summary: "Counts calls of commands by how long they took.",
            syntax: "[command]+",
            tips: &[Tip::RandomOutput, Tip::AllNodes, Tip::SpecialResponse],
            run: histogram,
            ..ROW
        },
        NodeCommand {
            name: "reset",
            arity: -2,
            flags: ADMIN,
            group: "server",
            since: "2.8.13",
            complexity: "O(1)",
            summary: "Forgets recorded delays.",
            syntax: "[event]+",
            tips: &[Tip::AllNodes, Tip::Sum],
            run: reset,
            ..ROW
        },
        NodeCommand {
            group: "server",
            since: "2.8.13",
            run: |_, session, _, reply| help(session, reply, LATENCY_HELP),
            ..HELP
        },
    ],
    ..ROW
}];

/// The event of a sync of the log, which belongs to no shard.
const SYNC_EVENT: &str = "aof-fsync";

/// The events that have samples, by name.
type Events<'a> = [(&'static str, &'a Series)];

fn named<'a>(events: &Events<'a>, name: &[u8]) -> Option<(&'static str, &'a Series)> {
    let is_named = |(event, _): &(&str, _)| name.eq_ignore_ascii_case(event.as_bytes());
    events.iter().copied().find(is_named)
}

/// Lets `write` make the reply from the events.
fn show(
    shard: &Shard,
    session: &Session,
    reply: &mut BytesMut,
    write: impl FnOnce(&Events<'_>, &mut Encoder<'_>),
) -> Outcome {
    let syncs = shard.durability.sync_stats().latencies.clone();
    let latencies = shard.metrics.latencies();
    let events = latencies
        .iter()
        .map(|(event, series)| (event.name(), series));
    let syncs = Some((SYNC_EVENT, &syncs)).filter(|_| !syncs.samples.is_empty());
    let events: Vec<_> = events.chain(syncs).collect();
    write(&events, &mut Encoder::new(reply, session.client.version));
    Outcome::Replied
}

fn latest(shard: &mut Shard, session: &mut Session, _: Args<'_>, out: &mut BytesMut) -> Answered {
    Ok(show(shard, session, out, |latencies, reply| {
        reply.array(latencies.len());
        for (event, series) in latencies {
            let last = series.samples.back();
            reply.array(4);
            reply.bulk(event.as_bytes());
            reply.integer(last.map_or(0, |sample| sample.at));
            reply.integer(last.map_or(0, |sample| sample.millis as i64));
            reply.integer(series.max_millis as i64);
        }
    }))
}

fn history(
    shard: &mut Shard,
    session: &mut Session,
    args: Args<'_>,
    out: &mut BytesMut,
) -> Answered {
    Ok(show(shard, session, out, |latencies, reply| {
        let Some((_, series)) = named(latencies, args.at(2)) else {
            return reply.array(0);
        };
        reply.array(series.samples.len());
        for sample in &series.samples {
            reply.array(2);
            reply.integer(sample.at);
            reply.integer(sample.millis as i64);
        }
    }))
}

fn graph(shard: &mut Shard, session: &mut Session, args: Args<'_>, out: &mut BytesMut) -> Answered {
    let (name, now) = (args.at(2), shard.env.now().unix.0.div_euclid(1000));
    Ok(show(shard, session, out, |latencies, reply| {
        match named(latencies, name) {
            Some((event, series)) => {
                reply.verbatim(b"txt", graph::draw(event, series, now).as_bytes());
            }
            None => reply.error(&ErrorReply::quoting(
                "ERR No samples available for event '",
                name,
                "'",
            )),
        }
    }))
}

fn doctor(shard: &mut Shard, session: &mut Session, _: Args<'_>, out: &mut BytesMut) -> Answered {
    Ok(show(shard, session, out, |latencies, reply| {
        let text = report::write(latencies, &shard.env.settings().monitoring);
        reply.verbatim(b"txt", text.as_bytes());
    }))
}

fn reset(shard: &mut Shard, session: &mut Session, args: Args<'_>, out: &mut BytesMut) -> Answered {
    let names: Vec<_> = args.skip(2).iter().map(<[u8]>::to_vec).collect();
    let is_sync = |name: &Vec<u8>| name.eq_ignore_ascii_case(SYNC_EVENT.as_bytes());
    let had_syncs = (names.is_empty() || names.iter().any(is_sync))
        && std::mem::take(&mut shard.durability.sync_stats().latencies) != Series::default();
    let count = shard.metrics.latencies().reset(&names).len() + usize::from(had_syncs);
    Encoder::new(out, session.client.version).length(count);
    Ok(Outcome::Replied)
}

fn histogram(_: &mut Shard, _: &mut Session, args: Args<'_>, _: &mut BytesMut) -> Answered {
    let names: Vec<String> = args
        .skip(2)
        .iter()
        .map(|name| String::from_utf8_lossy(name).to_ascii_lowercase())
        .collect();
    let finish = Finish::new(move |shard, _, answers, reply| {
        let all = merged(answers);
        let wanted = chosen(&shard.commands, &names);
        let shown = wanted
            .into_iter()
            .filter_map(|index| Some((index, all.of(index)?)));
        let shown: Vec<_> = shown.collect();
        reply.map(shown.len());
        for (index, histogram) in shown {
            reply.bulk(shard.commands.all()[index].full_name.as_bytes());
            put_histogram(histogram, reply);
        }
    });
    Ok(Outcome::Ask(Query::Histograms, finish))
}

/// Merges the histograms of all shards.
fn merged(answers: Vec<Answer>) -> Histograms {
    let mut all = Histograms::default();
    for answer in answers {
        if let Answer::Histograms(histograms) = answer {
            all.merge(&histograms);
        }
    }
    all
}

/// The table indexes of the named commands and their subcommands, or of all commands if `names` is empty.
fn chosen(commands: &CommandTable, names: &[String]) -> Vec<usize> {
    if names.is_empty() {
        return (0..commands.all().len()).collect();
    }
    let mut chosen = Vec::new();
    for name in names {
        if let Some(index) = commands.position_of_full_name(name) {
            let subcommands = &commands.all()[index].subcommands;
            chosen.extend(std::iter::once(index).chain(subcommands.iter().copied()));
        }
    }
    chosen
}

fn put_histogram(histogram: &Histogram, reply: &mut Encoder<'_>) {
    let bounds = histogram.doubling_bounds();
    reply.map(2);
    reply.bulk(b"calls");
    reply.integer(histogram.total() as i64);
    reply.bulk(b"histogram_usec");
    reply.map(bounds.len());
    for (micros, count) in bounds {
        reply.integer(micros as i64);
        reply.integer(count as i64);
    }
}

const LATENCY_HELP: &[&str] = &[
    "LATENCY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "DOCTOR",
    "    Sums the recorded delays up in words.",
    "GRAPH <event>",
    "    Draws the delays of one kind as text.",
    "HISTORY <event>",
    "    Lists the recorded delays of one kind.",
    "LATEST",
    "    Shows the newest and the longest delay of each kind.",
    "RESET [<event> ...]",
    "    Forgets recorded delays.",
    "HISTOGRAM [COMMAND ...]",
    "    Counts calls of commands by how long they took.",
    "HELP",
    "    Lists the subcommands.",
];
