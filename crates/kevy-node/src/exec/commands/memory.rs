//! The `MEMORY` subcommands, except `MEMORY USAGE`, which the engine implements.

use super::info::Total;
use super::{Answered, HELP, NodeCommand, Outcome, ROW, help, ok};
use crate::clients::Session;
use crate::exec::control::query::{Finish, Query, Reach};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::command::Tip;
use kevy_proto::resp::{Args, Encoder};
use std::collections::BTreeMap;

/// The command table entry for `MEMORY`.
pub(super) const COMMANDS: &[NodeCommand] = &[NodeCommand {
    name: "memory",
    group: "server",
    since: "4.0.0",
    summary: "Inspects memory use.",
    subcommands: &[
        NodeCommand {
            name: "stats",
            arity: 2,
            group: "server",
            since: "4.0.0",
            complexity: "O(1)",
            summary: "Breaks memory use down into figures.",
            tips: &[Tip::RandomOutput, Tip::AllShards, Tip::SpecialResponse],
            run: stats,
            ..ROW
        },
        NodeCommand {
            name: "doctor",
            arity: 2,
            group: "server",
            since: "4.0.0",
            complexity: "O(1)",
            summary: "Compares present memory use with its peak, in words.",
            tips: &[Tip::RandomOutput, Tip::AllShards, Tip::SpecialResponse],
            run: doctor,
            ..ROW
        },
        NodeCommand {
            name: "purge",
            arity: 2,
            group: "server",
            since: "4.0.0",
            complexity: "Grows with the memory in use",
            summary: "Gives free memory back to the operating system.",
            tips: &[Tip::AllShards, Tip::AllSucceeded],
            run: purge,
            ..ROW
        },
        NodeCommand {
            name: "malloc-stats",
            arity: 2,
            group: "server",
            since: "4.0.0",
            complexity: "Grows with the memory in use",
            summary: "Exists for compatibility; see MEMORY STATS.",
            tips: &[Tip::RandomOutput, Tip::AllShards, Tip::SpecialResponse],
            run: malloc_stats,
            ..ROW
        },
        NodeCommand {
            group: "server",
            since: "4.0.0",
            run: |_, session, _, reply| help(session, reply, MEMORY_HELP),
            ..HELP
        },
    ],
    ..ROW
}];

/// With less data than this `MEMORY DOCTOR` has nothing to say, in bytes.
const EMPTY_BYTES: u64 = 5 << 20;
const EMPTY: &str = "There is too little data to judge memory use.\n";
const HEALTHY: &str = "Memory use is near its peak. MEMORY STATS has the figures.\n";
/// `MEMORY DOCTOR` warns if the peak exceeds the used memory by this factor.
const PEAK_FACTOR: f64 = 1.5;

/// A value in the reply of `MEMORY STATS`.
enum Figure {
    Whole(u64),
    Ratio(f64),
}

/// The memory of all shards by their own count, in bytes.
pub(super) struct Counted {
    pub(super) dataset: u64,
    pub(super) tracking: u64,
    pub(super) clients: u64,
    /// The memory of each shard's Lua state, and of the shared script sources.
    pub(super) lua: u64,
    pub(super) scripts: u64,
    pub(super) functions: u64,
    /// What is kept in memory for replicas.
    pub(super) replication: u64,
    pub(super) used: u64,
    pub(super) peak: u64,
    /// The part of `used` that `maxmemory` leaves out.
    pub(super) uncounted: u64,
}

impl Counted {
    pub(super) fn of(shard: &Shard, total: &Total) -> Self {
        let dataset = total.sum(|s| s.keyspace_bytes as u64);
        let tracking = total.sum(|s| s.stats.tracking_bytes as u64);
        let clients = total.sum(|s| s.client_bytes as u64);
        let lua = total.sum(|s| s.scripting.lua_bytes as u64);
        let scripts = shard.scripts.scripting_report().script_bytes as u64;
        let functions = total.sum(|s| s.scripting.function_bytes as u64);
        let feed = shard.stores.redis_feed().kept_bytes();
        let replication = total.sum(|s| s.replication.backlog.1 as u64) + feed;
        let with_overhead = |dataset: u64| {
            let (overhead, uncounted) = shard.overhead_bytes(
                dataset + tracking,
                clients + lua + scripts + functions + feed,
            );
            (dataset + tracking + overhead, uncounted)
        };
        let (used, uncounted) = with_overhead(dataset);
        let (peak, _) = with_overhead(total.sum(|s| s.peak_bytes as u64).max(dataset));
        Self {
            dataset,
            tracking,
            clients,
            lua,
            scripts,
            functions,
            replication,
            used,
            peak,
            uncounted,
        }
    }
}

/// The bytes of the key table and of the expiry index, for database 0 and every other database with keys.
pub(super) fn index_bytes(total: &Total) -> BTreeMap<u32, (u64, u64)> {
    let mut databases = BTreeMap::from([(0, (0, 0))]);
    for size in total
        .summaries()
        .flat_map(|summary| &summary.stats.databases)
    {
        let (table_bytes, deadline_bytes) = databases.entry(size.database).or_default();
        *table_bytes += size.table_bytes() as u64;
        *deadline_bytes += size.deadline_bytes() as u64;
    }
    databases
}

