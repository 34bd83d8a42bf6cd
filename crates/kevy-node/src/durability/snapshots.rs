//! When snapshots are taken, and the shard's part in taking them: `BGSAVE`, `BGREWRITEAOF`, `SAVE`, a log that has grown.
//!
//! A snapshot begins under the store's latch, with all of its commits in the log. From then on
//! each turn writes some entries, and whatever is about to be changed first.

use super::Durability;
use crate::events::NodeEvent;
use crate::exec::Waiting;
use crate::log::DiskFault;
use crate::message::Message;
use crate::query::Answer;
use crate::shard::Shard;
use crate::store::Store;
use kevy_engine::Effects;
use kevy_engine::keyspace::SnapshotProgress;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::log::push_earlier_runs_settled;
use kevy_proto::replication::Position;
use kevy_proto::resp::RequestBuffer;
use kevy_proto::time::{Instant, Now};
use std::time::Duration;

/// How many entries are written at a time.
const ENTRIES_PER_STEP: usize = 64;
/// How much longer a shutdown waits for a disk that fails than for clients.
const LOG_GRACE: Duration = Duration::from_secs(5);
/// How long a turn writes entries, unless turns are long anyway.
const TIME_PER_TURN: Duration = Duration::from_micros(300);
/// How many times as long it then leaves the shard to its clients.
const REST_FACTOR: u32 = 3;
/// By how much long turns stretch that time at most.
const STRETCH_MAX: u32 = 128;
/// How many steps a turn takes at most in [`TIME_PER_TURN`].
const STEPS_PER_TURN: usize = 32;
/// With so many segments the log is worth a snapshot, whatever its size: each start begins one.
const SEGMENTS_MAX: u64 = 32;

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
    askers: Vec<(ShardId, TransactionId)>,
    pub(crate) report: SaveReport,
    /// Changes that had been counted when the last one began.
    changes_before: u64,
    /// The same for the last one that succeeded.
    changes_saved: u64,
    /// How long the shard's last turn took.
    pub(crate) last_turn: Duration,
    /// When the walk over the keys goes on.
    next_walk: Instant,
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
            askers: Vec::new(),
            report: SaveReport {
                last_save_seconds: now.unix.0 / 1000,
                ..SaveReport::default()
            },
            changes_before: 0,
            changes_saved: 0,
            last_turn: Duration::ZERO,
            next_walk: now.monotonic,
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

impl Durability {
    /// A snapshot cannot be undone, so it takes the place of the log only once all that it holds is stable.
    pub(super) fn settle_snapshot(&mut self) {
        if let Some(number) = self.journal.snapshot_number()
            && self.stable() >= self.snapshots.position
        {
            self.journal.settle_snapshot(number);
        }
    }
}

impl Shard {
    /// Wants a snapshot; `asker` is told when it has ended.
    pub(crate) fn want_snapshot(
        &mut self,
        kind: SaveKind,
        asker: Option<(ShardId, TransactionId)>,
    ) {
        let Some(durability) = &mut self.durability else {
            if let Some((shard, id)) = asker {
                self.send(shard, Message::Told(id, Box::new(Answer::Count(1))));
            }
            return;
        };
        let control = &mut durability.snapshots;
        if control.wanted.is_none() {
            control.wanted = Some(kind);
        }
        control.askers.extend(asker);
    }

    /// What this shard knows of its snapshots and its log.
    pub(crate) fn save_report(&self) -> Option<SaveReport> {
        let durability = self.durability.as_ref()?;
        let control = &durability.snapshots;
        let (log_bytes, base_bytes) = durability.journal.sizes();
        let now = self.now.monotonic;
        let running = control.running;
        Some(SaveReport {
            changes_since: self.latches.inspect(self.id, Store::changes)? - control.changes_saved,
            running: running.map(|(kind, since)| (kind, now.saturating_since(since))),
            is_scheduled: control.wanted.is_some(),
            log_bytes,
            base_bytes,
            held_bytes: durability.journal.held_bytes(),
            has_write_fault: self.log_fault().is_some(),
            ..control.report.clone()
        })
    }

    /// Whether a snapshot is under way here, or about to be.
    pub(crate) fn is_saving(&self) -> bool {
        let durability = self.durability.as_ref();
        durability.is_some_and(|durability| durability.snapshots.is_active())
    }

