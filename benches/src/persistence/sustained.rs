//! `--sustained`: writes that go on through many snapshots, with values that do not repeat.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::comparison::compare;
use super::lifecycle::{is_idle, timed};
use super::paced::Line;
use crate::control::encode;
use crate::error::Error;
use crate::harness::{Findings, Harness};
use crate::launch::{self, Target};
use crate::procfs;
use crate::reply::Reply;

const VALUE_BYTES: [usize; 2] = [1000, 30_000];
const FIGURES: [&str; 8] = [
    "1 KB: MB/s",
    "1 KB: CPU s per GB",
    "1 KB: disk bytes per byte",
    "1 KB: longest wait ms",
    "30 KB: MB/s",
    "30 KB: CPU s per GB",
    "30 KB: disk bytes per byte",
    "30 KB: longest wait ms",
];
const CONNECTIONS: usize = 4;
/// The bytes of values in one pipeline.
const PIPELINE_BYTES: usize = 250_000;

/// The flags of `--sustained`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct SustainedOptions {
    /// Measure instead: steady writes of 1 KB and 30 KB with the log on, against --baseline with its log
    #[arg(id = "sustained", long = "sustained", group = "mode", conflicts_with_all = ["workloads", "commands", "threads", "gate", "fsync", "no_kevy", "server_cores"])]
    pub(crate) is_on: bool,
    /// Megabytes of values that --sustained overwrites
    #[arg(long, value_name = "N", default_value = "200", value_parser = clap::value_parser!(u16).range(1..), requires = "sustained")]
    sustained_mb: u16,
    /// How long --sustained writes each size
    #[arg(long, value_name = "MS", default_value = "12000", value_parser = clap::value_parser!(u64).range(1..), requires = "sustained")]
    sustained_ms: u64,
    /// With --sustained: exit 1 if a ratio of the rates is lower
    #[arg(long, value_name = "RATIO", requires = "sustained")]
    sustained_floor: Option<f64>,
}

/// Prepared `SET` requests.
pub(super) struct Pipeline {
    requests: Vec<u8>,
    count: u64,
}

impl Pipeline {
    /// Sets `count` keys under `prefix` to `size` random hexadecimal digits each.
    pub(super) fn of(prefix: &str, count: usize, size: usize, rng: &mut Rng) -> Self {
        let mut requests = Vec::new();
        for number in 0..count {
            let (key, value) = (
                format!("{prefix}:{number}"),
                (0..size).map(|_| rng.digit(16) as u8),
            );
            let value: Vec<_> = value.collect();
            requests.extend(encode([b"SET", key.as_bytes(), &value].into_iter()));
        }
        let count = count as u64;
        Self { requests, count }
    }

    pub(super) fn send(&self, line: &mut Line) -> Result<(), Error> {
        line.ask(&self.requests, self.count, Reply::Status(b"OK"))
    }
}

pub(crate) fn run(harness: &Harness<'_>, selected: &SustainedOptions) -> Result<Findings, Error> {
    let (mut rng, window) = (
        Rng::with_seed(1),
        Duration::from_millis(selected.sustained_ms),
    );
    let count = usize::from(selected.sustained_mb) * 1_000_000 / PIPELINE_BYTES;
    let loads = VALUE_BYTES.map(|size| {
        let pipeline = |at| Pipeline::of(&format!("k:{at}"), PIPELINE_BYTES / size, size, &mut rng);
        (size, (0..count).map(pipeline).collect::<Vec<_>>())
    });
    let rows = compare(harness, "--sustained", FIGURES, |target| {
        let mut figures = [0.0; FIGURES.len()];
        for (figures, (size, pipelines)) in figures.chunks_mut(4).zip(&loads) {
            figures.copy_from_slice(&sample(target, pipelines, *size, window)?);
        }
        Ok(figures)
    })?;
    let floor = selected.sustained_floor.unwrap_or_default();
    let slow = (rows.iter()).filter(|row| row.name.ends_with("MB/s") && row.ratio < floor);
    Ok(slow
        .map(|row| {
            format!(
                "{}: {:.2} of the baseline, below {floor}",
                row.name, row.ratio
            )
        })
        .collect())
}

/// Returns one server's figures for values of `size` bytes.
fn sample(
    target: &Target,
    pipelines: &[Pipeline],
    size: usize,
    window: Duration,
) -> Result<[f64; 4], Error> {
    let (server, begun) = (launch::start(target, None)?, Instant::now());
    let (addr, until) = (server.addr, begun + window);
    let results = std::thread::scope(|scope| {
        let shares = pipelines.chunks(pipelines.len().div_ceil(CONNECTIONS));
        let writers: Vec<_> = shares
            .map(|share| scope.spawn(move || write(addr, share, until)))
            .collect();
        let ended = writers.into_iter().map(std::thread::ScopedJoinHandle::join);
        ended
            .map(|result| result.expect("a writer does not panic"))
            .collect::<Result<Vec<_>, _>>()
    })?;
    let seconds = begun.elapsed().as_secs_f64();
    let bytes = results.iter().map(|(sets, _)| sets).sum::<u64>() as f64 * size as f64;
    let longest = results.iter().map(|(_, wait)| *wait).max();
    timed(&server, &["PING"], is_idle)?;
    Ok([
        bytes / seconds / 1e6,
        procfs::cpu_seconds_with_children(server.pid())? / bytes * 1e9,
        procfs::written_bytes(server.pid())? as f64 / bytes,
        longest.unwrap_or_default().as_secs_f64() * 1000.0,
    ])
}

/// Sends the pipelines in turn. Returns how many keys were set, and the longest time that a pipeline took.
fn write(
    addr: SocketAddr,
    pipelines: &[Pipeline],
    until: Instant,
) -> Result<(u64, Duration), Error> {
    let (mut line, mut sets, mut longest) = (Line::connect(addr)?, 0, Duration::ZERO);
    for pipeline in pipelines.iter().cycle() {
        let begun = Instant::now();
        pipeline.send(&mut line)?;
        (sets, longest) = (sets + pipeline.count, longest.max(begun.elapsed()));
        if Instant::now() >= until {
            break;
        }
    }
    Ok((sets, longest))
}
