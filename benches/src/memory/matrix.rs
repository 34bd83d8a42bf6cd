//! `--memory --matrix`: resident memory per key for every type, number of elements and size of element.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

use super::MemoryOptions;
use crate::control::{Control, Value, encode};
use crate::error::Error;
use crate::harness::{Findings, Harness};
use crate::launch::{self, Target};
use crate::stats::ratio;
use crate::table::aligned;
use crate::workload::key;
use crate::{interrupt, procfs};

const ELEMENTS: [u64; 4] = [1, 10, 200, 5000];
const ELEMENT_BYTES: [usize; 3] = [8, 80, 800];
/// In a longer collection a key's deadline is less than a hundredth of its memory.
const MOST_ELEMENTS_WITH_DEADLINE: u64 = 10;
const TIME_TO_LIVE: &[u8] = b"36000";
/// Servers give their buffers back within this time after a client has left.
const SETTLING: Duration = Duration::from_millis(1300);
/// So many cells are measured at a time. Nothing is timed, and much of a measurement is waiting.
const CONCURRENT_CELLS: usize = 6;
const CHUNK_BYTES: usize = 64 << 10;

/// What a key holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Kind {
    String,
    List,
    Set,
    Hash,
    /// A hash whose fields have deadlines
    ExpiringHash,
    Zset,
    Stream,
    /// A stream whose entries are all pending for two consumers
    Pending,
    /// An empty stream with a group, whose consumers are the elements
    Consumers,
}

/// One shape of key.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Cell {
    pub(super) kind: Kind,
    pub(super) elements: u64,
    pub(super) element_bytes: usize,
    pub(super) has_deadline: bool,
}

/// One server with one cell.
#[derive(Debug, Serialize)]
pub(crate) struct CellResult {
    #[serde(flatten)]
    cell: Cell,
    name: String,
    is_kevy: bool,
    keys: u64,
    bytes_per_key: f64,
    ratio: Option<f64>,
}

/// Requests that wait to be sent.
#[derive(Default)]
pub(super) struct Requests {
    bytes: Vec<u8>,
    count: usize,
}

impl Requests {
    pub(super) fn push(&mut self, words: &[&[u8]]) {
        self.bytes.extend(encode(words.iter().copied()));
        self.count += 1;
    }

    fn push_with(&mut self, head: &[&[u8]], tail: impl Iterator<Item = Vec<u8>>) {
        let tail: Vec<_> = tail.collect();
        let words: Vec<_> = head
            .iter()
            .copied()
            .chain(tail.iter().map(Vec::as_slice))
            .collect();
        self.push(&words);
    }
}

/// Sends what `write` makes of each number below `count`, and fails at an error reply.
pub(super) fn send(
    addr: SocketAddr,
    count: u64,
    write: impl Fn(u64, &mut Requests),
) -> Result<(), Error> {
    let (mut control, mut requests) = (Control::connect(addr)?, Requests::default());
    for id in 0..count {
        write(id, &mut requests);
        if requests.bytes.len() < CHUNK_BYTES && id + 1 < count {
            continue;
        }
        interrupt::check()?;
        let Requests { bytes, count } = std::mem::take(&mut requests);
        control.send(&bytes)?;
        for _ in 0..count {
            if let Value::Error(text) = control.receive()? {
                return Err(Error::Reply(text));
            }
        }
    }
    Ok(())
}

impl Cell {
    /// About what a key takes in Redis. It decides how many keys are written.
    pub(super) fn estimated_bytes(self) -> u64 {
        let is_stream = matches!(self.kind, Kind::Stream | Kind::Pending | Kind::Consumers);
        let copies = 1 + u64::from(self.kind == Kind::Consumers);
        64 + u64::from(is_stream) * 1024 + self.elements * copies * (self.element_bytes as u64 + 16)
    }

    fn element(self, number: u64) -> Vec<u8> {
        let mut element = format!("{number:07x}").into_bytes();
        element.resize(self.element_bytes, b'x');
        element
    }

