//! Opens a data directory, with the same recovery steps as the server.
//!
//! 1. A directory with one log per shard is converted to a single log.
//! 2. The log is scanned and loaded. An incomplete (torn) tail is saved to a separate file and truncated, and the rest is synced.
//! 3. A new log segment is started.

use super::loading::load;
use super::saving::{Snapshots, Turnstile};
use super::{Log, Published, State, policy, time_of_frame};
use crate::clock::Clock;
use crate::config::Config;
use crate::core::random;
use crate::shard::{Shard, guarded};
use crate::{KevyError, KevyResult};
use bytes::Bytes;
use kevy_log::commit_groups::{Closed, Lanes};
use kevy_log::fs::{DirectoryLock, FileDisk};
use kevy_log::{DirectoryFault, DiskAction, Journal, Loader, Opener, at_once, open_directory};
use kevy_proto::replication::Position;
use kevy_proto::time::Now;
use std::path::Path;
use std::sync::atomic::AtomicBool;
use std::sync::{Condvar, Mutex};
use std::time::Duration;

/// The results of loading a data directory.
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
    /// The files whose tail a crash left incomplete, each with the number of bytes that were moved out of it into a separate file.
    pub torn: Vec<(String, usize)>,
    /// Always 0. A transaction is stored in one checksummed frame, so an incomplete one is counted in `torn`.
    pub dropped_transactions: usize,
    /// Always `false`, since the log has no data after an incomplete tail.
    pub dropped_later: bool,
}

/// Opens a directory and loads it into these empty shards.
///
/// # Errors
/// If the files are damaged, or cannot be read or written.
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
        run: random(),
        seed: random(),
        now,
    };
    let files = at_once(open_directory(&mut disk, &opener)).map_err(unusable)?;
    let mut loader = Loader::new(files.files, files.manifest);
    let libraries = guarded(|| Ok(load(&mut disk, &mut loader, shards, now)))?.map_err(unusable)?;
    secure_tail(&mut disk, &mut loader, now)?;
    let now = clock.now();
    let mut journal = Journal::resume(files, policy(config.appendfsync), &loader, now.monotonic);
    drain(&mut disk, &mut journal, clock)?;
    journal.settle_earlier_runs(now.monotonic, time_of_frame(now));
    let divergence = leave_group(&mut journal, &loader, now);
    let log = Log {
        directory: directory.to_owned(),
        clock,
        lanes: Lanes::new(shards.len()),
        state: Mutex::new(State {
            journal,
            closed: Closed::default(),
            disk: FileDisk::new(directory),
            sleeps_until: None,
            is_poked: false,
            snapshots: Snapshots::default(),
        }),
        progress: Condvar::new(),
        work: Condvar::new(),
        published: Published::default(),
        turnstile: Turnstile::default(),
        libraries,
        divergence,
        is_always: config.appendfsync == crate::AppendFsync::Always,
        is_stopping: AtomicBool::new(false),

        report: report(&loader, shards),
        _lock: lock,
    };
    log.publish(&log.lock().journal);
    Ok(log)
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn unusable(fault: DirectoryFault) -> KevyError {
    KevyError::Data(if matches!(fault, DirectoryFault::Load(_)) {
        format!("{fault}. Run `kevy check` to inspect or repair the directory")
    } else {
        fault.to_string()
    })
}

/// The point at which this store's data diverged from the replication history of the server that used the directory before.
#[derive(Debug)]
pub(super) struct Divergence {
    position: Position,
    /// The end of the log at the time of the divergence.
    log_end: u64,
}

impl Divergence {
    /// Returns the replication position to record in a new snapshot. No replica follows the diverged history,
    /// so the offset need not be exact: it advances by 1 if anything was written.
    pub(super) fn position(&self, journal: &Journal) -> Position {
        let mut position = self.position.clone();
        let has_written = journal.end() > self.log_end;
        position.offset = position.offset.saturating_add(has_written.into());
        position
    }
}

/// Starts a new branch of the replication history if a server in a replication group used this directory.
/// Otherwise this store's writes could later be mistaken for those of the group's primary.
fn leave_group(journal: &mut Journal, loader: &Loader, now: Now) -> Option<Divergence> {
    let mut position = loader.replicated()?.clone();
    position.forget_idle_runs();
    let (branch, epoch) = position.history.next_unelected(random().into());
    if !branch.is_outside_group() {
        return None;
    }
    position.history.fork(branch, epoch, position.offset);
    journal.append_position(now.monotonic, time_of_frame(now), &position);
    let log_end = journal.end();
    Some(Divergence { position, log_end })
}

/// Truncates an incomplete tail of the log, and syncs the rest, since the previous process may have died before syncing it.
fn secure_tail(disk: &mut FileDisk, loader: &mut Loader, now: Now) -> KevyResult<()> {
    if let Some(torn) = loader.torn_tail() {
        let save = torn.save(now.unix.0).inspect(|_| tracing::warn!("{torn}"));
        for repair in save.into_iter().chain([torn.cut()]) {
            perform(disk, &repair.file, repair.action)?;
        }
    }
    if let Some(rewrite) = loader.take_rewrite() {
        perform(disk, &loader.last_file(), rewrite)?;
    }
    perform(disk, &loader.last_file(), DiskAction::Sync).map(drop)
}

fn report(loader: &Loader, shards: &[Shard]) -> OpenReport {
    let torn = (loader.torn_tail().into_iter()).filter(|torn| !torn.bytes.is_empty());
    OpenReport {
        keys: shards.iter().map(|shard| shard.keyspace.len()).sum(),
        read_bytes: loader.read_bytes(),
        torn: torn
            .map(|torn| (torn.file.to_string(), torn.bytes.len()))
            .collect(),
        ..OpenReport::default()
    }
}

fn perform(disk: &mut FileDisk, file: &str, action: DiskAction) -> KevyResult<Bytes> {
    let done = disk.act(file, action);
    done.map_err(|fault| KevyError::Data(format!("{file}: {fault}")))
}

/// Performs the journal's disk operations until it is idle. A disk error is returned, not retried.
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
