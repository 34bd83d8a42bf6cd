//! Writes snapshots to the data directory. A snapshot begins with all shards locked, so it matches an exact
//! position in the log. The log thread then scans the shards, a few keys at a time.

use super::Log;
use crate::core::{Core, lock};
use crate::shard::{Shard, Walk};
use crate::{KevyError, KevyResult};
use kevy_engine::Effects;
use kevy_engine::keyspace::SnapshotProgress;
use kevy_log::history::ERASURE_PERIOD;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::Instant;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

/// How many keys are written at a time, under the lock of their shard.
const ENTRIES_PER_STEP: usize = 128;
/// How long the log thread pauses between snapshot steps, or between attempts to lock a shard, so that callers can use the shards.
pub(super) const WALK_PAUSE: Duration = Duration::from_micros(50);
/// How long the log thread tries to lock shards in one iteration. The time doubles after each failed attempt
/// to lock all shards, up to `LOCKING_TIME_MAX`.
const LOCKING_TIME: Duration = Duration::from_millis(2);
const LOCKING_TIME_MAX: Duration = Duration::from_millis(256);
/// After failing to lock all shards, the log thread waits this many times the attempt's duration before trying again.
const REST_FACTOR: u32 = 10;

/// The snapshot requests and progress, shared between callers and the log thread.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    is_wanted: bool,
    begun: u64,
    ended: u64,
    pub(super) completed: u64,
    /// The error of the last snapshot, if it failed.
    failure: Option<String>,
}

impl Snapshots {
    pub(super) fn end(&mut self, failure: Option<String>) {
        self.completed += u64::from(failure.is_none());
        (self.ended, self.failure) = (self.begun, failure);
    }
}

/// Gives the log thread priority for one shard's lock. That thread uses only `try_lock`, so under load it would otherwise starve.
#[derive(Debug, Default)]
pub(crate) struct Turnstile {
    /// The index plus 1 of the shard that the log thread is trying to lock, or 0. Other threads that want that shard first wait
    /// for `passage`, which the log thread holds meanwhile. A stale value affects only fairness.
    closed: AtomicUsize,
    passage: Mutex<()>,
}

impl Turnstile {
    /// Waits while the log thread is trying to lock shard `index`. Other threads call this before they lock the shard.
    #[inline]
    pub(crate) fn pass(&self, index: usize) {
        if self.closed.load(Ordering::Relaxed) == index + 1 {
            drop(lock(&self.passage));
        }
    }

    /// Locks a shard for the log thread, holding new callers back. Returns `None` if earlier callers still hold the shard at `deadline`.
    fn lock<'a>(
        &self,
        core: &'a Core,
        index: usize,
        deadline: Instant,
    ) -> Option<MutexGuard<'a, Shard>> {
        let _passage = lock(&self.passage);
        self.closed.store(index + 1, Ordering::Relaxed);
        let mut shard = core.try_lock_shard(index);
        while shard.is_none() && core.clock.monotonic() < deadline {
            std::thread::sleep(WALK_PAUSE);
            shard = core.try_lock_shard(index);
        }
        self.closed.store(0, Ordering::Relaxed);
        shard
    }
}

impl Log {
    /// Requests a snapshot that includes all earlier writes, and waits until it has replaced the log.
    ///
    /// # Errors
    /// [`KevyError::NotDurable`] if the disk fails.
    pub(crate) fn save(&self) -> KevyResult<()> {
        let mut state = self.lock();
        state.snapshots.is_wanted = true;
        self.poke(&mut state);
        // A snapshot that is already running may lack recent writes, so wait for the next one.
        let wanted = state.snapshots.begun + 1;
        while state.snapshots.ended < wanted {
            if self.is_stopping.load(Ordering::Relaxed) {
                return Err(KevyError::Closed);
            }
            state = self.await_progress(state);
        }
        let failure = state.snapshots.failure.clone();
        failure.map_or(Ok(()), |failure| Err(KevyError::NotDurable(failure)))
    }
}

/// The log thread's state for writing snapshots.
#[derive(Debug, Default)]
pub(super) struct Saver {
    /// `left` lists the shards that are not fully scanned yet, and `keys` counts the keys of the finished shards.
    left: Vec<usize>,
    keys: u64,
    /// After a failed attempt to lock all shards: when the next one is due, and how long it may take.
    retry: Option<(Instant, Duration)>,
}

/// The state of the snapshot after one iteration of the log thread.
#[derive(Clone, Copy, Debug)]
pub(super) enum Saving {
    None,
    /// The snapshot is waiting for a shard's lock or for the disk.
    Waiting,
    Walking,
}

