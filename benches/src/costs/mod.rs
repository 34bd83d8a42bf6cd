//! `--costs`: the server's CPU time for every command, as a ratio to that of the best peer.

mod interface;
mod rows;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use serde::Serialize;

use self::interface::{Interface, encoded};
use self::rows::Setting;
use crate::control::{Control, Value, encode};
use crate::error::{Doing, Error};
use crate::harness::{Findings, Harness, turns};
use crate::launch::{self, Running};
use crate::table::{aligned, two_digits};
use crate::workload::Fsync;
use crate::{interrupt, procfs};

const DEFAULT_WINDOW: Duration = Duration::from_millis(100);
/// A pipeline takes about so long, which makes the cost of waking the server small.
const BATCH_MICROS: f64 = 5000.0;
/// A pipeline is sent before its replies are read, so it must stay below the limits of clients' buffers.
const MOST_BATCH: (usize, usize) = (1000, 4 << 20);
/// The kernel adds a thread's running time to its statistics when it stops running.
const SETTLING: Duration = Duration::from_millis(3);
/// The reply to the last request of a pipeline ends with this.
const END: &[u8] = b"the end\r\n";

/// The options of `--costs`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CostOptions {
    /// Measure instead: the CPU time of every command, beside the best of the other servers
    #[arg(id = "costs", long = "costs", group = "mode", conflicts_with_all = ["workloads", "commands", "pipeline", "gate", "fsync", "no_kevy", "cluster"])]
    pub(crate) is_on: bool,
    /// The numbers of elements in the collections of --costs
    #[arg(long, default_value = "10,5000", value_name = "LIST", value_delimiter = ',', requires = "costs", value_parser = clap::value_parser!(u32).range(10..))]
    costs_sizes: Vec<u32>,
    /// How the commands of --costs are sent
    #[arg(
        long,
        default_value = "resp2",
        value_name = "LIST",
        value_delimiter = ',',
        requires = "costs"
    )]
    costs_through: Vec<Interface>,
    /// Only the rows of --costs that contain one of these texts
    #[arg(long, value_name = "LIST", value_delimiter = ',', requires = "costs")]
    costs_only: Vec<String>,
    /// Exit 1 when a command of --costs takes more than this multiple of the best peer's time
    #[arg(long, value_name = "RATIO", requires = "costs")]
    max_cost_ratio: Option<f64>,
}

/// One row in one setting.
#[derive(Debug, Serialize)]
struct Cell {
    row: &'static str,
    size: usize,
    is_spread: bool,
    interface: Interface,
    /// The microseconds of one round on kevy, and then on each peer that can run it.
    micros: Vec<Option<f64>>,
    ratio: Option<f64>,
}

struct Server {
    running: Running,
    /// The server's own `DUMP` of the hash, since another may not be able to read it.
    payload: Vec<u8>,
}

pub(crate) fn run(harness: &Harness<'_>, options: &CostOptions) -> Result<Findings, Error> {
    let mut targets: Vec<_> = harness.targets().iter().collect();
    targets.sort_by_key(|target| target.kevy().is_none());
    let mut servers = Vec::new();
    for target in &targets {
        let running = launch::start(&target.logging(Fsync::Everysec), None)?;
        servers.push(Server {
            running,
            payload: Vec::new(),
        });
    }
    let mut findings = commands_without_rows(&servers[0].running)?;
    let mut cells = Vec::new();
    for size in options.costs_sizes.iter().map(|size| *size as usize) {
        for is_spread in [false, true] {
            (servers.iter_mut()).try_for_each(|server| server.fill(size, is_spread))?;
            let is_wanted = |row: &&str| {
                let mut texts = options.costs_only.iter();
                (texts.len() == 0 || texts.any(|text| row.contains(text)))
                    && (!is_spread || rows::can_spread(row))
            };
            for row in rows::timed().filter(is_wanted) {
                for &interface in &options.costs_through {
                    let mut cell = Cell {
                        row,
                        size,
                        is_spread,
                        interface,
                        micros: Vec::new(),
                        ratio: None,
                    };
                    cell.measure(harness, &servers)?;
                    cells.push(cell);
                }
            }
        }
    }
    // Some commands cannot be sent through every interface, and the peers then refuse them too.
    cells.retain(|cell| cell.micros.iter().any(Option::is_some));
    let badness = |cell: &Cell| cell.micros[0].map_or(f64::INFINITY, |_| cell.ratio.unwrap_or(0.0));
    cells.sort_by(|a, b| badness(b).total_cmp(&badness(a)));
    let names: Vec<_> = targets.iter().map(|target| &*target.name).collect();
    harness.publish(&table(&cells, &names), &cells)?;
    let most = options.max_cost_ratio.unwrap_or(f64::MAX);
    findings.extend((cells.iter().filter(|cell| badness(cell) > most)).map(
        |cell| match cell.ratio {
            Some(ratio) => format!(
                "{} of size {} costs {ratio:.2} times the best peer's time",
                cell.row, cell.size
            ),
            None => format!("kevy refuses {}", cell.row),
        },
    ));
    Ok(findings)
}

