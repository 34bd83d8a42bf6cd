//! `--hit-rate`: how many reads miss under each eviction policy, at equal resident memory.
//!
//! A server runs for each policy and limit, and all get the same requests in lockstep. So their access clocks see the same times.

mod traces;

use std::path::{Path, PathBuf};

use clap::ValueEnum;
use kevy_proto::rng::Rng;
use serde::Serialize;

use crate::control::{Control, Value, encode};
use crate::error::Error;
use crate::eviction::set;
use crate::harness::{Findings, Harness};
use crate::launch::{self, Running, Target};
use crate::measure::Setup;
use crate::plot::{self, Ratio};
use crate::stats::{median, ratio};
use crate::table::{aligned, dash};
use crate::workload::key;
use crate::{interrupt, procfs};
use traces::{Kind, LONGEST_VALUE_BYTES, Request};

const MIB: f64 = (1 << 20) as f64;
/// Only kevy has it. It is compared with the baseline's best.
const TINY_LFU: &str = "allkeys-tinylfu";
/// What the others run if no further policy is asked for.
const TINY_LFU_PEERS: [&str; 2] = ["allkeys-lru", "allkeys-lfu"];
/// So many reads are sent at once, or fewer if their values have more bytes. The writes for those that miss go with the next ones.
const BATCH: (usize, u64) = (200, 1 << 20);
/// The first of so many parts of a trace fills the caches, and is not counted.
const WARM_UP_PARTS: usize = 4;
/// Resident memory is read after so many batches.
const BATCHES_PER_SAMPLE: usize = 64;

/// The flags of `--hit-rate`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct HitRateOptions {
    /// Measure instead: misses of each eviction policy at equal resident memory
    #[arg(id = "hit_rate", long = "hit-rate", group = "mode", conflicts_with_all = ["workloads", "commands", "gate", "fsync"])]
    pub(crate) is_on: bool,
    /// The seeded traces [default: all, unless there is a file]
    #[arg(long, value_delimiter = ',', requires = "hit_rate")]
    traces: Vec<Kind>,
    /// A trace of your own: on each line a key, and perhaps the size of its value
    #[arg(long, value_name = "FILE", requires = "hit_rate")]
    trace_file: Option<PathBuf>,
    /// Reads in a seeded trace, which has a twentieth as many keys
    #[arg(long, default_value = "6000000", value_name = "COUNT", requires = "hit_rate", value_parser = clap::value_parser!(u32).range(1..=200_000_000))]
    trace_requests: u32,
    /// The values of maxmemory; at least two
    #[arg(long, default_value = "32,64", value_delimiter = ',', value_name = "MIB", requires = "hit_rate", value_parser = clap::value_parser!(u32).range(1..))]
    cache_mib: Vec<u32>,
    /// The values of maxmemory-policy
    #[arg(
        long,
        default_value = "allkeys-lru,allkeys-lfu,allkeys-tinylfu",
        value_delimiter = ',',
        requires = "hit_rate"
    )]
    policies: Vec<String>,
    /// Fail if kevy has more than this times the baseline's misses in any row
    #[arg(long, value_name = "RATIO", requires = "hit_rate")]
    max_miss_ratio: Option<f64>,
}

/// One policy of one server, at one amount of memory.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    trace: String,
    server: String,
    is_kevy: bool,
    policy: String,
    /// What the baseline takes at one of the limits.
    resident_mib: f64,
    /// Interpolated between the measured points.
    miss_percent: f64,
    /// To the baseline with the same policy, or else with its best one.
    miss_ratio: Option<f64>,
    /// Resident MiB and misses in percent at each limit.
    measured: Vec<(f64, f64)>,
}

struct Cache {
    running: Running,
    control: Control,
    /// What is to be sent next, and how many writes are among it.
    out: Vec<u8>,
    writes: usize,
    misses: usize,
    resident_mib: Vec<f64>,
}

pub(crate) fn run(harness: &Harness<'_>, selected: &HitRateOptions) -> Result<Findings, Error> {
    let rows = measure(
        harness.targets(),
        &harness.plan.baseline,
        &harness.setup,
        selected,
    )?;
    harness.publish(&table(&rows), &rows)?;
    if let Some(path) = &harness.options.svg {
        write_plot(&rows, path)?;
    }
    Ok(findings(&rows, selected))
}

