//! The lock through which shards share the log, and the state that they can read without the lock.

use super::gathering::Waiters;
use super::log::Log;
use super::{Durability, Event, SaveReport};
use crate::base::Env;
use crate::store::Store;
use crossbeam_utils::CachePadded;
use kevy_log::DiskTask;
use kevy_log::{DiskFault, DiskOperation};
use kevy_proto::mutant;
use kevy_proto::time::Instant;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU8, AtomicU16, AtomicU64};

/// The bits of [`SharedLog::state`].
const IS_ALWAYS: u16 = 1;
const AWAITS_REPLICAS: u16 = 1 << 1;
const HAS_FAULT: u16 = 1 << 2;
const IS_CONGESTED: u16 = 1 << 3;
const IS_SAVING: u16 = 1 << 4;
const IS_RELOADING: u16 = 1 << 5;
const HAS_CALLERS: u16 = 1 << 6;
const IS_OVERDUE: u16 = 1 << 7;
const IS_GATHERING: u16 = 1 << 8;

/// The values of [`SharedLog::writer`].
const NOT_WRITING: u8 = 0;
const WRITING: u8 = 1;
const OWES_COLLECTION: u8 = 2;

/// Shard 0 is woken once this many bytes are queued for replication, even if no replica is connected.
const UNSTREAMED_BYTES: usize = 1024 * 1024;

/// The log of the node.
#[derive(Debug, Default)]
pub(super) struct SharedLog {
    /// `Some` while the log is open.
    log: CachePadded<Mutex<Option<Log>>>,
    /// Flags that seldom change. They are updated whenever the lock is released.
    state: AtomicU16,
    /// Keys that were evicted at the start are still to be logged, so clients' writes wait as if a sync were overdue.
    owes_evictions: AtomicBool,
    /// Whether a shard is writing to the log, and whether other shards have left their commits for it to log afterwards.
    writer: CachePadded<AtomicU8>,
    fault: Mutex<Option<DiskFault>>,
    pub(super) waiters: Arc<Waiters>,
    /// The change count of all stores, as of each shard's last cron.
    changes: AtomicU64,
    /// How many bytes recently logged commands such as `SUNIONSTORE` would read from their source keys during recovery.
    derived_bytes: AtomicU64,
    changes_saved: AtomicU64,
    /// The Unix time of the last snapshot, or 0 while the log is not open.
    saved_at_seconds: AtomicI64,
}

/// The log under its lock.
#[derive(Debug)]
pub(crate) struct LogGuard<'a> {
    log: MappedMutexGuard<'a, Log>,
    shared: &'a SharedLog,
}

impl Deref for LogGuard<'_> {
    type Target = Log;

    fn deref(&self) -> &Log {
        &self.log
    }
}

impl DerefMut for LogGuard<'_> {
    fn deref_mut(&mut self) -> &mut Log {
        &mut self.log
    }
}

impl Drop for LogGuard<'_> {
    #[inline]
    fn drop(&mut self) {
        let log = &self.log;
        let bit = |is_set, bit| u16::from(is_set) * bit;
        let state = bit(log.is_always(), IS_ALWAYS)
            | bit(log.awaits_replicas(), AWAITS_REPLICAS)
            | bit(log.fault().is_some(), HAS_FAULT)
            | bit(log.is_congested(), IS_CONGESTED)
            | bit(
                log.unsettled.holds_writes() || self.shared.owes_evictions.load(Relaxed),
                IS_OVERDUE,
            )
            | bit(log.gathering.is_waiting(), IS_GATHERING)
            | bit(log.has_callers(), HAS_CALLERS)
            | bit(log.is_saving(), IS_SAVING)
            | bit(log.is_reloading(), IS_RELOADING);
        let before = self.shared.state.load(Relaxed);
        if (state | before) & IS_SAVING != 0 {
            self.publish_save_time();
        }
        if state != before || state & HAS_FAULT != 0 {
            *self.shared.fault.lock() = log.fault().cloned();
            self.shared.state.store(state, Release);
        }
    }
}

impl LogGuard<'_> {
    fn publish_save_time(&self) {
        let seconds = self.log.snapshots.report.last_save_seconds;
        self.shared.saved_at_seconds.store(seconds, Relaxed);
    }
}

impl SharedLog {
    #[inline]
    pub(super) fn lock(&self) -> Option<LogGuard<'_>> {
        let log = MutexGuard::try_map(self.log.lock(), Option::as_mut).ok()?;
        Some(LogGuard { log, shared: self })
    }

    pub(super) fn open(&self, mut log: Log) {
        log.waiters = Arc::clone(&self.waiters);
        *self.log.lock() = Some(log);
        self.writer.store(NOT_WRITING, SeqCst);
        // Dropping the guard publishes the new log's flags in `state`.
        self.lock().inspect(LogGuard::publish_save_time);
    }

    pub(super) fn close(&self) {
        let log = self.log.lock().take();
        self.state.store(0, Release);
        self.saved_at_seconds.store(0, Relaxed);
        drop(log);
    }

    #[inline]
    fn has(&self, bit: u16) -> bool {
        self.state.load(Acquire) & bit != 0
    }
}

