//! `--scaling`: one process of N shards against N one-shard processes, which share nothing and so are its limit.

mod requests;
mod selection;
pub(crate) mod trial;

use std::path::Path;

use serde::Serialize;

use self::selection::Case;
pub(crate) use self::selection::ScalingOptions;
use self::trial::{Layout, Sample, Trial};
use crate::cores::{self, Cores};
use crate::error::Error;
use crate::gate::Floor;
use crate::harness::{Findings, Harness, Progress, turns};
use crate::measure::Setup;
use crate::options::Options;
use crate::plot::{self, Ratio};
use crate::report::{Machine, Method, Report};
use crate::stats::{median, paired_ratio};
use crate::table::{aligned, two_digits};
use crate::workload::KeySpace;

/// What all cases of a run share.
struct Bench {
    kevy: String,
    flags: Vec<String>,
    /// Without `load_cores`, the generator runs on the cores of the servers that it loads.
    setup: Setup,
    keys: KeySpace,
    value_bytes: usize,
    connections: usize,
}

#[derive(Debug, Serialize)]
pub(crate) struct ScalingResult {
    machine: Machine,
    method: Method,
    flags: Vec<String>,
    rows: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    #[serde(flatten)]
    case: Case,
    is_serial: bool,
    /// Throughput of N shards over that of N processes.
    efficiency: f64,
    /// Throughput of N shards over that of one.
    gain: f64,
    /// Throughput of N processes over that of one shard.
    limit: f64,
    cpu_to_one_shard: Option<f64>,
    cpu_to_processes: Option<f64>,
    one_shard_rounds: Vec<Sample>,
    shards_rounds: Vec<Sample>,
    processes_rounds: Vec<Sample>,
}

/// Shorter than a sweep's defaults, because there are many rows.
pub(crate) fn apply_defaults(options: &mut Options) {
    if !options.quick {
        options.rounds.get_or_insert(3);
        options.warm_up_ms.get_or_insert(200);
        options.window_ms.get_or_insert(800);
    }
}

pub(crate) fn run(harness: &Harness<'_>, selected: &ScalingOptions) -> Result<Findings, Error> {
    let result = measure(harness.options, selected)?;
    harness.publish(&table(&result), &result)?;
    if let Some(path) = &harness.options.svg {
        write_plot(&result, path)?;
    }
    Ok(findings(&result, &harness.options.floor))
}

fn measure(options: &Options, scaling: &ScalingOptions) -> Result<ScalingResult, Error> {
    let cores = server_cores(options)?;
    let cases = selection::cases(options, scaling, cores.len())?;
    let bench = Bench::new(options, scaling, cores)?;
    let Report {
        machine,
        mut method,
        ..
    } = Report::new(options, &bench.setup, "")?;
    let mut progress = Progress::new(cases.len() * Layout::ALL.len() * options.rounds());
    let mut rows = Vec::new();
    for case in cases {
        method.kevy_threads = case.shards;
        let trial = Trial::new(&bench, case)?;
        let mut samples = Layout::ALL.map(|_| Vec::new());
        for (round, at) in turns(samples.len(), options.rounds()) {
            let layout = Layout::ALL[at];
            let name = format!("{case} round {}, {}", round + 1, layout.name(case.shards));
            let sample = trial.run(layout).map_err(|error| error.of_server(&name))?;
            progress.step(&name, sample.ops_per_s, "");
            samples[at].push(sample);
        }
        rows.push(Row::new(case, samples));
    }
    Ok(ScalingResult {
        machine,
        method,
        flags: bench.flags,
        rows,
    })
}

fn server_cores(options: &Options) -> Result<Vec<usize>, Error> {
    if let Some(cores) = &options.server_cores {
        return Ok(cores.list().to_vec());
    }
    let taken = options.load_cores.as_ref().map_or(&[][..], Cores::list);
    let mut cores = cores::usable()?;
    cores.retain(|core| !taken.contains(core));
    Ok(cores)
}

