//! `MEMORY`, but for `MEMORY USAGE`, which is the engine's.

use super::info::Total;
use super::{Answered, HELP, NodeCommand, Outcome, ROW, help, ok};
use crate::clients::Session;
use crate::exec::control::query::{Finish, Query};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::resp::{Args, Encoder};

/// The commands of this family.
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
/// The peak is high from this part of what is used on.
const PEAK_FACTOR: f64 = 1.5;

/// A number of `MEMORY STATS`.
enum Figure {
    Whole(u64),
    Ratio(f64),
}

fn stats(_: &mut Shard, _: &mut Session, _: Args<'_>, _: &mut BytesMut) -> Answered {
    let finish = Finish::new(|shard, _, answers, reply| {
        let total = Total::of(answers);
        let figures = figures(shard, &total);
        let (before, after) = figures.split_at(8);
        reply.map(figures.len() + 1);
        before.iter().for_each(|figure| put(figure, reply));
        reply.bulk(b"db.0");
        reply.map(2);
        reply.bulk(b"overhead.hashtable.main");
        reply.integer(0);
        reply.bulk(b"overhead.hashtable.expires");
        reply.integer(0);
        after.iter().for_each(|figure| put(figure, reply));
    });
    Ok(Outcome::Ask(Query::Summary { histograms: false }, finish))
}

fn put((name, figure): &(&str, Figure), reply: &mut Encoder<'_>) {
    reply.bulk(name.as_bytes());
    match figure {
        Figure::Whole(number) => reply.integer(*number as i64),
        Figure::Ratio(number) => reply.double(*number),
    }
}

/// What kevy counts of Redis's figures; what it does not have is zero. The first eight stand before `db.0`.
fn figures(shard: &Shard, total: &Total) -> Vec<(&'static str, Figure)> {
    use Figure::{Ratio, Whole};
    let data = total.sum(|s| s.keyspace_bytes as u64);
    let clients = total.sum(|s| s.client_bytes as u64);
    let peak = total.sum(|s| s.peak_bytes as u64).max(data);
    let keys = total.sum(|s| s.keys as u64);
    let usage = shard
        .env
        .config()
        .process
        .usage
        .map(|usage| usage())
        .unwrap_or_default();
    let resident = usage.resident_bytes;
    let startup = shard.env.config().process.startup_bytes;
    let (overhead, _) = shard.overhead_bytes(data, clients);
    let (used, peak) = (
        data + overhead,
        peak + shard.overhead_bytes(peak, clients).0,
    );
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
        ("replication.backlog", Whole(0)),
        ("clients.slaves", Whole(0)),
        ("clients.normal", Whole(clients)),
        ("cluster.links", Whole(0)),
        ("aof.buffer", Whole(0)),
        ("lua.caches", Whole(0)),
        ("functions.caches", Whole(0)),
        ("overhead.total", Whole(overhead)),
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
    Ok(Outcome::Ask(Query::Summary { histograms: false }, finish))
}

/// Does now what the host does from time to time.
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
