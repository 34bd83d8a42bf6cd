//! `--durable`: what it costs to lose no acknowledged write, on one server and in groups, beside a peer that syncs each write.

use std::fs;
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::control::{Control, Value};
use crate::error::{Doing, Error};
use crate::harness::{Findings, Harness, Progress, turns};
use crate::launch::{self, Running, Target};
use crate::process::Process;
use crate::stats::{median, paired_ratio};
use crate::table::aligned;
use crate::{cores, group, interrupt, preload};

/// Makes each `fdatasync` last at least `NANOS` nanoseconds.
const SLOW_SYNC: &str = r"
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
static long now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000000 + time.tv_nsec;
}
int fdatasync(int file) {
    long end = now() + NANOS, result = syscall(SYS_fdatasync, file), left = end - now();
    if (left > 0) {
        prctl(PR_SET_TIMERSLACK, 1);
        nanosleep(&(struct timespec){0, left}, 0);
    }
    return result;
}
";
/// Each disk by its name, and the least time of a sync in nanoseconds.
const DISKS: [(&str, u32); 2] = [("real", 0), ("1 ms", 1_000_000)];
/// The connections and the pipeline depth of each load.
const LOADS: [(usize, usize); 6] = [(1, 1), (50, 1), (500, 1), (1, 16), (50, 16), (500, 16)];
/// The load beside which one connection reads.
const BESIDE_READER: (usize, usize) = (8, 1);
const VALUE_BYTES: usize = 100;
/// All keys begin with this, and so belong to the scope of [`Deployment::Scope`].
const PREFIX: &str = "w:";
const WARM_UP: Duration = Duration::from_millis(300);
const ELECTION_TIMEOUT: Duration = Duration::from_secs(40);

/// The flags of `--durable`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct DurableOptions {
    /// Measure instead: SET with kevy's default durability, alone and in groups, against --baseline with appendfsync always
    #[arg(id = "durable", long = "durable", group = "mode", conflicts_with_all = ["workloads", "commands", "pipeline", "connections", "threads", "gate", "fsync", "no_kevy", "server_cores", "load_cores"])]
    pub(crate) is_on: bool,
    /// How long --durable measures each load
    #[arg(long, value_name = "MS", default_value = "1200", value_parser = clap::value_parser!(u64).range(1..), requires = "durable")]
    durable_ms: u64,
    /// With --durable: leave out the groups
    #[arg(long, requires = "durable")]
    no_groups: bool,
}

/// The servers of one column.
#[derive(Clone, Copy, Debug)]
enum Deployment {
    Kevy,
    Baseline,
    KevyEverysec,
    BaselineEverysec,
    Group,
    Scope,
}

/// The columns, with their headings. The ratio compares the first two, and the last two are groups.
const DEPLOYMENTS: [(Deployment, &str); 6] = [
    (Deployment::Kevy, "kevy"),
    (Deployment::Baseline, "baseline"),
    (Deployment::KevyEverysec, "kevy everysec"),
    (Deployment::BaselineEverysec, "baseline everysec"),
    (Deployment::Group, "group"),
    (Deployment::Scope, "scope"),
];

