//! Schedules snapshots and writes them on shard 0, for `SAVE`, `BGSAVE`, `BGREWRITEAOF` and automatic log rewrites.
//!
//! A snapshot begins with every store latched and all commits in the log, and gets its keys from a [`Walk`].

use super::log::Log;
use super::walk::{Walk, Walked};
use super::{Durability, Event};
use crate::base::{Caller, Env, NodeEvent, Reply};
use kevy_config::SavePoint;
use kevy_elect::mark;
use kevy_log::{DiskFault, SnapshotWriter};
use kevy_proto::replication::Position;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::{Instant, Now};
use std::time::Duration;

/// How long a shutdown keeps retrying a failing disk after its deadline for clients has passed.
const LOG_GRACE: Duration = Duration::from_secs(5);
/// The time at the end of `LOG_GRACE` that is reserved for one last attempt to write the log.
const LAST_RETRY: Duration = kevy_log::RETRY_AFTER.saturating_mul(2);
/// How much longer a shutdown goes on if the disk is slow, since it then has had few attempts.
const SLOW_RETRY: Duration = Duration::from_secs(30);
/// How often the last retry may get its time anew. A disk that is slow to fail would otherwise hold a shutdown up forever.
const MOST_POSTPONEMENTS: u8 = 3;

/// Why a snapshot is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SaveKind {
    /// `SAVE`, `BGSAVE`, a save point.
    Save,
    /// `BGREWRITEAOF`, or an automatic rewrite of a log that has grown.
    Rewrite,
}

/// The requested and running snapshots, and the results of earlier ones.
#[derive(Debug)]
pub(crate) struct SnapshotControl {
    wanted: Option<SaveKind>,
    /// The kind and start time of the running snapshot.
    running: Option<(SaveKind, Instant)>,
    /// The clients to answer when the requested or running snapshot has ended.
    callers: Vec<Caller>,
    pub(super) report: SaveReport,
    failed_rewrites: u64,
    /// Changes that had been counted when the last snapshot began.
    changes_before: u64,
    /// The changes that the last successful snapshot holds.
    changes_saved: u64,
    walk: Option<Walk>,
}

/// The persistence status that `INFO` and `LASTSAVE` report.
#[expect(clippy::struct_excessive_bools, reason = "independent facts for INFO")]
#[derive(Clone, Debug, Default)]
pub struct SaveReport {
    /// When the last snapshot was complete, in Unix seconds; at first the start of the process.
    pub last_save_seconds: i64,
    /// Snapshots completed.
    pub saves: u64,
    /// The number of completed log rewrites.
    pub rewrites: u64,
    /// Whether the last snapshot failed.
    pub last_save_failed: bool,
    /// Whether the last log rewrite failed.
    pub last_rewrite_failed: bool,
    /// How long the last snapshot took.
    pub last_save_took: Option<Duration>,
    /// How long the last log rewrite took.
    pub last_rewrite_took: Option<Duration>,
    /// Changes that the last complete snapshot does not hold.
    pub changes_since: u64,
    /// The kind of the running snapshot, and its duration so far.
    pub running: Option<(SaveKind, Duration)>,
    /// Whether a snapshot is scheduled.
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
            running: None,
            callers: Vec::new(),
            failed_rewrites: 0,
            report: SaveReport {
                last_save_seconds: now.unix.0 / 1000,
                ..SaveReport::default()
            },
            changes_before: 0,
            changes_saved: 0,
            walk: None,
        }
    }

    /// Whether a snapshot is running or requested.
    pub(crate) fn is_active(&self) -> bool {
        self.wanted.is_some() || self.running.is_some()
    }
}

impl Log {
    /// Requests a snapshot. `caller` is answered when it has ended.
    pub(crate) fn want_snapshot(&mut self, kind: SaveKind, caller: Option<Caller>) {
        let control = &mut self.snapshots;
        if control.wanted.is_none() {
            control.wanted = Some(kind);
        }
        control.callers.extend(caller);
    }

    /// Reports on the snapshots and the log. `changes` counts the changes of all stores.
    pub(super) fn save_report(&self, env: &Env, changes: u64) -> SaveReport {
        let control = &self.snapshots;
        let (log_bytes, base_bytes) = self.journal.sizes();
        let now = env.now().monotonic;
        // A save that still waits, for the disk or for a full sync, is reported as running. A client that polls after `BGSAVE` would
        // otherwise take it for complete.
        let is_waiting = control.running.is_none() && control.wanted == Some(SaveKind::Save);
        let running = (control.running).or(is_waiting.then_some((SaveKind::Save, now)));
        SaveReport {
            changes_since: changes.saturating_sub(control.changes_saved),
            running: running.map(|(kind, since)| (kind, now.saturating_since(since))),
            is_scheduled: control.wanted.is_some() && !is_waiting,
            log_bytes,
            base_bytes,
            held_bytes: self.journal.held_bytes(),
            has_write_fault: self.fault().is_some(),
            ..control.report.clone()
        }
    }