    /// Adds the requests that make the key with this number.
    pub(super) fn write(self, id: u64, out: &mut Requests) {
        let (key, numbers) = (&key(id)[..], 0..self.elements);
        let elements = numbers.clone().map(|number| self.element(number));
        let field = |number: u64| format!("f:{number}").into_bytes();
        let text = |number: u64| number.to_string().into_bytes();
        match self.kind {
            Kind::String => out.push_with(&[b"SET", key], elements),
            Kind::List => out.push_with(&[b"RPUSH", key], elements),
            Kind::Set => out.push_with(&[b"SADD", key], elements),
            Kind::Hash | Kind::ExpiringHash => {
                let pairs = numbers
                    .clone()
                    .flat_map(|number| [field(number), self.element(number)]);
                out.push_with(&[b"HSET", key], pairs);
            }
            Kind::Zset => {
                // A prime step spreads the members over the order.
                let pair = |number| [text(number * 7919 % self.elements), self.element(number)];
                out.push_with(&[b"ZADD", key], numbers.clone().flat_map(pair));
            }
            Kind::Stream | Kind::Pending => {
                elements.for_each(|element| out.push(&[b"XADD", key, b"*", b"f", &element]));
            }
            Kind::Consumers => {
                out.push(&[b"XGROUP", b"CREATE", key, b"g", b"0", b"MKSTREAM"]);
                elements.for_each(|element| {
                    out.push(&[b"XGROUP", b"CREATECONSUMER", key, b"g", &element]);
                });
            }
        }
        if self.kind == Kind::ExpiringHash {
            let head: [&[u8]; 5] = [
                b"HEXPIRE",
                key,
                TIME_TO_LIVE,
                b"FIELDS",
                &text(self.elements),
            ];
            out.push_with(&head, numbers.map(field));
        } else if self.kind == Kind::Pending {
            out.push(&[b"XGROUP", b"CREATE", key, b"g", b"0"]);
            let half = text(self.elements.div_ceil(2));
            for name in [b"c0", b"c1"] {
                out.push(&[
                    b"XREADGROUP",
                    b"GROUP",
                    b"g",
                    name,
                    b"COUNT",
                    &half,
                    b"STREAMS",
                    key,
                    b">",
                ]);
            }
        }
        if self.has_deadline {
            out.push(&[b"EXPIRE", key, TIME_TO_LIVE]);
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = self.kind.to_possible_value().ok_or(fmt::Error)?;
        let deadline = if self.has_deadline { "+ttl" } else { "" };
        write!(
            f,
            "{}:{}x{}{deadline}",
            kind.get_name(),
            self.elements,
            self.element_bytes
        )
    }
}

fn cells(kinds: &[Kind]) -> Vec<Cell> {
    let mut cells = Vec::new();
    for &kind in if kinds.is_empty() {
        Kind::value_variants()
    } else {
        kinds
    } {
        for elements in ELEMENTS
            .into_iter()
            .filter(|count| kind != Kind::String || *count == 1)
        {
            for element_bytes in ELEMENT_BYTES {
                let deadlines = [false]
                    .into_iter()
                    .chain((elements <= MOST_ELEMENTS_WITH_DEADLINE).then_some(true));
                cells.extend(deadlines.map(|has_deadline| Cell {
                    kind,
                    elements,
                    element_bytes,
                    has_deadline,
                }));
            }
        }
    }
    cells
}

pub(crate) fn run(harness: &Harness<'_>, memory: &MemoryOptions) -> Result<Findings, Error> {
    let results = measure(harness.targets(), &harness.plan.baseline, memory)?;
    harness.publish(&table(&results), &results)?;
    Ok(findings(
        &results,
        harness.options.max_memory_ratio,
        memory.max_mean_ratio,
    ))
}

/// Fills a fresh instance of each target with each cell.
fn measure(
    targets: &[Target],
    baseline: &str,
    options: &MemoryOptions,
) -> Result<Vec<CellResult>, Error> {
    let weigh_all = |cell: Cell| {
        let keys = (u64::from(options.matrix_mib) << 20).div_ceil(cell.estimated_bytes());
        let weighed = targets
            .iter()
            .map(|target| weigh(target, cell, keys).map_err(|error| error.of_server(&target.name)));
        let mut rows = weighed.collect::<Result<Vec<_>, _>>()?;
        let base = rows.iter().find(|row| row.name == baseline);
        let base = base.map_or(0.0, |row| row.bytes_per_key);
        rows.iter_mut()
            .for_each(|row| row.ratio = ratio(row.bytes_per_key, base));
        Ok::<_, Error>(rows)
    };
    let mut results = Vec::new();
    for cells in cells(&options.kinds).chunks(CONCURRENT_CELLS) {
        eprintln!("{} and the next cells", cells[0]);
        std::thread::scope(|scope| {
            let threads: Vec<_> = cells
                .iter()
                .map(|cell| scope.spawn(|| weigh_all(*cell)))
                .collect();
            for thread in threads {
                results.extend(thread.join().expect("a panic ends the process")?);
            }
            Ok::<_, Error>(())
        })?;
    }
    Ok(results)
}

fn weigh(target: &Target, cell: Cell, keys: u64) -> Result<CellResult, Error> {
    let running = launch::start(target, None)?;
    let mut control = Control::connect(running.addr)?;
    let before = procfs::anonymous_bytes(running.pid())?;
    send(running.addr, keys, |id, out| cell.write(id, out))?;
    let held = control.key_count()?;
    if held != keys {
        return Err(Error::Reply(format!(
            "it holds {held} keys of {cell}, not {keys}"
        )));
    }
    std::thread::sleep(SETTLING);
    control.call(&["MEMORY", "PURGE"])?;
    let grown = procfs::anonymous_bytes(running.pid())?.saturating_sub(before);
    Ok(CellResult {
        cell,
        name: target.name.clone(),
        is_kevy: target.kevy().is_some(),
        keys,
        bytes_per_key: grown as f64 / keys as f64,
        ratio: None,
    })
}

/// The geometric mean of the ratios of one server.
fn mean_ratio(results: &[CellResult], name: &str) -> Option<f64> {
    let ratios = results
        .iter()
        .filter(|result| result.name == name)
        .map(|result| result.ratio.map(f64::ln));
    let logarithms: Vec<f64> = ratios.collect::<Option<_>>()?;
    Some((logarithms.iter().sum::<f64>() / logarithms.len() as f64).exp())
}

/// The servers, each by its first result.
fn servers(results: &[CellResult]) -> &[CellResult] {
    let next_cell = results
        .iter()
        .skip(1)
        .position(|result| result.name == results[0].name);
    &results[..next_cell.map_or(results.len(), |at| at + 1)]
}

/// A row for each cell, with the bytes per key and the ratio of each server.
fn table(results: &[CellResult]) -> String {
    let shown =
        |ratio: Option<f64>| ratio.map_or_else(|| "-".into(), |ratio| format!("{ratio:.2}"));
    let row =
        |name: &dyn fmt::Display, of: &[CellResult], pair: &dyn Fn(&CellResult) -> [String; 2]| {
            [name.to_string()]
                .into_iter()
                .chain(of.iter().flat_map(pair))
                .collect::<Vec<_>>()
        };
    let servers = servers(results);
    let mut rows = vec![row(&"cell", servers, &|result| {
        [result.name.clone(), "ratio".into()]
    })];
    for cell in results.chunks(servers.len().max(1)) {
        rows.push(row(&cell[0].cell, cell, &|result| {
            [format!("{:.0}", result.bytes_per_key), shown(result.ratio)]
        }));
    }
    rows.push(row(&"mean", servers, &|result| {
        ["-".into(), shown(mean_ratio(results, &result.name))]
    }));
    aligned(&rows, 1)
}

/// The cells in which kevy is above the ratio `most`, and a mean above `most_mean`.
fn findings(results: &[CellResult], most: Option<f64>, most_mean: Option<f64>) -> Vec<String> {
    let is_above = |ratio: Option<f64>, most: &f64| ratio.is_none_or(|ratio| ratio > *most);
    let cells = results
        .iter()
        .filter(|result| result.is_kevy)
        .filter_map(|of| {
            let most = most.filter(|most| is_above(of.ratio, most))?;
            Some(format!(
                "{} needs {:.0} bytes per key of {}, above {most} of the baseline",
                of.name, of.bytes_per_key, of.cell
            ))
        });
    let means = servers(results)
        .iter()
        .filter(|result| result.is_kevy)
        .filter_map(|result| {
            let most =
                most_mean.filter(|most| is_above(mean_ratio(results, &result.name), most))?;
            Some(format!(
                "the geometric mean of {} is above {most} of the baseline",
                result.name
            ))
        });
    cells.chain(means).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kevy_is_held_to_a_ratio_in_each_cell_and_to_their_geometric_mean() {
        let result = |(cell, ratio)| CellResult {
            cell,
            name: "kevy".into(),
            is_kevy: true,
            keys: 1,
            bytes_per_key: 100.0,
            ratio: Some(ratio),
        };
        let results: Vec<_> = cells(&[])
            .into_iter()
            .zip([0.25, 1.0])
            .map(result)
            .collect();
        assert_eq!(findings(&results, Some(1.0), Some(0.51)), [""; 0]);
        let expected = [
            "kevy needs 100 bytes per key of string:1x8+ttl, above 0.9 of the baseline",
            "the geometric mean of kevy is above 0.49 of the baseline",
        ];
        assert_eq!(findings(&results, Some(0.9), Some(0.49)), expected);
    }
}
