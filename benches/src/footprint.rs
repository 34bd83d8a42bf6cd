//! `--footprint`: the peak of resident memory under `maxmemory`, through churn, a snapshot, a full sync, shifts of the values' size,
//! compression and restarts, by the number of shards. It also measures how far an idle server grows again.

use kevy_proto::rng::Rng;
use serde::Serialize;
use std::time::{Duration, Instant};

use crate::control::{Control, encode};
use crate::error::Error;
use crate::harness::{Findings, Harness};
use crate::launch::{self, KevyArgs, Launch, Running, Target};
use crate::reply::Reply;
use crate::table::aligned;
use crate::{loader, procfs};

const MIB: u64 = 1 << 20;
/// The promised peak: this many hundredths of `maxmemory`, and so many MiB more.
const PROMISE: (u64, u64) = (115, 40);
/// The shortest and the longest value.
const VALUE_BYTES: (u64, u64) = (100, 4000);
/// The sizes of the values that replace the whole cache, one after another. They leave gaps on each kind of the allocator's pages.
/// The last step is the hardest, since each write evicts thousands of keys from as many pages.
const SHIFTS: [u64; 8] = [1000, 700, 2000, 300, 30_000, 20_000, 100, 300_000];
/// How many clients write those values at the same time.
const SHIFTING_CLIENTS: u64 = 4;
/// How long the resident size of an idle server is watched. The kernel looks for huge pages to form every ten seconds.
const IDLE: Duration = Duration::from_secs(25);
/// How far it may grow meanwhile.
const IDLE_GROWTH_MIB: u64 = 4;
/// The size of the values that compress.
const TEXT_BYTES: u64 = 20_000;
/// How long a snapshot, a full sync or a script on all keys may take.
const PATIENCE: Duration = Duration::from_mins(5);

/// The options of `--footprint`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct FootprintOptions {
    /// Measure instead: kevy's peak resident memory under maxmemory, and exit 1 if it is above 1.15 times that plus 40 MiB
    #[arg(id = "footprint", long = "footprint", group = "mode", conflicts_with_all = ["workloads", "commands", "gate", "fsync"])]
    pub(crate) is_on: bool,
    /// The values of maxmemory for --footprint, in MiB
    #[arg(long, default_value = "64,1024", value_name = "MIB", value_delimiter = ',', requires = "footprint", value_parser = clap::value_parser!(u32).range(1..))]
    footprint_mib: Vec<u32>,
    /// The numbers of shards for --footprint
    #[arg(long, default_value = "1,8,64", value_name = "N", value_delimiter = ',', requires = "footprint", value_parser = clap::value_parser!(u16).range(1..))]
    footprint_shards: Vec<u16>,
}

/// The peaks are those since the server's start, in MiB.
#[derive(Debug, Serialize)]
struct Row {
    maxmemory_mib: u64,
    shards: u16,
    empty_mib: u64,
    churn_mib: u64,
    primary_mib: u64,
    replica_mib: u64,
    shifts_mib: u64,
    compressed_mib: u64,
    restart_mib: u64,
    promised_mib: u64,
    /// The growth from the lowest resident size after most keys were deleted.
    idle_growth_mib: u64,
}

pub(crate) fn run(harness: &Harness<'_>, options: &FootprintOptions) -> Result<Findings, Error> {
    let (kevy, mut rows) = (harness.kevy()?, Vec::new());
    for mib in &options.footprint_mib {
        for shards in &options.footprint_shards {
            rows.push(measure(&kevy, (*mib).into(), *shards)?);
        }
    }
    let head = [
        "maxmemory",
        "shards",
        "empty",
        "churn",
        "primary",
        "replica",
        "shifts",
        "compressed",
        "restart",
        "promised",
        "idle growth",
    ];
    let mut cells = vec![head.map(String::from).to_vec()];
    cells.extend(rows.iter().map(|row| {
        let figures = [
            row.maxmemory_mib,
            row.shards.into(),
            row.empty_mib,
            row.churn_mib,
            row.primary_mib,
            row.replica_mib,
            row.shifts_mib,
            row.compressed_mib,
            row.restart_mib,
            row.promised_mib,
            row.idle_growth_mib,
        ];
        figures.map(|figure| figure.to_string()).to_vec()
    }));
    harness.publish(&aligned(&cells, 0), &rows)?;
    let is_broken = |row: &&Row| {
        let peaks = [
            row.primary_mib,
            row.replica_mib,
            row.shifts_mib,
            row.compressed_mib,
            row.restart_mib,
        ];
        peaks.iter().any(|peak| *peak > row.promised_mib) || row.idle_growth_mib > IDLE_GROWTH_MIB
    };
    let finding = |row: &Row| {
        format!(
            "{} shards with {} MiB peak above {} MiB, or grow by more than {IDLE_GROWTH_MIB} MiB while idle",
            row.shards, row.maxmemory_mib, row.promised_mib
        )
    };
    Ok(rows.iter().filter(is_broken).map(finding).collect())
}