fn commands_without_rows(kevy: &Running) -> Result<Findings, Error> {
    let reply = Control::connect(kevy.addr)?.call(&["COMMAND", "LIST"])?;
    let Value::Array(names) = reply else {
        return Err(Error::Reply(format!("COMMAND LIST: {reply}")));
    };
    let names = names.iter().map(|name| name.to_string().replace('"', ""));
    let missing = names.filter(|name| !rows::is_covered(name));
    Ok(missing
        .map(|name| format!("{name} has neither a row nor a reason"))
        .collect())
}

impl Cell {
    /// Keeps each server's cheapest round, since noise only adds to a time.
    fn measure(&mut self, harness: &Harness<'_>, servers: &[Server]) -> Result<(), Error> {
        let window = (harness.options.window_ms).map_or(DEFAULT_WINDOW, Duration::from_millis);
        let mut trials = Vec::new();
        for server in servers {
            trials.push(Trial::prepare(server, self)?);
        }
        self.micros = vec![None; servers.len()];
        for (_, at) in turns(servers.len(), harness.options.rounds.unwrap_or(2)) {
            if let Some(trial) = &mut trials[at] {
                let micros = trial.run(window)?;
                self.micros[at] = Some(self.micros[at].map_or(micros, |best| best.min(micros)));
            }
        }
        let best = self.micros[1..].iter().flatten().copied().reduce(f64::min);
        self.ratio = self.micros[0].zip(best).map(|(ours, best)| ours / best);
        Ok(())
    }
}

impl Server {
    fn fill(&mut self, size: usize, is_spread: bool) -> Result<(), Error> {
        let mut control = Control::connect(self.running.addr)?;
        control.expect_ok(&["FLUSHALL"])?;
        for batch in (Setting {
            size,
            is_spread,
            payload: &[],
        })
        .filling()
        {
            let batch: Vec<_> = batch.iter().map(encoded).collect();
            if !succeeds(&mut control, &batch)? {
                return Err(Error::Reply(
                    "a server cannot hold the data of --costs. Use Redis 7.4, Valkey 9 or later"
                        .into(),
                ));
            }
        }
        if let Value::Text(payload) = control.call(&["DUMP", "{b}hash"])? {
            self.payload = payload;
        }
        Ok(())
    }
}

fn succeeds(control: &mut Control, requests: &[Vec<u8>]) -> Result<bool, Error> {
    let is_error = |reply: &Value| matches!(reply, Value::Error(_));
    control.send(&requests.concat())?;
    requests.iter().try_fold(true, |is_good, _| {
        let reply = control.receive()?;
        // The errors of a transaction are in its reply.
        let has_errors = matches!(&reply, Value::Array(items) if items.iter().any(is_error));
        Ok(is_good && !is_error(&reply) && !has_errors)
    })
}

/// A connection that repeats one row.
struct Trial {
    stream: TcpStream,
    pid: u32,
    round: Vec<u8>,
    /// The rounds in one pipeline.
    depth: usize,
    buffer: Vec<u8>,
}

