//! `--newcomer`: kevy with its log under `redis-benchmark` on the same cores, beside a peer with its log and beside one shard.

use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use serde::Serialize;

use crate::error::{Doing, Error};
use crate::gate::Floor;
use crate::harness::{Findings, Harness, Progress, interleaved};
use crate::launch::{self, Target};
use crate::options::Options;
use crate::stats::{median, paired_ratio};
use crate::table::aligned;
use crate::{cores, interrupt};

/// One run of `redis-benchmark`.
struct Work {
    command: &'static str,
    keys: usize,
    connections: usize,
    pipeline: usize,
}

const fn work(command: &'static str, keys: usize, connections: usize, pipeline: usize) -> Work {
    Work {
        command,
        keys,
        connections,
        pipeline,
    }
}

const WORK: [Work; 6] = [
    work("SET", 1, 50, 1),
    work("GET", 1, 50, 1),
    work("MGET", 10, 50, 1),
    work("SET", 1, 4, 1),
    work("GET", 1, 50, 16),
    work("SET", 1, 50, 16),
];

/// The options of `--newcomer`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct NewcomerOptions {
    /// Measure instead: kevy with its log under redis-benchmark with nothing pinned, against --baseline with its log and against one shard
    #[arg(id = "newcomer", long = "newcomer", group = "mode", conflicts_with_all = ["workloads", "commands", "pipeline", "connections", "threads", "gate", "fsync", "no_kevy", "cluster", "accept_shards", "hop", "generator", "svg", "server_cores", "load_cores"])]
    pub(crate) is_on: bool,
    /// Round trips in each run of --newcomer
    #[arg(long, default_value = "40000", value_name = "N", value_parser = clap::value_parser!(u32).range(1..), requires = "newcomer")]
    round_trips: u32,
    /// With --newcomer: keep the last core busy with a loop
    #[arg(long, requires = "newcomer")]
    busy_core: bool,
    /// With --newcomer: exit 1 if a ratio to one shard is lower
    #[arg(long, value_name = "RATIO", requires = "newcomer")]
    one_shard_floor: Option<f64>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Row {
    name: String,
    pipeline: usize,
    ops_per_s: f64,
    to_peer: f64,
    to_one_shard: f64,
}

pub(crate) fn run(harness: &Harness<'_>, selected: &NewcomerOptions) -> Result<Findings, Error> {
    let rows = measure(harness.options, &harness.plan.baseline, selected)?;
    harness.publish(&table(&rows), &rows)?;
    Ok(findings(&rows, &harness.options.floor, selected))
}

fn measure(
    options: &Options,
    baseline: &str,
    selected: &NewcomerOptions,
) -> Result<Vec<Row>, Error> {
    let (kevy, peer) = options.kevy_and_peer(baseline, "--newcomer")?;
    let kevy = [kevy.path.display().to_string()];
    let targets = [
        Target::command("kevy", &kevy, &["--port", "{port}"]),
        Target::command(baseline, &peer, &["--appendonly", "yes"]),
        Target::command("one-shard", &kevy, &["--port", "{port}", "--threads", "1"]),
    ];
    let (last_core, is_over) = (cores::usable()?.pop(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let busy = last_core.filter(|_| selected.busy_core).map(|core| {
            let is_over = &is_over;
            scope.spawn(move || {
                cores::pin(&[core])?;
                while !is_over.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
                Ok(())
            })
        });
        let rows = compare(&targets, options, selected);
        is_over.store(true, Ordering::Relaxed);
        let pinned = busy.map_or(Ok(()), |busy| busy.join().expect("the loop does not panic"));
        pinned.and(rows)
    })
}

fn compare(
    targets: &[Target; 3],
    options: &Options,
    selected: &NewcomerOptions,
) -> Result<Vec<Row>, Error> {
    let mut progress = Progress::new(WORK.len() * targets.len() * options.rounds());
    let mut rows = Vec::new();
    for work in &WORK {
        let name = format!(
            "{} c={} P={}",
            work.command, work.connections, work.pipeline
        );
        let rates = interleaved(targets, options.rounds(), |target| {
            let rate = benchmark(target, work, options, selected.round_trips)?;
            progress.step(&format!("{name} {}", target.name), rate, "");
            Ok(rate)
        })?;
        rows.push(Row {
            name,
            pipeline: work.pipeline,
            ops_per_s: median(&rates[0]).unwrap_or_default(),
            to_peer: paired_ratio(&rates[0], &rates[1]).unwrap_or_default(),
            to_one_shard: paired_ratio(&rates[0], &rates[2]).unwrap_or_default(),
        });
    }
    Ok(rows)
}

/// Starts the server, and returns the requests per second of one whole run of `redis-benchmark`.
fn benchmark(
    target: &Target,
    work: &Work,
    options: &Options,
    round_trips: u32,
) -> Result<f64, Error> {
    interrupt::check()?;
    let server = launch::start(target, None)?;
    let requests = round_trips as usize * work.pipeline;
    let mut command = Command::new("redis-benchmark");
    for (flag, number) in [
        ("-p", server.addr.port().into()),
        ("-c", work.connections),
        ("-P", work.pipeline),
        ("-n", requests),
        ("-r", options.keys),
    ] {
        command.args([flag, &number.to_string()]);
    }
    command.args(["-q", work.command]);
    command.args(vec!["k:__rand_int__"; work.keys]);
    command.args((work.command == "SET").then(|| "x".repeat(options.value_sizes[0])));
    let begun = Instant::now();
    let output = command
        .output()
        .doing(|| "run redis-benchmark".to_owned())?;
    let seconds = begun.elapsed().as_secs_f64();
    if !output.status.success() {
        let words = String::from_utf8_lossy(&output.stderr);
        return Err(Error::Reply(format!("redis-benchmark failed: {words}")));
    }
    crate::load::check_errors(&server)?;
    Ok(requests as f64 / seconds)
}

fn table(rows: &[Row]) -> String {
    let head = ["workload", "kops/s", "to the baseline", "to one shard"];
    let mut lines = vec![head.map(String::from).to_vec()];
    lines.extend(rows.iter().map(|row| {
        vec![
            row.name.clone(),
            format!("{:.1}", row.ops_per_s / 1000.0),
            format!("{:.2}", row.to_peer),
            format!("{:.2}", row.to_one_shard),
        ]
    }));
    aligned(&lines, 1)
}

fn findings(rows: &[Row], floors: &[Floor], selected: &NewcomerOptions) -> Vec<String> {
    let mut findings = Vec::new();
    for row in rows {
        let floor = floors.iter().find(|floor| floor.pipeline == row.pipeline);
        for (other, ratio, floor) in [
            ("the baseline", row.to_peer, floor.map(|floor| floor.ratio)),
            ("one shard", row.to_one_shard, selected.one_shard_floor),
        ] {
            if let Some(floor) = floor.filter(|floor| ratio < *floor) {
                findings.push(format!(
                    "{}: ratio {ratio:.3} to {other} is below {floor}",
                    row.name
                ));
            }
        }
    }
    findings
}
