//! The log thread. It performs the journal's disk operations, writes snapshots, and closes the log at shutdown.

use super::saving::{Saver, Saving, WALK_PAUSE};
use super::{Log, time_of_frame};
use crate::core::Core;
use kevy_log::JournalEvent;
use kevy_log::fs::FileDisk;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// The maximum number of disk operations between snapshot steps. Without a limit, `AppendFsync::Always` could starve the snapshot.
const OPERATIONS_PER_TURN: usize = 4;
/// How long the worker sleeps if nothing is due.
const IDLE: Duration = Duration::from_secs(1);
/// How long the worker sleeps while a snapshot waits for a shard or for the disk.
const SNAPSHOT_PAUSE: Duration = Duration::from_millis(2);
/// How many disk operations may fail during shutdown before the worker gives up.
const LAST_TRIES: u32 = 3;

/// Starts the thread.
///
/// # Errors
/// If the thread cannot be spawned.
pub(crate) fn start(core: Arc<Core>, log: Arc<Log>) -> std::io::Result<JoinHandle<()>> {
    Builder::new().name("kevy-log".to_owned()).spawn(move || {
        let mut worker = Worker {
            disk: FileDisk::new(&log.directory),
            log: &log,
            core: &core,
            saver: Saver::default(),
            failures: 0,
        };
        while worker.turn() {}
    })
}

struct Worker<'a> {
    disk: FileDisk,
    log: &'a Log,
    core: &'a Core,
    saver: Saver,
    /// The number of disk operations that have failed since shutdown began.
    failures: u32,
}

impl Worker<'_> {
    /// Performs pending disk operations and a snapshot step, and sleeps if nothing else is due. Returns
    /// `false` when the thread should exit.
    fn turn(&mut self) -> bool {
        let has_more = (0..OPERATIONS_PER_TURN).all(|_| self.do_next());
        let saving = self.saver.drive(self.core, self.log);
        if has_more {
            return true;
        }
        if self.log.is_stopping.load(Ordering::SeqCst) {
            return !self.has_ended();
        }
        self.sleep(match saving {
            Saving::None => IDLE,
            Saving::Waiting => SNAPSHOT_PAUSE,
            Saving::Walking => WALK_PAUSE,
        });
        true
    }

    /// Performs the journal's next disk operation. Returns `false` if there is none.
    fn do_next(&mut self) -> bool {
        let now = self.log.clock.monotonic();
        let mut state = self.log.lock();
        state.sleeps_until = None;
        let Some(operation) = state.journal.poll_operation(now) else {
            return false;
        };
        drop(state);
        let result = self.disk.act(&operation.file, operation.action);
        let failed = result.is_err();
        let mut state = self.log.lock();
        let now = self.log.clock.monotonic();
        let news = state.journal.handle_done(operation.task, result, now);
        self.log.publish(&state.journal);
        match news {
            JournalEvent::Nothing | JournalEvent::Synced | JournalEvent::Opened => {}
            JournalEvent::SnapshotAdopted => state.snapshots.end(None),
            JournalEvent::SnapshotFailed(fault) => {
                tracing::error!("Writing a snapshot failed: {fault}");
                state.snapshots.end(Some(fault.to_string()));
            }
        }
        drop(state);
        self.log.progress.notify_all();
        if let Some(writer) = &self.core.writer {
            writer.handle_log_progress();
        }
        if failed && self.log.is_stopping.load(Ordering::SeqCst) {
            self.failures += 1;
        }
        true
    }

    fn sleep(&self, idle: Duration) {
        let now = self.log.clock.monotonic();
        let mut state = self.log.lock();
        state.journal.confirm_if_idle(now);
        if std::mem::take(&mut state.is_poked) {
            return;
        }
        let until = state
            .journal
            .deadline()
            .map_or(now + idle, |due| due.min(now + idle));
        let time = until.saturating_since(now);
        if time.is_zero() {
            return;
        }
        state.sleeps_until = Some(until);
        let waited = self.log.work.wait_timeout(state, time);
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }

    /// Tries to close the log. Returns `true` once everything is synced, or the disk has failed `LAST_TRIES` times.
    fn has_ended(&mut self) -> bool {
        let mut state = self.log.lock();
        let now = self.log.clock.now();
        if state.journal.close(now.monotonic, time_of_frame(now)) {
            return true;
        }
        let is_failing = state.journal.fault().is_some();
        drop(state);
        if is_failing && self.failures >= LAST_TRIES {
            return true;
        }
        if is_failing {
            std::thread::sleep(SNAPSHOT_PAUSE);
        }
        false
    }
}
