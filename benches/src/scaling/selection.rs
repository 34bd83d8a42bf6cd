//! The options of `--scaling`, and the cases that they select.

use std::fmt;

use clap::ValueEnum;
use serde::Serialize;

use super::requests::{Distribution, Workload};
use crate::error::Error;
use crate::large_values::word;
use crate::options::Options;
use crate::plan::Accept;

const PIPELINE: usize = 256;

/// The options of `--scaling`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ScalingOptions {
    /// Measure instead: N shards against N one-shard processes and one shard; --floor applies to the efficiency
    #[arg(id = "scaling", long = "scaling", group = "mode", conflicts_with_all = ["workloads", "commands", "gate", "fsync", "no_kevy", "servers", "baseline", "cluster", "hop", "hop_floor", "generator", "count_at", "p99_budget_us"])]
    pub(crate) is_on: bool,
    /// Workloads of --scaling [default: all]
    #[arg(long, value_delimiter = ',', value_name = "LIST", requires = "scaling")]
    scaling_workloads: Vec<Workload>,
    /// Where the clients of --scaling connect
    #[arg(long, value_delimiter = ',', value_name = "LIST", requires = "scaling")]
    scaling_ports: Vec<Ports>,
    /// How --scaling draws keys
    #[arg(long, value_delimiter = ',', value_name = "LIST", requires = "scaling")]
    scaling_keys: Vec<Distribution>,
    /// Further flags for every server of --scaling, such as '--no-aof'
    #[arg(
        long,
        value_name = "FLAGS",
        requires = "scaling",
        allow_hyphen_values = true
    )]
    pub(super) scaling_flags: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Ports {
    Main,
    Shard,
}

/// What one row measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Case {
    pub(super) shards: usize,
    pub(super) workload: Workload,
    pub(super) ports: Ports,
    pub(super) accept_shards: Option<usize>,
    pub(super) keys: Distribution,
    pub(super) pipeline: usize,
}

impl Case {
    fn plain(shards: usize, workload: Workload) -> Self {
        Self {
            shards,
            workload,
            ports: Ports::Main,
            accept_shards: None,
            keys: Distribution::Uniform,
            pipeline: PIPELINE,
        }
    }

    fn is_possible(&self) -> bool {
        match self.ports {
            Ports::Main => self.accept_shards.is_none_or(|count| count <= self.shards),
            Ports::Shard => self.accept_shards.is_none() && self.workload.suits_shard_ports(),
        }
    }
}

/// The workload, and what differs from the plain case.
impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&word(&self.workload))?;
        if self.ports == Ports::Shard {
            f.write_str(" shard ports")?;
        }
        if let Some(count) = self.accept_shards {
            write!(f, " accept={count}")?;
        }
        if self.keys == Distribution::Zipf {
            f.write_str(" zipf")?;
        }
        if self.pipeline != PIPELINE {
            write!(f, " P={}", self.pipeline)?;
        }
        Ok(())
    }
}

/// The cases to measure with this many cores.
pub(super) fn cases(
    options: &Options,
    scaling: &ScalingOptions,
    cores: usize,
) -> Result<Vec<Case>, Error> {
    let usage = |text: &str| Err(Error::Usage(text.to_owned()));
    let most = options.threads.unwrap_or(cores);
    if most < 2 {
        return usage("--scaling needs at least 2 cores and 2 threads");
    }
    if most > cores && !options.no_pin {
        return usage(&format!(
            "--threads {most} needs as many cores, but the servers have {cores}"
        ));
    }
    if options.connections.len() > 1 || options.value_sizes.len() > 1 {
        return usage("--scaling takes one value each for -c and -d");
    }
    let mut accepts = Vec::new();
    for accept in &options.accept_shards {
        accepts.push(match *accept {
            Accept::Unset => None,
            Accept::Shards(count) if count <= most => Some(count),
            Accept::Shards(_) | Accept::Auto => {
                return usage(&format!(
                    "--scaling takes --accept-shards of 1 to {most}, or unset"
                ));
            }
        });
    }
    let fewer = (2..most).filter(|count| count.is_power_of_two() && options.threads.is_none());
    let select = |shards| scaling.select(shards, &accepts, &options.pipeline);
    let cases: Vec<Case> = fewer.chain([most]).flat_map(select).collect();
    if cases.is_empty() {
        return usage(
            "shard ports take get, set, zadd, lua-limiter or lua-compute, and no --accept-shards",
        );
    }
    for depth in options.floor.iter().map(|floor| floor.pipeline) {
        if !cases
            .iter()
            .any(|case| case.pipeline == depth && !case.workload.is_serial())
        {
            return usage(&format!(
                "--floor: no parallel workload is measured at P={depth}"
            ));
        }
    }
    Ok(cases)
}