fn measure(kevy: &KevyArgs, mib: u64, shards: u16) -> Result<Row, Error> {
    let shifts_mib = measure_shifts(&start(kevy, mib, shards, "")?, mib)?;
    let (compressed_mib, restart_mib) = (
        measure_compressed(kevy, mib, shards)?,
        measure_restart(kevy, mib, shards)?,
    );
    let idle_growth_mib = measure_idle(&start(kevy, 4 * mib.max(256), shards, "")?, mib)?;
    let (primary, replica) = (start(kevy, mib, shards, "")?, start(kevy, mib, shards, "")?);
    let (empty_mib, mut writer) = (peak(&primary)?, Writer::new(0));
    writer.write(&replica, mib * MIB * 6 / 5)?;
    writer.write(&primary, mib * MIB * 3)?;
    let churn_mib = peak(&primary)?;
    change_all_during_snapshot(&primary, &writer)?;

    let mut control = Control::connect(primary.addr)?;
    control.call(&["BGREWRITEAOF"])?;
    writer.write_until(
        &primary,
        &mut control,
        ("persistence", "aof_rewrite_in_progress", "0"),
    )?;
    let mut control = Control::connect(replica.addr)?;
    control.call(&["REPLICAOF", "127.0.0.1", &primary.addr.port().to_string()])?;
    writer.write_until(
        &primary,
        &mut control,
        ("replication", "master_link_status", "up"),
    )?;
    writer.write(&primary, mib * MIB)?;
    Ok(Row {
        maxmemory_mib: mib,
        shards,
        empty_mib,
        churn_mib,
        primary_mib: peak(&primary)?,
        replica_mib: peak(&replica)?,
        shifts_mib,
        compressed_mib,
        restart_mib,
        idle_growth_mib,
        promised_mib: mib * PROMISE.0 / 100 + PROMISE.1,
    })
}

fn measure_shifts(server: &Running, mib: u64) -> Result<u64, Error> {
    let mut writers: Vec<_> = (0..SHIFTING_CLIENTS).map(Writer::new).collect();
    for length in SHIFTS {
        let write = |writer: &mut Writer| {
            writer.lengths = (length, length);
            writer.write(server, mib * MIB * 3 / 2 / SHIFTING_CLIENTS)
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> = (writers.iter_mut())
                .map(|writer| scope.spawn(|| write(writer)))
                .collect();
            (threads.into_iter()).try_for_each(|thread| thread.join().expect("no panic"))
        })?;
    }
    peak(server)
}

/// Fills a cache with texts that fit only when they are compressed, and changes all of them during a snapshot.
fn measure_compressed(kevy: &KevyArgs, mib: u64, shards: u16) -> Result<u64, Error> {
    let (server, mut writer) = (
        start(kevy, mib, shards, "--value-compression yes")?,
        Writer::new(0),
    );
    let word = |at: usize| format!("word{} ", writer.noise[at] % 8).into_bytes();
    writer.noise = (0..writer.noise.len() / 8).flat_map(word).collect();
    writer.lengths = (TEXT_BYTES, TEXT_BYTES);
    writer.write(&server, 3 * mib * MIB)?;
    change_all_during_snapshot(&server, &writer)
}

/// Changes all values in one script while a snapshot is taken, and returns the peak.
fn change_all_during_snapshot(server: &Running, writer: &Writer) -> Result<u64, Error> {
    const CHANGE_ALL: &str = "for key = 0, ARGV[1] - 1 do
        if redis.call('EXISTS', 'key:' .. key) == 1 then redis.call('SETRANGE', 'key:' .. key, 0, 'x') end end";
    let mut control = Control::connect_waiting(server.addr, PATIENCE)?;
    let began = Instant::now();
    while began.elapsed() < PATIENCE && is_busy(&mut control)? {
        std::thread::sleep(Duration::from_millis(100));
    }
    control.call(&["BGREWRITEAOF"])?;
    control.call(&["EVAL", CHANGE_ALL, "0", &writer.keys.to_string()])?;
    peak(server)
}

/// Whether values wait to be compressed, or a snapshot is being taken.
fn is_busy(control: &mut Control) -> Result<bool, Error> {
    let info = control.info("everything")?;
    let fields = ["compression_running", "aof_rewrite_in_progress"];
    Ok((fields.iter()).any(|field| info.get(*field).is_some_and(|value| value == "1")))
}

