//! `--many-cores`: what the shards of a large machine would share for each request, in counts, and what a model makes of them.
//!
//! The server runs on the generator's core, and only while the generator waits. So each shard finds all of its connections ready, as
//! it does at saturation, and the CPU time has no transfers between cores in it.

mod model;

use crate::harness::{Findings, Harness};
use crate::reply::Reply;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;

use crate::control::{Control, encode};
use crate::error::{Doing, Error};
use crate::launch::{self, KevyArgs, Launch, Running, Target};
use crate::table::aligned;
use crate::{cores, interrupt, procfs};
use model::Counts;

const KEYS: u32 = 100_000;
const VALUE: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const CONNECTIONS: [usize; 2] = [50, 2000];
const PIPELINES: [usize; 3] = [1, 4, 16];
/// A sample has about so many pipelines. Of so many samples, the one with the least CPU time counts.
const SAMPLE_PIPELINES: usize = 2000;
const SAMPLES: usize = 3;
/// The time of a cache line between two cores of a Xeon. The cores at hand may be much nearer to each other.
const FAR_LINE_MICROS: f64 = 0.14;

/// The flags of `--many-cores`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ManyCoresOptions {
    /// Measure instead: locks, shared writes, wake-ups and system calls per request as on many cores, and the efficiency that they predict (needs chrt)
    #[arg(id = "many_cores", long = "many-cores", group = "mode", conflicts_with_all = ["workloads", "commands", "threads", "gate", "fsync", "no_kevy"])]
    pub(crate) is_on: bool,
    /// Numbers of cores of --many-cores
    #[arg(long, value_delimiter = ',', value_name = "LIST", default_value = "2,16,32,64,128", requires = "many_cores", value_parser = clap::value_parser!(u16).range(2..=256))]
    core_counts: Vec<u16>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// How long a cache line takes from one core to another.
    line_micros: f64,
    rows: Vec<Row>,
}

#[derive(Debug, Serialize)]
struct Row {
    command: &'static str,
    connections: usize,
    pipeline: usize,
    cores: u16,
    counts: Counts,
    /// CPU time of a request if one-shard processes divide the keys and the connections among them.
    separate_micros: f64,
    /// With the measured time of a cache line, and with [`FAR_LINE_MICROS`].
    efficiency: [f64; 2],
}

pub(crate) fn run(harness: &Harness<'_>, selected: &ManyCoresOptions) -> Result<Findings, Error> {
    let kevy = harness.kevy()?;
    let report = measure(&kevy, selected)?;
    harness.publish(&table(&report), &report)?;
    Ok(Vec::new())
}

fn measure(kevy: &KevyArgs, options: &ManyCoresOptions) -> Result<Report, Error> {
    // If that is too few, a connection fails and says so.
    let maximum = getrlimit(Resource::Nofile).maximum;
    _ = setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    );
    let [first, .., last] = cores::usable()?[..] else {
        return Err(Error::Usage("--many-cores needs two cores".into()));
    };
    let (line_micros, mut rows) = (model::measure_line([first, last])?, Vec::new());
    cores::pin(&[first])?;
    for &cores in &options.core_counts {
        eprintln!("{cores} cores");
        let server = [start(kevy, cores, KEYS)?];
        let processes = (0..cores).map(|_| start(kevy, 1, KEYS / u32::from(cores)));
        let processes = processes.collect::<Result<Vec<_>, _>>()?;
        for connections in CONNECTIONS {
            let mut sharded = Clients::connect(&server, connections)?;
            let mut separate = Clients::connect(&processes, connections)?;
            for (command, pipeline) in ["GET", "SET"]
                .into_iter()
                .flat_map(|command| PIPELINES.map(|length| (command, length)))
            {
                let (mut samples, mut separate_micros) = (Vec::new(), f64::MAX);
                for _ in 0..SAMPLES {
                    samples.push(sharded.sample(command, pipeline)?);
                    separate_micros =
                        separate_micros.min(separate.sample(command, pipeline)?.cpu_micros);
                }
                samples.sort_by(|one, other| one.cpu_micros.total_cmp(&other.cpu_micros));
                let (counts, efficiency) = (samples[0], [0.0; 2]);
                rows.push(Row {
                    command,
                    connections,
                    pipeline,
                    cores,
                    counts,
                    separate_micros,
                    efficiency,
                });
            }
        }
    }
    rows.sort_by_key(|row| (row.command, row.connections, row.pipeline));
    for at in 0..rows.len() {
        rows[at].efficiency =
            [line_micros, FAR_LINE_MICROS].map(|line| predict(&rows[at], &rows, line));
    }
    Ok(Report { line_micros, rows })
}

