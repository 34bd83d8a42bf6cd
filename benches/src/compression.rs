//! `--compression`: the memory that `value-compression` saves on real text, and what it costs reads, hot keys and random values.

use kevy_proto::rng::Rng;
use serde::Serialize;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::control::{Control, encode};
use crate::error::{Doing, Error};
use crate::harness::{Findings, Harness, turns};
use crate::launch::{self, Running, Target};
use crate::measure::{Setup, measure_prepared};
use crate::reply::Reply;
use crate::table::aligned;
use crate::workload::{Cell, Command, Fsync, KeySpace, key};
use crate::{interrupt, loader, procfs, stats};

const KEYS: usize = 200_000;
const HOT_KEYS: usize = 2_000;
/// Snapshots and syncs make the rate of writes vary much, so each round of writes has this many short turns.
const WRITE_TURNS: usize = 10;
const VALUE_BYTES: usize = 1000;
/// A server's memory is read after it has been idle for this long.
const REST: Duration = Duration::from_secs(4);
/// How long a server may take to finish its snapshot and its compression.
const PATIENCE: Duration = Duration::from_mins(2);

/// The options of `--compression`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct CompressionOptions {
    /// Measure instead: memory and speed with value-compression, beside the first --server, and exit 1 if a promise is broken
    #[arg(id = "compression", long = "compression", group = "mode", conflicts_with_all = ["workloads", "commands", "gate", "fsync"])]
    pub(crate) is_on: bool,
    /// A directory with JSON files for --compression, such as that of Debian's python3-botocore
    #[arg(
        long,
        default_value = "/usr/lib/python3/dist-packages/botocore/data",
        value_name = "DIR",
        requires = "compression"
    )]
    json_texts: PathBuf,
    /// A directory with .pod, .txt, .rst or .md files for --compression, such as that of Debian's perl-doc
    #[arg(
        long,
        default_value = "/usr/share/perl",
        value_name = "DIR",
        requires = "compression"
    )]
    prose_texts: PathBuf,
}

/// What one server did with one kind of values. The rates have a figure for each round.
#[derive(Debug, Default)]
struct Figures {
    resident_mib: Vec<f64>,
    writes_per_s: Vec<f64>,
    uniform_per_s: Vec<f64>,
    hot_per_s: Vec<f64>,
}

#[derive(Debug, Serialize)]
struct Row {
    name: String,
    compressing: f64,
    baseline: f64,
    ratio: f64,
    /// The promised range of the ratio.
    promise: (f64, f64),
}

pub(crate) fn run(harness: &Harness<'_>, options: &CompressionOptions) -> Result<Findings, Error> {
    let find = |is_kevy| (harness.targets().iter()).find(|it| it.kevy().is_some() == is_kevy);
    let (Some(kevy), Some(peer)) = (find(true), find(false)) else {
        return Err(Error::Usage(
            "--compression needs kevy and a --server".into(),
        ));
    };
    let json = read_texts(&options.json_texts, &["json"])?;
    let prose = read_texts(&options.prose_texts, &["pod", "txt", "rst", "md"])?;
    let mut rng = Rng::from_seed(1);
    let noise = (0..KEYS * VALUE_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes());
    let mut rows = Vec::new();
    for (name, text, most_memory) in [("JSON", json, 0.5), ("prose", prose, 0.6)] {
        let servers = [(kevy, true), (kevy, false), (peer, false)];
        let [on, off, peer] = &measure_all(harness, servers, &text, false)?;
        let mut add = |what, base, figure, promise| {
            rows.push(row(format!("{name}: {what}"), (on, base), figure, promise));
        };
        add(
            "resident MiB, to the peer",
            peer,
            |it| &it.resident_mib,
            (0.0, most_memory),
        );
        add(
            "uniform GET/s, to the peer",
            peer,
            |it| &it.uniform_per_s,
            (0.8, f64::MAX),
        );
        add(
            "hot GET/s, to off",
            off,
            |it| &it.hot_per_s,
            (0.95, f64::MAX),
        );
    }
    let [on, off] = &measure_all(
        harness,
        [(kevy, true), (kevy, false)],
        &noise.collect::<Vec<_>>(),
        true,
    )?;
    let mut add = |what, figure, promise| {
        rows.push(row(
            format!("random: {what}, to off"),
            (on, off),
            figure,
            promise,
        ));
    };
    add("resident MiB", |it| &it.resident_mib, (0.0, 1.03));
    add("uniform GET/s", |it| &it.uniform_per_s, (0.97, f64::MAX));
    add("pipelined SET/s", |it| &it.writes_per_s, (0.97, f64::MAX));

    let mut cells = vec![
        ["", "compressing", "baseline", "ratio"]
            .map(String::from)
            .to_vec(),
    ];
    cells.extend(rows.iter().map(|row| {
        let [on, base] = [row.compressing, row.baseline].map(|figure| format!("{figure:.0}"));
        vec![row.name.clone(), on, base, format!("{:.3}", row.ratio)]
    }));
    harness.publish(&aligned(&cells, 1), &rows)?;
    let is_broken = |row: &&Row| !(row.promise.0..=row.promise.1).contains(&row.ratio);
    let broken = rows.iter().filter(is_broken);
    Ok(broken
        .map(|row| format!("{} is {:.3}", row.name, row.ratio))
        .collect())
}

fn row(
    name: String,
    servers: (&Figures, &Figures),
    figure: fn(&Figures) -> &[f64],
    promise: (f64, f64),
) -> Row {
    let (on, base) = (figure(servers.0), figure(servers.1));
    Row {
        name,
        compressing: stats::median(on).unwrap_or_default(),
        baseline: stats::median(base).unwrap_or_default(),
        ratio: stats::paired_ratio(on, base).unwrap_or(f64::NAN),
        promise,
    }
}

