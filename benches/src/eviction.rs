//! `--eviction`: resident memory under `maxmemory` while one client writes new keys, and how many keys are held in it.

use kevy_proto::rng::Rng;
use serde::Serialize;

use crate::control::{Control, Value, encode};
use crate::error::Error;
use crate::harness::{Findings, Harness};
use crate::launch::{self, Running, Target};
use crate::measure::Setup;
use crate::reply::Reply;
use crate::stats::{median, ratio};
use crate::table::aligned;
use crate::workload::{Fsync, key};
use crate::{loader, procfs};

const MIB: u64 = 1 << 20;
/// The shortest and the longest value.
const VALUE_BYTES: (u64, u64) = (100, 4000);
/// How much is written once the server is full, in halves of `maxmemory`.
const WRITTEN_HALVES: u64 = 9;
/// How often the server is looked at meanwhile.
const SAMPLES: u64 = 225;

/// The options of `--eviction`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct EvictionOptions {
    /// Measure instead: resident memory under allkeys-lru while new keys are written, without the log and with it
    #[arg(id = "eviction", long = "eviction", group = "mode", conflicts_with_all = ["workloads", "commands", "gate", "fsync"])]
    pub(crate) is_on: bool,
    /// The maxmemory of --eviction, in MiB
    #[arg(long, default_value = "200", value_name = "MIB", requires = "eviction", value_parser = clap::value_parser!(u32).range(1..))]
    eviction_mib: u32,
    /// Exit 1 when kevy's median resident memory is above this ratio to the baseline's
    #[arg(long, value_name = "RATIO", requires = "eviction")]
    max_resident_ratio: Option<f64>,
    /// Exit 1 when kevy's median number of keys is below this ratio to the baseline's
    #[arg(long, value_name = "RATIO", requires = "eviction")]
    min_keys_ratio: Option<f64>,
}

#[derive(Debug, Serialize)]
pub(crate) struct EvictionResult {
    name: String,
    is_kevy: bool,
    has_log: bool,
    resident_mib: f64,
    most_resident_mib: f64,
    keys: f64,
    resident_ratio: Option<f64>,
    keys_ratio: Option<f64>,
}

pub(crate) fn run(harness: &Harness<'_>, eviction: &EvictionOptions) -> Result<Findings, Error> {
    let results = measure(
        harness.targets(),
        &harness.plan.baseline,
        &harness.setup,
        eviction,
    )?;
    harness.publish(&table(&results), &results)?;
    Ok(findings(&results, eviction))
}

/// Measures each target without its log, then with it.
fn measure(
    targets: &[Target],
    baseline: &str,
    setup: &Setup,
    options: &EvictionOptions,
) -> Result<Vec<EvictionResult>, Error> {
    let mut results = Vec::new();
    for fsync in [None, Some(Fsync::Everysec)] {
        let mut rows = Vec::new();
        for target in targets {
            let target = fsync.map_or_else(|| target.clone(), |fsync| target.logging(fsync));
            let row = churn(&target, setup, u64::from(options.eviction_mib) * MIB);
            rows.push(row.map_err(|error| error.of_server(&target.name))?);
        }
        let base = rows.iter().find(|row| row.name == baseline);
        let (resident_mib, keys) = base.map_or((0.0, 0.0), |row| (row.resident_mib, row.keys));
        for row in &mut rows {
            row.resident_ratio = ratio(row.resident_mib, resident_mib);
            row.keys_ratio = ratio(row.keys, keys);
        }
        results.append(&mut rows);
    }
    Ok(results)
}

fn churn(target: &Target, setup: &Setup, limit_bytes: u64) -> Result<EvictionResult, Error> {
    let running = launch::start(target, setup.server_cores.as_ref())?;
    let mut control = Control::connect(running.addr)?;
    set(&mut control, "maxmemory", &limit_bytes.to_string())?;
    set(&mut control, "maxmemory-policy", "allkeys-lru")?;
    // Other measurements turn rewrites of the log off. Here they count, with their default settings.
    set(&mut control, "auto-aof-rewrite-percentage", "100")?;
    if target.kevy().is_none() {
        set(&mut control, "aof-use-rdb-preamble", "yes")?;
    }
    let samples = write_and_sample(&running, &mut control, limit_bytes)?;
    let (resident_mib, keys): (Vec<f64>, Vec<f64>) = samples.into_iter().unzip();
    Ok(EvictionResult {
        name: target.name.clone(),
        is_kevy: target.kevy().is_some(),
        has_log: target.fsync.is_some(),
        resident_mib: median(&resident_mib).unwrap_or_default(),
        most_resident_mib: resident_mib.into_iter().fold(0.0, f64::max),
        keys: median(&keys).unwrap_or_default(),
        resident_ratio: None,
        keys_ratio: None,
    })
}

