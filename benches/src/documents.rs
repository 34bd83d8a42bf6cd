//! `--documents`: reads and changes JSON documents of 1 KB and 1 MB, and measures their memory.

use crate::control::{Control, Value, encode};
use crate::error::{Doing, Error};
use crate::harness::{Findings, Harness, interleaved};
use crate::launch::{self, Running, Target};
use crate::load::{Load, PreparedBatch, Replay, check_errors};
use crate::reply::Reply;
use crate::scaling::trial::window;
use crate::stats::{median, paired_ratio};
use crate::table::{aligned, two_digits};
use crate::{interrupt, loader, procfs};
use fastrand::Rng;
use serde::Serialize;
use std::sync::Arc;

/// The name of each size, and the number of items of about 125 bytes that make it.
const SIZES: [(&str, usize); 2] = [("1 KB", 8), ("1 MB", 8000)];
/// The items of all documents of one size: 32 MB of text, which is more than the processor caches.
const ALL_ITEMS: usize = 256_000;
const CONNECTIONS: usize = 4;
const PIPELINE: usize = 32;
/// The most items in a batch of whole documents. Batches are counted when they end, so long ones would blur the rate.
const BATCH_ITEMS: usize = 16_000;

const OPERATIONS: [(&str, Operation); 5] = [
    ("get field", Operation::GetField),
    ("get document", Operation::GetDocument),
    ("set field", Operation::SetField),
    ("increment field", Operation::IncrementField),
    ("set document", Operation::SetDocument),
];
const MEMORY: &str = "bytes per document";

#[derive(Clone, Copy)]
enum Operation {
    GetField,
    GetDocument,
    SetField,
    IncrementField,
    SetDocument,
}

#[derive(Debug, Serialize)]
struct Row {
    size: &'static str,
    subject: &'static str,
    server: String,
    is_kevy: bool,
    /// Requests per second, or bytes.
    median: f64,
    ratio: Option<f64>,
}

pub(crate) fn run(harness: &Harness<'_>, floor: Option<f64>) -> Result<Findings, Error> {
    let (targets, mut rows) = (harness.targets(), Vec::new());
    let baseline = targets
        .iter()
        .position(|target| target.name == harness.plan.baseline);
    for (size, items) in SIZES {
        let mut random = Rng::with_seed(0);
        let texts: Vec<String> = (0..ALL_ITEMS / items)
            .map(|_| document(items, &mut random))
            .collect();
        let loads = OPERATIONS.map(|(_, operation)| batches(operation, &texts, &mut random));
        let samples = interleaved(targets, harness.options.rounds(), |target| {
            measure(harness, target, &texts, &loads)
        })?;
        for (column, subject) in [MEMORY]
            .into_iter()
            .chain(OPERATIONS.map(|(name, _)| name))
            .enumerate()
        {
            let figures = |server: usize| -> Vec<f64> {
                samples[server].iter().map(|round| round[column]).collect()
            };
            rows.extend(
                targets.iter().enumerate().map(|(server, target)| Row {
                    size,
                    subject,
                    server: target.name.clone(),
                    is_kevy: target.kevy().is_some(),
                    median: median(&figures(server)).unwrap_or_default(),
                    ratio: baseline
                        .and_then(|baseline| paired_ratio(&figures(server), &figures(baseline))),
                }),
            );
        }
    }
    harness.publish(&table(&rows), &rows)?;
    Ok(rows
        .iter()
        .filter_map(|row| finding(row, floor, harness.options.max_memory_ratio))
        .collect())
}

/// An order. The names of members and the tags repeat, and the other strings do not.
fn document(items: usize, random: &mut Rng) -> String {
    let item = |_| {
        format!(
            r#"{{"id":{},"name":{},"price":{}.{},"in_stock":{},"tags":["new","{}"],"size":{{"width":{},"height":{}}}}}"#,
            random.u32(..1_000_000),
            name(random),
            random.u32(..1000),
            5 + 10 * random.u32(..10),
            random.bool(),
            ["sale", "gift", "bulk"][random.usize(..3)],
            random.u8(..100),
            random.u8(..100),
        )
    };
    let items: Vec<String> = (0..items).map(item).collect();
    format!(
        r#"{{"customer":{},"items":[{}]}}"#,
        name(random),
        items.join(",")
    )
}

/// A JSON string. Its length varies, so that replacing it moves its neighbours.
fn name(random: &mut Rng) -> String {
    let letters: String = (0..random.usize(10..22))
        .map(|_| random.lowercase())
        .collect();
    format!("\"{letters}\"")
}

fn batches(operation: Operation, texts: &[String], random: &mut Rng) -> Arc<[PreparedBatch]> {
    let items = ALL_ITEMS / texts.len();
    let (requests, pipeline) = match operation {
        Operation::GetDocument | Operation::SetDocument => {
            (texts.len(), PIPELINE.min(BATCH_ITEMS / items))
        }
        Operation::GetField | Operation::SetField | Operation::IncrementField => {
            (ALL_ITEMS / 4, PIPELINE)
        }
    };
    let mut request = || {
        let (number, item) = (random.usize(..texts.len()), random.usize(..items));
        let (command, path, value) = match operation {
            Operation::GetField => ("JSON.GET", format!("$.items[{item}].price"), None),
            Operation::GetDocument => ("JSON.GET", "$".to_owned(), None),
            Operation::SetField => (
                "JSON.SET",
                format!("$.items[{item}].name"),
                Some(name(random)),
            ),
            Operation::IncrementField => (
                "JSON.NUMINCRBY",
                format!("$.items[{item}].size.width"),
                Some("1".to_owned()),
            ),
            Operation::SetDocument => ("JSON.SET", "$".to_owned(), Some(texts[number].clone())),
        };
        vec![
            [command.to_owned(), format!("order:{number}"), path]
                .into_iter()
                .chain(value)
                .collect(),
        ]
    };
    (0..requests / pipeline)
        .map(|_| PreparedBatch::new(pipeline, &mut request))
        .collect()
}

