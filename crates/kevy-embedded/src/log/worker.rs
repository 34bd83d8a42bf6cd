//! The thread of one shard's log: does what the journal says, walks over the keys for a snapshot, and ends the log cleanly.

use super::{Log, ShardLog, State};
use crate::core::Core;
use crate::shard::{Shard, Walk};
use kevy_engine::Effects;
use kevy_engine::keyspace::SnapshotProgress;
use kevy_log::JournalNews;
use kevy_log::fs::FileDisk;
use kevy_proto::resp::RequestBuffer;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// How many entries are written to a snapshot at a time, under the lock of the shard.
const ENTRIES_PER_STEP: usize = 128;
/// How long the worker sleeps if nothing is due.
const IDLE: Duration = Duration::from_secs(1);
/// How long it sleeps if a snapshot waits for something.
const SNAPSHOT_PAUSE: Duration = Duration::from_millis(2);
/// How long it leaves the keys to others between two steps of a walk over them.
const WALK_PAUSE: Duration = Duration::from_micros(50);
/// How long an end waits for a disk that fails: so often the journal tries again.
const LAST_TRIES: u32 = 3;

/// Starts the thread of shard `index`.
///
/// # Errors
/// If the system has no thread to give.
pub(crate) fn start(
    core: Arc<Core>,
    log: Arc<Log>,
    index: usize,
) -> std::io::Result<JoinHandle<()>> {
    Builder::new()
        .name(format!("kevy-log-{index}"))
        .spawn(move || {
            let mut worker = Worker {
                disk: FileDisk::new(&log.directory),
                shard: &log.shards[index],
                log: &log,
                core: &core,
                index,
                failures: 0,
            };
            while worker.turn() {}
        })
}

struct Worker<'a> {
    disk: FileDisk,
    log: &'a Log,
    shard: &'a ShardLog,
    core: &'a Core,
    index: usize,
    /// Failed operations since the store was told to end.
    failures: u32,
}

