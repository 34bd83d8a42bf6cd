//! When snapshots are taken, and the shard's part in taking them: `BGSAVE`, `BGREWRITEAOF`, `SAVE`, a log that has grown.
//!
//! A snapshot begins under the store's latch, with all of its commits in the log. From then on
//! each turn writes some entries, and whatever is about to be changed first.

use super::Event;
use super::backlog::Backlog;
use super::log::Log;
use crate::base::{Caller, Env, NodeEvent, Reply};
use crate::scripting::Scripts;
use crate::store::{Store, Stores, Waiting};
use kevy_engine::keyspace::SnapshotProgress;
use kevy_log::DiskFault;

use kevy_proto::replication::Position;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::{Instant, Now};
use std::time::Duration;

/// How many entries are written at a time.
const ENTRIES_PER_STEP: usize = 64;
/// How much longer a shutdown waits for a disk that fails than for clients.
const LOG_GRACE: Duration = Duration::from_secs(5);
/// The end of that time, which is long enough for one more attempt.
const LAST_RETRY: Duration = kevy_log::RETRY_AFTER.saturating_mul(2);
/// How long a turn writes entries, unless turns are long anyway.
const TIME_PER_TURN: Duration = Duration::from_micros(300);
/// How many times as long it then leaves the shard to its clients.
const REST_FACTOR: u32 = 3;
/// By how much long turns stretch that time at most.
const STRETCH_MAX: u32 = 128;
/// How many steps a turn takes at most in [`TIME_PER_TURN`].
const STEPS_PER_TURN: usize = 32;
/// By how much the keys may grow in small pages during a snapshot: one huge page.
const SMALL_PAGES_BYTES: usize = 2 * 1024 * 1024;

/// Why a snapshot is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveKind {
    /// `SAVE`, `BGSAVE`, a save point.
    Save,
    /// `BGREWRITEAOF`, a log that has grown.
    Rewrite,
}

/// What a shard knows of its snapshots.
#[derive(Debug)]
pub(crate) struct SnapshotControl {
    wanted: Option<SaveKind>,
    /// A place in the queue of locks was taken.
    is_queued: bool,
    /// Why the one under way is taken, and since when.
    running: Option<(SaveKind, Instant)>,
    /// Where the log ended when the one under way began.
    position: u64,
    /// Who is to be told when the one that is wanted or under way has ended.
    callers: Vec<Caller>,
    pub(super) report: SaveReport,
    failed_rewrites: u64,
    /// Changes that had been counted when the last one began.
    changes_before: u64,
    /// The same for the last one that succeeded.
    changes_saved: u64,
    /// The memory of the keys when the last one began.
    used_bytes_before: usize,
    /// How long the shard's last turn took.
    last_turn: Duration,
    /// When the walk over the keys goes on.
    next_walk: Instant,
    pub(super) backlog: Backlog,
}

/// One turn's share of the walk over the keys.
#[derive(Debug)]
pub(crate) struct Walk {
    began: Instant,
    time: Duration,
    steps_left: usize,
}

/// What `INFO` and `LASTSAVE` tell.
#[expect(clippy::struct_excessive_bools, reason = "independent facts for INFO")]
#[derive(Clone, Debug, Default)]
pub struct SaveReport {
    /// When the last snapshot was complete, in Unix seconds; at first the start of the process.
    pub last_save_seconds: i64,
    /// Snapshots completed.
    pub saves: u64,
    /// Of them those that were to make the log shorter.
    pub rewrites: u64,
    /// Whether the last one failed.
    pub last_save_failed: bool,
    /// Whether the last that was to make the log shorter failed.
    pub last_rewrite_failed: bool,
    /// How long the last one took.
    pub last_save_took: Option<Duration>,
    /// How long the last one took that was to make the log shorter.
    pub last_rewrite_took: Option<Duration>,
    /// Changes that the last complete one does not hold.
    pub changes_since: u64,
    /// The one under way, and for how long it has been.
    pub running: Option<(SaveKind, Duration)>,
    /// Whether one is to begin.
    pub is_scheduled: bool,
    /// Size of the log since the last snapshot, in bytes.
    pub log_bytes: u64,
    /// Size of that snapshot, in bytes.
    pub base_bytes: u64,
    /// Bytes of the log that are not durable.
    pub held_bytes: u64,
    /// Whether writing the log fails.
    pub has_write_fault: bool,
}

