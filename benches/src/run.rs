//! Selects the mode of a run. The default mode, a sweep over cells, is here too.

use crate::error::Error;
use crate::harness::{Findings, Harness, Progress, turns};
use crate::measure::{Setup, measure};
use crate::memory::{churn, matrix};
use crate::options::{CommandLine, Options};
use crate::persistence::{changes, durable, lifecycle, sustained, tail};
use crate::plan::Plan;
use crate::report::{CellResult, Report};
use crate::{
    deployed, eviction, expiry, gate, growth, handover, hit_rate, idle, instructions, large_values,
    many_cores, memory, newcomer, persistence, plot, scaling, scope_move, shard_costs, table,
};

/// Runs the mode that the command line selects.
pub(crate) fn dispatch(mut line: CommandLine) -> Result<Findings, Error> {
    if line.scaling.is_on {
        scaling::apply_defaults(&mut line.options);
        return scaling::run(&Harness::without_plan(&line.options)?, &line.scaling);
    }
    if line.workloads {
        line.options.select_workloads();
    }
    let harness = &Harness::new(&line.options)?;
    if line.deployed.is_on {
        deployed::run(harness, &line.deployed)
    } else if line.changes.is_on {
        changes::run(harness, &line.changes)
    } else if line.costs.is_on {
        crate::costs::run(harness, &line.costs)
    } else if line.documents {
        crate::documents::run(harness, line.documents_floor)
    } else if let Some(path) = &line.search.vectors {
        crate::search::run(harness, path, &line.search)
    } else if line.eviction.is_on {
        eviction::run(harness, &line.eviction)
    } else if line.expiry.is_on {
        expiry::run(harness, &line.expiry)
    } else if line.compression.is_on {
        crate::compression::run(harness, &line.compression)
    } else if line.footprint.is_on {
        crate::footprint::run(harness, &line.footprint)
    } else if line.growth.is_on {
        growth::run(harness, &line.growth)
    } else if line.handover.is_on {
        handover::run(harness, &line.handover)
    } else if line.hit_rate.is_on {
        hit_rate::run(harness, &line.hit_rate)
    } else if line.large_values.is_on {
        large_values::run(harness, &line.large_values)
    } else if line.durable.is_on {
        durable::run(harness, &line.durable)
    } else if line.lifecycle.is_on {
        lifecycle::run(harness, &line.lifecycle)
    } else if line.sustained.is_on {
        sustained::run(harness, &line.sustained)
    } else if line.tail.is_on {
        tail::run(harness, &line.tail)
    } else if line.many_cores.is_on {
        many_cores::run(harness, &line.many_cores)
    } else if line.newcomer.is_on {
        newcomer::run(harness, &line.newcomer)
    } else if line.scope_move.is_on {
        scope_move::run(harness, &line.scope_move)
    } else if line.shard_costs.is_on {
        shard_costs::run(harness, &line.shard_costs)
    } else if line.memory.matrix {
        matrix::run(harness, &line.memory)
    } else if line.memory.churn {
        churn::run(harness, &line.memory)
    } else if line.instructions {
        instructions::run(harness)
    } else {
        run_basic_mode(harness)
    }
}

/// Measures the sweep, or what an idle server or its keys take.
fn run_basic_mode(harness: &Harness<'_>) -> Result<Findings, Error> {
    let Harness {
        options,
        plan,
        setup,
    } = harness;
    let stored = options.gate.as_deref().map(Report::read).transpose()?;
    if options.idle {
        return idle::run(harness);
    }
    if options.memory {
        return memory::run(harness);
    }
    describe(plan, setup, options);
    let mut report = sweep(plan, setup, options)?;
    if options.persistence.is_on {
        let result = persistence::measure(plan, setup, &options.persistence)?;
        report.persistence = Some(result);
    }
    present(&report, options)?;
    Ok(findings(&report, stored.as_ref(), options))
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
        for (round, at) in turns(planned.targets.len(), options.rounds()) {
            let target = &planned.targets[at];
            let seed = (number * options.rounds() + round) as u64;
            let sample = measure(target, &planned.cell, setup, seed)?;
            let name = format!("{} round {} {}", planned.cell, round + 1, target.name);
            let note = if sample.faults > 0 { ", FAULTS" } else { "" };
            progress.step(&name, sample.ops_per_s, note);
            samples[at].push(sample);
        }
        let result = CellResult::new(planned.cell, &planned.targets, &samples, &plan.baseline);
        report.cells.push(result);
    }
    Ok(report)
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