fn predict(row: &Row, all: &[Row], line_micros: f64) -> f64 {
    // Switching between many threads on one core inflates their CPU time, which would make all sharing look cheap.
    let alike = all
        .iter()
        .filter(|other| (other.command, other.pipeline) == (row.command, row.pipeline));
    let least_micros = alike
        .map(|other| other.separate_micros)
        .fold(f64::MAX, f64::min);
    let cpu_micros = least_micros * (row.counts.cpu_micros / row.separate_micros).max(1.0);
    let busy = row.connections.min(row.cores.into()) as f64;
    let logged_turn =
        (row.command == "SET").then_some((row.connections * row.pipeline) as f64 / busy);
    least_micros
        / Counts {
            cpu_micros,
            ..row.counts
        }
        .predicted_micros(busy, logged_turn, line_micros)
}

/// Starts a server with its log, a memory limit and so many keys.
fn start(kevy: &KevyArgs, cores: u16, keys: u32) -> Result<Running, Error> {
    // On one core the periodic work of all shards would otherwise count many times over.
    let flags =
        format!("--port {{port}} --threads {cores} --assumed-cores {cores} --maxmemory 4gb --hz 1");
    let words = [kevy.path.display().to_string()]
        .into_iter()
        .chain(flags.split(' ').map(String::from));
    let target = Target {
        name: "kevy".into(),
        launch: Launch::Command(words.collect()),
        fsync: None,
        role: None,
    };
    let server = launch::start_under(&["chrt", "--idle", "0"], &target)?;
    let write = |key, out: &mut Vec<u8>| out.extend(request("SET", key));
    crate::loader::fill(server.addr, 0..keys, write, |reply| {
        reply == Reply::Status(b"OK")
    })?;
    Ok(server)
}

fn request(command: &str, key: u32) -> Vec<u8> {
    let words = [command, &format!("key:{key}"), VALUE];
    encode(
        words[..2 + usize::from(command == "SET")]
            .iter()
            .map(|word| word.as_bytes()),
    )
}

/// Connections that are spread over some servers. The CPU time is that of all, and the counts are those of the first.
struct Clients {
    pids: Vec<u32>,
    control: Control,
    streams: Vec<TcpStream>,
}

impl Clients {
    fn connect(servers: &[Running], count: usize) -> Result<Self, Error> {
        let connect = |server: &Running| {
            let mut control = Control::connect(server.addr)?;
            control.call(&["PING"])?;
            Ok(control.into_stream())
        };
        Ok(Self {
            pids: servers.iter().map(Running::pid).collect(),
            streams: servers
                .iter()
                .cycle()
                .take(count)
                .map(connect)
                .collect::<Result<_, Error>>()?,
            control: Control::connect(servers[0].addr)?,
        })
    }