impl ScalingOptions {
    /// The cross product of the dimensions given. If none is, get and set vary in one dimension at a time.
    fn select(&self, shards: usize, accepts: &[Option<usize>], depths: &[usize]) -> Vec<Case> {
        let workloads = match &self.scaling_workloads[..] {
            [] => Workload::value_variants(),
            given => given,
        };
        let mut cases: Vec<Case> = workloads
            .iter()
            .map(|workload| Case::plain(shards, *workload))
            .collect();
        let (ports, keys) = (&self.scaling_ports, &self.scaling_keys);
        if ports.is_empty() && keys.is_empty() && accepts.is_empty() && depths.is_empty() {
            let mut basic = cases.clone();
            basic.retain(|case| matches!(case.workload, Workload::Get | Workload::Set));
            cases.extend(vary(&basic, &[Ports::Shard], |case| &mut case.ports));
            cases.extend(vary(&basic, &[Some(shards / 2)], |case| {
                &mut case.accept_shards
            }));
            cases.extend(vary(&basic, &[Distribution::Zipf], |case| &mut case.keys));
            cases.extend(vary(&basic, &[1, 16], |case| &mut case.pipeline));
            return cases;
        }
        cases = vary(&cases, ports, |case| &mut case.ports);
        cases = vary(&cases, accepts, |case| &mut case.accept_shards);
        cases = vary(&cases, keys, |case| &mut case.keys);
        cases = vary(&cases, depths, |case| &mut case.pipeline);
        cases.retain(Case::is_possible);
        cases
    }
}

/// Each case with each value in the field; unchanged if there are no values.
fn vary<T: Copy>(cases: &[Case], values: &[T], field: fn(&mut Case) -> &mut T) -> Vec<Case> {
    let mut varied = cases.repeat(values.len().max(1));
    for (at, case) in varied.iter_mut().enumerate() {
        if let Some(value) = values.get(at / cases.len()) {
            *field(case) = *value;
        }
    }
    varied
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::options::CommandLine;

    fn selected(flags: &str, cores: usize) -> Result<String, Error> {
        let line = CommandLine::parse_from(format!("perfgate --scaling {flags}").split(' '));
        let cases = cases(&line.options, &line.scaling, cores)?;
        let names = cases.iter().map(|case| format!("{} {case}", case.shards));
        Ok(names.collect::<Vec<_>>().join(", "))
    }

    #[test]
    fn shards_double_up_to_all_cores() {
        let names = selected("--scaling-workloads zadd", 12).unwrap();
        assert_eq!(names, "2 zadd, 4 zadd, 8 zadd, 12 zadd");
    }

    #[test]
    fn given_dimensions_replace_the_default_variants() {
        let flags = "--threads 4 --scaling-workloads get,multi";
        assert_eq!(
            selected(flags, 8).unwrap(),
            "4 get, 4 multi, 4 get shard ports, 4 get accept=2, 4 get zipf, 4 get P=1, 4 get P=16"
        );
        assert_eq!(
            selected(&format!("{flags} --scaling-ports main,shard -P 8"), 8).unwrap(),
            "4 get P=8, 4 multi P=8, 4 get shard ports P=8"
        );
    }

    #[test]
    fn impossible_selections_are_usage_faults() {
        for bad in [
            "--threads 1",
            "--threads 3",
            "-c 1,2",
            "--accept-shards 3",
            "--accept-shards auto",
            "--floor 64:0.8",
            "--floor 256:0.8 --scaling-workloads hot-key",
            "--scaling-ports shard --scaling-workloads mget10",
        ] {
            assert_eq!(selected(bad, 2).unwrap_err().exit_code(), 2, "{bad}");
        }
    }
}