/// Starts a cache on a snapshot and a log that together hold three times its `maxmemory`.
fn measure_restart(kevy: &KevyArgs, mib: u64, shards: u16) -> Result<u64, Error> {
    let directory = tempfile::tempdir().map_err(|error| Error::Reply(error.to_string()))?;
    let flags = format!("--dir {}", directory.path().display());
    let (server, mut writer) = (start(kevy, 4 * mib, shards, &flags)?, Writer::new(0));
    writer.write(&server, 2 * mib * MIB)?;
    Control::connect_waiting(server.addr, PATIENCE)?.call(&["SAVE"])?;
    writer.write(&server, mib * MIB)?;
    drop(server);
    peak(&start(kevy, mib, shards, &flags)?)
}

/// Deletes two thirds of the keys of a server that is far from its limit, and so uses huge pages.
fn measure_idle(server: &Running, mib: u64) -> Result<u64, Error> {
    let mut writer = Writer::new(0);
    writer.write(server, mib.max(256) * MIB)?;
    let delete = |number: u64, out: &mut Vec<u8>| {
        let key = format!("key:{}", number + number / 2);
        out.extend(encode([&b"DEL"[..], key.as_bytes()].into_iter()));
    };
    loader::fill(server.addr, 0..writer.keys * 2 / 3, delete, |_| true)?;
    let (began, mut lowest, mut last) = (Instant::now(), u64::MAX, 0);
    while began.elapsed() < IDLE {
        std::thread::sleep(Duration::from_millis(500));
        last = procfs::resident_bytes(server.pid())?;
        lowest = lowest.min(last);
    }
    Ok((last - lowest).div_ceil(MIB))
}

fn peak(server: &Running) -> Result<u64, Error> {
    Ok(procfs::peak_resident_bytes(server.pid())?.div_ceil(MIB))
}

/// Starts a cache that routes work as if each shard had a core.
fn start(kevy: &KevyArgs, mib: u64, shards: u16, more: &str) -> Result<Running, Error> {
    let flags = format!(
        "--port {{port}} --threads {shards} --assumed-cores {shards} --maxmemory {mib}mb --maxmemory-policy allkeys-lru --busy-reply-threshold 600000 {more}"
    );
    let words = [kevy.path.display().to_string()].into_iter();
    let target = Target {
        name: "kevy".into(),
        launch: Launch::Command(
            words
                .chain(flags.split_whitespace().map(String::from))
                .collect(),
        ),
        fsync: None,
        role: None,
    };
    launch::start(&target, None)
}

/// Writes new keys with values that do not compress.
struct Writer {
    rng: Rng,
    noise: Vec<u8>,
    /// The shortest and the longest value.
    lengths: (u64, u64),
    /// The number of the next key.
    keys: u64,
}

impl Writer {
    /// Writers with different numbers write different keys.
    fn new(number: u64) -> Self {
        let mut rng = Rng::from_seed(1 + number);
        let noise = (0..2 * MIB)
            .flat_map(|_| rng.next_u64().to_le_bytes())
            .collect();
        Self {
            rng,
            noise,
            lengths: VALUE_BYTES,
            keys: number << 32,
        }
    }

    fn write(&mut self, server: &Running, bytes: u64) -> Result<(), Error> {
        let ((shortest, longest), first) = (self.lengths, self.keys);
        self.keys += bytes / u64::midpoint(shortest, longest);
        let write = |number, out: &mut Vec<u8>| {
            let start = self.rng.below(self.noise.len() as u64 - longest) as usize;
            let length = (shortest + self.rng.below(longest - shortest + 1)) as usize;
            let key = format!("key:{number}");
            out.extend(encode(
                [b"SET", key.as_bytes(), &self.noise[start..][..length]].into_iter(),
            ));
        };
        loader::fill(server.addr, first..self.keys, write, |reply| {
            reply == Reply::Status(b"OK")
        })
    }

    /// Writes a mebibyte every 20 ms, until a field of the `INFO` of `watched` has a value.
    fn write_until(
        &mut self,
        server: &Running,
        watched: &mut Control,
        (section, field, value): (&str, &str, &str),
    ) -> Result<(), Error> {
        let began = Instant::now();
        while began.elapsed() < PATIENCE {
            self.write(server, MIB)?;
            std::thread::sleep(Duration::from_millis(20));
            if watched
                .info(section)?
                .get(field)
                .is_some_and(|found| found == value)
            {
                return Ok(());
            }
        }
        Err(Error::Reply(format!("{field} has not become {value}")))
    }
}