    /// Whether a snapshot is under way here, or about to be.
    pub(crate) fn is_saving(&self) -> bool {
        self.snapshots.is_active()
    }

    /// The kind of the requested snapshot, if it can begin now.
    pub(crate) fn due_snapshot(&self) -> Option<SaveKind> {
        let may_begin = self.journal.may_begin_snapshot()
            && self.journal.has_prepared_segment()
            && self.is_serving;
        self.snapshots.wanted.filter(|_| may_begin)
    }

    /// Takes the pending snapshot request, just before the snapshot begins.
    pub(crate) fn take_due_snapshot(&mut self) -> Option<SaveKind> {
        let kind = self.due_snapshot()?;
        self.snapshots.wanted = None;
        Some(kind)
    }

    /// Starts to write the keys that the scan `walk` yields to a snapshot file. The file holds the state at the current end of the log,
    /// and `position` is that state's replication position.
    pub(crate) fn begin_saving(
        &mut self,
        env: &Env,
        (walk, changes): (Walk, u64),
        libraries: &[RequestBuffer],
        kind: SaveKind,
        position: Option<&Position>,
    ) {
        self.journal.begin_snapshot(position);
        self.journal
            .stamp_snapshot(Self::time_of_frame(env), walk.data_bytes());
        self.journal
            .push_entries(libraries.iter().map(RequestBuffer::args));
        walk.set_awaits_segment(self.journal.is_starting_segment());
        self.snapshots.walk = Some(walk);
        self.note_saving(env, kind, changes);
    }

    /// Marks the snapshot as running, and allows the journal to use it for recovery once it is durable.
    /// `changes` is the change count that it covers.
    pub(crate) fn note_saving(&mut self, env: &Env, kind: SaveKind, changes: u64) {
        // The snapshot may replace the log as soon as it is written. The log before it is synced first, so recovery could not roll back
        // any write that the snapshot holds.
        if let Some(number) = self.journal.snapshot_number() {
            self.journal.settle_snapshot(number);
        }
        let control = &mut self.snapshots;
        control.changes_before = changes;
        control.running = Some((kind, env.now().monotonic));
    }

    /// Whether a snapshot file is being written.
    pub(crate) fn is_file_snapshot_under_way(&self) -> bool {
        self.snapshots.running.is_some()
    }

    /// Restarts a running snapshot, because the keys that it holds were replaced.
    pub(crate) fn abandon_saving(&mut self) {
        if self.journal.has_snapshot() {
            self.begin_snapshot_anew();
        }
    }

    /// Cancels all snapshots because the log is closing, and reports the failure to waiting callers.
    pub(super) fn cancel_snapshots(&mut self) {
        self.journal.abandon_snapshot();
        let control = &mut self.snapshots;
        (control.wanted, control.running) = (None, None);
        control.walk = None;
        let failure = |caller| Event::Reply(caller, Reply::Count(1));
        self.events.extend(control.callers.drain(..).map(failure));
    }

    /// Has the journal prepare a segment for the requested snapshot, so that writes need not wait when it begins.
    pub(super) fn reserve_segment(&mut self) {
        let is_due = self.snapshots.wanted.is_some() && self.snapshots.running.is_none();
        self.journal.reserve_segment(is_due);
    }

    /// Takes the running snapshot out, if it has keys to add.
    fn lend_snapshot(&mut self) -> Option<(SnapshotWriter, Walk)> {
        let walk = self.snapshots.walk.as_ref()?;
        walk.set_awaits_segment(self.journal.is_starting_segment());
        let has_work = self.journal.wants_entries() && (walk.has_steps() || walk.is_over());
        let walk = self.snapshots.walk.take_if(|_| has_work)?;
        Some((self.journal.lend_snapshot()?, walk))
    }

    /// Restarts the running snapshot after a flush has removed all keys. A snapshot that is about to enter the manifest is kept instead,
    /// since recovery replays the flush from the log after it.
    fn begin_snapshot_anew(&mut self) {
        if !self.journal.abandon_snapshot() {
            return;
        }
        let control = &mut self.snapshots;
        control.walk = None;
        if let Some((kind, _)) = control.running.take() {
            control.wanted.get_or_insert(kind);
        }
    }

    /// How many log rewrites have failed in a row.
    pub(crate) fn failed_rewrites(&self) -> u64 {
        self.snapshots.failed_rewrites
    }

