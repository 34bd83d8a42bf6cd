//! `--large-values`: how long other clients wait while one large value is saved, renamed, moved or freed.

mod kind;
mod probe;
mod steps;

use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

use self::kind::Kind;
use self::steps::{Deployment, Sample, Step, Trial};
use crate::error::Error;
use crate::harness::{Findings, Harness};
use crate::launch::Target;
use crate::measure::Setup;
use crate::stats::median;
use crate::table::aligned;

/// How long a reply may take before the run fails.
const STEP_TIMEOUT: Duration = Duration::from_mins(2);

/// The options of `--large-values`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LargeValueOptions {
    /// Measure instead: how long other clients wait while one large value is saved, renamed, moved or freed
    #[arg(id = "large_values", long = "large-values", group = "mode", conflicts_with_all = ["workloads", "commands", "gate", "fsync", "svg", "floor"])]
    pub(crate) is_on: bool,
    /// Elements of the value; a string gets 100 bytes for each
    #[arg(long, default_value = "2000000", value_name = "N", requires = "large_values", value_parser = clap::value_parser!(u32).range(1..))]
    large_elements: u32,
    /// Types of the value
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "LIST",
        requires = "large_values",
        default_value = "string,hash,list,set,zset,stream"
    )]
    large_types: Vec<Kind>,
    /// What holds the value
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "LIST",
        requires = "large_values",
        default_value = "log,no-log"
    )]
    large_deployments: Vec<Deployment>,
    /// Exit 1 when a median of kevy's longest waits is above this
    #[arg(long, value_name = "MS", requires = "large_values", conflicts_with = "no_kevy", value_parser = limit)]
    max_wait_ms: Option<f64>,
    /// Exit 1 when BGSAVE adds more than this to kevy's resident memory
    #[arg(long, value_name = "PERCENT", requires = "large_values", conflicts_with = "no_kevy", value_parser = limit)]
    max_save_growth: Option<f64>,
}

fn limit(text: &str) -> Result<f64, String> {
    let number = text.parse().ok().filter(|number| *number >= 0.0);
    number.ok_or_else(|| "expected a number of at least 0".to_owned())
}

/// One step on one node, for each type of value.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    name: String,
    is_kevy: bool,
    deployment: Deployment,
    step: Step,
    node: &'static str,
    figures: Vec<Figures>,
}

/// Medians over the rounds.
#[derive(Debug, Serialize)]
struct Figures {
    kind: Kind,
    wait_ms: f64,
    growth_percent: f64,
}

pub(crate) fn run(harness: &Harness<'_>, large: &LargeValueOptions) -> Result<Findings, Error> {
    let rows = measure(
        harness.targets(),
        harness.options.rounds(),
        &harness.setup,
        large,
    )?;
    harness.publish(&table(&rows, large), &rows)?;
    Ok(findings(&rows, large))
}

fn measure(
    targets: &[Target],
    rounds: usize,
    setup: &Setup,
    options: &LargeValueOptions,
) -> Result<Vec<Row>, Error> {
    let mut all = Vec::new();
    for target in targets {
        for &deployment in &options.large_deployments {
            if deployment == Deployment::Scopes && target.kevy().is_none() {
                continue;
            }
            let mut rows = Vec::new();
            for &kind in &options.large_types {
                eprintln!("{}: {}, {}", target.name, word(&deployment), word(&kind));
                let elements = options.large_elements.into();
                let trial = Trial {
                    kind,
                    elements,
                    setup,
                };
                let samples: Result<Vec<_>, _> =
                    (0..rounds).map(|_| trial.run(target, deployment)).collect();
                let samples = samples.map_err(|error| error.of_server(&target.name))?;
                if rows.is_empty() {
                    let row = |sample: &Sample| Row::new(target, deployment, sample);
                    rows.extend(samples[0].iter().map(row));
                }
                for (at, row) in rows.iter_mut().enumerate() {
                    row.add(kind, samples.iter().map(|round| round[at]));
                }
            }
            all.append(&mut rows);
        }
    }
    Ok(all)
}

