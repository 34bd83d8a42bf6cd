//! From the files of a directory to a store that serves: the same steps as the server's, one after the other.
//!
//! 1. Every shard's files are surveyed, and what they tell of transactions over several shards is judged.
//! 2. They are loaded, each by a thread. A torn tail is set aside and cut, and what is left made durable.
//! 3. The first segments of this run begin and name what was dropped. Once that is durable everywhere, earlier runs are settled.

use super::{Log, ShardLog, policy};
use crate::clock::Clock;
use crate::config::Config;
use crate::core::random;
use crate::shard::Shard;
use crate::{KevyError, KevyResult};
use kevy_engine::keyspace::ExpiryMode;
use kevy_log::at_once;
use kevy_log::fs::{DirectoryLock, FileDisk};
use kevy_log::{
    DiskAction, DiskFault, Journal, JournalConfig, Judgement, LAYOUT_FILE, Layout, LoadFault,
    LoadProgress, Loader, Opener, judge, open_directory, replay,
};
use kevy_proto::log::{Entry, Requests, push_dropped, push_earlier_runs_settled, push_skipped};
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::Now;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

/// How often progress is told while a directory is loaded.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// What was found when a directory was opened.
///
/// ```
/// use kevy_embedded::{Config, OpenReport, Store};
///
/// # let directory = tempfile::tempdir()?;
/// let store = Store::open(Config::default().with_persist(&directory))?;
/// let report: OpenReport = store.open_report();
/// assert_eq!((report.keys, report.dropped_transactions), (0, 0), "a new directory");
/// # Ok::<(), kevy_embedded::KevyError>(())
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenReport {
    /// Number of keys that were loaded.
    pub keys: usize,
    /// Bytes that were read.
    pub read_bytes: u64,
    /// Files whose end a crash has torn, and how many bytes were set aside of each.
    pub torn: Vec<(String, usize)>,
    /// Transactions over several shards that a crash has torn and that were dropped whole.
    pub dropped_transactions: usize,
    /// Whether more was dropped than those: what came after one of them and was not durable yet.
    pub dropped_later: bool,
}

/// What opening gives.
pub(crate) struct Opened {
    pub(crate) log: Log,
    pub(crate) shards: Vec<Shard>,
}

/// Over how many shards the keys of a directory are placed, if that is known.
pub(crate) fn shards_of(directory: &Path) -> Option<u16> {
    let text = std::fs::read_to_string(directory.join(LAYOUT_FILE)).ok()?;
    let layout: Layout = text.parse().ok()?;
    Some(layout.shards)
}

/// Opens a directory for a store of these (empty) shards.
///
/// # Errors
/// Why that is not possible.
pub(crate) fn open(
    config: &Config,
    directory: &Path,
    clock: Clock,
    lock: DirectoryLock,
    mut shards: Vec<Shard>,
) -> KevyResult<Opened> {
    let mut disk = FileDisk::new(directory);
    let opener = Opener {
        shards: shards.len() as u16,
        run: random(),
        seed: random(),
        now: clock.now(),
    };
    let files = at_once(open_directory(&mut disk, &opener));
    let files = files.map_err(|fault| KevyError::Data(fault.to_string()))?;
    let mut loaders = Vec::new();
    for file in &files {
        let mut loader = Loader::new(file.files, file.manifest);
        read(&mut disk, &mut loader, |_| Ok(()), |_| Ok(()))?;
        loaders.push(loader);
    }
    let surveys: Vec<_> = loaders
        .iter()
        .map(|loader| loader.survey().clone())
        .collect();
    let judgement = judge(&surveys);
    let libraries = load(directory, &mut loaders, &judgement, &mut shards, opener.now)?;
    let report = report(&loaders, &judgement, &shards);
    let mut journals = Vec::new();
    for (file, loader) in files.iter().zip(&loaders) {
        settle(&mut disk, loader, opener.now.unix.0)?;
        journals.push(journal(config, file, loader, clock));
    }
    let epoch_base = judgement.epoch + 1;
    begin(&mut disk, &mut journals, &loaders, epoch_base, clock)?;
    let logs = journals.into_iter().zip(libraries);
    Ok(Opened {
        log: Log {
            directory: directory.to_owned(),
            clock,
            shards: logs
                .map(|(journal, libraries)| {
                    ShardLog::new(journal, FileDisk::new(directory), libraries)
                })
                .collect(),
            ledger: Mutex::default(),
            commit: Mutex::default(),
            epoch: AtomicU64::new(epoch_base),
            is_always: config.appendfsync == crate::AppendFsync::Always,
            rewrite_percentage: config.rewrite_percentage,
            rewrite_min_bytes: config.rewrite_min_bytes,
            is_stopping: AtomicBool::new(false),
            report,
            _lock: lock,
        },
        shards,
    })
}

