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
use bytes::Bytes;
use kevy_engine::keyspace::ExpiryMode;
use kevy_log::fs::{DirectoryLock, FileDisk};
use kevy_log::{
    DirectoryFault, DiskAction, Journal, Judgement, Loader, Opener, Survey, at_once, judge,
    open_directory, read_layout, run_pass,
};
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::Now;
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread::ScopedJoinHandle;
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
    /// Whether more was dropped than those: what came after one of them, or after a lost write, and was not durable yet.
    pub dropped_later: bool,
}

/// Over how many shards the keys of a directory are placed, if that is known.
pub(crate) fn shards_of(directory: &Path) -> Option<u16> {
    let layout = at_once(read_layout(&mut FileDisk::new(directory)));
    Some(layout.ok()??.shards)
}

/// Opens a directory and loads it into these empty shards.
///
/// # Errors
/// Why that is not possible.
pub(crate) fn open(
    config: &Config,
    directory: &Path,
    clock: Clock,
    lock: DirectoryLock,
    shards: &mut [Shard],
) -> KevyResult<Log> {
    let mut disk = FileDisk::new(directory);
    let now = clock.now();
    let opener = Opener {
        shards: shards.len() as u16,
        run: random(),
        seed: random(),
        now,
    };
    let files = at_once(open_directory(&mut disk, &opener)).map_err(unusable)?;
    let (mut loaders, mut surveys) = (Vec::new(), Vec::new());
    for file in &files {
        let mut loader = Loader::new(file.files, file.manifest);
        at_once(run_pass(&mut disk, &mut loader, u64::MAX, None, |_, _| {})).map_err(unusable)?;
        surveys.push(loader.survey().clone());
        loaders.push(loader);
    }
    let judgement = judge(&surveys);
    let libraries = load(directory, &mut loaders, &surveys, shards, now)?;
    let epoch = judgement.epoch + 1;
    let (mut journals, policy) = (Vec::new(), policy(config.appendfsync));
    for (file, loader) in files.into_iter().zip(&mut loaders) {
        if let Some(torn) = loader.torn_tail() {
            tracing::warn!("{torn}");
            for repair in torn.repairs(now.unix.0) {
                perform(&mut disk, &repair.file, repair.action)?;
            }
        }
        // The process may have died before what was read was durable.
        if let Some(rewrite) = loader.take_rewrite() {
            perform(&mut disk, &loader.last_file(), rewrite)?;
        }
        perform(&mut disk, &loader.last_file(), DiskAction::Sync)?;
        journals.push(Journal::resume(file, policy, loader, clock.monotonic()));
    }
    for journal in &mut journals {
        drain(&mut disk, journal, clock)?;
    }
    for (journal, loader) in journals.iter_mut().zip(&loaders) {
        journal.log_dropped(loader, clock.monotonic(), epoch);
        drain(&mut disk, journal, clock)?;
    }
    let shard_log = |(mut journal, libraries): (Journal, _)| {
        journal.settle_earlier_runs(clock.monotonic(), epoch);
        ShardLog::new(journal, FileDisk::new(directory), libraries)
    };
    Ok(Log {
        directory: directory.to_owned(),
        clock,
        shards: journals.into_iter().zip(libraries).map(shard_log).collect(),
        ledger: Mutex::default(),
        written: Mutex::new(vec![0; shards.len()]),
        commit: Mutex::default(),
        epoch: AtomicU64::new(epoch),
        is_always: config.appendfsync == crate::AppendFsync::Always,
        is_stopping: AtomicBool::new(false),
        follows_clean_shutdown: surveys.iter().all(Survey::is_closed),
        report: report(&loaders, &judgement, shards),
        _lock: lock,
    })
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn unusable(fault: DirectoryFault) -> KevyError {
    KevyError::Data(if matches!(fault, DirectoryFault::Load(_)) {
        format!("{fault}. Run `kevy check` to inspect or repair the directory")
    } else {
        fault.to_string()
    })
}

/// Loads every shard, each on a thread. Gives the libraries of functions that were met.
fn load(
    directory: &Path,
    loaders: &mut [Loader],
    surveys: &[Survey],
    shards: &mut [Shard],
    now: Now,
) -> KevyResult<Vec<Vec<RequestBuffer>>> {
    let load_shard = |index: usize, loader: &mut Loader, shard: &mut Shard| {
        let mut told = Instant::now();
        let report = |bytes: u64, keys: usize| {
            if told.elapsed() >= REPORT_INTERVAL {
                told = Instant::now();
                tracing::info!(shard = index, keys, "Loading: {} MB read", bytes >> 20);
            }
        };
        let mode = shard.keyspace.expiry_mode();
        shard.keyspace.set_expiry_mode(ExpiryMode::Ignore);
        loader.recover(surveys);
        let (disk, target) = (&mut FileDisk::new(directory), (&mut shard.keyspace, now));
        let libraries = at_once(run_pass(disk, loader, u64::MAX, Some(target), report));
        shard.keyspace.set_expiry_mode(mode);
        libraries.map_err(unusable)
    };
    std::thread::scope(|scope| {
        let work = loaders.iter_mut().zip(shards).enumerate();
        let threads: Vec<_> = work
            .map(|(index, (loader, shard))| scope.spawn(move || load_shard(index, loader, shard)))
            .collect();
        let loaded = threads.into_iter().map(ScopedJoinHandle::join);
        loaded
            .map(|result| result.unwrap_or(Err(KevyError::Broken)))
            .collect()
    })
}

fn report(loaders: &[Loader], judgement: &Judgement, shards: &[Shard]) -> OpenReport {
    let torn = loaders.iter().filter_map(Loader::torn_tail);
    OpenReport {
        keys: shards.iter().map(|shard| shard.keyspace.len()).sum(),
        read_bytes: loaders.iter().map(Loader::read_bytes).sum(),
        torn: torn
            .map(|torn| (torn.file.to_string(), torn.bytes.len()))
            .collect(),
        dropped_transactions: judgement.dropped.values().map(BTreeSet::len).sum(),
        dropped_later: judgement.above.is_some() || loaders.iter().any(Loader::rolls_back),
    }
}

fn perform(disk: &mut FileDisk, file: &str, action: DiskAction) -> KevyResult<Bytes> {
    let done = disk.act(file, action);
    done.map_err(|fault| KevyError::Data(format!("{file}: {fault}")))
}

/// Does all that a journal wants done now; a fault is final here.
fn drain(disk: &mut FileDisk, journal: &mut Journal, clock: Clock) -> KevyResult<()> {
    loop {
        while let Some(operation) = journal.poll_operation(clock.monotonic()) {
            let bytes = perform(disk, &operation.file, operation.action)?;
            journal.handle_done(operation.task, Ok(bytes), clock.monotonic());
        }
        if journal.is_at_rest() {
            return Ok(());
        }
        std::thread::sleep(Duration::from_millis(1));
    }
}