/// Joins the files with these extensions below `directory`. JSON loses the white space between its tokens.
fn read_texts(directory: &Path, extensions: &[&str]) -> Result<Vec<u8>, Error> {
    let (mut paths, mut text) = (vec![directory.to_owned()], Vec::new());
    while let Some(path) = paths.pop() {
        let what = || format!("read {}", path.display());
        let extension = path.extension().and_then(|it| it.to_str());
        if path.is_dir() && (path == directory || !path.is_symlink()) {
            for entry in path.read_dir().doing(what)? {
                paths.push(entry.doing(what)?.path());
            }
            paths.sort();
        } else if extension.is_some_and(|it| extensions.contains(&it)) {
            let bytes = std::fs::read(&path).doing(what)?;
            match serde_json::from_slice::<serde_json::Value>(&bytes) {
                Ok(document) => text.extend(document.to_string().bytes()),
                Err(_) => text.extend(bytes),
            }
        }
    }
    // With less text, a dictionary could hold a good part of it.
    if text.len() < 5 << 20 {
        let path = directory.display();
        return Err(Error::Usage(format!(
            "{path} has less than 5 MiB of {extensions:?} files"
        )));
    }
    Ok(text)
}

/// Fills the servers, and lets them take turns. They all keep running, so that the turns of a round are close in time. The flag of a
/// server says whether it compresses.
fn measure_all<const N: usize>(
    harness: &Harness<'_>,
    targets: [(&Target, bool); N],
    text: &[u8],
    measures_writes: bool,
) -> Result<[Figures; N], Error> {
    let (setup, rounds) = (&harness.setup, harness.options.rounds());
    let mut servers = Vec::new();
    for (target, compresses) in targets {
        let target = target.logging(Fsync::Everysec);
        let server = launch::start(&target, setup.server_cores.as_ref())?;
        if compresses {
            let request = ["CONFIG", "SET", "value-compression", "yes"];
            Control::connect(server.addr)?.expect_ok(&request)?;
        }
        write(&server, text, 0..KEYS)?;
        servers.push(server);
    }
    await_rest(&servers)?;
    let mut figures = [(); N].map(|()| Figures::default());
    for (_, at) in turns(N, rounds) {
        let resting_bytes = procfs::resident_bytes(servers[at].pid())?;
        let (rate, reading_bytes) = read(&servers[at], KEYS, setup)?;
        figures[at].uniform_per_s.push(rate);
        let mib = resting_bytes.max(reading_bytes) as f64 / f64::from(1 << 20);
        figures[at].resident_mib.push(mib);
    }
    if measures_writes {
        for (turn, at) in turns(N, rounds * WRITE_TURNS) {
            let [first, end] = [0, 1].map(|more| (turn % WRITE_TURNS + more) * KEYS / WRITE_TURNS);
            let rate = write(&servers[at], text, first..end)?;
            figures[at].writes_per_s.push(rate);
        }
    } else {
        for (_, at) in turns(N, rounds) {
            let (rate, _) = read(&servers[at], HOT_KEYS, setup)?;
            figures[at].hot_per_s.push(rate);
        }
    }
    Ok(figures)
}

/// Sets these keys with pipelined requests, and returns the rate.
fn write(server: &Running, text: &[u8], keys: Range<usize>) -> Result<f64, Error> {
    // The values are evenly spaced excerpts, so they overlap unless there is much text. The multiplier shuffles them.
    let step = (text.len() - VALUE_BYTES) / KEYS;
    let request = |number: usize, out: &mut Vec<u8>| {
        let value = &text[number * 7919 % KEYS * step..][..VALUE_BYTES];
        out.extend(encode([b"SET", &key(number as u64)[..], value].into_iter()));
    };
    let (began, count) = (Instant::now(), keys.len());
    loader::fill(server.addr, keys, request, |reply| {
        reply == Reply::Status(b"OK")
    })?;
    Ok(count as f64 / began.elapsed().as_secs_f64())
}

/// Waits until no server has had background work for a while.
fn await_rest(servers: &[Running]) -> Result<(), Error> {
    let (began, mut busy_at) = (Instant::now(), Instant::now());
    while busy_at.elapsed() < REST {
        for server in servers {
            let info = Control::connect(server.addr)?.info("everything")?;
            let is_set = |field| info.get(field).is_some_and(|value| value != "0");
            if is_set("compression_running") || is_set("aof_rewrite_in_progress") {
                busy_at = Instant::now();
            }
        }
        if began.elapsed() > PATIENCE {
            return Err(Error::Reply("the background work does not end".into()));
        }
        interrupt::pause(Duration::from_millis(100))?;
    }
    Ok(())
}

/// The rate of unpipelined reads that are spread over the first `keys` keys, and the resident memory at their end.
fn read(server: &Running, keys: usize, setup: &Setup) -> Result<(f64, u64), Error> {
    let cell = Cell {
        command: Command::Get,
        connections: 50,
        pipeline: 1,
        value_bytes: VALUE_BYTES,
        hop_percent: None,
        fsync: None,
        replicas: None,
    };
    let sample = measure_prepared(server, &cell, setup, &KeySpace::even(keys, VALUE_BYTES), 1)?;
    match sample.first_fault {
        Some(fault) => Err(Error::Reply(fault)),
        None => Ok((sample.ops_per_s, sample.resident_bytes)),
    }
}
