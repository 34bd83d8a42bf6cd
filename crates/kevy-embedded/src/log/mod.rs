//! Persistence: one log for all shards, and its snapshots, in the server's format (`kevy_log`).
//!
//! A call appends its changes to the log before it unlocks its shards. It also writes them to the file, unless it must
//! wait for a sync anyway. One thread ([`worker`]) does all other file I/O. The lock order is: shards, the log, the
//! replication stream. The worker never blocks on a shard's lock, because the holder may be waiting for the worker.

mod appending;
mod info;
mod loading;
mod opening;
mod pending;
mod saving;
#[cfg(test)]
mod tests;
mod worker;

pub use info::LogInfo;
pub use opening::OpenReport;
pub(crate) use opening::open;
pub(crate) use pending::{Access, Pending};
pub(crate) use worker::start as start_worker;

use crate::clock::Clock;
use crate::config::AppendFsync;
use crate::core::lock;
use crate::{KevyError, KevyResult};
use kevy_log::commit_groups::{Closed, Lanes};
use kevy_log::fs::{DirectoryLock, FileDisk};
use kevy_log::{Journal, SyncPolicy};
use kevy_member::group::Changed;
use kevy_proto::domain::Copies;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::{Instant, Now};
use saving::{Snapshots, Turnstile};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};

/// How many unsynced bytes the log may hold in memory before writers wait.
const HELD_BYTES: u64 = 256 * 1024 * 1024;

/// The log of all shards.
#[derive(Debug)]
pub(crate) struct Log {
    pub(crate) directory: PathBuf,
    clock: Clock,
    lanes: Lanes<Changed>,
    state: Mutex<State>,
    /// Signalled when the log thread finishes a disk operation.
    progress: Condvar,
    /// Signalled to wake the log thread.
    work: Condvar,
    published: Published,
    pub(crate) turnstile: Turnstile,
    /// The requests that load the Lua function libraries that a server left in this directory. Each snapshot preserves them.
    libraries: Vec<RequestBuffer>,
    divergence: Option<opening::Divergence>,
    /// Whether the policy is `AppendFsync::Always`, so that a call waits until the data that it wrote or read is synced.
    pub(crate) is_always: bool,

    is_stopping: AtomicBool,
    pub(crate) report: OpenReport,
    _lock: DirectoryLock,
}

/// How far the log is written and synced, and whether it is failing. Threads can read this without the log's lock.
#[derive(Debug, Default)]
struct Published {
    written: AtomicU64,
    synced: AtomicU64,
    is_faulty: AtomicBool,
}

#[derive(Debug)]
struct State {
    journal: Journal,
    /// The last commit group that was collected from the per-shard buffers. Its emptied buffers are kept for reuse.
    closed: Closed,
    /// The file access that calling threads use to write the log. The log thread has its own.
    disk: FileDisk,
    /// When the sleeping log thread will wake by itself, or `None` if it is awake.
    sleeps_until: Option<Instant>,
    /// Whether the log thread must check for work again before it sleeps.
    is_poked: bool,
    snapshots: Snapshots,
}

/// The durability condition that a call must wait for before it returns.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    /// The log must be durable up to this position.
    awaited: u64,
    /// The error, if the call's entry could not be written to the file.
    fault: Option<String>,
}

impl Gate {
    fn until(awaited: u64) -> Self {
        Self {
            awaited,
            fault: None,
        }
    }
}

impl Log {
    /// Waits until the log is synced up to the position in `gate`.
    ///
    /// # Errors
    /// [`KevyError::NotDurable`] if the disk fails meanwhile.
    pub(crate) fn wait(&self, gate: &Gate) -> KevyResult<()> {
        if let Some(fault) = &gate.fault {
            return Err(KevyError::NotDurable(fault.clone()));
        }
        if gate.awaited == 0 {
            return Ok(());
        }
        let mut state = self.lock();
        while state.journal.synced() < gate.awaited {
            if let Some(fault) = state.journal.fault() {
                return Err(KevyError::NotDurable(fault.to_string()));
            }
            state = self.await_progress(state);
        }
        Ok(())
    }

    /// Returns the position up to which the log is synced to disk.
    pub(crate) fn synced(&self) -> u64 {
        self.published.synced.load(Ordering::Acquire)
    }

    /// Returns the position up to which the log satisfies the fsync policy: synced under `AppendFsync::Always`, and otherwise written.
    pub(crate) fn safe(&self) -> u64 {
        if self.is_always {
            self.synced()
        } else {
            self.published.written.load(Ordering::Acquire)
        }
    }

