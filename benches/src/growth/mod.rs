//! `--growth`: the CPU time of requests on a server that holds N and 10 N of something, beside the baseline's.

mod loads;

use std::time::{Duration, Instant};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;

use crate::control::{ANSWER_TIMEOUT, Control, Value};
use crate::error::Error;
use crate::harness::{Findings, Harness};
use crate::launch::{self, Running, Target};
use crate::measure::Setup;
use crate::table::{aligned, dash};
use crate::{interrupt, procfs};
use loads::{Holder, LOADS, Load, encode_all};

const FACTOR: usize = 10;
/// A probe is measured so many times, for so long or for so many calls. The least time counts.
const ROUNDS: usize = 5;
const ROUND: (Duration, usize) = (Duration::from_millis(8), 400);
/// Calls in a pipeline, and items.
const CALLS: usize = 20;
const ITEMS: usize = 500;
/// Growth below this is that of the processor's caches and of logarithms, in any server.
const HARMLESS_GROWTH: f64 = 2.0;

/// The flags of `--growth`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct GrowthOptions {
    /// Measure instead: how the cost of requests grows with ten times the keys, elements, clients, waiters, channels or scripts
    #[arg(id = "growth", long = "growth", group = "mode", conflicts_with_all = ["workloads", "commands", "gate", "fsync"])]
    pub(crate) is_on: bool,
    /// Only these, such as "keys,sorted set" [default: all]
    #[arg(long, value_delimiter = ',', value_name = "NAME", requires = "growth", value_parser = clap::builder::PossibleValuesParser::new(LOADS.iter().map(|load| load.name)))]
    growing: Vec<String>,
    /// Fail if a cost more than doubles, grows by more than this times the baseline's factor, and ends above the baseline's
    #[arg(long, value_name = "RATIO", requires = "growth")]
    max_growth_ratio: Option<f64>,
}

/// One probe on one server.
#[derive(Debug, Serialize)]
pub(crate) struct Row {
    growing: &'static str,
    count: usize,
    requests: &'static str,
    server: String,
    is_kevy: bool,
    /// CPU time of a call at N and at 10 N. None if the server refuses it.
    micros: Option<[f64; 2]>,
    baseline_micros: Option<[f64; 2]>,
}

pub(crate) fn run(harness: &Harness<'_>, selected: &GrowthOptions) -> Result<Findings, Error> {
    let rows = measure(
        harness.targets(),
        &harness.plan.baseline,
        &harness.setup,
        selected,
    )?;
    harness.publish(&table(&rows), &rows)?;
    Ok(findings(&rows, selected))
}

fn measure(
    targets: &[Target],
    baseline: &str,
    setup: &Setup,
    options: &GrowthOptions,
) -> Result<Vec<Row>, Error> {
    // If that is too few, a connection fails and says so.
    let maximum = getrlimit(Resource::Nofile).maximum;
    _ = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    );
    let is_wanted = |load: &&Load| {
        options.growing.is_empty() || options.growing.iter().any(|name| name == load.name)
    };
    let mut rows = Vec::new();
    for load in LOADS.iter().filter(is_wanted) {
        eprintln!("{}: {} and {}", load.name, load.count, FACTOR * load.count);
        let of_target = |target: &Target| {
            measure_load(target, setup, load).map_err(|error| error.of_server(&target.name))
        };
        let all: Vec<_> = targets.iter().map(of_target).collect::<Result<_, _>>()?;
        let base = targets.iter().position(|target| target.name == baseline);
        for (at, requests) in load.probes.iter().enumerate() {
            let others = targets.iter().zip(&all);
            rows.extend(
                others
                    .filter(|(of, _)| of.name != baseline || targets.len() == 1)
                    .map(|(target, micros)| Row {
                        growing: load.name,
                        count: load.count,
                        requests,
                        server: target.name.clone(),
                        is_kevy: target.kevy().is_some(),
                        micros: micros[at],
                        baseline_micros: base.and_then(|base| all[base][at]),
                    }),
            );
        }
    }
    Ok(rows)
}

fn measure_load(
    target: &Target,
    setup: &Setup,
    load: &Load,
) -> Result<Vec<Option<[f64; 2]>>, Error> {
    let [small, large] = [load.count, FACTOR * load.count].map(|count| {
        let running = launch::start(target, setup.server_cores.as_ref())?;
        Ok::<_, Error>((fill(&running, load, count)?, running))
    });
    let ((Some(_small_holders), small), (Some(_large_holders), large)) = (small?, large?) else {
        return Ok(vec![None; load.probes.len()]);
    };
    load.probes
        .iter()
        .map(|text| probe([&small, &large], text, load.count))
        .collect()
}