impl SnapshotControl {
    pub(crate) fn new(now: Now) -> Self {
        Self {
            wanted: None,
            is_queued: false,
            running: None,
            position: 0,
            callers: Vec::new(),
            failed_rewrites: 0,
            report: SaveReport {
                last_save_seconds: now.unix.0 / 1000,
                ..SaveReport::default()
            },
            changes_before: 0,
            changes_saved: 0,
            used_bytes_before: 0,
            last_turn: Duration::ZERO,
            next_walk: now.monotonic,
            backlog: Backlog::default(),
        }
    }

    /// The factor on [`TIME_PER_TURN`] that keeps the snapshot's share of the time when clients make turns long.
    fn stretch(&self) -> u32 {
        let cycle = TIME_PER_TURN * (1 + REST_FACTOR);
        (self.last_turn.div_duration_f32(cycle) as u32).clamp(1, STRETCH_MAX)
    }

    /// Whether one is under way or about to be.
    pub(crate) fn is_active(&self) -> bool {
        self.wanted.is_some() || self.running.is_some()
    }
}

impl Log {
    /// A snapshot cannot be undone, so it takes the place of the log only once all that it holds is stable.
    pub(super) fn settle_snapshot(&mut self) {
        if self.journal.snapshot_number().is_some() {
            self.prerequisites.want(self.snapshots.position);
        }
        if let Some(number) = self.journal.snapshot_number()
            && self.stable() >= self.snapshots.position
        {
            self.journal.settle_snapshot(number);
        }
    }

    /// Wants a snapshot; `caller` is told when it has ended.
    pub(crate) fn want_snapshot(&mut self, kind: SaveKind, caller: Option<Caller>) {
        let control = &mut self.snapshots;
        if control.wanted.is_none() {
            control.wanted = Some(kind);
        }
        control.callers.extend(caller);
    }

    /// What this shard knows of its snapshots and its log.
    pub(super) fn save_report(&self, env: &Env, stores: &Stores) -> Option<SaveReport> {
        let control = &self.snapshots;
        let (log_bytes, base_bytes) = self.journal.sizes();
        let now = env.now().monotonic;
        let running = control.running;
        Some(SaveReport {
            changes_since: stores.inspect(env.id(), Store::changes)? - control.changes_saved,
            running: running.map(|(kind, since)| (kind, now.saturating_since(since))),
            is_scheduled: control.wanted.is_some(),
            log_bytes,
            base_bytes,
            held_bytes: self.journal.held_bytes(),
            has_write_fault: self.fault().is_some(),
            ..control.report.clone()
        })
    }

    /// Whether a snapshot is under way here, or about to be.
    pub(crate) fn is_saving(&self) -> bool {
        self.snapshots.is_active()
    }

    /// Goes on with a snapshot. Once a turn. Returns the walk that is due; `is_in_use` if replication walks over the keys, or replaces them.
    pub(crate) fn drive_snapshot(&mut self, env: &Env, is_in_use: bool) -> Option<Walk> {
        let control = &mut self.snapshots;
        if self.journal.has_snapshot() {
            let stretch = control.stretch();
            return (control.next_walk <= env.now().monotonic).then(|| Walk {
                began: env.clock(),
                time: TIME_PER_TURN * stretch,
                steps_left: STEPS_PER_TURN * stretch as usize,
            });
        }
        if control.wanted.is_some()
            && !control.is_queued
            && self.journal.may_begin_snapshot()
            && self.is_serving
            && !is_in_use
        {
            control.is_queued = true;
            self.events.push(Event::Claim(Waiting::Snapshot));
        }
        None
    }

    pub(crate) fn note_turn(&mut self, took: Duration) {
        self.snapshots.last_turn = took;
    }

    /// No transaction is under way here: the snapshot is of this moment, which is `position` as replication counts it.
    pub(crate) fn begin_snapshot_now(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        scripts: &mut Scripts,
        is_in_use: bool,
        position: Option<&Position>,
    ) {
        self.snapshots.is_queued = false;
        // A segment may have become full meanwhile: then it is tried again when the next has begun.
        if self.journal.may_begin_snapshot()
            && !is_in_use
            && let Some(kind) = self.snapshots.wanted.take()
        {
            self.begin_saving(env, stores, scripts, kind, position);
        }
    }