    /// Goes on with a snapshot. Once a turn.
    pub(crate) fn drive_snapshot(&mut self) {
        self.drive_reload();
        let is_in_use = self.has_other_use_of_snapshots();
        let Some(durability) = &mut self.durability else {
            return;
        };
        if durability.journal.has_snapshot() {
            self.write_entries();
        } else if durability.snapshots.wanted.is_some()
            && !durability.snapshots.is_queued
            && durability.journal.may_begin_snapshot()
            && self.loading.is_none()
            && !is_in_use
        {
            durability.snapshots.is_queued = true;
            self.claim(Waiting::Snapshot);
        }
    }

    /// No transaction is under way here: the snapshot is of this moment.
    pub(crate) fn begin_snapshot_now(&mut self) {
        let is_in_use = self.has_other_use_of_snapshots();
        let Some(durability) = &mut self.durability else {
            return;
        };
        durability.snapshots.is_queued = false;
        // A segment may have become full meanwhile: then it is tried again when the next has begun.
        if durability.journal.may_begin_snapshot()
            && !is_in_use
            && let Some(kind) = durability.snapshots.wanted.take()
        {
            let replication = self.replication.as_ref();
            let position = replication.map(|r| r.position().unwrap_or_else(Position::doubtful));
            self.begin_saving(kind, position.as_ref());
        }
    }

    /// Begins to write the keys as they are now. `position` is what they are as replication counts it.
    pub(crate) fn begin_saving(&mut self, kind: SaveKind, position: Option<&Position>) {
        let changes = self.own_store().changes();
        let libraries = self.library_effects();
        let now = self.now.monotonic;
        let Some(durability) = &mut self.durability else {
            return;
        };
        let Durability {
            journal, snapshots, ..
        } = &mut **durability;
        journal.begin_snapshot(position);

        journal.push_entries(libraries.iter().map(RequestBuffer::args));
        self.latches.get(self.id).keyspace.begin_snapshot();
        snapshots.running = Some((kind, now));
        snapshots.changes_before = changes;
        snapshots.position = journal.end();
    }

    /// Whether the keys are being walked over for somebody else, or are being replaced.
    pub(super) fn has_other_use_of_snapshots(&self) -> bool {
        let replication = self.replication.as_ref();
        replication
            .is_some_and(|replication| replication.is_full_syncing() || replication.is_installing())
    }

    /// Whether a file is being written, or about to be.
    pub(crate) fn is_file_snapshot_under_way(&self) -> bool {
        let durability = self.durability.as_ref();
        durability.is_some_and(|durability| {
            durability.snapshots.running.is_some() || durability.snapshots.is_queued
        })
    }

    /// The keys are replaced: a file of the old ones is of no use.
    pub(crate) fn abandon_saving(&mut self) {
        if self
            .durability
            .as_ref()
            .is_some_and(|durability| durability.journal.has_snapshot())
        {
            self.begin_snapshot_anew();
        }
    }

    fn write_entries(&mut self) {
        let now = self.now.monotonic;
        if self
            .durability
            .as_ref()
            .is_some_and(|durability| now < durability.snapshots.next_walk)
        {
            return;
        }
        let began = self.clock();
        let stretch = self
            .durability
            .as_ref()
            .map_or(1, |durability| durability.snapshots.stretch());
        for _ in 0..STEPS_PER_TURN * stretch as usize {
            self.own_store();
            let Some(durability) = &mut self.durability else {
                return;
            };
            // If the disk is slow the walk pauses; what is written ahead meanwhile is as much as clients touch.
            if !durability.journal.wants_entries() {
                return;
            }
            let mut effects = Effects::on();
            let progress = self
                .latches
                .get(self.id)
                .keyspace
                .advance_snapshot(ENTRIES_PER_STEP, &mut effects);
            self.latches.release();
            durability.journal.push_entries(effects.iter());
            match progress {
                SnapshotProgress::Running => {}
                SnapshotProgress::Complete(keys) => {
                    return durability.journal.complete_snapshot(keys);
                }
                SnapshotProgress::Gone => return self.begin_snapshot_anew(),
            }
            let clock = self.clock();
            let took = clock.saturating_since(began);
            if took >= TIME_PER_TURN * stretch {
                if let Some(durability) = &mut self.durability {
                    durability.snapshots.next_walk = clock + took * REST_FACTOR;
                }
                return;
            }
        }
    }