fn measure(
    targets: &[Target],
    baseline: &str,
    setup: &Setup,
    options: &HitRateOptions,
) -> Result<Vec<Row>, Error> {
    let mut limits = options.cache_mib.clone();
    limits.sort_unstable();
    limits.dedup();
    if limits.len() < 2 {
        return Err(Error::Usage(
            "--cache-mib needs two sizes to interpolate between".into(),
        ));
    }
    let mut series = Vec::new();
    for target in targets {
        let mut policies: Vec<_> = options.policies.iter().map(String::as_str).collect();
        if target.kevy().is_none() {
            policies.retain(|policy| *policy != TINY_LFU);
        }
        if policies.is_empty() {
            policies.extend(TINY_LFU_PEERS);
        }
        series.extend(policies.into_iter().map(|policy| (target, policy)));
    }
    let run = |name: &str, requests: &[Request]| {
        eprintln!(
            "{name}: {} requests to {} servers",
            requests.len(),
            series.len() * limits.len()
        );
        let mut caches = Vec::new();
        for ((target, policy), mib) in series
            .iter()
            .flat_map(|target| limits.iter().map(move |mib| (target, *mib)))
        {
            caches.push(
                Cache::start(target, setup, policy, mib)
                    .map_err(|error| error.of_server(&target.name))?,
            );
        }
        let points = replay(&mut caches, requests)?;
        if points
            .iter()
            .all(|point| point.1.total_cmp(&points[0].1).is_eq())
        {
            eprintln!(
                "{name}: all caches missed alike; if the trace fits into them, lower --cache-mib"
            );
        }
        Ok::<_, Error>(compare(
            name,
            &series,
            &points.chunks(limits.len()).collect::<Vec<_>>(),
            baseline,
        ))
    };
    let (mut rows, mut kinds) = (Vec::new(), &options.traces[..]);
    if let Some(path) = &options.trace_file {
        rows = run(&path.display().to_string(), &traces::read(path)?)?;
    } else if kinds.is_empty() {
        kinds = Kind::value_variants();
    }
    for kind in kinds {
        let requests = traces::generate(*kind, options.trace_requests as usize);
        rows.extend(run(&format!("{kind:?}").to_lowercase(), &requests)?);
    }
    Ok(rows)
}

/// Returns the resident MiB and the misses in percent of each cache.
fn replay(caches: &mut [Cache], requests: &[Request]) -> Result<Vec<(f64, f64)>, Error> {
    let mut rng = Rng::from_seed(1);
    let value: Vec<u8> = (0..LONGEST_VALUE_BYTES)
        .map(|_| rng.next_u64() as u8)
        .collect();
    let (warm_up, counted) = requests.split_at(requests.len() / WARM_UP_PARTS);
    for part in [warm_up, counted] {
        for cache in caches.iter_mut() {
            (cache.misses, cache.resident_mib) = (0, Vec::new());
        }
        for (number, batch) in batches(part).enumerate() {
            interrupt::check()?;
            let reads = batch
                .iter()
                .flat_map(|read| encode([&b"GET"[..], &key(read.key)].into_iter()));
            let reads: Vec<u8> = reads.collect();
            caches.iter_mut().try_for_each(|cache| cache.send(&reads))?;
            for cache in caches.iter_mut() {
                cache.receive(batch, &value)?;
                if number % BATCHES_PER_SAMPLE == 0 {
                    cache
                        .resident_mib
                        .push(procfs::resident_bytes(cache.running.pid())? as f64 / MIB);
                }
            }
        }
    }
    let point = |cache: &Cache| {
        let percent = 100.0 * cache.misses as f64 / counted.len() as f64;
        (median(&cache.resident_mib).unwrap_or_default(), percent)
    };
    Ok(caches.iter().map(point).collect())
}

fn batches(mut rest: &[Request]) -> impl Iterator<Item = &[Request]> {
    std::iter::from_fn(move || {
        let mut bytes = 0;
        let has_room = |request: &&Request| {
            let before = bytes;
            bytes += u64::from(request.bytes);
            before < BATCH.1
        };
        let batch;
        (batch, rest) = rest.split_at(rest.iter().take(BATCH.0).take_while(has_room).count());
        (!batch.is_empty()).then_some(batch)
    })
}

impl Cache {
    fn start(target: &Target, setup: &Setup, policy: &str, mib: u32) -> Result<Self, Error> {
        let running = launch::start(target, setup.server_cores.as_ref())?;
        let mut control = Control::connect(running.addr)?;
        set(&mut control, "maxmemory", &format!("{mib}mb"))?;
        set(&mut control, "maxmemory-policy", policy)?;
        Ok(Self {
            running,
            control,
            out: Vec::new(),
            writes: 0,
            misses: 0,
            resident_mib: Vec::new(),
        })
    }

    fn send(&mut self, reads: &[u8]) -> Result<(), Error> {
        self.out.extend_from_slice(reads);
        self.control.send(&self.out)?;
        self.out.clear();
        Ok(())
    }

