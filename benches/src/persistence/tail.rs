//! `--tail`: what an application waits while another client repeats a heavy job.
//!
//! The application sends at a fixed rate whatever the server does, and a request's latency counts from when it was due.

use std::net::SocketAddr;
use std::ops::Range;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::comparison::compare;
use super::lifecycle::{is_idle, timed};
use super::paced::Line;
use super::sustained::Pipeline;
use super::{VALUE_BYTES, push_set};
use crate::control::{Control, encode};
use crate::error::Error;
use crate::harness::{Findings, Harness};
use crate::launch::{self, Running, Target};
use crate::reply::Reply;
use crate::stats::median;
use crate::workload::key;
use crate::{interrupt, loader};

const FIGURES: [&str; 13] = [
    "p99 ms beside snapshots",
    "p99 ms beside bulk loads",
    "p99 ms beside values of 20 MiB",
    "p99 ms beside KEYS",
    "p99 ms beside HGETALL",
    "p99 ms beside ZRANGE",
    "p99 ms beside SINTERCARD",
    "p99 ms beside ZUNIONSTORE",
    "p99 ms beside a script",
    "p99 ms on a replica beside ZUNIONSTORE",
    "p99 ms beside HGETALL and a writer",
    "ms of that HGETALL",
    "ms of that writer's slowest HSET",
];
/// The positions in [`FIGURES`] of the rows that each ceiling applies to.
const HEAVY_WRITE_ROWS: [usize; 4] = [0, 1, 2, 10];
const SLOW_COMMAND_ROWS: Range<usize> = 3..10;
const HGETALL: &[&str] = &["HGETALL", "hash"];
const ZUNIONSTORE: &[&str] = &["ZUNIONSTORE", "union", "2", "zset", "set:a"];
const COMPUTE: &str =
    "local x = 0 for i = 1, ARGV[1] * 20 do x = x + i % 7 end return redis.call('set', KEYS[1], x)";
const FILL: &str = "for i = ARGV[1], ARGV[2] - 1 do redis.call('hset', 'hash', 'm' .. i, i) redis.call('zadd', 'zset', i, 'm' .. i) \
    redis.call('sadd', 'set:a', 'm' .. i) redis.call('sadd', 'set:b', 'm' .. 2 * i) end";
const ELEMENTS_PER_FILL: u64 = 10_000;
const WRITER_PERIOD: Duration = Duration::from_millis(5);
const CONNECTIONS: u32 = 64;
/// The time between two requests of the application.
const PERIOD: Duration = Duration::from_micros(200);
/// The time between two heavy jobs is the window divided by this.
const PAUSE_PART: u32 = 8;

/// The flags of `--tail`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TailOptions {
    /// Measure instead: an application's p99 beside snapshots, bulk loads, large values and slow commands, against --baseline with its log
    #[arg(id = "tail", long = "tail", group = "mode", conflicts_with_all = ["workloads", "commands", "threads", "gate", "fsync", "no_kevy", "server_cores"])]
    pub(crate) is_on: bool,
    /// Keys of the application of --tail
    #[arg(long, value_name = "N", default_value = "1000000", value_parser = clap::value_parser!(u64).range(1..), requires = "tail")]
    tail_keys: u64,
    /// How long --tail measures beside each job
    #[arg(long, value_name = "MS", default_value = "4000", value_parser = clap::value_parser!(u64).range(100..), requires = "tail")]
    tail_ms: u64,
    /// Elements of the collections that the slow commands of --tail go through
    #[arg(long, value_name = "N", default_value = "300000", value_parser = clap::value_parser!(u64).range(1..), requires = "tail")]
    tail_elements: u64,
    /// With --tail: exit 1 if the ratio of the p99 beside a slow command is higher
    #[arg(long, value_name = "RATIO", requires = "tail")]
    tail_slow_ceiling: Option<f64>,
    /// With --tail: exit 1 if the ratio of another p99 is higher
    #[arg(long, value_name = "RATIO", requires = "tail")]
    tail_ceiling: Option<f64>,
}

pub(crate) fn run(harness: &Harness<'_>, selected: &TailOptions) -> Result<Findings, Error> {
    let mut rng = Rng::with_seed(1);
    let bulk = Pipeline::of("bulk", 30_000, 1000, &mut rng);
    let large = Pipeline::of("blob", 1, 20 << 20, &mut rng);
    let rows = compare(harness, "--tail", FIGURES, |target| {
        sample(target, selected, [&bulk, &large])
    })?;
    let gates = (HEAVY_WRITE_ROWS.into_iter())
        .map(|at| (at, selected.tail_ceiling))
        .chain(SLOW_COMMAND_ROWS.map(|at| (at, selected.tail_slow_ceiling)));
    let finding = |(at, ceiling): (usize, Option<f64>)| {
        let (name, ratio) = (rows[at].name, rows[at].ratio);
        let ceiling = ceiling.filter(|ceiling| ratio > *ceiling)?;
        Some(format!(
            "{name}: {ratio:.2} of the baseline, above {ceiling}"
        ))
    };
    Ok(gates.filter_map(finding).collect())
}