impl Saver {
    /// Continues the current snapshot, or begins one if it is due.
    pub(super) fn drive(&mut self, core: &Core, log: &Log) -> Saving {
        let (config, now) = (&core.config, log.clock.monotonic());
        let mut state = log.lock();
        // Without a snapshot, deleted values would stay in the files of a quiet store for ever.
        let is_old = config.rewrite_percentage > 0
            && state
                .journal
                .has_write_older_than(ERASURE_PERIOD, log.clock.now().unix);
        let journal = &state.journal;
        let is_running = journal.has_snapshot();
        let may_begin = journal.may_begin_snapshot() && journal.has_prepared_segment();
        let is_due = !is_running
            && journal.allows_automatic_snapshot(now)
            && (is_old
                || journal.needs_rewrite(config.rewrite_percentage, config.rewrite_min_bytes));
        state.snapshots.is_wanted |= is_due;
        let is_wanted = state.snapshots.is_wanted && !log.is_stopping.load(Ordering::Relaxed);
        state.journal.reserve_segment(is_wanted && !is_running);
        drop(state);
        if is_running {
            self.walk(core, log)
        } else if !self.left.is_empty() {
            self.abandon_walk(core, log);
            Saving::Waiting
        } else if !is_wanted {
            Saving::None
        } else if may_begin && self.retry.is_none_or(|(at, _)| at <= now) {
            self.begin(core, log)
        } else {
            Saving::Waiting
        }
    }

    fn begin(&mut self, core: &Core, log: &Log) -> Saving {
        let time = self.retry.take().map_or(LOCKING_TIME, |(_, time)| time);
        let deadline = log.clock.monotonic() + time;
        let shards = (0..core.shards.len()).map(|index| log.turnstile.lock(core, index, deadline));
        let Some(mut shards) = shards.collect::<Option<Vec<_>>>() else {
            self.retry = Some((
                deadline + time * REST_FACTOR,
                LOCKING_TIME_MAX.min(2 * time),
            ));
            return Saving::Waiting;
        };
        if shards.iter().any(|shard| shard.walk != Walk::None) {
            self.retry = Some((deadline + LOCKING_TIME * REST_FACTOR, time));
            return Saving::Waiting;
        }
        debug_assert!(
            !log.lanes.has_commits(),
            "calls collect before they release their shards"
        );
        let now = log.clock.now();
        for shard in &mut shards {
            shard.keyspace.begin_file_snapshot(now.unix);
            shard.walk = Walk::File;
        }
        (self.left, self.keys) = ((0..shards.len()).collect(), 0);
        let indexes = shards[0].keyspace.index_definitions();
        let state = &mut *log.lock();
        let divergence = log.divergence.as_ref();
        let position = divergence.map(|divergence| divergence.position(&state.journal));
        state.journal.begin_snapshot(position.as_ref());
        state.journal.push_entries(
            log.libraries
                .iter()
                .chain(&indexes)
                .map(RequestBuffer::args),
        );
        if let Some(number) = state.journal.snapshot_number() {
            state.journal.settle_snapshot(number);
        }
        state.snapshots.is_wanted = false;
        state.snapshots.begun += 1;
        Saving::Walking
    }

    /// Adds a batch of keys from each unfinished shard to the snapshot, while the journal accepts more entries.
    fn walk(&mut self, core: &Core, log: &Log) -> Saving {
        let (mut effects, mut saving) = (Effects::on(), Saving::Waiting);
        let deadline = log.clock.monotonic() + LOCKING_TIME;
        for _ in 0..self.left.len() {
            if !log.lock().journal.wants_entries() {
                break;
            }
            // Take the shards in turn. Each one buffers the old values of changed keys until its next snapshot step, so none may wait
            // long.
            self.left.rotate_right(1);
            let Some(mut shard) = log.turnstile.lock(core, self.left[0], deadline) else {
                continue;
            };
            effects.clear();
            match shard
                .keyspace
                .advance_snapshot(ENTRIES_PER_STEP, &mut effects)
            {
                SnapshotProgress::Running => {}
                SnapshotProgress::Complete(keys) => {
                    shard.walk = Walk::None;
                    self.left.remove(0);
                    self.keys += keys;
                }
                // A flush removed all keys, so this snapshot is obsolete. Start a new one for any caller that is waiting.
                SnapshotProgress::Gone => {
                    let mut state = log.lock();
                    state.journal.abandon_snapshot();
                    state.snapshots.is_wanted = true;
                    return Saving::Walking;
                }
            }
            drop(shard);
            kevy_log::compress_unsorted(&mut effects);
            let journal = &mut log.lock().journal;
            journal.push_encoded_entries(&effects.encoded());
            if self.left.is_empty() {
                journal.complete_snapshot(self.keys);
            }
            saving = Saving::Walking;
        }
        saving
    }

    fn abandon_walk(&mut self, core: &Core, log: &Log) {
        let deadline = log.clock.monotonic() + LOCKING_TIME;

        self.left.retain(|&index| {
            let Some(mut shard) = log.turnstile.lock(core, index, deadline) else {
                return true;
            };
            shard.keyspace.abandon_snapshot();
            shard.walk = Walk::None;
            false
        });
    }
}