#[derive(Debug, Serialize)]
struct Row {
    disk: &'static str,
    load: String,
    /// `None` in the row of the reader, which has no gate.
    pipeline: Option<usize>,
    /// The requests per second of each deployment.
    ops_per_s: Vec<(&'static str, f64)>,
    ratio: f64,
}

/// The words that start each kind of server on one disk.
struct Programs {
    kevy: Vec<String>,
    baseline: Vec<String>,
}

pub(crate) fn run(harness: &Harness<'_>, selected: &DurableOptions) -> Result<Findings, Error> {
    let options = harness.options;
    let (kevy, baseline) = options.kevy_and_peer(&harness.plan.baseline, "--durable")?;
    let kevy = fs::canonicalize(&kevy.path).doing(|| kevy.path.display().to_string())?;
    let deployments = &DEPLOYMENTS[..if selected.no_groups { 4 } else { 6 }];
    let window = Duration::from_millis(selected.durable_ms);
    let mut progress = Progress::new(DISKS.len() * deployments.len() * options.rounds());
    let mut rows = Vec::new();
    for (disk, nanos) in DISKS {
        let scratch = tempfile::tempdir().doing(|| "make a scratch directory".to_owned())?;
        let library = preload::build(scratch.path(), &format!("#define NANOS {nanos}{SLOW_SYNC}"))?;
        // The two variables are removed because the other modes set them, and this one measures kevy's defaults.
        let env = [
            "env",
            "-uKEVY_APPENDFSYNC",
            "-uKEVY_MIN_REPLICAS_TO_WRITE",
            &library,
        ];
        let under_env = |words: &[String]| [&env.map(String::from), words].concat();
        let programs = Programs {
            kevy: under_env(&[kevy.display().to_string()]),
            baseline: under_env(&baseline),
        };
        let mut samples = vec![Vec::new(); deployments.len()];
        for (_, at) in turns(deployments.len(), options.rounds()) {
            let (deployment, name) = deployments[at];
            let rates = measure(&programs.start(deployment)?, window);
            let rates = rates.map_err(|error| error.of_server(name))?;
            progress.step(&format!("{disk} {name}"), rates[0], "");
            samples[at].push(rates);
        }
        rows.extend((0..=LOADS.len()).map(|load| Row::of(disk, load, &samples)));
    }
    harness.publish(&table(&rows), &rows)?;
    let findings = rows.iter().filter_map(|row| {
        let mut floors = options.floor.iter();
        let floor = floors
            .find(|floor| Some(floor.pipeline) == row.pipeline)?
            .ratio;
        let Row {
            disk, load, ratio, ..
        } = row;
        (*ratio < floor).then(|| format!("{disk}, {load}: ratio {ratio:.3} is below {floor}"))
    });
    Ok(findings.collect())
}

impl Programs {
    fn start(&self, deployment: Deployment) -> Result<Vec<Running>, Error> {
        let no_snapshots = ["--auto-aof-rewrite-percentage", "0"];
        let kevy = |policy: &[&str]| {
            let flags = [&["--port", "{port}"], &no_snapshots[..], policy].concat();
            Target::command("kevy", &self.kevy, &flags)
        };
        let member = [&self.kevy[..], &no_snapshots.map(String::from)].concat();
        let baseline = |policy| {
            let flags = [
                ["--appendonly", "yes"],
                no_snapshots,
                ["--appendfsync", policy],
            ];
            Target::command("baseline", &self.baseline, flags.as_flattened())
        };
        let members = |scopes| group::start_program(&member, cores::usable()?.len(), None, scopes);
        let target = match deployment {
            Deployment::Kevy => kevy(&[]),
            Deployment::KevyEverysec => kevy(&["--appendfsync", "everysec"]),
            Deployment::Baseline => baseline("always"),
            Deployment::BaselineEverysec => baseline("everysec"),
            Deployment::Group => return Ok(members(None)?.into()),
            Deployment::Scope => return Ok(members(Some(&format!("{PREFIX}=a|b")))?.into()),
        };
        Ok(vec![launch::start(&target, None)?])
    }
}

/// Returns the writes per second under each of [`LOADS`], and then the reads per second beside writers.
fn measure(servers: &[Running], window: Duration) -> Result<Vec<f64>, Error> {
    let (addr, mut control) = find_writer(servers)?;
    let mut rates = Vec::new();
    for load in LOADS {
        rates.push(under_load(addr, load, || {
            let before = control.commands_processed()?;
            std::thread::sleep(window);
            Ok(control.commands_processed()? - before)
        })?);
    }
    rates.push(under_load(addr, BESIDE_READER, || {
        let (until, mut reads) = (Instant::now() + window, 0);
        while Instant::now() < until {
            let value = control.call(&["GET", PREFIX])?;
            if !matches!(value, Value::Text(_)) {
                return Err(Error::Reply(format!("GET answered {value}")));
            }
            reads += 1;
        }
        Ok(reads)
    })?);
    Ok(rates)
}

/// Waits until one of `servers` accepts a write of the key that the reader will read.
pub(super) fn find_writer(servers: &[Running]) -> Result<(SocketAddr, Control), Error> {
    let until = Instant::now() + ELECTION_TIMEOUT;
    for server in servers
        .iter()
        .cycle()
        .take_while(|_| Instant::now() < until)
    {
        interrupt::check()?;
        let mut control = Control::connect(server.addr)?;
        if control.expect_ok(&["SET", PREFIX, "1"]).is_ok() {
            return Ok((server.addr, control));
        }
        std::thread::sleep(Duration::from_millis(20));
    }
    Err(Error::Reply("no server accepts writes".into()))
}

/// Calls `count` while `redis-benchmark` writes, and returns its result per second.
pub(super) fn under_load(
    addr: SocketAddr,
    (connections, pipeline): (usize, usize),
    count: impl FnOnce() -> Result<u64, Error>,
) -> Result<f64, Error> {
    interrupt::check()?;
    let (port, value) = (addr.port(), "x".repeat(VALUE_BYTES));
    let words = format!(
        "-p {port} -c {connections} -P {pipeline} -n 50000000 -r 100000 -q SET {PREFIX}__rand_int__ {value}"
    );
    let mut command = Command::new("redis-benchmark");
    command
        .args(words.split(' '))
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    let mut load = Process::spawn(&mut command, None)?;
    std::thread::sleep(WARM_UP);
    let begun = Instant::now();
    let rate = count()? as f64 / begun.elapsed().as_secs_f64();
    // redis-benchmark exits at the first error reply.
    load.ended().map_or(Ok(rate), |status| {
        Err(Error::Reply(format!("redis-benchmark ended with {status}")))
    })
}

impl Row {
    /// The row of the load at index `load`. `samples` has the rates of each deployment in each round.
    fn of(disk: &'static str, load: usize, samples: &[Vec<Vec<f64>>]) -> Self {
        let rounds = |deployment: &Vec<Vec<f64>>| deployment.iter().map(|it| it[load]).collect();
        let rates: Vec<Vec<f64>> = samples.iter().map(rounds).collect();
        let medians = rates
            .iter()
            .map(|rounds| median(rounds).unwrap_or_default());
        let name = |(connections, pipeline): &_| format!("SET c={connections} P={pipeline}");
        Self {
            disk,
            load: LOADS.get(load).map_or("GET beside writers".into(), name),
            pipeline: LOADS.get(load).map(|(_, pipeline)| *pipeline),
            ops_per_s: DEPLOYMENTS
                .iter()
                .map(|(_, name)| *name)
                .zip(medians)
                .collect(),
            ratio: paired_ratio(&rates[0], &rates[1]).unwrap_or_default(),
        }
    }
}

fn table(rows: &[Row]) -> String {
    let names = rows[0].ops_per_s.iter().map(|(name, _)| *name);
    let head = ["sync", "kops/s", "ratio"].into_iter().chain(names);
    let mut lines = vec![head.map(String::from).collect::<Vec<_>>()];
    lines.extend(rows.iter().map(|row| {
        let rates = row
            .ops_per_s
            .iter()
            .map(|(_, rate)| format!("{:.2}", rate / 1000.0));
        let first = [
            row.disk.to_owned(),
            row.load.clone(),
            format!("{:.2}", row.ratio),
        ];
        first.into_iter().chain(rates).collect()
    }));
    aligned(&lines, 2)
}