impl Bench {
    fn new(options: &Options, scaling: &ScalingOptions, cores: Vec<usize>) -> Result<Self, Error> {
        let usage = |text: &str| Error::Usage(text.to_owned());
        // Found out now, not after minutes of measuring.
        for path in options.json.iter().chain(&options.svg) {
            if !path.with_file_name(".").is_dir() {
                return Err(usage(&format!("no directory for {}", path.display())));
            }
        }
        let flags = shlex::split(scaling.scaling_flags.as_deref().unwrap_or_default())
            .ok_or_else(|| usage("--scaling-flags has unbalanced quotes"))?;
        let kevy = options
            .kevy_args()?
            .ok_or_else(|| usage("--scaling needs kevy"))?;
        Ok(Self {
            kevy: kevy.path.to_string_lossy().into_owned(),
            flags,
            setup: Setup {
                server_cores: Cores::new(cores).filter(|_| !options.no_pin),
                load_cores: options.load_cores.clone(),
                ..options.setup()?
            },
            keys: KeySpace::even(options.keys, options.value_sizes[0]),
            value_bytes: options.value_sizes[0],
            connections: options.connections[0],
        })
    }
}

impl Row {
    fn new(case: Case, [one, shards, processes]: [Vec<Sample>; 3]) -> Self {
        let rates = |rounds: &[Sample]| column(rounds, |sample| sample.ops_per_s);
        let cpu = |rounds: &[Sample]| column(rounds, |sample| sample.cpu_us_per_op);
        let speedup = |of: &[Sample], base: &[Sample]| {
            paired_ratio(&rates(of), &rates(base)).unwrap_or_default()
        };
        Self {
            case,
            is_serial: case.workload.is_serial(),
            efficiency: speedup(&shards, &processes),
            gain: speedup(&shards, &one),
            limit: speedup(&processes, &one),
            cpu_to_one_shard: paired_ratio(&cpu(&shards), &cpu(&one)),
            cpu_to_processes: paired_ratio(&cpu(&shards), &cpu(&processes)),
            one_shard_rounds: one,
            shards_rounds: shards,
            processes_rounds: processes,
        }
    }
}

fn column(rounds: &[Sample], figure: fn(&Sample) -> f64) -> Vec<f64> {
    rounds.iter().map(figure).collect()
}

fn table(result: &ScalingResult) -> String {
    let head = [
        "workload",
        "N",
        "1 shard kops/s",
        "kops/s",
        "gain",
        "limit",
        "efficiency",
        "CPU us",
        "to 1 shard",
        "to processes",
        "load %",
    ];
    let middle = |rounds: &[Sample], figure: fn(&Sample) -> f64| {
        median(&column(rounds, figure)).unwrap_or_default()
    };
    let mut lines = vec![head.map(String::from).to_vec()];
    for row in &result.rows {
        let (one, shards) = (&row.one_shard_rounds, &row.shards_rounds);
        lines.push(vec![
            format!(
                "{}{}",
                row.case,
                if row.is_serial { " (serial)" } else { "" }
            ),
            row.case.shards.to_string(),
            format!("{:.1}", middle(one, |sample| sample.ops_per_s) / 1000.0),
            format!("{:.1}", middle(shards, |sample| sample.ops_per_s) / 1000.0),
            format!("{:.2}", row.gain),
            format!("{:.2}", row.limit),
            format!("{:.2}", row.efficiency),
            format!("{:.2}", middle(shards, |sample| sample.cpu_us_per_op)),
            two_digits(row.cpu_to_one_shard),
            two_digits(row.cpu_to_processes),
            format!(
                "{:.0}",
                100.0 * middle(shards, |sample| sample.generator_load)
            ),
        ]);
    }
    aligned(&lines, 1)
}

fn write_plot(result: &ScalingResult, path: &Path) -> Result<(), Error> {
    let points = |is_serial: bool| -> Vec<Ratio> {
        let rows = result.rows.iter().filter(|row| row.is_serial == is_serial);
        rows.map(|row| Ratio {
            series: Layout::Shards.name(row.case.shards),
            category: row.case.to_string(),
            value: if is_serial { row.gain } else { row.efficiency },
        })
        .collect()
    };
    let groups = [
        ("Efficiency: N shards against N processes", points(false)),
        ("Serial workloads: gain over one shard", points(true)),
    ];
    plot::write_ratios(&groups, path)
}

fn findings(result: &ScalingResult, floors: &[Floor]) -> Vec<String> {
    let mut findings = Vec::new();
    for row in result.rows.iter().filter(|row| !row.is_serial) {
        for floor in floors {
            if floor.pipeline == row.case.pipeline && row.efficiency < floor.ratio {
                findings.push(format!(
                    "{}, {} shards: efficiency {:.3} is below {}",
                    row.case, row.case.shards, row.efficiency, floor.ratio
                ));
            }
        }
    }
    findings
}
