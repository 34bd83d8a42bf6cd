//! `--memory --churn`: where resident memory settles under `maxmemory` after keys have come and gone in several ways.

use std::net::SocketAddr;
use std::time::Duration;

use serde::Serialize;

use super::MemoryOptions;
use super::matrix::{Cell, Kind, send};
use crate::control::Control;
use crate::error::Error;
use crate::eviction::set;
use crate::harness::{Findings, Harness};
use crate::launch::{self, Target};
use crate::table::aligned;
use crate::workload::key;
use crate::{interrupt, procfs};

/// Memory has settled once it has fallen by less than a hundredth of the limit in so many looks, or after the most looks.
const LOOKS: (usize, usize) = (6, 60);
const LOOK_INTERVAL: Duration = Duration::from_millis(500);
/// Keys of the second shape have numbers from this one on.
const SECOND_IDS: u64 = 1 << 32;

/// How nine tenths of the first shape's data go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    /// Only by eviction.
    Eviction,
    Expiry,
    Deletion,
    /// Short strings replace them.
    Overwriting,
    /// Fields are removed from the hashes, which stay.
    Fields,
}

const fn cell(kind: Kind, elements: u64, element_bytes: usize, has_deadline: bool) -> Cell {
    Cell {
        kind,
        elements,
        element_bytes,
        has_deadline,
    }
}

/// A name, the shape that fills the server, how that goes, and the shape that follows it.
const CHURNS: [(&str, Cell, Loss, Cell); 7] = [
    (
        "counters",
        cell(Kind::String, 1, 8, true),
        Loss::Eviction,
        cell(Kind::String, 1, 8, true),
    ),
    (
        "eviction",
        cell(Kind::Zset, 10, 80, true),
        Loss::Eviction,
        cell(Kind::Set, 200, 80, false),
    ),
    (
        "expiry",
        cell(Kind::String, 1, 1000, true),
        Loss::Expiry,
        cell(Kind::String, 1, 4000, true),
    ),
    (
        "deletion",
        cell(Kind::Hash, 10, 80, false),
        Loss::Deletion,
        cell(Kind::List, 10, 800, false),
    ),
    (
        "overwriting",
        cell(Kind::String, 1, 800, false),
        Loss::Overwriting,
        cell(Kind::Hash, 200, 8, false),
    ),
    (
        "fields",
        cell(Kind::ExpiringHash, 5000, 80, false),
        Loss::Fields,
        cell(Kind::String, 1, 800, false),
    ),
    (
        "streams",
        cell(Kind::Pending, 200, 80, false),
        Loss::Deletion,
        cell(Kind::Zset, 200, 800, false),
    ),
];

#[derive(Debug, Serialize)]
pub(crate) struct ChurnResult {
    churn: &'static str,
    name: String,
    is_kevy: bool,
    keys: u64,
    /// Resident memory beyond the empty server's, as a ratio to `maxmemory`: when the writes end, and once it has settled.
    loaded: f64,
    settled: f64,
}

pub(crate) fn run(harness: &Harness<'_>, memory: &MemoryOptions) -> Result<Findings, Error> {
    let results = measure(harness.targets(), memory)?;
    harness.publish(&table(&results), &results)?;
    Ok(findings(&results, harness.options.max_memory_ratio))
}

/// Runs each churn on a fresh instance of each target.
fn measure(targets: &[Target], options: &MemoryOptions) -> Result<Vec<ChurnResult>, Error> {
    let mut results = Vec::new();
    for churn in CHURNS {
        for target in targets {
            eprintln!("{}: {}", target.name, churn.0);
            let result = run_scenario(target, churn, u64::from(options.churn_mib) << 20);
            results.push(result.map_err(|error| error.of_server(&target.name))?);
        }
    }
    Ok(results)
}

fn run_scenario(
    target: &Target,
    (churn, first, loss, second): (&'static str, Cell, Loss, Cell),
    limit_bytes: u64,
) -> Result<ChurnResult, Error> {
    let running = launch::start(target, None)?;
    let mut control = Control::connect(running.addr)?;
    set(&mut control, "maxmemory", &limit_bytes.to_string())?;
    set(&mut control, "maxmemory-policy", "allkeys-lru")?;
    let empty_bytes = procfs::resident_bytes(running.pid())?;
    let grown = || {
        let bytes = procfs::resident_bytes(running.pid())?.saturating_sub(empty_bytes);
        Ok::<_, Error>(bytes as f64 / limit_bytes as f64)
    };
    // Unless eviction is the subject, the first shape only just fits. So its last tenth stays, and holds on to every page.
    let tenths = if loss == Loss::Eviction {
        (10, 15)
    } else {
        (5, 8)
    };
    let count = |cell: Cell, tenths: u64| limit_bytes * tenths / 10 / cell.estimated_bytes();
    send(running.addr, count(first, tenths.0), |id, out| {
        first.write(id, out);
    })?;
    remove(running.addr, (first, count(first, tenths.0)), loss)?;
    send(running.addr, count(second, tenths.1), |id, out| {
        second.write(SECOND_IDS + id, out);
    })?;
    let mut looks = vec![grown()?];
    while looks.len() < LOOKS.1
        && looks
            .last_chunk::<{ LOOKS.0 }>()
            .is_none_or(|[earlier, .., last]| earlier - last > 0.01)
    {
        interrupt::check()?;
        std::thread::sleep(LOOK_INTERVAL);
        looks.push(grown()?);
    }
    Ok(ChurnResult {
        churn,
        name: target.name.clone(),
        is_kevy: target.kevy().is_some(),
        keys: control.key_count()?,
        loaded: looks[0],
        settled: looks[looks.len() - 1],
    })
}

fn remove(addr: SocketAddr, (cell, keys): (Cell, u64), loss: Loss) -> Result<(), Error> {
    let goes = |number: &u64| !number.is_multiple_of(10);
    send(addr, keys, |id, out| match loss {
        Loss::Fields => {
            for number in (0..cell.elements).filter(goes) {
                out.push(&[b"HDEL", &key(id), format!("f:{number}").as_bytes()]);
            }
        }
        Loss::Expiry if goes(&id) => out.push(&[b"PEXPIRE", &key(id), b"1"]),
        Loss::Deletion if goes(&id) => out.push(&[b"DEL", &key(id)]),
        Loss::Overwriting if goes(&id) => out.push(&[b"SET", &key(id), b"gone"]),
        Loss::Eviction | Loss::Expiry | Loss::Deletion | Loss::Overwriting => {}
    })
}

fn table(results: &[ChurnResult]) -> String {
    let mut rows = vec![
        ["churn", "server", "keys", "loaded", "settled"]
            .map(String::from)
            .to_vec(),
    ];
    rows.extend(results.iter().map(|result| {
        let [loaded, settled] = [result.loaded, result.settled].map(|ratio| format!("{ratio:.2}"));
        vec![
            result.churn.into(),
            result.name.clone(),
            result.keys.to_string(),
            loaded,
            settled,
        ]
    }));
    aligned(&rows, 2)
}

/// The churns after which kevy stays above the ratio `most`.
fn findings(results: &[ChurnResult], most: Option<f64>) -> Vec<String> {
    let is_above = |of: &&ChurnResult| of.is_kevy && most.is_some_and(|most| of.settled > most);
    let finding = |of: &ChurnResult| {
        format!(
            "{} settles at {:.2} of maxmemory after the churn {}",
            of.name, of.settled, of.churn
        )
    };
    results.iter().filter(is_above).map(finding).collect()
}