    /// All keys were removed: the snapshot would be of a state that nobody needs. One that is complete and about to be adopted
    /// does no harm: what the log says behind it stands.
    fn begin_snapshot_anew(&mut self) {
        if let Some(durability) = &mut self.durability {
            if !durability.journal.abandon_snapshot() {
                return;
            }
            let control = &mut durability.snapshots;
            if let Some((kind, _)) = control.running.take() {
                control.wanted.get_or_insert(kind);
            }
        }
    }

    /// A snapshot has ended.
    pub(super) fn end_snapshot(&mut self, fault: Option<&DiskFault>) {
        let now = self.now;
        self.own_store().keyspace.abandon_snapshot();
        let Some(durability) = &mut self.durability else {
            return;
        };
        let control = &mut durability.snapshots;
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
                report.last_rewrite_took = Some(took);
                report.rewrites += u64::from(fault.is_none());
            }
        }
        match fault {
            None => {
                report.last_save_seconds = now.unix.0 / 1000;
                control.changes_saved = control.changes_before;
            }
            Some(fault) => tracing::error!(shard = self.id.0, "Writing a snapshot failed: {fault}"),
        }
        // Who asked while this one was under way means the next.
        if control.wanted.is_none() {
            let askers = std::mem::take(&mut control.askers);
            let failed = usize::from(fault.is_some());
            for (shard, id) in askers {
                self.send(shard, Message::Told(id, Box::new(Answer::Count(failed))));
            }
        }
        if fault.is_none() {
            self.emit(NodeEvent::SnapshotSaved);
        }
    }

    /// Looks whether a snapshot is due.
    pub(crate) fn want_snapshot_if_due(&mut self) {
        let Some(report) = self.save_report() else {
            return;
        };
        let Some(durability) = &self.durability else {
            return;
        };
        if durability.snapshots.is_active()
            || self.loading.is_some()
            || !durability
                .journal
                .allows_automatic_snapshot(self.now.monotonic)
        {
            return;
        }
        let settings = &self.settings.persistence;
        let shards = u64::from(self.shards());
        let percentage = u64::from(settings.auto_aof_rewrite_percentage);
        let has_grown = report.log_bytes >= settings.auto_aof_rewrite_min_size / shards
            && report.log_bytes.saturating_mul(100) >= report.base_bytes.saturating_mul(percentage);
        let since = self.now.unix.0 / 1000 - report.last_save_seconds;
        let is_due = settings.save.iter().any(|point| {
            since >= point.seconds as i64 && report.changes_since >= point.changes.div_ceil(shards)
        });
        if is_due && report.changes_since > 0 {
            self.want_snapshot(SaveKind::Save, None);
        } else if percentage > 0 && (has_grown || durability.journal.segments() > SEGMENTS_MAX) {
            self.want_snapshot(SaveKind::Rewrite, None);
        }
    }

    /// When the disk, or a snapshot, needs a turn at the latest.
    pub(crate) fn disk_deadline(&self) -> Option<Instant> {
        let durability = self.durability.as_ref()?;
        if durability.journal.wants_entries() {
            return Some(durability.snapshots.next_walk.max(self.now.monotonic));
        }
        durability.journal.deadline()
    }

    /// Whether a shutdown may end: everything is durable, or the disk has failed for a while after `until`.
    pub(crate) fn is_log_settled(&mut self, until: Instant) -> bool {
        // While loading nothing was acknowledged, and earlier runs must not be marked as settled.
        let (Some(durability), None) = (&mut self.durability, &self.loading) else {
            return true;
        };
        // A life may be too short for a snapshot that is due: a moment is left for it.
        if durability.snapshots.is_active() && self.now.monotonic < until {
            return false;
        }
        let journal = &mut durability.journal;
        if journal.synced() == journal.end() && durability.is_closed {
            return true;
        }
        if journal.synced() == journal.end() {
            // A last frame that bears witness: everything before it was durable.
            durability.is_closed = true;
            journal.append(self.now.monotonic, self.epoch, push_earlier_runs_settled);
        }
        journal.request_sync();
        match journal.fault() {
            Some(fault) if self.now.monotonic >= until + LOG_GRACE => {
                self.failure = Some(format!("the end of the log could not be written: {fault}"));
                true
            }
            Some(_) | None => false,
        }
    }
}