    fn publish(&self, journal: &Journal) {
        let Published {
            written,
            synced,
            is_faulty,
        } = &self.published;
        written.store(journal.written(), Ordering::Release);
        synced.store(journal.synced(), Ordering::Release);
        is_faulty.store(journal.fault().is_some(), Ordering::Relaxed);
    }

    /// Checks that the log can be written.
    ///
    /// # Errors
    /// [`KevyError::NotDurable`] if the disk is failing.
    pub(crate) fn check(&self) -> KevyResult<()> {
        if self.published.is_faulty.load(Ordering::Relaxed)
            && let Some(fault) = self.lock().journal.fault()
        {
            return Err(KevyError::NotDurable(fault.to_string()));
        }
        Ok(())
    }

    /// Syncs all earlier writes to disk.
    ///
    /// # Errors
    /// [`KevyError::NotDurable`] if the disk fails.
    pub(crate) fn sync(&self) -> KevyResult<()> {
        self.wait(&Gate::until(self.request_sync()))
    }

    /// Returns the replication state of a cluster member's key prefixes, as recorded in the log.
    pub(crate) fn copies(&self) -> Option<Copies> {
        self.lock().journal.copies().cloned()
    }

    /// Returns the position of the end of the log.
    pub(crate) fn end(&self) -> u64 {
        self.lock().journal.end()
    }

    /// Whether all appended entries have been written to the file, though not necessarily synced.
    pub(crate) fn is_written(&self) -> bool {
        let journal = &self.lock().journal;
        journal.written() >= journal.end()
    }

    /// Whether the log accepts more entries: the disk works, and the unsynced data is within `HELD_BYTES`.
    pub(crate) fn takes_more(&self) -> bool {
        let journal = &self.lock().journal;
        journal.fault().is_none() && journal.held_bytes() <= HELD_BYTES
    }

    /// Asks the log thread for a sync, and returns the position that the sync will cover.
    pub(crate) fn request_sync(&self) -> u64 {
        let mut state = self.lock();
        state.journal.request_sync();
        self.poke(&mut state);
        state.journal.end()
    }

    /// Returns the requests that load the Lua function libraries that a server left in the directory. An
    /// embedded store never changes them.
    pub(crate) fn libraries(&self) -> &[RequestBuffer] {
        &self.libraries
    }

    /// Tells the log thread to sync everything and exit.
    pub(crate) fn stop(&self) {
        let mut state = self.lock();

        self.is_stopping.store(true, Ordering::SeqCst);
        self.poke(&mut state);
        self.progress.notify_all();
    }

    /// Whether the disk is full, failing or hung. Never blocks: if another thread holds the log's lock, it returns `false`.
    pub(crate) fn poll_unhealthy(&self) -> bool {
        let (now, state) = (self.clock.monotonic(), self.state.try_lock());
        state.is_ok_and(|mut state| state.journal.poll_unhealthy(now))
    }

    /// Checks, after shutdown, that the whole log was synced.
    ///
    /// # Errors
    /// [`KevyError::NotDurable`] if part of the log is unsynced.
    pub(crate) fn check_end(&self) -> KevyResult<()> {
        let journal = &self.lock().journal;
        if journal.synced() < journal.end() {
            let fault = journal.fault().map(ToString::to_string);
            return Err(KevyError::NotDurable(fault.unwrap_or_default()));
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    fn await_progress<'a>(&self, state: MutexGuard<'a, State>) -> MutexGuard<'a, State> {
        let waited = self.progress.wait(state);
        waited.unwrap_or_else(PoisonError::into_inner)
    }

    /// Wakes the log thread, so that it checks for work.
    fn poke(&self, state: &mut State) {
        state.is_poked = true;
        self.work.notify_one();
    }

    /// Wakes the log thread if it would otherwise sleep past the journal's next deadline.
    fn wake_if_due(&self, state: &mut State) {
        if let (Some(until), Some(due)) = (state.sleeps_until, state.journal.deadline())
            && due < until
        {
            state.sleeps_until = Some(due);
            self.work.notify_one();
        }
    }
}

/// The timestamp for the header of a log frame, in Unix milliseconds.
fn time_of_frame(now: Now) -> u64 {
    now.unix.0.try_into().unwrap_or(0)
}

fn policy(appendfsync: AppendFsync) -> SyncPolicy {
    match appendfsync {
        AppendFsync::Always => SyncPolicy::Always,
        AppendFsync::EverySecond => SyncPolicy::EverySecond,
        AppendFsync::Never => SyncPolicy::Never,
    }
}
