//! `--deployed`: kevy as people deploy it, beside a peer that is set up alike. Replicas share the generator's cores.

mod servers;

use std::sync::Arc;
use std::time::Instant;

use clap::ValueEnum;
use serde::Serialize;

use self::servers::Servers;
use crate::control::Control;
use crate::error::{Doing, Error};
use crate::gate::Floor;
use crate::harness::{Findings, Harness, Progress, turns};
use crate::interrupt;
use crate::large_values::word;
use crate::load::{Load, PreparedBatch, Replay, check_errors};
use crate::measure::Setup;
use crate::options::Options;
use crate::stats::{median, paired_ratio};
use crate::table::{aligned, two_digits};
use crate::workload::KEY_DIGITS;

/// The command, how many keys it has, and the depth of the pipeline.
type Work = (&'static str, usize, usize);

/// The first also fills the servers.
const WORK: [Work; 5] = [
    ("SET", 1, 16),
    ("SET", 1, 1),
    ("GET", 1, 16),
    ("MSET", 4, 16),
    ("MSET", 4, 1),
];

/// A cache gets so many times `--keys`.
const CACHE_KEYS: usize = 10;

/// The options of `--deployed`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DeployedOptions {
    /// Measure instead: deployments with the log, a full cache, replicas, members and scopes, against --baseline
    #[arg(id = "deployed", long = "deployed", group = "mode", conflicts_with_all = ["workloads", "commands", "pipeline", "gate", "fsync", "no_kevy", "cluster", "accept_shards", "hop", "generator", "svg"])]
    pub(crate) is_on: bool,
    /// Deployments of --deployed [default: all]
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "LIST",
        requires = "deployed"
    )]
    deployments: Vec<Deployment>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum Deployment {
    Alone,
    Cache,
    Replica,
    RedisReplica,
    Members,
    Scopes,
    MinReplicas,
}

impl Deployment {
    fn replicas(self) -> usize {
        match self {
            Self::Alone | Self::Cache => 0,
            Self::Replica | Self::RedisReplica => 1,
            Self::Members | Self::Scopes | Self::MinReplicas => 2,
        }
    }
}

/// Ratios are to the peer. Those of CPU are for one request.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    deployment: Deployment,
    command: &'static str,
    pipeline: usize,
    ops_per_s: f64,
    throughput: f64,
    cpu: Option<f64>,
    replicas_cpu: Option<f64>,
}

/// One side's figures, by round.
#[derive(Default)]
struct Rounds {
    ops_per_s: Vec<f64>,
    cpu: Vec<f64>,
    replicas_cpu: Vec<f64>,
}

pub(crate) fn run(harness: &Harness<'_>, selected: &DeployedOptions) -> Result<Findings, Error> {
    let rows = measure(
        harness.options,
        &harness.plan.baseline,
        &harness.setup,
        selected,
    )?;
    harness.publish(&table(&rows), &rows)?;
    Ok(findings(&rows, &harness.options.floor))
}

fn measure(
    options: &Options,
    baseline: &str,
    setup: &Setup,
    selected: &DeployedOptions,
) -> Result<Vec<Row>, Error> {
    let (kevy, peer) = options.kevy_and_peer(baseline, "--deployed")?;
    let deployments = match &selected.deployments[..] {
        [] => Deployment::value_variants(),
        given => given,
    };
    let mut progress = Progress::new(deployments.len() * WORK.len() * 2 * options.rounds());
    let mut rows = Vec::new();
    for &deployment in deployments {
        let sides = [
            ("kevy", Servers::of_kevy(&kevy, &peer, deployment, setup)?),
            (
                baseline,
                Servers::of_peer(baseline, &peer, deployment, setup)?,
            ),
        ];
        for work @ (command, _, pipeline) in WORK {
            let (batches, mut rounds) =
                (prepare(options, deployment, work), <[Rounds; 2]>::default());
            let run = |at: usize, rounds: &mut Rounds| {
                rounds
                    .run(&sides[at].1, &batches, options.connections[0], setup)
                    .map_err(|error| error.of_server(sides[at].0))
            };
            if work == WORK[0] {
                for at in 0..2 {
                    run(at, &mut Rounds::default())?;
                }
            }
            for (_, at) in turns(2, options.rounds()) {
                let name = format!(
                    "{} {command} P={pipeline} {}",
                    word(&deployment),
                    sides[at].0
                );
                progress.step(&name, run(at, &mut rounds[at])?, "");
            }
            let [ours, theirs] = rounds;
            rows.push(Row {
                deployment,
                command,
                pipeline,
                ops_per_s: median(&ours.ops_per_s).unwrap_or_default(),
                throughput: paired_ratio(&ours.ops_per_s, &theirs.ops_per_s).unwrap_or_default(),
                cpu: paired_ratio(&ours.cpu, &theirs.cpu),
                replicas_cpu: paired_ratio(&ours.replicas_cpu, &theirs.replicas_cpu)
                    .filter(|_| command != "GET"),
            });
        }
    }
    Ok(rows)
}