fn stats(_: &mut Shard, _: &mut Session, _: Args<'_>, _: &mut BytesMut) -> Answered {
    let finish = Finish::new(|shard, _, answers, reply| {
        let total = Total::of(answers);
        let figures = figures(shard, &total);
        let (before, after) = figures.split_at(8);
        let databases = index_bytes(&total);
        reply.map(figures.len() + databases.len());
        before.iter().for_each(|figure| put(figure, reply));
        for (number, (table_bytes, deadline_bytes)) in databases {
            reply.bulk(format!("db.{number}").as_bytes());
            reply.map(2);
            put(
                &("overhead.hashtable.main", Figure::Whole(table_bytes)),
                reply,
            );
            put(
                &("overhead.hashtable.expires", Figure::Whole(deadline_bytes)),
                reply,
            );
        }
        after.iter().for_each(|figure| put(figure, reply));
    });
    let finish = finish.reaching(Reach::Outdated);
    Ok(Outcome::Ask(Query::Summary { in_detail: false }, finish))
}

fn put((name, figure): &(&str, Figure), reply: &mut Encoder<'_>) {
    reply.bulk(name.as_bytes());
    match figure {
        Figure::Whole(number) => reply.integer(*number as i64),
        Figure::Ratio(number) => reply.double(*number),
    }
}

/// The fields of `MEMORY STATS`; those that kevy lacks are zero. The first eight precede the databases in the reply.
fn figures(shard: &Shard, total: &Total) -> Vec<(&'static str, Figure)> {
    use Figure::{Ratio, Whole};
    let counted = Counted::of(shard, total);
    let (data, used, peak) = (counted.dataset, counted.used, counted.peak);
    let keys = total.sum(|s| s.keys as u64);
    let resident = shard.env.config().process.resident_bytes();
    let startup = shard.env.config().process.startup_bytes;
    let part = |part: u64, whole: u64| {
        if whole == 0 {
            0.0
        } else {
            part as f64 / whole as f64
        }
    };
    let per_key = data.checked_div(keys).unwrap_or(0);
    vec![
        ("peak.allocated", Whole(peak)),
        ("total.allocated", Whole(used)),
        ("startup.allocated", Whole(startup)),
        ("replication.backlog", Whole(counted.replication)),
        ("clients.slaves", Whole(0)),
        ("clients.normal", Whole(counted.clients)),
        ("cluster.links", Whole(0)),
        ("aof.buffer", Whole(0)),
        ("lua.caches", Whole(counted.scripts)),
        ("functions.caches", Whole(counted.functions)),
        ("script.VMs", Whole(counted.lua)),
        ("tracking.table", Whole(counted.tracking)),
        ("overhead.total", Whole(used - data)),
        ("keys.count", Whole(keys)),
        ("keys.bytes-per-key", Whole(per_key)),
        ("dataset.bytes", Whole(data)),
        (
            "dataset.percentage",
            Ratio(part(data, used - startup) * 100.0),
        ),
        ("peak.percentage", Ratio(part(used, peak) * 100.0)),
        ("allocator.allocated", Whole(used)),
        ("allocator.active", Whole(resident)),
        ("allocator.resident", Whole(resident)),
        ("fragmentation", Ratio(part(resident, used))),
        ("fragmentation.bytes", Whole(resident.saturating_sub(used))),
    ]
}

fn doctor(_: &mut Shard, _: &mut Session, _: Args<'_>, _: &mut BytesMut) -> Answered {
    let finish = Finish::new(|_, _, answers, reply| {
        let total = Total::of(answers);
        let used = total.sum(|s| s.keyspace_bytes as u64);
        let peak = total.sum(|s| s.peak_bytes as u64);
        let text = if used < EMPTY_BYTES {
            EMPTY.to_owned()
        } else if peak as f64 > used as f64 * PEAK_FACTOR {
            format!(
                "The data takes {used} bytes, well below its peak of {peak}, so the process may hold free memory. MEMORY PURGE releases what it can.\n"
            )
        } else {
            HEALTHY.to_owned()
        };
        reply.verbatim(b"txt", text.as_bytes());
    });
    Ok(Outcome::Ask(Query::Summary { in_detail: false }, finish))
}

/// `MEMORY PURGE`: releases free memory now, which the host otherwise does periodically.
fn purge(shard: &mut Shard, session: &mut Session, _: Args<'_>, reply: &mut BytesMut) -> Answered {
    if let Some(reclaimer) = shard.stores.reclaimer() {
        reclaimer.purge();
    }
    ok(session, reply)
}

fn malloc_stats(
    _: &mut Shard,
    session: &mut Session,
    _: Args<'_>,
    reply: &mut BytesMut,
) -> Answered {
    let text = b"Stats not supported for the current allocator";
    Encoder::new(reply, session.client.version).bulk(text);
    Ok(Outcome::Replied)
}

const MEMORY_HELP: &[&str] = &[
    "MEMORY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "DOCTOR",
    "    Compares present memory use with its peak, in words.",
    "MALLOC-STATS",
    "    Exists for compatibility; see MEMORY STATS.",
    "PURGE",
    "    Gives free memory back to the operating system.",
    "STATS",
    "    Breaks memory use down into figures.",
    "USAGE <key> [SAMPLES <count>]",
    "    Tells how many bytes a key takes with its value.",
    "HELP",
    "    Lists the subcommands.",
];
