//! `--shard-costs`: what more shards cost a request, in counts, which need no large machine.

use std::fs;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::control::{Control, Value};
use crate::error::{Doing, Error};
use crate::harness::{Findings, Harness};
use crate::interrupt;
use crate::launch::{self, KevyArgs, Launch, Role, Running, Target};
use crate::table::aligned;
use crate::workload::Fsync;

/// Tells kevy that it has 256 cores, so that it routes work as it would on them.
const MANY_CORES: &str = "#include <string.h>
int sched_getaffinity(int pid, size_t size, void *set) { memset(set, 0, size); memset(set, 255, size < 32 ? size : 32); return 0; }";
/// With `-D` the server stays the process that perfgate has started. `-y` names the files.
const STRACE: &str =
    "strace -D -fqy -s0 -e trace=write,writev,pwrite64,pwritev,pwritev2,fsync,fdatasync -o";
const TRACE_FILE: &str = "trace";
const REQUESTS: u32 = 600;
const INTERVAL: Duration = Duration::from_millis(5);
/// Lets the last sync of the writes before a count pass.
const REST: Duration = Duration::from_millis(1500);
const COUNTS: [&str; 4] = ["file writes", "wake-ups", "log bytes", "syncs/s"];

/// The flags of `--shard-costs`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ShardCostOptions {
    /// Measure instead: file writes, wake-ups, log bytes and syncs of a request, by number of shards (needs cc and strace)
    #[arg(id = "shard_costs", long = "shard-costs", group = "mode", conflicts_with_all = ["workloads", "commands", "threads", "gate", "fsync", "no_kevy"])]
    pub(crate) is_on: bool,
    /// Numbers of shards of --shard-costs
    #[arg(long, value_delimiter = ',', value_name = "LIST", default_value = "1,2,8,32", requires = "shard_costs", value_parser = clap::value_parser!(u16).range(1..=256))]
    shard_counts: Vec<u16>,
    /// Fail if a count grows by more than this from the first number of shards to the last
    #[arg(long, value_name = "RATIO", requires = "shard_costs")]
    max_shard_growth: Option<f64>,
}

/// One count of one request.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    name: String,
    /// Pairs of a number of shards and the count.
    counts: Vec<(u16, f64)>,
    growth: f64,
}

impl Row {
    fn new(name: String, counts: Vec<(u16, f64)>) -> Self {
        // One is added, so that a count near zero cannot make the ratio large.
        let padded = |of: Option<&(u16, f64)>| of.map_or(1.0, |(_, count)| count + 1.0);
        let growth = padded(counts.last()) / padded(counts.first());
        Self {
            name,
            counts,
            growth,
        }
    }
}

pub(crate) fn run(harness: &Harness<'_>, selected: &ShardCostOptions) -> Result<Findings, Error> {
    let kevy = harness.kevy()?;
    let rows = measure(&kevy, selected)?;
    harness.publish(&table(&rows, selected), &rows)?;
    Ok(findings(&rows, selected))
}

fn measure(kevy: &KevyArgs, options: &ShardCostOptions) -> Result<Vec<Row>, Error> {
    let scratch = tempfile::tempdir().doing(|| "make a scratch directory".to_owned())?;
    let preload = crate::preload::build(scratch.path(), MANY_CORES)?;
    let mut rows = Vec::new();
    for (deployment, role) in [("alone", None), ("replica", Some(Role::Primary))] {
        let mut columns = Vec::new();
        for &shards in &options.shard_counts {
            eprintln!("{deployment}: --threads {shards}");
            let target = Target {
                name: "kevy".into(),
                launch: Launch::Kevy(KevyArgs {
                    threads: shards.into(),
                    ..kevy.clone()
                }),
                fsync: Some(Fsync::Everysec),
                role: role.clone(),
            };
            columns.push((shards, measure_target(&target, &preload)?));
        }
        for (at, (name, _)) in columns[0].1.iter().enumerate() {
            let counts = columns.iter().map(|(shards, all)| (*shards, all[at].1));
            rows.push(Row::new(format!("{deployment} {name}"), counts.collect()));
        }
    }
    Ok(rows)
}

/// The named counts of each request, less those of the idle server.
fn measure_target(target: &Target, preload: &str) -> Result<Vec<(String, f64)>, Error> {
    let tool: Vec<_> = STRACE
        .split(' ')
        .chain([TRACE_FILE, "-E", preload])
        .collect();
    let server = launch::start_under(&tool, target)?;
    let mut control = Control::connect(server.addr)?;
    let follower = target
        .role
        .as_ref()
        .map(|_| target.standing(Role::ReplicaOf(server.addr)));
    let replica = follower
        .map(|target| launch::start(&target, None))
        .transpose()?;
    if replica.is_some() {
        control.call(&["SET", "probe", "1"])?;
        expect(&mut control, "WAIT 1 0", &Value::Integer(1))?;
    }
    let idle = count(&server, |_| Ok(()))?;
    let mut figures = Vec::new();
    for (command, prefixes) in [("SET", "k"), ("MSET", "abcd")] {
        let busy = count(&server, |number| {
            let pairs: Vec<_> = prefixes
                .chars()
                .map(|prefix| format!("{prefix}{number} {number:016}"))
                .collect();
            expect(
                &mut control,
                &format!("{command} {}", pairs.join(" ")),
                &Value::Text(b"OK".into()),
            )
        })?;
        let named = COUNTS.iter().enumerate();
        figures.extend(
            named.map(|(at, name)| (format!("{command} {name}"), (busy[at] - idle[at]).max(0.0))),
        );
    }
    Ok(figures)
}