pub(crate) fn set(control: &mut Control, name: &str, value: &str) -> Result<(), Error> {
    let reply = control.call(&["CONFIG", "SET", name, value])?;
    if matches!(&reply, Value::Text(text) if text == b"OK") {
        return Ok(());
    }
    Err(Error::Reply(format!("CONFIG SET {name}: {reply}")))
}

/// Fills the server and goes on writing. Returns its resident MiB and its keys at even steps of the bytes written since.
fn write_and_sample(
    running: &Running,
    control: &mut Control,
    limit_bytes: u64,
) -> Result<Vec<(f64, f64)>, Error> {
    let churned_bytes = limit_bytes * WRITTEN_HALVES / 2;
    let ((shortest, longest), mut rng) = (VALUE_BYTES, Rng::from_seed(1));
    // Random, since a snapshot may compress it.
    let value: Vec<u8> = (0..longest).map(|_| rng.next_u64() as u8).collect();
    let writes = (0..).scan(0, |written_bytes, id| {
        let length = shortest + rng.below(longest - shortest + 1);
        *written_bytes += length;
        (*written_bytes <= limit_bytes + churned_bytes).then_some((id, length, *written_bytes))
    });
    let mut sample = || {
        let resident_bytes = procfs::resident_bytes_with_children(running.pid())?;
        let keys = control.key_count()?;
        Ok((resident_bytes as f64 / MIB as f64, keys as f64))
    };
    let (mut samples, mut next_sample) = (Vec::new(), limit_bytes);
    let write = |(id, length, written_bytes), out: &mut Vec<u8>| {
        if written_bytes >= next_sample {
            next_sample += churned_bytes / SAMPLES;
            samples.push(sample());
        }
        let words: [&[u8]; 3] = [b"SET", &key(id), &value[..length as usize]];
        out.extend(encode(words.into_iter()));
    };
    loader::fill(running.addr, writes, write, |reply| {
        reply == Reply::Status(b"OK")
    })?;
    samples.into_iter().collect()
}

fn table(results: &[EvictionResult]) -> String {
    let head = ["server", "log", "MiB", "ratio", "most MiB", "keys", "ratio"];
    let shown = |ratio: Option<f64>| ratio.map_or_else(|| "-".into(), |it| format!("{it:.3}"));
    let mut rows = vec![head.map(String::from).to_vec()];
    rows.extend(results.iter().map(|result| {
        vec![
            result.name.clone(),
            if result.has_log { "yes" } else { "no" }.to_owned(),
            format!("{:.1}", result.resident_mib),
            shown(result.resident_ratio),
            format!("{:.1}", result.most_resident_mib),
            format!("{:.0}", result.keys),
            shown(result.keys_ratio),
        ]
    }));
    aligned(&rows, 2)
}

fn findings(results: &[EvictionResult], options: &EvictionOptions) -> Vec<String> {
    let mut findings = Vec::new();
    for result in results.iter().filter(|result| result.is_kevy) {
        let with = if result.has_log { "with" } else { "without" };
        let name = format!("{} {with} the log", result.name);
        if let Some(most) = options.max_resident_ratio
            && result.resident_ratio.is_none_or(|ratio| ratio > most)
        {
            let mib = result.resident_mib;
            findings.push(format!(
                "{name}: {mib:.1} MiB resident, above {most} of the baseline"
            ));
        }
        if let Some(least) = options.min_keys_ratio
            && result.keys_ratio.is_none_or(|ratio| ratio < least)
        {
            let keys = result.keys;
            findings.push(format!(
                "{name}: {keys:.0} keys, below {least} of the baseline"
            ));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn less_memory_does_not_excuse_fewer_keys() {
        let options = EvictionOptions {
            is_on: true,
            eviction_mib: 200,
            max_resident_ratio: Some(1.0),
            min_keys_ratio: Some(0.95),
        };
        let found = |resident_ratio, keys_ratio| {
            let result = EvictionResult {
                name: "kevy".into(),
                is_kevy: true,
                has_log: true,
                resident_mib: 210.0,
                most_resident_mib: 220.0,
                keys: 9000.0,
                resident_ratio: Some(resident_ratio),
                keys_ratio: Some(keys_ratio),
            };
            findings(&[result], &options)
        };
        assert_eq!(found(1.0, 0.95), [""; 0]);
        assert_eq!(
            found(1.01, 1.0),
            ["kevy with the log: 210.0 MiB resident, above 1 of the baseline"]
        );
        assert_eq!(
            found(0.5, 0.94),
            ["kevy with the log: 9000 keys, below 0.95 of the baseline"]
        );
    }
}