/// Returns the memory per document, followed by the rate of each load.
fn measure(
    harness: &Harness<'_>,
    target: &Target,
    texts: &[String],
    loads: &[Arc<[PreparedBatch]>],
) -> Result<Vec<f64>, Error> {
    let setup = &harness.setup;
    let server = launch::start(target, setup.server_cores.as_ref())?;
    let mut figures = vec![fill(&server, texts)? as f64 / texts.len() as f64];
    for batches in loads {
        figures.push(replay_rate(
            harness,
            &server,
            batches,
            CONNECTIONS,
            PIPELINE,
        )?);
    }
    Ok(figures)
}

/// The requests per second while some connections repeat `batches`, each from a different place.
pub(crate) fn replay_rate(
    harness: &Harness<'_>,
    server: &Running,
    batches: &Arc<[PreparedBatch]>,
    connections: usize,
    pipeline: usize,
) -> Result<f64, Error> {
    let setup = &harness.setup;
    let connect = |number| {
        let stream = Control::connect(server.addr)?.into_stream();
        Replay::new(
            stream,
            Arc::clone(batches),
            number * batches.len() / connections,
        )
        .doing(|| "prepare a connection".to_owned())
    };
    let clients = (0..connections).map(connect).collect::<Result<_, _>>()?;
    let load = Load::with_clients(clients, setup.load_cores.as_ref())?;
    interrupt::pause(setup.warm_up)?;
    let sample = window(
        &load,
        std::slice::from_ref(server),
        setup.window,
        (connections * pipeline) as u64,
    );
    load.finish()?;
    check_errors(server)?;
    Ok(sample?.ops_per_s)
}

/// Stores the documents, and returns the growth of the server's resident memory.
fn fill(server: &Running, texts: &[String]) -> Result<u64, Error> {
    let mut control = Control::connect(server.addr)?;
    if let Value::Error(error) = control.call(&["JSON.GET", "order:0"])? {
        return Err(Error::Reply(format!(
            "--documents needs a --server with JSON: {error}"
        )));
    }
    let before = procfs::anonymous_bytes(server.pid())?;
    let write = |(number, text): (usize, &String), out: &mut Vec<u8>| {
        out.extend(encode(
            ["JSON.SET", &format!("order:{number}"), "$", text]
                .into_iter()
                .map(str::as_bytes),
        ));
    };
    loader::fill(server.addr, texts.iter().enumerate(), write, |reply| {
        reply == Reply::Status(b"OK")
    })?;
    if control.call(&["JSON.GET", "order:0"])? != Value::Text(texts[0].clone().into()) {
        return Err(Error::Reply(
            "JSON.GET differs from the stored text".to_owned(),
        ));
    }
    control.call(&["MEMORY", "PURGE"])?;
    Ok(procfs::anonymous_bytes(server.pid())?.saturating_sub(before))
}

fn table(rows: &[Row]) -> String {
    let mut lines = vec![
        ["size", "subject", "server", "per second, or bytes", "ratio"]
            .map(String::from)
            .to_vec(),
    ];
    lines.extend(rows.iter().map(|row| {
        vec![
            row.size.to_owned(),
            row.subject.to_owned(),
            row.server.clone(),
            format!("{:.0}", row.median),
            two_digits(row.ratio),
        ]
    }));
    aligned(&lines, 3)
}

fn finding(row: &Row, floor: Option<f64>, memory_ceiling: Option<f64>) -> Option<String> {
    let (allowed, limit) = match row.subject {
        MEMORY => (0.0..=memory_ceiling?, memory_ceiling?),
        _ => (floor?..=f64::INFINITY, floor?),
    };
    let fails = row.is_kevy && !row.ratio.is_some_and(|ratio| allowed.contains(&ratio));
    fails.then(|| {
        format!(
            "{} {}: ratio {} misses {limit}",
            row.size,
            row.subject,
            two_digits(row.ratio)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_are_json_of_the_stated_sizes() {
        for ((_, items), bytes) in SIZES.into_iter().zip([1000, 1_000_000]) {
            let text = document(items, &mut Rng::with_seed(0));
            serde_json::from_str::<serde::de::IgnoredAny>(&text).unwrap();
            assert!(text.len().abs_diff(bytes) < bytes / 10, "{}", text.len());
        }
    }

    #[test]
    fn rates_have_a_floor_and_memory_has_a_ceiling() {
        let fails = |subject, ratio| {
            let row = Row {
                size: "1 KB",
                subject,
                server: "kevy".to_owned(),
                is_kevy: true,
                median: 1.0,
                ratio,
            };
            finding(&row, Some(1.5), Some(0.8)).is_some()
        };
        let ratios = [Some(0.8), Some(1.0), Some(1.5), None];
        assert_eq!(
            ratios.map(|ratio| fails("get field", ratio)),
            [true, true, false, true]
        );
        assert_eq!(
            ratios.map(|ratio| fails(MEMORY, ratio)),
            [false, true, true, true]
        );
    }
}