    /// Begins to write the keys as they are now. `position` is what they are as replication counts it.
    pub(crate) fn begin_saving(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        scripts: &mut Scripts,
        kind: SaveKind,
        position: Option<&Position>,
    ) {
        let changes = stores.own().changes();
        let libraries = scripts.library_effects();
        let now = env.now().monotonic;
        let Self {
            journal, snapshots, ..
        } = self;
        journal.begin_snapshot(position);

        journal.push_entries(libraries.iter().map(RequestBuffer::args));
        stores.own().keyspace.begin_file_snapshot(env.now().unix);
        snapshots.used_bytes_before = stores.own().keyspace.used_bytes();
        snapshots.running = Some((kind, now));
        snapshots.changes_before = changes;
        snapshots.position = journal.end();
        self.repeat_prerequisites(env);
    }

    /// Whether a file is being written, or about to be.
    pub(crate) fn is_file_snapshot_under_way(&self) -> bool {
        self.snapshots.running.is_some() || self.snapshots.is_queued
    }

    /// The keys are replaced: a file of the old ones is of no use.
    pub(crate) fn abandon_saving(&mut self) {
        if self.journal.has_snapshot() {
            self.begin_snapshot_anew();
        }
    }

    /// The log is ending: no snapshot is taken, and who waits for one is told that it failed. This shard's store is latched.
    pub(super) fn cancel_snapshots(&mut self, stores: &mut Stores) {
        self.journal.abandon_snapshot();
        stores.own().keyspace.abandon_snapshot();
        let control = &mut self.snapshots;
        (control.wanted, control.running) = (None, None);
        control.backlog = Backlog::default();
        let failure = |caller| Event::Reply(caller, Reply::Count(1));
        self.events.extend(control.callers.drain(..).map(failure));
    }

    /// Writes some entries of this shard's store, which is latched, and releases it. Returns whether the walk goes on in this turn.
    pub(crate) fn write_entries(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        walk: &mut Walk,
    ) -> bool {
        // Snapshots are frequent while a keyspace is filled, and its lookups need the huge pages.
        let used_bytes = stores.own().keyspace.used_bytes();
        if used_bytes <= self.snapshots.used_bytes_before + SMALL_PAGES_BYTES {
            stores.suspend_huge_pages();
        }
        // If the disk is slow the walk pauses, and what clients touch meanwhile is written ahead.
        let backlog = &mut self.snapshots.backlog;
        backlog.is_full = !self.journal.wants_entries() && Backlog::is_at_limit(env, stores.own());
        if !self.journal.wants_entries() {
            return false;
        }
        let mut effects = backlog.take_buffer();
        let progress = stores
            .own()
            .keyspace
            .advance_snapshot(ENTRIES_PER_STEP, &mut effects);
        if cfg!(feature = "mutations") && stores.own().keyspace.is_snapshot_in_pieces() {
            env.emit(NodeEvent::SnapshotInPieces);
        }
        stores.release();
        self.journal.push_entries(effects.iter());
        self.snapshots.backlog.keep_buffer(effects);
        match progress {
            SnapshotProgress::Running => {
                let clock = env.clock();
                let took = clock.saturating_since(walk.began);
                if took >= walk.time {
                    // A backlog takes long to write, and would grow again during as long a rest.
                    self.snapshots.next_walk = clock + took.min(2 * walk.time) * REST_FACTOR;
                }
                walk.steps_left -= 1;
                return took < walk.time && walk.steps_left > 0;
            }
            SnapshotProgress::Complete(keys) => self.journal.complete_snapshot(keys),
            SnapshotProgress::Gone => self.begin_snapshot_anew(),
        }
        false
    }

    /// All keys were removed: the snapshot would be of a state that nobody needs. One that is complete and about to be adopted
    /// does no harm: what the log says behind it stands.
    fn begin_snapshot_anew(&mut self) {
        if !self.journal.abandon_snapshot() {
            return;
        }
        let control = &mut self.snapshots;
        control.backlog = Backlog::default();
        if let Some((kind, _)) = control.running.take() {
            control.wanted.get_or_insert(kind);
        }
    }

    /// How many snapshots that were to make the log shorter have failed in a row.
    pub(crate) fn failed_rewrites(&self) -> u64 {
        self.snapshots.failed_rewrites
    }