impl Row {
    fn new(target: &Target, deployment: Deployment, sample: &Sample) -> Self {
        Self {
            name: target.name.clone(),
            is_kevy: target.kevy().is_some(),
            deployment,
            step: sample.step,
            node: sample.node,
            figures: Vec::new(),
        }
    }

    fn add(&mut self, kind: Kind, rounds: impl Iterator<Item = Sample>) {
        let figures = rounds.map(|sample| (sample.worst.wait_ms, sample.worst.growth_percent));
        let (waits, growths): (Vec<_>, Vec<_>) = figures.unzip();
        self.figures.push(Figures {
            kind,
            wait_ms: median(&waits).expect("at least one round"),
            growth_percent: median(&growths).expect("at least one round"),
        });
    }

    fn line(&self, unit: &str, figure: fn(&Figures) -> f64) -> Vec<String> {
        let (deployment, step) = (word(&self.deployment), word(&self.step));
        let labels = [&self.name, &deployment, &step, self.node, unit].map(String::from);
        let figures = self
            .figures
            .iter()
            .map(|measured| format!("{:.1}", figure(measured)));
        labels.into_iter().chain(figures).collect()
    }
}

/// As the command line spells it.
pub(crate) fn word(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value().expect("none is skipped");
    value.get_name().to_owned()
}

fn table(rows: &[Row], options: &LargeValueOptions) -> String {
    let labels = ["server", "deployment", "step", "node", "figure"].map(String::from);
    let (left, kinds) = (labels.len(), options.large_types.iter().map(word));
    let mut lines = vec![labels.into_iter().chain(kinds).collect()];
    for row in rows {
        lines.push(row.line("wait ms", |measured| measured.wait_ms));
        if row.step == Step::Bgsave {
            lines.push(row.line("growth %", |measured| measured.growth_percent));
        }
    }
    aligned(&lines, left)
}

fn findings(rows: &[Row], options: &LargeValueOptions) -> Vec<String> {
    let mut findings = Vec::new();
    for row in rows.iter().filter(|row| row.is_kevy) {
        for of in &row.figures {
            let (deployment, step) = (word(&row.deployment), word(&row.step));
            let case = format!("{deployment}, {step}, {}, {}", row.node, word(&of.kind));
            let (wait_ms, growth) = (of.wait_ms, of.growth_percent);
            if let Some(most) = options.max_wait_ms.filter(|&most| wait_ms > most) {
                findings.push(format!("{case}: a wait of {wait_ms:.1} ms, above {most}"));
            }
            let most = options.max_save_growth.filter(|&most| growth > most);
            if let Some(most) = most.filter(|_| row.step == Step::Bgsave) {
                findings.push(format!("{case}: {growth:.1} % more memory, above {most}"));
            }
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kevy_is_held_to_the_wait_in_every_step_and_to_the_growth_in_a_save() {
        let options = LargeValueOptions {
            is_on: true,
            large_elements: 1,
            large_types: vec![Kind::Hash],
            large_deployments: vec![Deployment::NoLog],
            max_wait_ms: Some(10.0),
            max_save_growth: Some(25.0),
        };
        let found = |is_kevy, step, wait_ms, growth_percent| {
            let row = Row {
                name: "server".into(),
                is_kevy,
                deployment: Deployment::NoLog,
                step,
                node: "server",
                figures: vec![Figures {
                    kind: Kind::Hash,
                    wait_ms,
                    growth_percent,
                }],
            };
            findings(&[row], &options)
        };
        assert_eq!(found(true, Step::Bgsave, 10.0, 25.0), [""; 0]);
        assert_eq!(found(false, Step::Bgsave, 99.0, 99.0), [""; 0]);
        assert_eq!(
            found(true, Step::Bgsave, 1.0, 26.0),
            ["no-log, bgsave, server, hash: 26.0 % more memory, above 25"]
        );
        assert_eq!(
            found(true, Step::Rename, 10.5, 99.0),
            ["no-log, rename, server, hash: a wait of 10.5 ms, above 10"]
        );
    }
}