    fn receive(&mut self, batch: &[Request], value: &[u8]) -> Result<(), Error> {
        for _ in 0..std::mem::take(&mut self.writes) {
            if let reply @ Value::Error(_) = self.control.receive()? {
                return Err(Error::Reply(format!("SET: {reply}")));
            }
        }
        let mut missed = Vec::new();
        for request in batch {
            // A client that waits for each reply would have set it.
            if self.control.receive()? == Value::Nil && !missed.contains(&request.key) {
                missed.push(request.key);
                let words: [&[u8]; 3] =
                    [b"SET", &key(request.key), &value[..request.bytes as usize]];
                self.out.extend(encode(words.into_iter()));
            }
        }
        (self.writes, self.misses) = (missed.len(), self.misses + missed.len());
        Ok(())
    }
}

/// Reads all curves at the amounts of memory that the baseline's first policy has taken.
fn compare(
    trace: &str,
    series: &[(&Target, &str)],
    curves: &[&[(f64, f64)]],
    baseline: &str,
) -> Vec<Row> {
    let all = || series.iter().zip(curves);
    let bases = || all().filter(|((target, _), _)| target.name == baseline);
    let first = bases().chain(all()).next();
    let mut rows = Vec::new();
    for &(resident_mib, _) in first.map_or(&[][..], |(_, curve)| curve) {
        for ((target, policy), curve) in all() {
            let peers = bases().filter(|((_, of), _)| of == policy || *policy == TINY_LFU);
            let best = peers
                .map(|(_, curve)| interpolate(curve, resident_mib))
                .reduce(f64::min);
            let miss_percent = interpolate(curve, resident_mib);
            rows.push(Row {
                trace: trace.to_owned(),
                server: target.name.clone(),
                is_kevy: target.kevy().is_some(),
                policy: (*policy).to_owned(),
                resident_mib,
                miss_percent,
                miss_ratio: best.and_then(|best| ratio(miss_percent, best)),
                measured: curve.to_vec(),
            });
        }
    }
    rows
}

/// On the line through the two nearest points, over the logarithm of memory. A cache that never filled gives no slope.
fn interpolate(curve: &[(f64, f64)], mib: f64) -> f64 {
    let after = curve
        .partition_point(|point| point.0 < mib)
        .clamp(1, curve.len() - 1);
    let (low, high) = (curve[after - 1], curve[after]);
    if high.0 < low.0 * 1.02 {
        return high.1;
    }
    let part = (mib / low.0).ln() / (high.0 / low.0).ln();
    (low.1 + (high.1 - low.1) * part).clamp(0.0, 100.0)
}

fn table(rows: &[Row]) -> String {
    let head = [
        "trace",
        "server",
        "policy",
        "resident MiB",
        "misses %",
        "ratio",
    ];
    let mut lines = vec![head.map(String::from).to_vec()];
    lines.extend(rows.iter().map(|row| {
        vec![
            row.trace.clone(),
            row.server.clone(),
            row.policy.clone(),
            format!("{:.0}", row.resident_mib),
            format!("{:.2}", row.miss_percent),
            row.miss_ratio
                .map_or_else(dash, |ratio| format!("{ratio:.3}")),
        ]
    }));
    aligned(&lines, 3)
}

fn write_plot(rows: &[Row], path: &Path) -> Result<(), Error> {
    let point = |row: &Row| Ratio {
        series: format!("{} {}", row.server, row.policy),
        category: format!("{:.0}", row.resident_mib),
        value: row.miss_percent,
    };
    let by_trace = rows.chunk_by(|one, other| one.trace == other.trace);
    let groups: Vec<_> = by_trace
        .map(|rows| (rows[0].trace.as_str(), rows.iter().map(point).collect()))
        .collect();
    plot::write_misses(&groups, path)
}

fn findings(rows: &[Row], options: &HitRateOptions) -> Vec<String> {
    let Some(most) = options.max_miss_ratio else {
        return Vec::new();
    };
    let worse = rows
        .iter()
        .filter(|row| row.is_kevy && row.miss_ratio.is_none_or(|ratio| ratio > most));
    let finding = |row: &Row| {
        let Row {
            trace,
            policy,
            resident_mib,
            miss_percent,
            ..
        } = row;
        format!(
            "{trace}, {policy}, {resident_mib:.0} MiB: {miss_percent:.2} % misses, above {most} of the baseline"
        )
    };
    worse.map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misses_are_interpolated_over_the_logarithm_of_memory() {
        let curve = [(10.0, 40.0), (40.0, 20.0), (160.0, 16.0)];
        for (mib, percent) in [
            (5.0, 50.0),
            (20.0, 30.0),
            (40.0, 20.0),
            (80.0, 18.0),
            (320.0, 14.0),
        ] {
            assert!((interpolate(&curve, mib) - percent).abs() < 1e-9, "{mib}");
        }
    }
}
