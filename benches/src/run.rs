//! A run from options to findings: interleaved rounds, tables, files, gates.

use crate::many_cores::{self, ManyCoresOptions};
use std::path::Path;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::deployed::{self, DeployedOptions};
use crate::error::{Doing, Error};
use crate::eviction::{self, EvictionOptions};
use crate::expiry::{self, ExpiryOptions};
use crate::growth::{self, GrowthOptions};
use crate::handover::{self, HandoverOptions};
use crate::hit_rate::{self, HitRateOptions};
use crate::large_values::{self, LargeValueOptions};
use crate::measure::{Sample, Setup, measure};
use crate::memory::{MemoryOptions, churn, matrix};
use crate::newcomer::{self, NewcomerOptions};
use crate::options::{CommandLine, Options};
use crate::persistence::lifecycle::{self, LifecycleOptions};
use crate::plan::{Plan, PlannedCell};
use crate::report::{CellResult, Report};
use crate::scaling::{self, ScalingOptions};
use crate::scope_move::{self, ScopeMoveOptions};
use crate::shard_costs::{self, ShardCostOptions};
use crate::{gate, idle, instructions, interrupt, memory, persistence, plot, process, table};

/// Runs what the whole command line asks for.
pub(crate) fn dispatch(mut line: CommandLine) -> Result<Vec<String>, Error> {
    if line.expiry.is_on {
        return run_expiry(&line.options, &line.expiry);
    }
    if line.eviction.is_on {
        return run_eviction(&line.options, &line.eviction);
    }
    if line.memory.matrix {
        return run_matrix(&line.options, &line.memory);
    }
    if line.memory.churn {
        return run_churn(&line.options, &line.memory);
    }
    if line.hit_rate.is_on {
        return run_hit_rate(&line.options, &line.hit_rate);
    }
    if line.growth.is_on {
        return run_growth(&line.options, &line.growth);
    }
    if line.shard_costs.is_on {
        return run_shard_costs(&line.options, &line.shard_costs);
    }
    if line.many_cores.is_on {
        return run_many_cores(&line.options, &line.many_cores);
    }
    if line.scope_move.is_on {
        return run_scope_move(&line.options, &line.scope_move);
    }
    if line.handover.is_on {
        return run_handover(&line.options, &line.handover);
    }
    if line.large_values.is_on {
        return run_large_values(&line.options, &line.large_values);
    }
    if line.scaling.is_on {
        scaling::apply_defaults(&mut line.options);
        return run_scaling(&line.options, &line.scaling);
    }
    if line.deployed.is_on {
        return run_deployed(&line.options, &line.deployed);
    }
    if line.newcomer.is_on {
        return run_newcomer(&line.options, &line.newcomer);
    }
    if line.lifecycle.is_on {
        return run_lifecycle(&line.options, &line.lifecycle);
    }
    if line.workloads {
        line.options.select_workloads();
    }
    if line.instructions {
        return run_instructions(&line.options);
    }
    run(&line.options)
}

/// Runs what the options ask for; the findings, if any, are why the gate is shut.
///
/// # Errors
/// When the options contradict each other or a server cannot be measured.
pub fn run(options: &Options) -> Result<Vec<String>, Error> {
    let (plan, setup) = prepare(options)?;
    let stored = options.gate.as_deref().map(Report::read).transpose()?;
    if options.idle {
        return run_idle(options, &plan, &setup);
    }
    if options.memory {
        return run_memory(options, &plan, &setup);
    }
    describe(&plan, &setup, options);
    let mut report = sweep(&plan, &setup, options)?;
    if options.persistence.is_on {
        let result = persistence::measure(&plan, &setup, &options.persistence)?;
        report.persistence = Some(result);
    }
    present(&report, options)?;
    Ok(findings(&report, stored.as_ref(), options))
}

fn prepare(options: &Options) -> Result<(Plan, Setup), Error> {
    options.check()?;
    let prepared = (Plan::new(options)?, options.setup()?);
    interrupt::install()?;
    process::end_children_on_panic();
    Ok(prepared)
}

