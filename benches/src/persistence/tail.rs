//! `--tail`: what an application waits while another client repeats a heavy job.
//!
//! The application sends at a fixed rate whatever the server does, and a request's latency counts from when it was due.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::comparison::compare;
use super::lifecycle::{is_idle, timed};
use super::paced::Line;
use super::sustained::Pipeline;
use super::{VALUE_BYTES, push_set};
use crate::control::encode;
use crate::error::Error;
use crate::harness::{Findings, Harness};
use crate::launch::{self, Running, Target};
use crate::reply::Reply;
use crate::workload::key;
use crate::{interrupt, loader};

const FIGURES: [&str; 3] = [
    "p99 ms beside snapshots",
    "p99 ms beside bulk loads",
    "p99 ms beside values of 20 MiB",
];
const CONNECTIONS: u32 = 64;
/// The time between two requests of the application.
const PERIOD: Duration = Duration::from_micros(200);
/// The time between two heavy jobs is the window divided by this.
const PAUSE_PART: u32 = 8;

/// The flags of `--tail`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct TailOptions {
    /// Measure instead: an application's p99 beside snapshots, bulk loads and large values, against --baseline with its log
    #[arg(id = "tail", long = "tail", group = "mode", conflicts_with_all = ["workloads", "commands", "threads", "gate", "fsync", "no_kevy", "server_cores"])]
    pub(crate) is_on: bool,
    /// Keys of the application of --tail
    #[arg(long, value_name = "N", default_value = "1000000", value_parser = clap::value_parser!(u64).range(1..), requires = "tail")]
    tail_keys: u64,
    /// How long --tail measures beside each job
    #[arg(long, value_name = "MS", default_value = "4000", value_parser = clap::value_parser!(u64).range(100..), requires = "tail")]
    tail_ms: u64,
    /// With --tail: exit 1 if a ratio is higher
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
    let ceiling = selected.tail_ceiling.unwrap_or(f64::INFINITY);
    let slow = rows.iter().filter(|row| row.ratio > ceiling);
    Ok(slow
        .map(|row| {
            format!(
                "{}: {:.2} of the baseline, above {ceiling}",
                row.name, row.ratio
            )
        })
        .collect())
}

/// Returns the [`FIGURES`] of one server.
fn sample(
    target: &Target,
    selected: &TailOptions,
    [bulk, large]: [&Pipeline; 2],
) -> Result<[f64; 3], Error> {
    let server = launch::start(target, None)?;
    let write = |id, out: &mut Vec<u8>| push_set(out, id, &[b'x'; VALUE_BYTES]);
    loader::fill(server.addr, 0..selected.tail_keys, write, |reply| {
        reply == Reply::Status(b"OK")
    })?;
    let mut line = Line::connect(server.addr)?;
    Ok([
        beside(&server, selected, || {
            timed(&server, &["BGREWRITEAOF"], is_idle).map(drop)
        })?,
        beside(&server, selected, || bulk.send(&mut line))?,
        beside(&server, selected, || large.send(&mut line))?,
    ])
}

/// Repeats `job` during one window. Returns the application's p99 in milliseconds.
fn beside(
    server: &Running,
    selected: &TailOptions,
    mut job: impl FnMut() -> Result<(), Error>,
) -> Result<f64, Error> {
    timed(server, &["PING"], is_idle)?;
    let (addr, window) = (server.addr, Duration::from_millis(selected.tail_ms));
    let begun = Instant::now() + window / PAUSE_PART;
    let mut waits = std::thread::scope(|scope| {
        let spawn = |number| {
            let span = (begun + PERIOD * number, begun + window);
            scope.spawn(move || probe(addr, selected.tail_keys, span))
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

/// One connection of the application, which sends nine `GET`s for each `SET`. Returns its latencies.
fn probe(
    addr: SocketAddr,
    keys: u64,
    (mut due, until): (Instant, Instant),
) -> Result<Vec<Duration>, Error> {
    let (mut line, mut rng, mut waits) = (Line::connect(addr)?, Rng::new(), Vec::new());
    while due < until {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        let (id, mut request) = (rng.u64(..keys), Vec::new());
        if rng.u8(..10) == 0 {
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