    /// A snapshot has ended. This shard's store is latched.
    pub(crate) fn end_snapshot(
        &mut self,
        env: &Env,
        stores: &mut Stores,
        fault: Option<&DiskFault>,
    ) {
        let now = env.now();
        stores.own().keyspace.abandon_snapshot();
        let control = &mut self.snapshots;
        control.backlog = Backlog::default();
        let Some((kind, since)) = control.running.take() else {
            return;
        };
        let took = now.monotonic.saturating_since(since);
        let report = &mut control.report;
        match kind {
            SaveKind::Save => {
                report.last_save_failed = fault.is_some();
                report.last_save_took = Some(took);
                report.saves += u64::from(fault.is_none());
            }
            SaveKind::Rewrite => {
                report.last_rewrite_failed = fault.is_some();
                control.failed_rewrites = fault.map_or(0, |_| control.failed_rewrites + 1);
                report.last_rewrite_took = Some(took);
                report.rewrites += u64::from(fault.is_none());
            }
        }
        match fault {
            None => {
                report.last_save_seconds = now.unix.0 / 1000;
                control.changes_saved = control.changes_before;
            }
            Some(fault) => {
                tracing::error!(
                    shard = env.id().0,
                    "Writing a snapshot failed: {fault}. Check the disk and its free space"
                );
            }
        }
        // Who asked while this one was under way means the next.
        if control.wanted.is_none() {
            let callers = std::mem::take(&mut control.callers);
            let failed = usize::from(fault.is_some());
            self.events.extend(
                callers
                    .into_iter()
                    .map(|caller| Event::Reply(caller, Reply::Count(failed))),
            );
        }
        if fault.is_none() {
            env.emit(NodeEvent::SnapshotSaved);
        }
    }

    /// Looks whether a snapshot is due. This shard's store is latched.
    pub(crate) fn want_snapshot_if_due(&mut self, env: &Env, stores: &mut Stores) {
        let derived_bytes = stores.own().keyspace.take_derived_bytes();
        self.journal.count_derived_bytes(derived_bytes);
        let Some(report) = self.save_report(env, stores) else {
            return;
        };
        if self.snapshots.is_active()
            || !self.is_serving
            || !self.journal.allows_automatic_snapshot(env.now().monotonic)
        {
            return;
        }
        let settings = &env.settings().persistence;
        let shards = u64::from(env.shards());
        let percentage = u64::from(settings.auto_aof_rewrite_percentage);

        let since = env.now().unix.0 / 1000 - report.last_save_seconds;
        let is_due = settings.save.iter().any(|point| {
            since >= point.seconds as i64 && report.changes_since >= point.changes.div_ceil(shards)
        });
        if is_due && report.changes_since > 0 {
            self.want_snapshot(SaveKind::Save, None);
        } else if self
            .journal
            .needs_rewrite(percentage, settings.auto_aof_rewrite_min_size)
        {
            self.want_snapshot(SaveKind::Rewrite, None);
        }
    }

    /// When the disk, or a snapshot, needs a turn at the latest.
    pub(crate) fn disk_deadline(&self, env: &Env) -> Option<Instant> {
        if self.prerequisites.has_requests() {
            return Some(env.now().monotonic);
        }
        if self.journal.wants_entries() {
            return Some(self.snapshots.next_walk.max(env.now().monotonic));
        }
        self.journal.deadline()
    }

    /// Whether a shutdown may end: everything is durable, or the disk has failed for a while after `until`.
    pub(crate) fn is_log_settled(&mut self, env: &mut Env, until: Instant) -> bool {
        // While loading nothing was acknowledged, and earlier runs must not be marked as settled.
        if !self.is_serving {
            return true;
        }
        // A life may be too short for a snapshot that is due: a moment is left for it.
        if self.snapshots.is_active() && env.now().monotonic < until {
            return false;
        }
        if self.journal.close(env.now().monotonic, self.commit_epoch) {
            return true;
        }
        let now = env.now().monotonic;
        let fault = self.journal.fault();
        let Some(fault) = fault.filter(|_| now + LAST_RETRY >= until + LOG_GRACE) else {
            return false;
        };
        // Counted from here, so that a process that stood still through its grace period tries once more.
        if now < *self.gives_up_at.get_or_insert(now + LAST_RETRY) {
            return false;
        }
        env.fail(format!(
            "the end of the log could not be written, so the latest writes may be lost: {fault}"
        ));
        true
    }
}
