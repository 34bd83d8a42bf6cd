//! `--compression`: the memory that `value-compression` saves on real text, and what it costs reads, hot keys and random values.

use kevy_proto::rng::Rng;
use serde::Serialize;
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

/// What one server did with one kind of values.
#[derive(Clone, Copy, Debug)]
struct Sample {
    resident_mib: f64,
    writes_per_s: f64,
    uniform_per_s: f64,
    hot_per_s: f64,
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
    let [kevy, peer, ..] = harness.targets() else {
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
        let [on, off, peer] = &measure_all(harness, servers, &text)?;
        let mut add = |what, base, figure, promise| {
            rows.push(row(format!("{name}: {what}"), (on, base), figure, promise));
        };
        add(
            "resident MiB, to the peer",
            peer,
            |it| it.resident_mib,
            (0.0, most_memory),
        );
        add(
            "uniform GET/s, to the peer",
            peer,
            |it| it.uniform_per_s,
            (0.8, f64::MAX),
        );
        add(
            "hot GET/s, to off",
            off,
            |it| it.hot_per_s,
            (0.95, f64::MAX),
        );
    }
    let [on, off] = &measure_all(
        harness,
        [(kevy, true), (kevy, false)],
        &noise.collect::<Vec<_>>(),
    )?;
    let mut add = |what, figure, promise| {
        rows.push(row(
            format!("random: {what}, to off"),
            (on, off),
            figure,
            promise,
        ));
    };
    add("resident MiB", |it| it.resident_mib, (0.0, 1.03));
    add("uniform GET/s", |it| it.uniform_per_s, (0.97, f64::MAX));
    add("pipelined SET/s", |it| it.writes_per_s, (0.97, f64::MAX));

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
    samples: (&Vec<Sample>, &Vec<Sample>),
    figure: fn(&Sample) -> f64,
    promise: (f64, f64),
) -> Row {
    let [on, base] = [samples.0, samples.1].map(|all| all.iter().map(figure).collect::<Vec<_>>());
    Row {
        name,
        compressing: stats::median(&on).unwrap_or_default(),
        baseline: stats::median(&base).unwrap_or_default(),
        ratio: stats::paired_ratio(&on, &base).unwrap_or(f64::NAN),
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

/// Measures each server in each round. The flag says whether it compresses.
fn measure_all<const N: usize>(
    harness: &Harness<'_>,
    servers: [(&Target, bool); N],
    text: &[u8],
) -> Result<[Vec<Sample>; N], Error> {
    let mut samples = [const { Vec::new() }; N];
    for (_, at) in turns(N, harness.options.rounds()) {
        let (target, compresses) = servers[at];
        let sample = measure(target, compresses, text, &harness.setup);
        samples[at].push(sample.map_err(|error| error.of_server(&target.name))?);
    }
    Ok(samples)
}

fn measure(target: &Target, compresses: bool, text: &[u8], setup: &Setup) -> Result<Sample, Error> {
    let server = launch::start(
        &target.logging(Fsync::Everysec),
        setup.server_cores.as_ref(),
    )?;
    let mut control = Control::connect(server.addr)?;
    if compresses {
        control.call(&["CONFIG", "SET", "value-compression", "yes"])?;
    }
    // The values are evenly spaced excerpts, so they overlap unless there is much text. The multiplier shuffles them.
    let step = (text.len() - VALUE_BYTES) / KEYS;
    let write = |number: usize, out: &mut Vec<u8>| {
        let value = &text[number * 7919 % KEYS * step..][..VALUE_BYTES];
        out.extend(encode(
            [b"SET", &key((number % KEYS) as u64)[..], value].into_iter(),
        ));
    };
    let (began, writes) = (Instant::now(), 3 * KEYS);
    loader::fill(server.addr, 0..writes, write, |reply| {
        reply == Reply::Status(b"OK")
    })?;
    let writes_per_s = writes as f64 / began.elapsed().as_secs_f64();
    await_rest(&mut control)?;
    let resting_bytes = procfs::resident_bytes(server.pid())?;
    let (uniform_per_s, reading_bytes) = read(&server, KEYS, setup)?;
    Ok(Sample {
        resident_mib: resting_bytes.max(reading_bytes) as f64 / f64::from(1 << 20),
        writes_per_s,
        uniform_per_s,
        hot_per_s: read(&server, HOT_KEYS, setup)?.0,
    })
}

/// Waits until the server has had no background work for a while.
fn await_rest(control: &mut Control) -> Result<(), Error> {
    let (began, mut busy_at) = (Instant::now(), Instant::now());
    while busy_at.elapsed() < REST {
        let info = control.info("everything")?;
        let is_set = |field| info.get(field).is_some_and(|value| value != "0");
        if ["compression_running", "aof_rewrite_in_progress"]
            .into_iter()
            .any(is_set)
        {
            busy_at = Instant::now();
        }
        if began.elapsed() > PATIENCE {
            return Err(Error::Reply("its background work does not end".into()));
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
