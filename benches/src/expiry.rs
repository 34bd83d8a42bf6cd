//! `--expiry`: whether active expiry keeps up while clients saturate the server with MGETs of other keys.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;

use crate::application::Workload;
use crate::control::{Control, encode};
use crate::error::Error;
use crate::harness::{Findings, Harness};
use crate::launch::{self, Target};
use crate::load::Load;
use crate::measure::Setup;
use crate::reply::Reply;
use crate::table::aligned;
use crate::workload::{Cell, Command, KeySpace};
use crate::{interrupt, loader};

const EXPIRING_KEYS: u64 = 20_000;
/// Long enough for the load to be running before the first key is due.
const TTL_MS: u64 = 2000;
const LOAD: Cell = Cell {
    command: Command::Application(Workload::MGET),
    connections: 50,
    pipeline: 32,
    value_bytes: 1,
    hop_percent: None,
    fsync: None,
    replicas: None,
};

/// The options of `--expiry`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ExpiryOptions {
    /// Measure instead: how many of 20000 unread keys outlive their TTL under pipelined MGETs
    #[arg(id = "expiry", long = "expiry", group = "mode", conflicts_with_all = ["workloads", "commands", "gate"])]
    pub(crate) is_on: bool,
    /// How long after their deadline --expiry counts the keys, in milliseconds
    #[arg(long, default_value = "5000", value_name = "MS", requires = "expiry")]
    expiry_grace_ms: u32,
    /// Exit 1 when kevy has more overdue keys left
    #[arg(long, value_name = "KEYS", requires = "expiry")]
    max_overdue_keys: Option<u64>,
}

#[derive(Debug, Serialize)]
pub(crate) struct ExpiryResult {
    name: String,
    is_kevy: bool,
    overdue_keys: u64,
    mgets_per_s: f64,
}

pub(crate) fn run(harness: &Harness<'_>, expiry: &ExpiryOptions) -> Result<Findings, Error> {
    let mut results = Vec::new();
    for target in harness.targets() {
        let result = measure(target, &harness.setup, expiry);
        results.push(result.map_err(|error| error.of_server(&target.name))?);
    }
    harness.publish(&table(&results), &results)?;
    Ok(findings(&results, expiry))
}

fn measure(target: &Target, setup: &Setup, options: &ExpiryOptions) -> Result<ExpiryResult, Error> {
    let running = launch::start(target, setup.server_cores.as_ref())?;
    let mut control = Control::connect(running.addr)?;
    let keys = KeySpace::even(setup.keys, LOAD.value_bytes);
    let tape = Arc::new(keys.tape(0));
    Workload::MGET.prepare(running.addr, &LOAD, &keys)?;
    write_expiring_keys(running.addr)?;
    let load = Load::start(running.addr, &LOAD, &tape, setup.load_cores.as_ref(), 0)?;
    // No polling meanwhile: it could give a starved expiry cycle its turn.
    let wait = Duration::from_millis(TTL_MS + u64::from(options.expiry_grace_ms));
    interrupt::pause(wait)?;
    let mgets = load.replies();
    let expired = expired_keys(&mut control)?;
    if let Some(fault) = load.finish()?.faults.first {
        return Err(Error::Reply(fault));
    }
    Ok(ExpiryResult {
        name: target.name.clone(),
        is_kevy: target.kevy().is_some(),
        overdue_keys: EXPIRING_KEYS.saturating_sub(expired),
        mgets_per_s: mgets as f64 / wait.as_secs_f64(),
    })
}

fn write_expiring_keys(addr: SocketAddr) -> Result<(), Error> {
    let ttl = TTL_MS.to_string();
    let write = |id, out: &mut Vec<u8>| {
        let words = ["SET", &format!("expiring:{id}"), "x", "PX", &ttl];
        out.extend(encode(words.into_iter().map(str::as_bytes)));
    };
    loader::fill(addr, 0..EXPIRING_KEYS, write, |reply| {
        reply == Reply::Status(b"OK")
    })
}

fn expired_keys(control: &mut Control) -> Result<u64, Error> {
    control
        .info("stats")?
        .get("expired_keys")
        .and_then(|number| number.parse().ok())
        .ok_or_else(|| Error::Reply("INFO stats has no expired_keys".into()))
}

fn table(results: &[ExpiryResult]) -> String {
    let mut rows = vec![
        ["server", "overdue keys", "MGET k/s"]
            .map(String::from)
            .to_vec(),
    ];
    rows.extend(results.iter().map(|result| {
        vec![
            result.name.clone(),
            result.overdue_keys.to_string(),
            format!("{:.1}", result.mgets_per_s / 1000.0),
        ]
    }));
    aligned(&rows, 1)
}

fn findings(results: &[ExpiryResult], options: &ExpiryOptions) -> Vec<String> {
    let limit = options.max_overdue_keys.unwrap_or(u64::MAX);
    results
        .iter()
        .filter(|result| result.is_kevy && result.overdue_keys > limit)
        .map(|result| {
            format!(
                "{}: {} overdue keys, above {limit}",
                result.name, result.overdue_keys
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_kevy_is_held_to_the_limit() {
        let results =
            [(false, 99), (true, 10), (true, 11)].map(|(is_kevy, overdue_keys)| ExpiryResult {
                name: "x".into(),
                is_kevy,
                overdue_keys,
                mgets_per_s: 1.0,
            });
        let limit = |max_overdue_keys| ExpiryOptions {
            is_on: true,
            expiry_grace_ms: 0,
            max_overdue_keys,
        };
        assert_eq!(
            findings(&results, &limit(Some(10))),
            ["x: 11 overdue keys, above 10"]
        );
        assert!(findings(&results, &limit(None)).is_empty());
    }
}
