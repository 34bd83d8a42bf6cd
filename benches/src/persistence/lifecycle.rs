//! `--lifecycle`: an operator's waits for a snapshot, a restart and a full sync, and the bytes on disk, beside a peer with its log.
//!
//! Both servers have their log and all cores. Half of the keys are JSON texts of about 300 bytes, and the others are small
//! hashes, sorted sets and counters.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use fastrand::Rng;

use super::comparison::{Row, compare};
use crate::control::{Control, Value, encode};
use crate::error::Error;
use crate::harness::{Findings, Harness};
use crate::launch::{self, Running, Target};
use crate::reply::Reply;
use crate::{interrupt, loader, procfs};

const RESIDENT: &str = "resident MB";
const FIGURES: [&str; 5] = [
    "snapshot s",
    "on disk MB",
    "restart s",
    RESIDENT,
    "full sync s",
];
const WORDS: [&str; 16] = [
    "order", "invoice", "paid", "pending", "shipped", "basket", "admin", "member", "guest",
    "mobile", "desktop", "north", "south", "east", "west", "premium",
];
const POLL_PERIOD: Duration = Duration::from_millis(10);
const STEP_TIMEOUT: Duration = Duration::from_mins(5);
/// A server has this long to remove or compress the files that a snapshot has superseded.
const CLEAN_UP_TIME: Duration = Duration::from_secs(1);

/// The flags of `--lifecycle`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct LifecycleOptions {
    /// Measure instead: a snapshot, the bytes on disk, a restart and a full sync with the log on, against --baseline with its log
    #[arg(id = "lifecycle", long = "lifecycle", group = "mode", conflicts_with_all = ["workloads", "commands", "threads", "gate", "fsync", "no_kevy", "server_cores"])]
    pub(crate) is_on: bool,
    /// Keys of --lifecycle
    #[arg(long, value_name = "N", default_value = "2000000", value_parser = clap::value_parser!(u64).range(1..), requires = "lifecycle")]
    lifecycle_keys: u64,
    /// With --lifecycle: exit 1 if a ratio other than that of resident memory is higher
    #[arg(long, value_name = "RATIO", requires = "lifecycle")]
    lifecycle_ceiling: Option<f64>,
}

pub(crate) fn run(harness: &Harness<'_>, selected: &LifecycleOptions) -> Result<Findings, Error> {
    let rows = compare(harness, "--lifecycle", FIGURES, |target| {
        sample(target, selected.lifecycle_keys)
    })?;
    Ok(findings(&rows, selected))
}

/// Returns the [`FIGURES`] of one server.
fn sample(target: &Target, keys: u64) -> Result<[f64; 5], Error> {
    let server = launch::start(target, None)?;
    let mut rng = Rng::with_seed(1);
    let write = |id, out: &mut Vec<u8>| {
        out.extend(encode(command(id, &mut rng).iter().map(String::as_bytes)));
    };
    loader::fill(server.addr, 0..keys, write, |reply| {
        !matches!(reply, Reply::Error(_))
    })?;
    timed(&server, &["PING"], is_idle)?;
    let snapshot = timed(&server, &["BGREWRITEAOF"], is_idle)?;
    interrupt::pause(CLEAN_UP_TIME)?;
    let on_disk = bytes_under(server.directory()) as f64 / 1e6;

    let has_all_keys = |control: &mut Control| {
        Ok(control.call(&["DBSIZE"])? == Value::Integer(keys.cast_signed()))
    };
    let server = launch::start_in(target, None, &server.stop()?)?;
    let restart = server.start_time.as_secs_f64() + timed(&server, &["PING"], has_all_keys)?;
    let resident = procfs::resident_bytes(server.pid())? as f64 / 1e6;

    let follow = ["REPLICAOF", "127.0.0.1", &server.addr.port().to_string()];
    let full_sync = timed(&launch::start(target, None)?, &follow, has_all_keys)?;
    Ok([snapshot, on_disk, restart, resident, full_sync])
}

fn command(id: u64, rng: &mut Rng) -> Vec<String> {
    let word = |rng: &mut Rng| WORDS[rng.usize(..WORDS.len())];
    let (name, prefix, arguments) = match id % 6 {
        0 => (
            "HSET",
            "user",
            WORDS[..6]
                .iter()
                .flat_map(|field| [*field, word(rng)].map(String::from))
                .collect(),
        ),
        2 => {
            let member = |_| {
                [
                    rng.u32(..1000).to_string(),
                    format!("user:{}", rng.u32(..1_000_000)),
                ]
            };
            ("ZADD", "rank", (0..8).flat_map(member).collect())
        }
        4 => ("INCRBY", "count", vec![id.to_string()]),
        _ => {
            let items = [(); 4].map(|()| {
                let (sku, state, quantity) = (rng.u32(..1_000_000), word(rng), rng.u8(..9));
                format!(r#"{{"sku": {sku}, "state": "{state}", "quantity": {quantity}}}"#)
            });
            let (token, items) = (rng.u128(..), items.join(", "));
            (
                "SET",
                "cache",
                vec![format!(
                    r#"{{"id": {id}, "token": "{token:x}", "items": [{items}]}}"#
                )],
            )
        }
    };
    [name.to_owned(), format!("{prefix}:{id}")]
        .into_iter()
        .chain(arguments)
        .collect()
}

/// Sends a request, and returns the seconds until its work is done.
pub(super) fn timed(
    server: &Running,
    request: &[&str],
    is_done: impl Fn(&mut Control) -> Result<bool, Error>,
) -> Result<f64, Error> {
    let mut control = Control::connect_waiting(server.addr, STEP_TIMEOUT)?;
    let begun = Instant::now();
    if let Value::Error(error) = control.call(request)? {
        return Err(Error::Reply(format!("{}: {error}", request[0])));
    }
    while !is_done(&mut control)? {
        if begun.elapsed() > STEP_TIMEOUT {
            return Err(Error::Reply(format!(
                "no result {STEP_TIMEOUT:?} after {}",
                request[0]
            )));
        }
        interrupt::pause(POLL_PERIOD)?;
    }
    Ok(begun.elapsed().as_secs_f64())
}

pub(super) fn is_idle(control: &mut Control) -> Result<bool, Error> {
    let info = control.info("persistence")?;
    let is = |field: &str, value: &str| info.get(field).is_some_and(|found| found == value);
    if !is("aof_last_bgrewrite_status", "ok") {
        return Err(Error::Reply("a snapshot has failed".into()));
    }
    let busy = [
        "aof_rewrite_in_progress",
        "aof_rewrite_scheduled",
        "rdb_bgsave_in_progress",
    ];
    Ok(busy.iter().all(|field| is(field, "0")))
}

/// A file that the server removes meanwhile does not count.
fn bytes_under(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries
            .flatten()
            .map(|entry| bytes_under(&entry.path()))
            .sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

fn findings(rows: &[Row], selected: &LifecycleOptions) -> Vec<String> {
    let ceiling = selected.lifecycle_ceiling.unwrap_or(f64::INFINITY);
    rows.iter()
        .filter(|row| row.name != RESIDENT && row.ratio > ceiling)
        .map(|row| {
            format!(
                "{}: {:.2} of the baseline, above {ceiling}",
                row.name, row.ratio
            )
        })
        .collect()
}