impl Worker<'_> {
    /// Does what is to be done, then sleeps; false when the end has come.
    fn turn(&mut self) -> bool {
        while self.do_next() {}
        let is_walking = self.drive_snapshot();
        if self.log.is_stopping.load(Ordering::SeqCst) {
            return !self.has_ended();
        }
        if is_walking {
            // Others want the keys as well.
            std::thread::sleep(WALK_PAUSE);
        } else {
            self.sleep();
        }
        true
    }

    /// Does one thing on the disk; false if there is none now.
    fn do_next(&mut self) -> bool {
        let now = self.log.clock.monotonic();
        let mut state = self.shard.lock();
        state.sleeps_until = None;
        let Some(operation) = state.journal.poll_operation(now) else {
            return false;
        };
        drop(state);
        let result = self.disk.act(&operation.file, operation.action);
        let failed = result.is_err();
        let mut state = self.shard.lock();
        let now = self.log.clock.monotonic();
        let news = state.journal.handle_done(operation.task, result, now);
        self.shard
            .synced
            .store(state.journal.synced(), Ordering::Release);
        self.log.publish_written(self.index, &state);
        let is_faulty = state.journal.fault().is_some();
        self.shard.is_faulty.store(is_faulty, Ordering::Relaxed);
        match news {
            JournalNews::Nothing | JournalNews::Synced | JournalNews::Opened => {}
            JournalNews::SnapshotAdopted => state.end_snapshot(None),
            JournalNews::SnapshotFailed(fault) => {
                tracing::error!(shard = self.index, "Writing a snapshot failed: {fault}");
                state.end_snapshot(Some(fault.to_string()));
            }
        }
        drop(state);
        self.shard.progress.notify_all();
        if let Some(writer) = &self.core.writer {
            writer.handle_durable();
        }
        if failed && self.log.is_stopping.load(Ordering::SeqCst) {
            self.failures += 1;
        }
        true
    }

    fn sleep(&self) {
        let now = self.log.clock.monotonic();
        let mut state = self.shard.lock();
        if std::mem::take(&mut state.is_poked) {
            return;
        }
        let is_active = state.snapshots.is_active();
        let idle = if is_active { SNAPSHOT_PAUSE } else { IDLE };
        let until = state
            .journal
            .deadline()
            .map_or(now + idle, |due| due.min(now + idle));
        let time = until.saturating_since(now);
        if time.is_zero() {
            return;
        }
        state.sleeps_until = Some(until);
        let waited = self.shard.work.wait_timeout(state, time);
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }

    // ---- snapshots -----------------------------------------------------------------------------------------------

    /// Goes on with a snapshot, unless somebody holds the keys: who does may wait for this thread. Says whether there is more
    /// to be done at once.
    fn drive_snapshot(&mut self) -> bool {
        if !self.wants_snapshot() {
            return false;
        }
        self.settle();
        let Some(mut keys) = self.core.try_lock_shard(self.index) else {
            return false;
        };
        let mut state = self.shard.lock();
        if std::mem::take(&mut state.snapshots.abandons_walk) && keys.walk == Walk::File {
            keys.keyspace.abandon_snapshot();
            keys.walk = Walk::None;
        }
        if state.journal.has_snapshot() {
            return keys.walk == Walk::File && state.write_entries(&mut keys);
        }
        let may_begin = state.snapshots.is_wanted
            && keys.walk == Walk::None
            && state.journal.may_begin_snapshot();
        if may_begin {
            self.begin(&mut state);
            keys.keyspace.begin_file_snapshot(self.log.clock.now().unix);
            keys.walk = Walk::File;
            drop((state, keys));
            // Transactions that it waits for become durable on all shards.
            self.log.request_sync();
        }
        may_begin
    }

    fn begin(&self, state: &mut State) {
        let below = crate::core::lock(&self.log.ledger).next_sequence();
        tracing::debug!(shard = self.index, below, "Starting a snapshot");
        state.journal.begin_snapshot(None);
        let libraries = self.shard.libraries.iter().map(RequestBuffer::args);
        state.journal.push_entries(libraries);
        let prerequisites = state.prerequisites().collect();
        let snapshots = &mut state.snapshots;
        snapshots.is_wanted = false;
        snapshots.begun += 1;
        snapshots.running = Some((below, prerequisites));
        snapshots.failure = None;
    }

    /// Lets the snapshot take the place of the log once everything that it holds is durable everywhere.
    fn settle(&self) {
        let running = self.shard.lock().snapshots.running.clone();
        let Some((below, prerequisites)) = running else {
            return;
        };
        let synced = |index: usize| self.log.synced(index);
        if self.log.is_durable(&prerequisites)
            && crate::core::lock(&self.log.ledger).is_settled_below(below, synced)
        {
            let mut state = self.shard.lock();
            if let Some(number) = state.journal.snapshot_number() {
                state.journal.settle_snapshot(number);
            }
        }
    }

    /// Asks for a snapshot if one is due. Returns whether one is wanted or under way.
    fn wants_snapshot(&self) -> bool {
        let state = &mut *self.shard.lock();
        let (config, now) = (&self.core.config, self.log.clock.monotonic());
        let journal = &state.journal;
        state.snapshots.is_wanted |= state.snapshots.running.is_none()
            && !self.log.is_stopping.load(Ordering::Relaxed)
            && journal.allows_automatic_snapshot(now)
            && journal.needs_rewrite(config.rewrite_percentage, config.rewrite_min_bytes);
        state.snapshots.is_active()
    }

    // ---- the end -------------------------------------------------------------------------------------------------

    /// Whether everything is durable, or the disk does not work.
    fn has_ended(&mut self) -> bool {
        let mut state = self.shard.lock();
        let now = self.log.clock.monotonic();
        if state.journal.close(now, self.log.epoch()) {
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

impl State {
    /// Adds entries to the snapshot under way; says whether more of them are welcome at once.
    fn write_entries(&mut self, keys: &mut Shard) -> bool {
        if !self.journal.wants_entries() {
            return false;
        }
        let mut effects = Effects::on();
        let progress = keys
            .keyspace
            .advance_snapshot(ENTRIES_PER_STEP, &mut effects);
        self.journal.push_entries(effects.iter());
        match progress {
            SnapshotProgress::Running => {}
            SnapshotProgress::Complete(count) => {
                keys.walk = Walk::None;
                self.journal.complete_snapshot(count);
            }
            // All keys were removed: it would be of a state that nobody needs. Who asked means the next.
            SnapshotProgress::Gone => {
                keys.walk = Walk::None;
                self.journal.abandon_snapshot();
                self.snapshots.running = None;
                self.snapshots.is_wanted = true;
            }
        }
        true
    }

    fn end_snapshot(&mut self, failure: Option<String>) {
        self.snapshots.running = None;
        self.snapshots.abandons_walk = failure.is_some();
        self.snapshots.ended = self.snapshots.begun;
        self.snapshots.failure = failure;
    }
}
