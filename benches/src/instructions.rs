//! `--instructions`: what a request costs kevy in machine instructions, counted by callgrind.
//!
//! Only the shards' turns count: not waiting, which depends on the time, and not the kernel. One connection sends one batch at a
//! time, so the count hardly depends on the machine's speed or load.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::control::Control;
use crate::error::{Doing, Error};
use crate::harness::{Findings, Harness};
use crate::launch::{self, Running, Target};
use crate::plan::Plan;
use crate::table::aligned;
use crate::workload::{Cell, KeySpace};
use crate::{load, measure};

/// Each `ECHO` makes callgrind write what it has counted since the last one.
const CALLGRIND: [&str; 6] = [
    "valgrind",
    "--tool=callgrind",
    "--callgrind-out-file=counts",
    "--toggle-collect=kevy_node::shard::drive::Driver::turn",
    // A latency histogram grows when a command is slower than ever before, which depends on the load of the machine.
    "--toggle-collect=hdrhistogram::Histogram*::resize",
    "--dump-before=kevy_node::exec::commands::connection::echo",
];
/// How many requests of a cell are counted, and how many go before them.
const REQUESTS: usize = 1024;
const WARM_UP_REQUESTS: usize = 256;
/// Longer than the interval of `hz 1`.
const CRON_WAIT: Duration = Duration::from_millis(1500);

/// Instructions per request, by the name of the cell.
pub(crate) type Counts = BTreeMap<String, u64>;

/// A server under callgrind.
struct Counted {
    running: Running,
    control: Control,
    dumps: usize,
}

impl Counted {
    fn start(target: &Target) -> Result<Self, Error> {
        let running = launch::start_under(&CALLGRIND, target)?;
        let mut control = Control::connect(running.addr)?;
        // Periodic work grows with the wall time, and so with the load of the machine.
        control.call(&["CONFIG", "SET", "hz", "1"])?;
        // Under valgrind a short script can take a millisecond, so it would become a job whenever the machine is slow.
        control.call(&["CONFIG", "SET", "job-slower-than", "10000000"])?;
        // The memory of valgrind itself would pass for gaps in the heap.
        control.call(&["CONFIG", "SET", "activedefrag", "no"])?;
        Ok(Self {
            control,
            running,
            dumps: 0,
        })
    }

    /// The instructions since the last call.
    fn dump(&mut self) -> Result<u64, Error> {
        self.control.call(&["ECHO", "dump"])?;
        self.dumps += 1;
        let path = self
            .running
            .directory()
            .join(format!("counts.{}", self.dumps));
        let what = || "read callgrind's counts (kevy must be built with its symbols)".to_owned();
        let text = std::fs::read_to_string(path).doing(what)?;
        total(&text).ok_or_else(|| Error::Reply("callgrind has counted nothing".into()))
    }

    fn count(&mut self, cell: &Cell, keys: usize) -> Result<u64, Error> {
        let (addr, keys) = (self.running.addr, KeySpace::even(keys, cell.value_bytes));
        self.control.call(&["FLUSHALL", "SYNC"])?;
        measure::prepare(addr, cell, &keys)?;
        let mut sender = load::Lockstep::connect(addr, cell, Arc::new(keys.tape(0)))?;
        sender.send(WARM_UP_REQUESTS.div_ceil(cell.pipeline))?;
        // Shards decide in their periodic work whether to prefetch, by the number of keys.
        std::thread::sleep(CRON_WAIT);
        self.dump()?;
        let batches = REQUESTS.div_ceil(cell.pipeline);
        sender.send(batches)?;
        Ok(self.dump()? / (batches * cell.pipeline) as u64)
    }
}

fn total(dump: &str) -> Option<u64> {
    let total = dump.lines().find_map(|line| line.strip_prefix("totals:"))?;
    total.trim().parse().ok().filter(|total| *total > 0)
}

pub(crate) fn run(harness: &Harness<'_>) -> Result<Findings, Error> {
    let stored = harness.options.gate.as_deref().map(read).transpose()?;
    let counts = measure(&harness.plan, harness.setup.keys)?;
    let compared = stored.clone().unwrap_or_default();
    harness.publish(&table(&counts, &compared), &counts)?;
    let findings = stored.map(|stored| findings(&counts, &stored, harness.options.tolerance));
    Ok(findings.unwrap_or_default())
}

/// Counts every cell of the plan, on kevy alone.
fn measure(plan: &Plan, keys: usize) -> Result<Counts, Error> {
    let mut counts = Counts::new();
    // Starting under callgrind takes seconds, so cells share their server.
    let mut servers: Vec<(&Target, Counted)> = Vec::new();
    for planned in &plan.cells {
        let Some(target) = planned
            .targets
            .iter()
            .find(|target| target.kevy().is_some())
        else {
            continue;
        };
        if !servers.iter().any(|(started, _)| *started == target) {
            servers.push((target, Counted::start(target)?));
        }
        let cell = Cell {
            connections: 1,
            ..planned.cell
        };
        for (_, server) in servers.iter_mut().filter(|(started, _)| *started == target) {
            let count = server.count(&cell, keys);
            counts.insert(
                cell.to_string(),
                count.map_err(|error| error.of_server(&target.name))?,
            );
        }
    }
    Ok(counts)
}

fn read(path: &Path) -> Result<Counts, Error> {
    let what = || format!("read {}", path.display());
    serde_json::from_str(&std::fs::read_to_string(path).doing(what)?).doing(what)
}

fn table(counts: &Counts, stored: &Counts) -> String {
    let mut rows = vec![
        ["cell", "instructions", "stored"]
            .map(String::from)
            .to_vec(),
    ];
    rows.extend(counts.iter().map(|(cell, count)| {
        let stored = stored.get(cell).map_or("-".into(), u64::to_string);
        vec![cell.clone(), count.to_string(), stored]
    }));
    aligned(&rows, 1)
}

/// The cells that have become dearer by more than `tolerance`, or that have no stored count.
fn findings(counts: &Counts, stored: &Counts, tolerance: f64) -> Vec<String> {
    let finding = |(cell, &count): (&String, &u64)| match stored.get(cell) {
        None => Some(format!("{cell}: no stored count; write one with --json")),
        Some(&before) => (count as f64 > before as f64 * (1.0 + tolerance))
            .then(|| format!("{cell}: {count} instructions per request, {before} were stored")),
    };
    counts.iter().filter_map(finding).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dearer_or_unknown_cell_shuts_the_gate() {
        let stored = Counts::from([("get".into(), 1000)]);
        let found = |cell: &str, count| findings(&[(cell.into(), count)].into(), &stored, 0.05);
        assert!(found("get", 500).is_empty() && found("get", 1050).is_empty());
        assert_eq!((found("get", 1051).len(), found("set", 1).len()), (1, 1));
    }

    #[test]
    fn a_dump_without_instructions_is_no_count() {
        assert_eq!(total("events: Ir\n\ntotals: 42\n"), Some(42));
        assert_eq!((total("totals: 0\n"), total("")), (None, None));
    }
}