fn describe(plan: &Plan, setup: &Setup, options: &Options) {
    let name = |cores: &Option<crate::cores::Cores>| match cores {
        Some(cores) => format!("cores {cores}"),
        None => "no cores of their own".to_owned(),
    };
    eprintln!(
        "{} cells, {} rounds, window {:?}; servers: {}; generator: {}; ratios to {}",
        plan.cells.len(),
        options.rounds(),
        setup.window,
        name(&setup.server_cores),
        name(&setup.load_cores),
        plan.baseline
    );
    if cfg!(debug_assertions) {
        eprintln!("note: perfgate was built without --release; its own speed may be the limit");
    }
}

fn sweep(plan: &Plan, setup: &Setup, options: &Options) -> Result<Report, Error> {
    let mut report = Report::new(options, setup, &plan.baseline)?;
    let mut progress = Progress::new(plan.measurements() * options.rounds());
    for (number, planned) in plan.cells.iter().enumerate() {
        let mut samples = vec![Vec::new(); planned.targets.len()];
        for round in 0..options.rounds() {
            for at in rotation(planned.targets.len(), round) {
                let seed = (number * options.rounds() + round) as u64;
                let sample = measure(&planned.targets[at], &planned.cell, setup, seed)?;
                progress.tell(planned, at, round, &sample);
                samples[at].push(sample);
            }
        }
        let result = CellResult::new(planned.cell, &planned.targets, &samples, &plan.baseline);
        report.cells.push(result);
    }
    Ok(report)
}