/// Returns the [`FIGURES`] of one server.
fn sample(
    target: &Target,
    selected: &TailOptions,
    [bulk, large]: [&Pipeline; 2],
) -> Result<[f64; 13], Error> {
    let server = launch::start(target, None)?;
    let write = |id, out: &mut Vec<u8>| push_set(out, id, &[b'x'; VALUE_BYTES]);
    loader::fill(server.addr, 0..selected.tail_keys, write, |reply| {
        reply == Reply::Status(b"OK")
    })?;
    let (mut line, mixed) = (Line::connect(server.addr)?, (&server, Load::Mixed));
    let mut figures = vec![
        beside(mixed, selected, || {
            timed(&server, &["BGREWRITEAOF"], is_idle).map(drop)
        })?,
        beside(mixed, selected, || bulk.send(&mut line))?,
        beside(mixed, selected, || large.send(&mut line))?,
    ];
    let elements = selected.tail_elements;
    for first in (0..elements).step_by(ELEMENTS_PER_FILL as usize) {
        let end = elements.min(first + ELEMENTS_PER_FILL);
        line.ask_and_skip(&["EVAL", FILL, "0", &first.to_string(), &end.to_string()])?;
    }
    let script = ["EVAL", COMPUTE, "1", "result", &elements.to_string()];
    // A script is known to be slow only after its first run.
    line.ask_and_skip(&script)?;
    for request in [
        &["KEYS", "session:*"],
        HGETALL,
        &["ZRANGE", "zset", "0", "-1", "WITHSCORES"],
        &["SINTERCARD", "2", "set:a", "set:b"],
        ZUNIONSTORE,
        &script,
    ] {
        figures.push(beside(mixed, selected, || line.ask_and_skip(request))?);
    }
    let contended = beside_a_writer(&server, selected)?;

    let replica = launch::start(target, None)?;
    let follow = ["REPLICAOF", "127.0.0.1", &server.addr.port().to_string()];
    timed(&replica, &follow, is_following)?;
    figures.push(beside((&replica, Load::Reads), selected, || {
        line.ask_and_skip(ZUNIONSTORE)
    })?);
    figures.extend(contended);
    Ok(figures.try_into().expect("there is a figure for each row"))
}

fn is_following(control: &mut Control) -> Result<bool, Error> {
    let info = control.info("replication")?;
    Ok(info.get("master_link_status").is_some_and(|up| up == "up"))
}

/// Repeats `HGETALL` while another client writes that hash. Returns the application's p99, the median time of `HGETALL` and the writer's
/// longest wait, all in milliseconds.
fn beside_a_writer(server: &Running, selected: &TailOptions) -> Result<[f64; 3], Error> {
    let (mut reader, mut writer) = (Line::connect(server.addr)?, Line::connect(server.addr)?);
    let time = |line: &mut Line, request: &[&str]| {
        let begun = Instant::now();
        let asked = line.ask_and_skip(request);
        asked.map(|()| begun.elapsed().as_secs_f64() * 1000.0)
    };
    let (mut reads, mut slowest) = (Vec::new(), 0.0_f64);
    let p99 = beside((server, Load::Mixed), selected, || {
        std::thread::scope(|scope| {
            let read = scope.spawn(|| time(&mut reader, HGETALL));
            while !read.is_finished() {
                slowest = slowest.max(time(&mut writer, &["HSET", "hash", "m0", "x"])?);
                interrupt::pause(WRITER_PERIOD)?;
            }
            reads.push(read.join().expect("the reader does not panic")?);
            Ok(())
        })
    })?;
    Ok([p99, median(&reads).unwrap_or_default(), slowest])
}

/// What the application sends.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Load {
    /// Nine `GET`s for each `SET`.
    Mixed,
    Reads,
}

/// Repeats `job` during one window, while the application uses `server`. Returns the application's p99 in milliseconds.
fn beside(
    (server, load): (&Running, Load),
    selected: &TailOptions,
    mut job: impl FnMut() -> Result<(), Error>,
) -> Result<f64, Error> {
    timed(server, &["PING"], is_idle)?;
    let (addr, window) = (server.addr, Duration::from_millis(selected.tail_ms));
    let begun = Instant::now() + window / PAUSE_PART;
    let mut waits = std::thread::scope(|scope| {
        let spawn = |number| {
            let span = (begun + PERIOD * number, begun + window);
            scope.spawn(move || probe(addr, (selected.tail_keys, load), span))
        };
        let probes: Vec<_> = (0..CONNECTIONS).map(spawn).collect();
        interrupt::pause(window / PAUSE_PART)?;
        while Instant::now() < begun + window {
            job()?;
            interrupt::pause(window / PAUSE_PART)?;
        }
        let mut waits = Vec::new();
        for probe in probes {
            waits.extend(probe.join().expect("a probe does not panic")?);
        }
        Ok::<_, Error>(waits)
    })?;
    waits.sort_unstable();
    Ok(waits[waits.len() * 99 / 100].as_secs_f64() * 1000.0)
}

/// One connection of the application. Returns its latencies.
fn probe(
    addr: SocketAddr,
    (keys, load): (u64, Load),
    (mut due, until): (Instant, Instant),
) -> Result<Vec<Duration>, Error> {
    let (mut line, mut rng, mut waits) = (Line::connect(addr)?, Rng::new(), Vec::new());
    while due < until {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let (id, mut request) = (rng.u64(..keys), Vec::new());
        if load == Load::Mixed && rng.u8(..10) == 0 {
            push_set(&mut request, id, &[b'y'; VALUE_BYTES]);
            line.ask(&request, 1, Reply::Status(b"OK"))?;
        } else {
            request = encode([&b"GET"[..], &key(id)].into_iter());
            line.ask(&request, 1, Reply::Bulk(VALUE_BYTES))?;
        }
        waits.push(due.elapsed());
        due += PERIOD * CONNECTIONS;
    }
    Ok(waits)
}
