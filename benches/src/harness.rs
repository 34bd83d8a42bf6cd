//! What all modes share: the servers and their cores, interleaved rounds, progress, and the output.
//!
//! A mode is a module with a flag in the group `mode`, and a function `run` that measures, calls [`Harness::publish`], and returns its
//! findings. `run::dispatch` selects it.

use std::time::{Duration, Instant};

use serde::Serialize;

use crate::error::{Doing, Error};
use crate::launch::{KevyArgs, Target};
use crate::measure::Setup;
use crate::options::Options;
use crate::plan::Plan;
use crate::{interrupt, process};

/// The reasons why a gate fails. An empty list passes.
pub(crate) type Findings = Vec<String>;

pub(crate) struct Harness<'a> {
    pub(crate) options: &'a Options,
    pub(crate) plan: Plan,
    pub(crate) setup: Setup,
}

impl<'a> Harness<'a> {
    /// Checks the options, and plans the servers that they name.
    pub(crate) fn new(options: &'a Options) -> Result<Self, Error> {
        options.check()?;
        Self::with_plan(options, Plan::new(options)?)
    }

    /// Plans no servers, for a mode that gives `--threads` and `--accept-shards` a meaning of its own.
    pub(crate) fn without_plan(options: &'a Options) -> Result<Self, Error> {
        let plan = Plan {
            cells: Vec::new(),
            baseline: String::new(),
        };
        Self::with_plan(options, plan)
    }

    fn with_plan(options: &'a Options, plan: Plan) -> Result<Self, Error> {
        let setup = options.setup()?;
        interrupt::install()?;
        process::end_children_on_panic();
        Ok(Self {
            options,
            plan,
            setup,
        })
    }

    /// The servers of a mode that does not sweep over cells.
    pub(crate) fn targets(&self) -> &[Target] {
        self.plan.cells.first().map_or(&[], |cell| &cell.targets)
    }

    /// The kevy binary, for a mode that measures no other server.
    pub(crate) fn kevy(&self) -> Result<KevyArgs, Error> {
        let kevy = self.options.kevy_args()?;
        kevy.ok_or_else(|| Error::Usage("this mode needs kevy".into()))
    }

    /// Prints the table, and writes the figures to the file of `--json`.
    pub(crate) fn publish(&self, table: &str, figures: &impl Serialize) -> Result<(), Error> {
        println!("{table}");
        let Some(path) = &self.options.json else {
            return Ok(());
        };
        let what = || format!("write {}", path.display());
        let text = serde_json::to_string_pretty(figures).doing(what)?;
        std::fs::write(path, text + "\n").doing(what)
    }
}

/// Measures each target once in each round, and returns a list of samples for each target. An error names its server.
pub(crate) fn interleaved<T>(
    targets: &[Target],
    rounds: usize,
    mut measure: impl FnMut(&Target) -> Result<T, Error>,
) -> Result<Vec<Vec<T>>, Error> {
    let mut samples: Vec<Vec<T>> = targets.iter().map(|_| Vec::new()).collect();
    for (_, at) in turns(targets.len(), rounds) {
        let target = &targets[at];
        samples[at].push(measure(target).map_err(|error| error.of_server(&target.name))?);
    }
    Ok(samples)
}

/// Yields the round and the server's index for each measurement. The order rotates, so that each server begins equally often.
pub(crate) fn turns(servers: usize, rounds: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..rounds).flat_map(move |round| (0..servers).map(move |at| (round, (at + round) % servers)))
}

/// Prints each measurement, with an estimate of the time that is left.
pub(crate) struct Progress {
    begun: Instant,
    done: usize,
    whole: usize,
}

impl Progress {
    pub(crate) fn new(whole: usize) -> Self {
        Self {
            begun: Instant::now(),
            done: 0,
            whole,
        }
    }

    pub(crate) fn step(&mut self, name: &str, ops_per_s: f64, note: &str) {
        self.done += 1;
        let each = self.begun.elapsed() / self.done as u32;
        let left = each * (self.whole - self.done) as u32;
        eprintln!(
            "[{}/{}] {name}: {:.1} kops/s{note}; {} left",
            self.done,
            self.whole,
            ops_per_s / 1000.0,
            clock(left)
        );
    }
}

fn clock(length: Duration) -> String {
    let seconds = length.as_secs();
    format!("{}:{:02}", seconds / 60, seconds % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_server_begins_in_turn() {
        let order = |round: usize| {
            turns(3, 6)
                .filter(|turn| turn.0 == round)
                .map(|turn| turn.1)
                .collect::<Vec<_>>()
        };
        assert_eq!(order(0), [0, 1, 2]);
        assert_eq!(order(1), [1, 2, 0]);
        assert_eq!(order(5), [2, 0, 1]);
    }

    #[test]
    fn remaining_time_is_minutes_and_seconds() {
        assert_eq!(clock(Duration::from_secs(125)), "2:05");
    }
}
