//! The files of a store: the server's one log and its snapshots (`kevy_log`).
//!
//! A call logs its effects before it releases its shards, and also writes them unless it waits for a sync anyway. One thread
//! ([`worker`]) does all other work on the files. Locks are taken in this order: shards, the log, the writer's stream. The worker
//! never blocks on a shard, because its holder may be waiting for the worker.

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
use kevy_log::epochs::{Closed, Lanes};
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
    /// A disk operation of the worker has ended.
    progress: Condvar,
    /// The worker has something to do.
    work: Condvar,
    published: Published,
    pub(crate) turnstile: Turnstile,
    /// Requests that load the function libraries that a server has logged. Snapshots carry them along.
    libraries: Vec<RequestBuffer>,
    divergence: Option<opening::Divergence>,
    /// Calls wait until what they have written or read is durable.
    pub(crate) is_always: bool,

    is_stopping: AtomicBool,
    pub(crate) report: OpenReport,
    _lock: DirectoryLock,
}

/// The journal's progress, for threads that do not hold its lock.
#[derive(Debug, Default)]
struct Published {
    written: AtomicU64,
    synced: AtomicU64,
    is_faulty: AtomicBool,
}

#[derive(Debug)]
struct State {
    journal: Journal,
    /// The last epoch that was taken from the lanes, with its emptied buffers.
    closed: Closed,
    /// For writes on the callers' threads.
    disk: FileDisk,
    /// Until when the worker sleeps if nobody wakes it; `None`: it does not sleep.
    sleeps_until: Option<Instant>,
    /// The worker is to look again before it sleeps.
    is_poked: bool,
    snapshots: Snapshots,
}

/// What a call waits for before it returns.
#[derive(Debug, Default)]
pub(crate) struct Gate {
    /// The log must be durable up to this position.
    awaited: u64,
    /// Why the entry would not survive a kill of the process.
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
    /// Waits until what `gate` says is durable.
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

    /// Up to where the log survives a power loss.
    pub(crate) fn synced(&self) -> u64 {
        self.published.synced.load(Ordering::Acquire)
    }

    /// Up to where the log survives what `appendfsync` promises to survive.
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

    /// Whether the log can be written.
    ///
    /// # Errors
    /// [`KevyError::NotDurable`] if not.
    pub(crate) fn check(&self) -> KevyResult<()> {
        if self.published.is_faulty.load(Ordering::Relaxed)
            && let Some(fault) = self.lock().journal.fault()
        {
            return Err(KevyError::NotDurable(fault.to_string()));
        }
        Ok(())
    }

    /// Makes everything durable that was written before.
    ///
    /// # Errors
    /// [`KevyError::NotDurable`] if the disk fails.
    pub(crate) fn sync(&self) -> KevyResult<()> {
        self.wait(&Gate::until(self.request_sync()))
    }

    /// What the notes of a member say about the keys.
    pub(crate) fn copies(&self) -> Option<Copies> {
        self.lock().journal.copies().cloned()
    }

    /// Where the log ends now.
    pub(crate) fn end(&self) -> u64 {
        self.lock().journal.end()
    }

    /// Whether the kernel has everything that was appended.
    pub(crate) fn is_written(&self) -> bool {
        let journal = &self.lock().journal;
        journal.written() >= journal.end()
    }

    /// Whether the log can be written, and does not hold too much back.
    pub(crate) fn takes_more(&self) -> bool {
        let journal = &self.lock().journal;
        journal.fault().is_none() && journal.held_bytes() <= HELD_BYTES
    }

    /// Returns the position that the sync will reach.
    pub(crate) fn request_sync(&self) -> u64 {
        let mut state = self.lock();
        state.journal.request_sync();
        self.poke(&mut state);
        state.journal.end()
    }

    /// The function libraries that a server has left in the directory, as requests. They never change here.
    pub(crate) fn libraries(&self) -> &[RequestBuffer] {
        &self.libraries
    }

    /// Lets the worker make everything durable and end.
    pub(crate) fn stop(&self) {
        let mut state = self.lock();

        self.is_stopping.store(true, Ordering::SeqCst);
        self.poke(&mut state);
        self.progress.notify_all();
    }

    /// Whether the disk is full, failing or hung. A log that is in use does not hold the caller up.
    pub(crate) fn poll_unhealthy(&self) -> bool {
        let (now, state) = (self.clock.monotonic(), self.state.try_lock());
        state.is_ok_and(|mut state| state.journal.poll_unhealthy(now))
    }

    /// What did not become durable before the end, if anything.
    ///
    /// # Errors
    /// [`KevyError::NotDurable`] then.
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

    /// Lets the worker look for what is to be done.
    fn poke(&self, state: &mut State) {
        state.is_poked = true;
        self.work.notify_one();
    }

    /// Wakes the worker if it would sleep past what is due.
    fn wake_if_due(&self, state: &mut State) {
        if let (Some(until), Some(due)) = (state.sleeps_until, state.journal.deadline())
            && due < until
        {
            state.sleeps_until = Some(due);
            self.work.notify_one();
        }
    }
}

/// The timestamp for a frame's header.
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