fn expect(control: &mut Control, line: &str, wanted: &Value) -> Result<(), Error> {
    match control.call(&line.split(' ').collect::<Vec<_>>())? {
        reply if reply == *wanted => Ok(()),
        reply => Err(Error::Reply(format!("{line} answered {reply}"))),
    }
}

/// Calls `request` at a steady rate, and returns the [`COUNTS`] of that time.
fn count(
    server: &Running,
    mut request: impl FnMut(u32) -> Result<(), Error>,
) -> Result<[f64; 4], Error> {
    let totals = || {
        let trace = fs::read_to_string(server.directory().join(TRACE_FILE))?;
        let files = fs::read_dir(server.directory().join("data"))?;
        let bytes = files
            .flatten()
            .flat_map(|file| file.metadata())
            .map(|file| file.len());
        let [writes, wake_ups, syncs] = count_calls(&trace);
        std::io::Result::Ok([writes, wake_ups, bytes.sum(), syncs])
    };
    let what = || "read the trace and the data directory".to_owned();
    interrupt::pause(REST)?;
    let (before, begun) = (totals().doing(what)?, Instant::now());
    for number in 1..=REQUESTS {
        request(number)?;
        interrupt::pause((INTERVAL * number).saturating_sub(begun.elapsed()))?;
    }
    let (requests, seconds) = (f64::from(REQUESTS), begun.elapsed().as_secs_f64());
    let (after, per) = (
        totals().doing(what)?,
        [requests, requests, requests, seconds],
    );
    Ok(std::array::from_fn(|at| {
        after[at].saturating_sub(before[at]) as f64 / per[at]
    }))
}

/// The writes to files, the wake-ups of other threads and the syncs in the output of strace.
fn count_calls(trace: &str) -> [u64; 3] {
    let [mut writes, mut wake_ups, mut syncs] = [0; 3];
    for (call, arguments) in trace.lines().filter_map(|line| line.split_once('(')) {
        let file = arguments.trim_start_matches(|digit: char| digit.is_ascii_digit());
        if call.ends_with("sync") {
            syncs += 1;
        } else if file.starts_with("</") {
            writes += 1;
        } else if file.starts_with("<anon_inode:[eventfd") {
            wake_ups += 1;
        }
    }
    [writes, wake_ups, syncs]
}

fn table(rows: &[Row], options: &ShardCostOptions) -> String {
    let line = |first: &str, cells: Vec<String>, last: String| {
        [vec![first.into()], cells, vec![last]].concat()
    };
    let shards = options.shard_counts.iter().map(u16::to_string);
    let mut lines = vec![line("shards", shards.collect(), "growth".into())];
    lines.extend(rows.iter().map(|row| {
        let counts = row.counts.iter().map(|(_, count)| format!("{count:.1}"));
        line(&row.name, counts.collect(), format!("{:.1}", row.growth))
    }));
    aligned(&lines, 1)
}

fn findings(rows: &[Row], options: &ShardCostOptions) -> Vec<String> {
    let most = options.max_shard_growth.unwrap_or(f64::INFINITY);
    let above = rows.iter().filter(|row| row.growth > most);
    above
        .map(|row| format!("{}: growth {:.2} is above {most}", row.name, row.growth))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_call_counts_once_and_a_socket_not_at_all() {
        let trace = r#"7 pwrite64(12</data/1.log>, ""..., 70, 64) = 70
8 fdatasync(12</data/1.log> <unfinished ...>
7 write(5<anon_inode:[eventfd]>, ""..., 8) = 8
8 <... fdatasync resumed>) = 0
7 writev(9<socket:[4711]>, [...], 2) = 5"#;
        assert_eq!(count_calls(trace), [1, 1, 1]);
    }

    #[test]
    fn only_growth_above_the_limit_shuts_the_gate() {
        let options = ShardCostOptions {
            is_on: true,
            shard_counts: vec![1, 8],
            max_shard_growth: Some(2.5),
        };
        let rows = [("flat", 1.5), ("steep", 7.0)]
            .map(|(name, last)| Row::new(name.into(), vec![(1, 0.0), (8, last)]));
        assert_eq!(
            findings(&rows, &options),
            ["steep: growth 8.00 is above 2.5"]
        );
    }
}