fn damaged(fault: &LoadFault) -> KevyError {
    KevyError::Data(format!(
        "{fault}. `kevy check` shows what is there and cuts it on request"
    ))
}

fn failed(file: &str, fault: &DiskFault) -> KevyError {
    KevyError::Data(format!("{file}: {fault}"))
}

/// One pass over a shard's files. `apply` is given what is to be carried out, `checked` the loader after each piece.
fn read(
    disk: &mut FileDisk,
    loader: &mut Loader,
    mut apply: impl FnMut(&Requests<'_>) -> Result<(), String>,
    mut checked: impl FnMut(&mut Loader) -> Result<(), LoadFault>,
) -> KevyResult<()> {
    while let Some(piece) = loader.next_piece() {
        let (offset, length) = (piece.offset, piece.length);
        let bytes = disk.act(&piece.file, DiskAction::Read { offset, length });
        let bytes = bytes.map_err(|fault| failed(&piece.file, &fault))?;
        let mut applied = Ok(());
        let progress = loader.handle_piece(&bytes, |requests| {
            if applied.is_ok() {
                applied = apply(&requests);
            }
        });
        applied.map_err(|request| {
            let file = &piece.file;
            KevyError::Data(format!(
                "{file} holds {request}, which cannot be carried out"
            ))
        })?;
        let progress = progress.map_err(|fault| damaged(&fault))?;
        checked(loader).map_err(|fault| damaged(&fault))?;
        if progress == LoadProgress::Done {
            break;
        }
    }
    Ok(())
}

/// Loads every shard, each on a thread. Gives the libraries of functions that were met.
fn load(
    directory: &Path,
    loaders: &mut [Loader],
    judgement: &Judgement,
    shards: &mut [Shard],
    now: Now,
) -> KevyResult<Vec<Vec<RequestBuffer>>> {
    let work = loaders.iter_mut().zip(shards.iter_mut()).enumerate();
    std::thread::scope(|scope| {
        let threads: Vec<_> = work
            .map(|(index, (loader, shard))| {
                scope.spawn(move || {
                    loader.begin_load(judgement);
                    load_shard(directory, loader, shard, index, now)
                })
            })
            .collect();
        let loaded = threads
            .into_iter()
            .map(|thread| thread.join().unwrap_or(Err(KevyError::Broken)));
        loaded.collect()
    })
}

fn load_shard(
    directory: &Path,
    loader: &mut Loader,
    shard: &mut Shard,
    index: usize,
    now: Now,
) -> KevyResult<Vec<RequestBuffer>> {
    let mode = shard.keyspace.expiry_mode();
    shard.keyspace.set_expiry_mode(ExpiryMode::Ignore);
    let mut libraries = Vec::new();
    let keyspace = std::cell::RefCell::new(&mut shard.keyspace);
    let mut told = Instant::now();
    read(
        &mut FileDisk::new(directory),
        loader,
        |requests| {
            requests.for_each(|args| {
                if args.at(0) == b"FUNCTION" {
                    libraries.push(RequestBuffer::from_args(args));
                }
            });
            replay(&mut keyspace.borrow_mut(), now, requests)
        },
        |loader| {
            let keys = keyspace.borrow().len();
            if told.elapsed() >= REPORT_INTERVAL {
                told = Instant::now();
                let megabytes = loader.read_bytes() >> 20;
                tracing::info!(shard = index, keys, "Loading: {megabytes} MB read");
            }
            loader.check_snapshot(keys)
        },
    )?;
    shard.keyspace.set_expiry_mode(mode);
    Ok(libraries)
}

fn report(loaders: &[Loader], judgement: &Judgement, shards: &[Shard]) -> OpenReport {
    let torn = loaders.iter().filter_map(Loader::torn_tail);
    let report = OpenReport {
        keys: shards.iter().map(|shard| shard.keyspace.len()).sum(),
        read_bytes: loaders.iter().map(Loader::read_bytes).sum(),
        torn: torn
            .map(|torn| (torn.file.to_string(), torn.bytes.len()))
            .collect(),
        dropped_transactions: judgement.dropped.values().map(BTreeSet::len).sum(),
        dropped_later: judgement.above.is_some(),
    };
    for (file, bytes) in &report.torn {
        tracing::warn!(
            "{file} ends with {bytes} bytes of a torn write; they are moved to {file}.torn-*"
        );
    }
    report
}

/// Sets a torn tail aside and makes what is left durable: the process may have died before it was.
fn settle(disk: &mut FileDisk, loader: &Loader, unix_ms: i64) -> KevyResult<()> {
    let mut act = |file: &str, action| {
        let done = disk.act(file, action);
        done.map_err(|fault| failed(file, &fault))
    };
    if let Some(torn) = loader.torn_tail() {
        let copy = format!("{}.torn-{unix_ms}", torn.file);
        act(&copy, DiskAction::Replace(torn.bytes.clone()))?;
        let length = torn.offset;
        act(&torn.file, DiskAction::Cut { length })?;
    }
    act(&loader.last_file(), DiskAction::Sync)?;
    Ok(())
}

fn journal(config: &Config, file: &JournalConfig, loader: &Loader, clock: Clock) -> Journal {
    Journal::new(
        file.clone(),
        policy(config.appendfsync),
        loader.end(),
        loader.survey().clone(),
        loader.snapshot_bytes(),
        clock.monotonic(),
    )
}

/// Begins the first segments, says what was dropped, and then that earlier runs are settled.
fn begin(
    disk: &mut FileDisk,
    journals: &mut [Journal],
    loaders: &[Loader],
    epoch: u64,
    clock: Clock,
) -> KevyResult<()> {
    for journal in journals.iter_mut() {
        run(disk, journal, clock)?;
    }
    for (journal, loader) in journals.iter_mut().zip(loaders) {
        let now = clock.monotonic();
        for (run, transactions) in loader.newly_dropped() {
            let transactions: Vec<_> = transactions.iter().copied().collect();
            journal.append(now, epoch, |out| push_dropped(out, *run, &transactions));
            journal.note(&Entry::Dropped {
                run: *run,
                transactions,
            });
        }
        if let Some(above) = loader.above() {
            journal.append(now, epoch, |out| push_skipped(out, above));
            journal.note(&Entry::Skipped { above });
        }
        journal.request_sync();
        run(disk, journal, clock)?;
    }
    for journal in journals {
        journal.append(clock.monotonic(), epoch, push_earlier_runs_settled);
        journal.note(&Entry::EarlierRunsSettled);
    }
    Ok(())
}

/// Does all that a journal wants done now; a fault is final here.
fn run(disk: &mut FileDisk, journal: &mut Journal, clock: Clock) -> KevyResult<()> {
    loop {
        while let Some(operation) = journal.poll_operation(clock.monotonic()) {
            let result = disk.act(&operation.file, operation.action);
            if let Err(fault) = &result {
                return Err(failed(&operation.file, fault));
            }
            journal.handle_done(operation.task, result, clock.monotonic());
        }
        if journal.is_at_rest() {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}