impl Trial {
    /// Returns `None` if the server refuses a request of the row.
    fn prepare(server: &Server, cell: &Cell) -> Result<Option<Self>, Error> {
        let setting = Setting {
            size: cell.size,
            is_spread: cell.is_spread,
            payload: &server.payload,
        };
        let mut control = Control::connect(server.running.addr)?;
        succeeds(
            &mut control,
            &setting.requests("DEL @tmp %tmp2", Interface::Resp2),
        )?;
        let requests = setting.requests(cell.row, cell.interface);
        if !succeeds(&mut control, &requests)? {
            return Ok(None);
        }
        if cell.interface == Interface::Resp3 {
            control.send(&setting.requests("HELLO 3", Interface::Resp2).concat())?;
        }
        let mut trial = Self {
            stream: control.into_stream(),
            pid: server.running.pid(),
            round: requests.concat(),
            depth: 4,
            buffer: vec![0; 1 << 20],
        };
        let fitting = (BATCH_MICROS / trial.run(SETTLING)?) as usize;
        trial.depth = fitting
            .min(MOST_BATCH.0)
            .min(MOST_BATCH.1 / trial.round.len())
            .max(1);
        Ok(Some(trial))
    }

    /// The microseconds of the server's CPU for one round.
    fn run(&mut self, window: Duration) -> Result<f64, Error> {
        let mut batch = self.round.repeat(self.depth);
        batch.extend(encode([b"ECHO", END.trim_ascii_end()].into_iter()));
        let (before, began, mut rounds) = (procfs::cpu_nanos(self.pid)?, Instant::now(), 0);
        while began.elapsed() < window {
            self.exchange(&batch).doing(|| "repeat a row".to_owned())?;
            rounds += self.depth;
        }
        interrupt::pause(SETTLING)?;
        Ok(procfs::cpu_nanos(self.pid)?.saturating_sub(before) as f64 / 1000.0 / rounds as f64)
    }

    /// Sends `batch`, and reads to the end of its replies without parsing them.
    fn exchange(&mut self, batch: &[u8]) -> std::io::Result<()> {
        self.stream.write_all(batch)?;
        self.buffer[..END.len()].fill(0);
        while self.buffer[..END.len()] != *END {
            match self.stream.read(&mut self.buffer[END.len()..])? {
                0 => return Err(std::io::ErrorKind::UnexpectedEof.into()),
                count => self.buffer.copy_within(count..count + END.len(), 0),
            }
        }
        Ok(())
    }
}

fn table(cells: &[Cell], names: &[&str]) -> String {
    let head = ["row", "size", "shards", "through", "ratio"].map(String::from);
    let mut lines = vec![
        head.into_iter()
            .chain(names.iter().map(|name| format!("{name} µs")))
            .collect(),
    ];
    for cell in cells {
        let described = [
            cell.row.chars().take(70).collect(),
            cell.size.to_string(),
            if cell.is_spread { "two" } else { "one" }.into(),
            format!("{:?}", cell.interface).to_lowercase(),
        ];
        let figures = [cell.ratio].into_iter().chain(cell.micros.iter().copied());
        lines.push(
            described
                .into_iter()
                .chain(figures.map(two_digits))
                .collect(),
        );
    }
    let ratios: Vec<_> = cells.iter().filter_map(|cell| cell.ratio).collect();
    let mean = (ratios.iter().map(|ratio| ratio.ln()).sum::<f64>() / ratios.len() as f64).exp();
    let above = ratios.iter().filter(|ratio| **ratio > 1.0).count();
    format!(
        "{}\ngeometric mean {mean:.2}; {above} of {} above 1",
        aligned(&lines, 1),
        ratios.len()
    )
}

#[cfg(test)]
mod tests {
    use super::rows::is_covered;

    #[test]
    fn every_command_of_the_reference_has_a_row_or_a_reason() {
        // Another test keeps the reference equal to the server's table of commands.
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/COMMANDS.md");
        let reference = std::fs::read_to_string(path).unwrap();
        let names = (reference.lines())
            .filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0));
        let names: Vec<_> = names
            .map(|name| name.to_ascii_lowercase().replace(' ', "|"))
            .collect();
        let missing: Vec<_> = names.iter().filter(|name| !is_covered(name)).collect();
        assert!(names.len() > 400 && missing.is_empty(), "{missing:?}");
        assert!(!is_covered("getnew") && !is_covered("client|new"));
    }
}