    fn sample(&mut self, command: &str, pipeline: usize) -> Result<Counts, Error> {
        interrupt::check()?;
        let reply = if command == "SET" {
            "+OK\r\n".into()
        } else {
            format!("${}\r\n{VALUE}\r\n", VALUE.len())
        };
        let rounds = SAMPLE_PIPELINES.div_ceil(self.streams.len());
        let draw = |_| {
            (0..pipeline)
                .map(|_| request(command, fastrand::u32(..KEYS / self.pids.len() as u32)))
                .collect::<Vec<_>>()
                .concat()
        };
        let pipelines: Vec<_> = (0..rounds * self.streams.len()).map(draw).collect();
        // `INFO` asks every shard. What lies between the first two is its own cost.
        let [first, before] = [self.control.info("stats")?, self.control.info("stats")?];
        let began = [self.cpu_nanos()?, self.file_calls()?];
        for round in pipelines.chunks(self.streams.len()) {
            self.exchange(round, reply.repeat(pipeline).as_bytes())
                .doing(|| format!("{command} under load"))?;
        }
        let ended = [self.cpu_nanos()?, self.file_calls()?];
        let (after, requests) = (
            self.control.info("stats")?,
            (pipelines.len() * pipeline) as f64,
        );
        let [nanos, file_calls] =
            [0, 1].map(|at| ended[at].saturating_sub(began[at]) as f64 / requests);
        let count = |name: &str| {
            let read = [&first, &before, &after].map(|info| info.get(name)?.parse::<f64>().ok());
            let [Some(first), Some(before), Some(after)] = read else {
                return Err(Error::Reply(format!("INFO stats has no {name}")));
            };
            Ok(((after - before) - (before - first)).max(0.0) / requests)
        };
        Ok(Counts {
            locks: count("shard_permit_locks")? + count("shard_ticket_locks")?,
            log_locks: count("shard_log_locks")?,
            counter_writes: count("shard_counter_writes")?,
            foreign_latches: count("shard_foreign_latches")?,
            parts: count("shard_queued_parts")?,
            wake_ups: count("shard_messages")?,
            system_calls: count("total_reads_processed")?
                + count("total_writes_processed")?
                + count("eventloop_cycles")?
                + file_calls,
            cpu_micros: nanos / 1000.0,
        })
    }

    /// Sends a pipeline over each connection, and then reads all replies.
    fn exchange(&mut self, pipelines: &[Vec<u8>], expected: &[u8]) -> std::io::Result<()> {
        for (stream, pipeline) in self.streams.iter_mut().zip(pipelines) {
            stream.write_all(pipeline)?;
        }
        let mut replies = vec![0; expected.len()];
        // The last connection is answered late, so the generator seldom interrupts the server.
        for stream in self.streams.iter_mut().rev() {
            stream.read_exact(&mut replies)?;
            if replies != expected {
                return Err(std::io::Error::other(replies.escape_ascii().to_string()));
            }
        }
        Ok(())
    }

    fn cpu_nanos(&self) -> Result<u64, Error> {
        self.pids.iter().copied().map(procfs::cpu_nanos).sum()
    }

    /// The server's reads and writes of files and eventfds so far.
    fn file_calls(&self) -> Result<u64, Error> {
        let path = format!("/proc/{}/io", self.pids[0]);
        let text = fs::read_to_string(&path).doing(|| path.clone())?;
        let calls = text
            .lines()
            .filter_map(|line| line.strip_prefix("sysc")?.split_once(' '));
        Ok(calls.flat_map(|(_, count)| count.parse::<u64>()).sum())
    }
}

fn table(report: &Report) -> String {
    let head = "command,connections,P,cores,locks,log locks,counters,latches,parts,shared lines,wake-ups,system calls,CPU us,separate us,efficiency,far cores";
    let mut lines = vec![head.split(',').map(String::from).collect::<Vec<_>>()];
    for row in &report.rows {
        let of = row.counts;
        let names = [
            row.command.into(),
            row.connections.to_string(),
            row.pipeline.to_string(),
            row.cores.to_string(),
        ];
        let figures = [
            of.locks,
            of.log_locks,
            of.counter_writes,
            of.foreign_latches,
            of.parts,
            of.shared_lines(row.command == "SET"),
            of.wake_ups,
            of.system_calls,
            of.cpu_micros,
            row.separate_micros,
            row.efficiency[0],
            row.efficiency[1],
        ];
        lines.push([&names[..], &figures.map(|figure| format!("{figure:.2}"))].concat());
    }
    format!(
        "{}\nA cache line moves in {:.3} us.",
        aligned(&lines, 1),
        report.line_micros
    )
}