fn prepare(
    options: &Options,
    deployment: Deployment,
    (command, width, pipeline): Work,
) -> Arc<[PreparedBatch]> {
    let keys = options.keys
        * if deployment == Deployment::Cache {
            CACHE_KEYS
        } else {
            1
        };
    let mut ids: Vec<usize> = (0..keys).collect();
    fastrand::shuffle(&mut ids);
    let mut ids = ids.iter().cycle();
    let mut request = || {
        let mut words = vec![command.to_owned()];
        for id in ids.by_ref().take(width) {
            words.push(format!("key:{id:0KEY_DIGITS$}"));
            words.extend((command != "GET").then(|| "x".repeat(options.value_sizes[0])));
        }
        vec![words]
    };
    (0..keys.div_ceil(width * pipeline))
        .map(|_| PreparedBatch::new(pipeline, &mut request))
        .collect()
}

impl Rounds {
    /// Adds a round, which lasts until the replicas have its writes. Returns its throughput.
    fn run(
        &mut self,
        servers: &Servers,
        batches: &Arc<[PreparedBatch]>,
        connections: usize,
        setup: &Setup,
    ) -> Result<f64, Error> {
        let connect = |_| {
            let stream = Control::connect(servers.primary().addr)?.into_stream();
            Replay::new(
                stream,
                Arc::clone(batches),
                fastrand::usize(..batches.len()),
            )
            .doing(|| "prepare a connection".to_owned())
        };
        let clients = (0..connections)
            .map(connect)
            .collect::<Result<Vec<_>, Error>>()?;
        let (before, begun) = (servers.cpu_seconds()?, Instant::now());
        let load = Load::with_clients(clients, setup.load_cores.as_ref())?;
        interrupt::pause(setup.window)?;
        let requests = load.replies().max(1) as f64;
        load.finish()?;
        servers.await_replicas()?;
        let (ops_per_s, after) = (
            requests / begun.elapsed().as_secs_f64(),
            servers.cpu_seconds()?,
        );
        check_errors(servers.primary())?;
        self.ops_per_s.push(ops_per_s);
        self.cpu.push((after.0 - before.0) / requests);
        self.replicas_cpu.push((after.1 - before.1) / requests);
        Ok(ops_per_s)
    }
}

impl Row {
    fn name(&self) -> String {
        format!(
            "{} {} P={}",
            word(&self.deployment),
            self.command,
            self.pipeline
        )
    }
}

fn table(rows: &[Row]) -> String {
    let mut lines = vec![
        [
            "workload",
            "kops/s",
            "ratio",
            "CPU ratio",
            "replicas' CPU ratio",
        ]
        .map(String::from)
        .to_vec(),
    ];
    lines.extend(rows.iter().map(|row| {
        vec![
            row.name(),
            format!("{:.1}", row.ops_per_s / 1000.0),
            format!("{:.2}", row.throughput),
            two_digits(row.cpu),
            two_digits(row.replicas_cpu),
        ]
    }));
    aligned(&lines, 1)
}

fn findings(rows: &[Row], floors: &[Floor]) -> Vec<String> {
    let below = |row: &Row| {
        let floor = floors
            .iter()
            .find(|floor| floor.pipeline == row.pipeline && row.throughput < floor.ratio)?;
        Some(format!(
            "{}: ratio {:.3} is below {}",
            row.name(),
            row.throughput,
            floor.ratio
        ))
    };
    rows.iter().filter_map(below).collect()
}