/// The order of `count` servers in this round: each begins equally often.
pub(crate) fn rotation(count: usize, round: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |at| (at + round) % count)
}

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

    fn tell(&mut self, planned: &PlannedCell, at: usize, round: usize, sample: &Sample) {
        let name = format!(
            "{} round {} {}",
            planned.cell,
            round + 1,
            planned.targets[at].name
        );
        let note = if sample.faults > 0 { ", FAULTS" } else { "" };
        self.step(&name, sample.ops_per_s, note);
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

fn present(report: &Report, options: &Options) -> Result<(), Error> {
    println!("{}", table::results(report));
    for text in [
        table::choices(report, options.p99_budget_us),
        table::hops(report),
        report
            .persistence
            .as_ref()
            .map_or_else(String::new, persistence::tables),
    ] {
        if !text.is_empty() {
            println!("{text}");
        }
    }
    if let Some(note) = table::starved(report) {
        eprintln!("{note}");
    }
    if let Some(path) = &options.json {
        report.write(path)?;
    }
    if let Some(path) = &options.svg {
        plot::write(report, path)?;
    }
    Ok(())
}

fn findings(report: &Report, stored: Option<&Report>, options: &Options) -> Vec<String> {
    let mut findings = gate::faults(report);
    findings.extend(gate::below_floors(report, &options.floor));
    findings.extend(gate::below_hop_floors(report, &options.hop_floor));
    if let Some(result) = &report.persistence {
        findings.extend(persistence::findings(result, &options.persistence));
    }
    if let Some(stored) = stored {
        let worse = gate::against_stored(report, stored, &options.gate_on, options.tolerance);
        findings.extend(worse);
    }
    findings
}

fn run_idle(options: &Options, plan: &Plan, setup: &Setup) -> Result<Vec<String>, Error> {
    let results = idle::watch(&plan.cells[0].targets, setup.server_cores.as_ref(), options)?;
    println!("{}", idle::table(&results));
    write_json(options.json.as_deref(), &results)?;
    Ok(idle::findings(&results, options))
}

fn run_memory(options: &Options, plan: &Plan, setup: &Setup) -> Result<Vec<String>, Error> {
    let targets = &plan.cells[0].targets;
    let cores = setup.server_cores.as_ref();
    let results = memory::weigh(targets, &plan.baseline, cores, options)?;
    println!("{}", memory::table(&results));
    write_json(options.json.as_deref(), &results)?;
    Ok(memory::findings(&results, options.max_memory_ratio))
}

fn run_matrix(options: &Options, memory: &MemoryOptions) -> Result<Vec<String>, Error> {
    let (plan, _) = prepare(options)?;
    let results = matrix::measure(&plan.cells[0].targets, &plan.baseline, memory)?;
    println!("{}", matrix::table(&results));
    write_json(options.json.as_deref(), &results)?;
    Ok(matrix::findings(
        &results,
        options.max_memory_ratio,
        memory.max_mean_ratio,
    ))
}

fn run_churn(options: &Options, memory: &MemoryOptions) -> Result<Vec<String>, Error> {
    let (plan, _) = prepare(options)?;
    let results = churn::measure(&plan.cells[0].targets, memory)?;
    println!("{}", churn::table(&results));
    write_json(options.json.as_deref(), &results)?;
    Ok(churn::findings(&results, options.max_memory_ratio))
}

fn run_instructions(options: &Options) -> Result<Vec<String>, Error> {
    let (plan, setup) = prepare(options)?;
    let stored = options
        .gate
        .as_deref()
        .map(instructions::read)
        .transpose()?;
    let counts = instructions::measure(&plan, setup.keys)?;
    let compared = stored.clone().unwrap_or_default();
    println!("{}", instructions::table(&counts, &compared));
    write_json(options.json.as_deref(), &counts)?;
    let findings = stored.map(|stored| instructions::findings(&counts, &stored, options.tolerance));
    Ok(findings.unwrap_or_default())
}

fn run_expiry(options: &Options, expiry: &ExpiryOptions) -> Result<Vec<String>, Error> {
    let (plan, setup) = prepare(options)?;
    let mut results = Vec::new();
    for target in &plan.cells[0].targets {
        let result = expiry::measure(target, &setup, expiry);
        results.push(result.map_err(|error| error.of_server(&target.name))?);
    }
    println!("{}", expiry::table(&results));
    write_json(options.json.as_deref(), &results)?;
    Ok(expiry::findings(&results, expiry))
}

fn run_eviction(options: &Options, eviction: &EvictionOptions) -> Result<Vec<String>, Error> {
    let (plan, setup) = prepare(options)?;
    let results = eviction::measure(&plan.cells[0].targets, &plan.baseline, &setup, eviction)?;
    println!("{}", eviction::table(&results));
    write_json(options.json.as_deref(), &results)?;
    Ok(eviction::findings(&results, eviction))
}

fn run_hit_rate(options: &Options, selected: &HitRateOptions) -> Result<Vec<String>, Error> {
    let (plan, setup) = prepare(options)?;
    let rows = hit_rate::measure(&plan.cells[0].targets, &plan.baseline, &setup, selected)?;
    println!("{}", hit_rate::table(&rows));
    write_json(options.json.as_deref(), &rows)?;
    if let Some(path) = &options.svg {
        hit_rate::write_plot(&rows, path)?;
    }
    Ok(hit_rate::findings(&rows, selected))
}

fn run_growth(options: &Options, selected: &GrowthOptions) -> Result<Vec<String>, Error> {
    let (plan, setup) = prepare(options)?;
    let rows = growth::measure(&plan.cells[0].targets, &plan.baseline, &setup, selected)?;
    println!("{}", growth::table(&rows));
    write_json(options.json.as_deref(), &rows)?;
    Ok(growth::findings(&rows, selected))
}

fn run_scope_move(options: &Options, moving: &ScopeMoveOptions) -> Result<Vec<String>, Error> {
    let (_, setup) = prepare(options)?;
    let result = scope_move::measure(options, &setup, moving)?;
    println!("{}", scope_move::table(&result));
    write_json(options.json.as_deref(), &result)?;
    Ok(scope_move::findings(&result, moving))
}

fn run_handover(options: &Options, limits: &HandoverOptions) -> Result<Vec<String>, Error> {
    let (_, setup) = prepare(options)?;
    let result = handover::measure(options, &setup)?;
    println!("{}", handover::table(&result));
    write_json(options.json.as_deref(), &result)?;
    Ok(handover::findings(&result, limits))
}

fn run_large_values(options: &Options, large: &LargeValueOptions) -> Result<Vec<String>, Error> {
    let (plan, setup) = prepare(options)?;
    let rows = large_values::measure(&plan.cells[0].targets, options.rounds(), &setup, large)?;
    println!("{}", large_values::table(&rows, large));
    write_json(options.json.as_deref(), &rows)?;
    Ok(large_values::findings(&rows, large))
}

fn run_scaling(options: &Options, selected: &ScalingOptions) -> Result<Vec<String>, Error> {
    interrupt::install()?;
    process::end_children_on_panic();
    let result = scaling::measure(options, selected)?;
    println!("{}", scaling::table(&result));
    write_json(options.json.as_deref(), &result)?;
    if let Some(path) = &options.svg {
        scaling::write_plot(&result, path)?;
    }
    Ok(scaling::findings(&result, &options.floor))
}

fn run_deployed(options: &Options, selected: &DeployedOptions) -> Result<Vec<String>, Error> {
    let (plan, setup) = prepare(options)?;
    let rows = deployed::measure(options, &plan.baseline, &setup, selected)?;
    println!("{}", deployed::table(&rows));
    write_json(options.json.as_deref(), &rows)?;
    Ok(deployed::findings(&rows, &options.floor))
}

fn run_shard_costs(options: &Options, selected: &ShardCostOptions) -> Result<Vec<String>, Error> {
    prepare(options)?;
    let kevy = options
        .kevy_args()?
        .ok_or_else(|| Error::Usage("--shard-costs needs kevy".into()))?;
    let rows = shard_costs::measure(&kevy, selected)?;
    println!("{}", shard_costs::table(&rows, selected));
    write_json(options.json.as_deref(), &rows)?;
    Ok(shard_costs::findings(&rows, selected))
}

fn run_many_cores(options: &Options, selected: &ManyCoresOptions) -> Result<Vec<String>, Error> {
    prepare(options)?;
    let kevy = options
        .kevy_args()?
        .ok_or_else(|| Error::Usage("--many-cores needs kevy".into()))?;
    let report = many_cores::measure(&kevy, selected)?;
    println!("{}", many_cores::table(&report));
    write_json(options.json.as_deref(), &report)?;
    Ok(Vec::new())
}

fn run_newcomer(options: &Options, selected: &NewcomerOptions) -> Result<Vec<String>, Error> {
    let (plan, _) = prepare(options)?;
    let rows = newcomer::measure(options, &plan.baseline, selected)?;
    println!("{}", newcomer::table(&rows));
    write_json(options.json.as_deref(), &rows)?;
    Ok(newcomer::findings(&rows, &options.floor, selected))
}

fn run_lifecycle(options: &Options, selected: &LifecycleOptions) -> Result<Vec<String>, Error> {
    let (plan, _) = prepare(options)?;
    let rows = lifecycle::measure(options, &plan.baseline, selected)?;
    println!("{}", lifecycle::table(&rows));
    write_json(options.json.as_deref(), &rows)?;
    Ok(lifecycle::findings(&rows, selected))
}

fn write_json(path: Option<&Path>, results: &impl Serialize) -> Result<(), Error> {
    let Some(path) = path else { return Ok(()) };
    let what = || format!("write {}", path.display());
    let text = serde_json::to_string_pretty(results).doing(what)?;
    std::fs::write(path, text + "\n").doing(what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_server_begins_in_turn() {
        let order = |round| rotation(3, round).collect::<Vec<_>>();
        assert_eq!(order(0), [0, 1, 2]);
        assert_eq!(order(1), [1, 2, 0]);
        assert_eq!(order(5), [2, 0, 1]);
    }

    #[test]
    fn remaining_time_is_minutes_and_seconds() {
        assert_eq!(clock(Duration::from_secs(125)), "2:05");
    }
}