    /// Records the outcome of a snapshot, and answers the clients that wait for it.
    pub(crate) fn end_snapshot(&mut self, env: &Env, fault: Option<&DiskFault>) {
        if let Some(fault) = fault {
            tracing::error!("Writing a snapshot failed: {fault}. {}", fault.remedy());
        }
        let now = env.now();
        let control = &mut self.snapshots;
        control.walk = None;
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
        if fault.is_none() {
            report.last_save_seconds = now.unix.0 / 1000;
            control.changes_saved = control.changes_before;
        }
        // Answer the waiting clients only if no further snapshot is requested. A client that asked
        // during this one needs the next, since this one may lack its writes.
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

    /// Requests a snapshot if one of the save `points`, the log's size or its age calls for one. `changes` is the total change count.
    /// `derived_bytes` is how much the commands logged since the last call would read from other keys when replayed.
    pub(super) fn want_snapshot_if_due(
        &mut self,
        env: &Env,
        points: &[SavePoint],
        changes: u64,
        derived_bytes: u64,
    ) {
        self.journal.count_derived_bytes(derived_bytes);
        let period = env.erasure_period().unwrap_or(Duration::MAX);
        let is_old = self.journal.has_write_older_than(period, env.now().unix);
        let report = self.save_report(env, changes);
        if self.snapshots.is_active()
            || !self.is_serving
            || !self.journal.allows_automatic_snapshot(env.now().monotonic)
        {
            return;
        }
        let settings = &env.settings().persistence;
        let percentage = u64::from(settings.auto_aof_rewrite_percentage);

        let since = env.now().unix.0 / 1000 - report.last_save_seconds;
        let is_due = points
            .iter()
            .any(|point| since >= point.seconds as i64 && report.changes_since >= point.changes);
        if is_due && report.changes_since > 0 {
            self.want_snapshot(SaveKind::Save, None);
        } else if is_old
            || self
                .journal
                .needs_rewrite(percentage, settings.auto_aof_rewrite_min_size)
        {
            self.want_snapshot(SaveKind::Rewrite, None);
        }
    }

    /// When shard 0 must next poll the journal or the running snapshot.
    pub(super) fn disk_deadline(&self) -> Option<Instant> {
        let has_entries = self.journal.wants_entries()
            && self
                .snapshots
                .walk
                .as_ref()
                .is_some_and(|walk| walk.has_steps() || walk.is_over());
        has_entries
            .then(Instant::default)
            .or_else(|| self.journal.deadline())
    }

    /// How many changes the last complete snapshot holds.
    pub(super) fn changes_saved(&self) -> u64 {
        self.snapshots.changes_saved
    }

    /// Whether a shutdown may end: everything is durable, or the disk has failed for a while after `until`.
    pub(crate) fn is_log_settled(&mut self, env: &mut Env, until: Instant) -> bool {
        // A shutdown during loading need not wait, since no write was acknowledged. Nor may it mark the unfinished recovery as final.
        if !self.is_serving {
            return true;
        }
        // Give a due snapshot some time, or a server that restarts often would never complete one.
        if self.snapshots.is_active() && env.now().monotonic < until {
            return false;
        }
        if self
            .journal
            .close(env.now().monotonic, Self::time_of_frame(env))
        {
            return true;
        }
        let now = env.now().monotonic;
        let fault = self.journal.fault();
        let Some(fault) = fault.filter(|_| now + LAST_RETRY >= until + LOG_GRACE) else {
            return false;
        };
        mark!(shutdown_retries_after_its_grace_period if self.gives_up_at.is_none() && now >= until + LOG_GRACE);
        // An overdue retry shows that the shard was suspended or busy. The disk may work by now, so the last retry gets its time anew.
        let is_overdue = |at: &mut Instant| *at + kevy_log::RETRY_AFTER * 3 / 2 < now;
        if self.postponements < MOST_POSTPONEMENTS && self.failed_at.take_if(is_overdue).is_some() {
            mark!(shutdown_postpones_its_last_retry if self.gives_up_at.is_some());
            self.postponements += 1;
            self.gives_up_at = None;
        }
        let gives_up_at = *self.gives_up_at.get_or_insert(now + LAST_RETRY);
        let is_slow = self.journal.awaits_disk() || self.syncs.is_slow(now);
        if now < gives_up_at || (is_slow && now < gives_up_at + SLOW_RETRY) {
            return false;
        }
        env.fail(format!(
            "the end of the log could not be written, so the latest writes may be lost: {fault}"
        ));
        true
    }
}

impl Durability {
    /// On shard 0: moves the keys that the shards have serialized into the snapshot file, for as long as it accepts more. They are copied
    /// and summed without the log's lock.
    pub(crate) fn write_snapshot_entries(&self) {
        let Some((mut writer, walk)) = self.own_log().and_then(|mut log| log.lend_snapshot())
        else {
            return;
        };
        let mut walked = Walked::Step;
        while matches!(walked, Walked::Step) && writer.wants_entries() {
            walked = walk.poll(|effects| writer.push_encoded(&effects.encoded()));
        }
        if let Walked::Complete(keys) = walked {
            writer.complete(keys);
        }
        writer.seal_if_due();
        let mut log = self.own_log().expect("only this shard closes the log");
        log.journal.return_snapshot(writer);
        match walked {
            Walked::Step | Walked::Nothing => log.snapshots.walk = Some(walk),
            Walked::Complete(_) => {}
            Walked::Gone => log.begin_snapshot_anew(),
        }
    }
}