/// Returns the connections that have to stay open. None if the server refuses an item.
fn fill(running: &Running, load: &Load, count: usize) -> Result<Option<Vec<Control>>, Error> {
    let mut first = Control::connect(running.addr)?;
    let (mut holders, mut is_accepted) = (Vec::new(), call(&mut first, load.first, 0..1, 1)?);
    let step = if load.holder == Holder::One { ITEMS } else { 1 };
    for start in (0..count).step_by(step) {
        let items = start..count.min(start + step);
        if load.holder == Holder::One {
            is_accepted &= call(&mut first, load.item, items, count)?;
            continue;
        }
        let (mut holder, mut out) = (Control::connect(running.addr)?, Vec::new());
        if load.holder == Holder::Each {
            is_accepted &= call(&mut holder, load.item, items, count)?;
        } else {
            encode_all(load.item, (start, count), &mut out);
            if load.holder == Holder::Served {
                // Sent ahead, so that the generator need not answer. The replies stay in the socket.
                let last = load.item.rsplit(';').next().unwrap_or_default();
                (0..ROUNDS * ROUND.1).for_each(|_| _ = encode_all(last, (start, count), &mut out));
            }
            holder.send(&out)?;
        }
        holders.push(holder);
    }
    let began = Instant::now();
    while matches!(load.holder, Holder::Blocked | Holder::Served)
        && first.info("clients")?.get("blocked_clients") != Some(&count.to_string())
    {
        if began.elapsed() > ANSWER_TIMEOUT {
            return Err(Error::Reply(format!(
                "{count} clients have not blocked in {}",
                load.item
            )));
        }
        std::thread::sleep(ROUND.0);
    }
    holders.push(first);
    Ok(is_accepted.then_some(holders))
}

/// Sends `text` for each number, in one pipeline. Returns whether no reply was an error.
fn call(
    control: &mut Control,
    text: &str,
    numbers: std::ops::Range<usize>,
    modulus: usize,
) -> Result<bool, Error> {
    interrupt::check()?;
    let mut out = Vec::new();
    let count: usize = numbers
        .map(|number| encode_all(text, (number, modulus), &mut out))
        .sum();
    control.send(&out)?;
    (0..count).try_fold(true, |is_accepted, _| {
        Ok(!matches!(control.receive()?, Value::Error(_)) && is_accepted)
    })
}

/// Each server's CPU time for one call, in microseconds. They take turns, since the speed of a machine drifts.
fn probe(servers: [&Running; 2], text: &str, modulus: usize) -> Result<Option<[f64; 2]>, Error> {
    // Numbers begin high, so that a deadline such as `9#` is far away.
    const FIRST: usize = 1000;
    let mut controls = [
        Control::connect(servers[0].addr)?,
        Control::connect(servers[1].addr)?,
    ];
    let (mut next, mut least) = (FIRST, [f64::MAX; 2]);
    for at in (0..2).cycle().take(2 * ROUNDS) {
        let spent = || {
            // Its threads go to sleep, which books their time.
            std::thread::sleep(Duration::from_millis(1));
            procfs::cpu_nanos(servers[at].pid())
        };
        let (before, first, began) = (spent()?, next, Instant::now());
        while next == first || (began.elapsed() < ROUND.0 && next - first < ROUND.1) {
            if !call(&mut controls[at], text, next..next + CALLS, modulus)? {
                return Ok(None);
            }
            next += CALLS;
        }
        least[at] =
            least[at].min(spent()?.saturating_sub(before) as f64 / 1000.0 / (next - first) as f64);
    }
    Ok(Some(least))
}

fn table(rows: &[Row]) -> String {
    let head = [
        "growing",
        "requests",
        "server",
        "N",
        "us at N",
        "at 10 N",
        "factor",
        "baseline: us at N",
        "at 10 N",
        "factor",
    ];
    let shown = |micros: Option<[f64; 2]>| {
        let figures = micros.map(|[small, large]| [small, large, large / small]);
        figures.map_or_else(
            || [(); 3].map(|()| dash()),
            |all| all.map(|figure| format!("{figure:.1}")),
        )
    };
    let mut lines = vec![head.map(String::from).to_vec()];
    for row in rows {
        let names = [
            row.growing.into(),
            name_of(row),
            row.server.clone(),
            row.count.to_string(),
        ];
        lines.push([&names[..], &shown(row.micros), &shown(row.baseline_micros)].concat());
    }
    aligned(&lines, 3)
}

fn name_of(row: &Row) -> String {
    const LONGEST: usize = 48;
    row.requests
        .chars()
        .take_while(|character| *character != '\n')
        .take(LONGEST)
        .collect()
}

fn findings(rows: &[Row], options: &GrowthOptions) -> Vec<String> {
    let finding = |row: &Row| {
        let what = format!("{} with more {}", name_of(row), row.growing);
        let Some([small, large]) = row.micros else {
            return Some(format!("{what}: refused"));
        };
        // What the baseline lacks has to stay flat.
        let [base_small, base_large] = row.baseline_micros.unwrap_or([small; 2]);
        let most = options.max_growth_ratio? * (base_large / base_small).max(1.0);
        (large / small > most.max(HARMLESS_GROWTH) && large > base_large).then(|| {
            format!("{what}: from {small:.1} to {large:.1} us, the baseline from {base_small:.1} to {base_large:.1}")
        })
    };
    rows.iter()
        .filter(|row| row.is_kevy)
        .filter_map(finding)
        .collect()
}