impl Log {
    #[inline]
    pub(crate) fn take_events(&mut self) -> Vec<Event> {
        std::mem::take(&mut self.events)
    }

    /// Whether shard 0 should pass the new entries to replication now, rather than in its next cron.
    pub(crate) fn has_news_for_stream(&self) -> bool {
        self.is_streamed && (self.has_readers || self.appended_bytes >= UNSTREAMED_BYTES)
    }
}

impl Durability {
    /// Whether this shard logs the effects of its commands.
    #[inline]
    pub(crate) fn has_log(&self) -> bool {
        self.has_log
    }

    /// Locks the log, if it is open. A shard that has stopped logging may still have to report the end of a write or a sync.
    #[inline]
    pub(crate) fn log(&self) -> Option<LogGuard<'_>> {
        self.lock_count.update(|count| count + 1);
        self.shared.log.lock()
    }

    /// How many times this shard has locked the log since the last call.
    pub(crate) fn take_lock_count(&self) -> u64 {
        self.lock_count.take()
    }

    /// Locks the log if this is shard 0, which manages snapshots, segments and replication. Returns `None` on other shards.
    #[inline]
    pub(crate) fn own_log(&self) -> Option<LogGuard<'_>> {
        (self.is_owner && self.has_log).then(|| self.log())?
    }

    /// Whether writes must be durable before their replies are sent (`appendfsync always`).
    #[inline]
    pub(super) fn is_always(&self) -> bool {
        self.shared.log.has(IS_ALWAYS)
    }

    /// Whether replies are sent only after replicas have acknowledged, or while this node holds the primary's write lease.
    #[inline]
    pub(crate) fn awaits_replicas(&self) -> bool {
        self.shared.log.has(AWAITS_REPLICAS)
    }

    /// Whether shard 0 has a request to answer once the log is durable.
    #[inline]
    pub(crate) fn has_callers(&self) -> bool {
        self.shared.log.has(HAS_CALLERS)
    }

    /// Whether a snapshot is under way, or about to be.
    #[inline]
    pub(crate) fn is_snapshot_active(&self) -> bool {
        self.shared.log.has(IS_SAVING)
    }

    /// Whether a snapshot or a reload is under way or requested.
    #[inline]
    pub(crate) fn has_work_on_files(&self) -> bool {
        self.shared.log.has(IS_SAVING | IS_RELOADING)
    }

    /// Whether the log or a snapshot has buffered so much that writes must wait.
    #[inline]
    pub(crate) fn is_log_congested(&self) -> bool {
        self.shared.log.has(IS_CONGESTED) || self.is_walk_congested()
    }

    /// Whether a sync or the followers are overdue, so that clients' writes must wait before they run.
    #[inline]
    pub(crate) fn is_overdue(&self) -> bool {
        self.shared.log.has(IS_OVERDUE)
    }

    pub(crate) fn hold_writes_for_evictions(&self, is_held: bool) {
        self.shared.log.owes_evictions.store(is_held, Relaxed);
        // Dropping the guard publishes the flags.
        drop(self.shared.log.lock());
    }

    /// Whether the log is congested or overdue. This reads the shared flags only once.
    #[inline]
    pub(crate) fn may_hold_writes(&self) -> bool {
        self.shared.log.has(IS_CONGESTED | IS_OVERDUE) || self.is_walk_congested()
    }

    /// Whether the next sync waits for more clients.
    #[inline]
    pub(super) fn is_gathering(&self) -> bool {
        self.shared.log.has(IS_GATHERING)
    }

    /// Whether the disk fails.
    #[inline]
    pub(crate) fn has_log_fault(&self) -> bool {
        self.shared.log.has(HAS_FAULT) || self.startup_fault().is_some()
    }

    /// The current disk fault, if any.
    #[inline]
    pub(crate) fn log_fault(&self) -> Option<DiskFault> {
        let fault = || self.shared.log.fault.lock().clone();
        self.has_log_fault()
            .then(|| fault().or_else(|| self.startup_fault().cloned()))?
    }

    /// Makes this shard poll the log, after it has collected commits or a disk operation has completed.
    #[inline]
    pub(crate) fn note_log_work(&mut self) {
        self.has_log_work = true;
    }

    /// Asks the shard that has a log write in flight to collect the pending commits afterwards. Returns false if no write is in flight.
    /// The commits could not be written sooner anyway, and this keeps contention on the log's lock independent of the number of shards.
    pub(crate) fn leave_to_writer(&self) -> bool {
        let owe = |state| (state == WRITING).then_some(OWES_COLLECTION);
        self.shared.log.writer.fetch_update(SeqCst, SeqCst, owe) != Err(NOT_WRITING)
    }

    /// Marks the log write as finished, before the journal is notified. Returns whether this shard must now collect the
    /// commits of other shards.
    pub(crate) fn end_write(&self) -> bool {
        self.shared.log.writer.swap(NOT_WRITING, SeqCst) == OWES_COLLECTION
    }

    /// The journal's next disk operation. Any shard may write and sync the log, but only shard 0 creates and removes files.
    pub(crate) fn poll_journal(&mut self, env: &Env) -> Option<DiskOperation> {
        let now = env.now().monotonic;
        // Besides shard 0 (`is_owner`), a shard polls the journal if it has just used the log or its timer is due.
        // So writes and syncs go on while shard 0 is in a slow command.
        if !(self.is_owner || self.has_log_work || self.log_deadline.is_some_and(|at| at <= now)) {
            return None;
        }
        self.log_deadline = None;
        self.has_log_work = false;
        *self.lock_count.get_mut() += 1;
        let mut log = self.shared.log.lock().filter(|log| !log.is_stopped)?;
        while let Some(mut frame) = log.journal.take_long_frame() {
            // The checksum of a large value takes milliseconds, during which other shards go on logging. The log cannot be closed
            // meanwhile, unless it fails.
            drop(log);
            frame.sum();
            log = self.shared.log.lock()?;
            log.journal.return_long_frame(frame);
        }
        log.end_gathering_if_complete();
        let operation = if self.has_torn_tail() {
            // Startup is still copying the log's half-written tail to a separate file, so no segment may be created yet. Only file
            // removals may run, since the copy may need their disk space.
            Some(log.journal.poll_removal()?)
        } else if self.is_owner {
            log.reserve_segment();
            log.journal.poll_operation(now)
        } else {
            log.journal.poll_segment(now)
        };
        mutant!(
            env,
            UntruncatedSegment,
            operation = operation.map(without_truncation)
        );
        if let Some(operation) = &operation {
            if operation.task == DiskTask::LogWrite {
                self.shared.log.writer.fetch_max(WRITING, SeqCst);
            }
            log.note_started(env, operation.task);
            self.has_log_work = true;
        } else if self.is_owner {
            self.log_deadline = log.disk_deadline();
        } else {
            // Overdue deadlines, such as a retry to open a segment, are left to shard 0.
            self.log_deadline = log.journal.deadline().filter(|at| *at > now);
        }
        operation
    }

    /// When this shard must next poll the log.
    #[inline]
    pub(crate) fn log_deadline(&self) -> Option<Instant> {
        self.log_deadline
    }

    /// Adds the number of new key changes in this shard's store to the node's counters. The cron calls this with the store locked.
    pub(crate) fn count_changes(&mut self, store: &mut Store) {
        let shared = &self.shared.log;
        let before = std::mem::replace(&mut self.counted_changes, store.changes());
        shared.changes.fetch_add(store.changes() - before, Relaxed);
        (shared.derived_bytes).fetch_add(store.keyspace.take_derived_bytes(), Relaxed);
    }

    /// On shard 0: requests an automatic snapshot if one is due.
    pub(crate) fn want_snapshot_if_due(&self, env: &Env) {
        let shared = &self.shared.log;
        if let Some(mut log) = self.own_log() {
            let derived_bytes = shared.derived_bytes.swap(0, Relaxed);
            // A save point that writes the RDB file takes its snapshot afterwards.
            let points = if self.keeps_dump() {
                &[][..]
            } else {
                &env.settings().persistence.save
            };
            log.want_snapshot_if_due(env, points, shared.changes.load(Relaxed), derived_bytes);
        }
    }

    /// The status of snapshots and the log. `None` except on shard 0.
    pub(crate) fn persistence_report(&self, env: &Env) -> Option<SaveReport> {
        let (log, shared) = (self.own_log()?, &self.shared.log);
        shared.changes_saved.store(log.changes_saved(), Relaxed);
        Some(SaveReport {
            has_write_fault: self.has_log_fault(),
            ..log.save_report(env, shared.changes.load(Relaxed))
        })
    }

    /// The Unix time of the last snapshot, or of the opening of the log. `None` while the log is not open.
    pub(crate) fn last_snapshot_seconds(&self) -> Option<i64> {
        Some(self.shared.log.saved_at_seconds.load(Relaxed)).filter(|seconds| *seconds != 0)
    }

    /// The change count that the last snapshot covers, as of shard 0's last report.
    pub(crate) fn changes_saved(&self) -> u64 {
        self.shared.log.changes_saved.load(Relaxed)
    }
}

/// For an injected bug: turns the truncation of a segment into a mere sync.
fn without_truncation(mut operation: DiskOperation) -> DiskOperation {
    if operation.task == DiskTask::LogSync {
        operation.action = kevy_log::DiskAction::Sync;
    }
    operation
}
