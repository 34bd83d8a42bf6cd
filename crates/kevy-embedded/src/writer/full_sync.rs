//! Full syncs: sends replicas a point-in-time snapshot of all shards, while other threads keep reading and writing.
//!
//! A snapshot begins with all shards locked, so it matches an exact offset in the replication stream. Each shard is
//! then scanned in small steps under its lock. A key that changes meanwhile is sent with its old value. A shard is
//! never scanned for a snapshot file and for a full sync at the same time. The snapshot contains the writes up to its
//! offset, so none of it is sent until those writes are durable enough to be replicated.

use super::Stream;
use crate::core::{Core, lock};
use crate::reach::Reach;
use crate::shard::Walk;
use kevy_engine::Effects;
use kevy_engine::keyspace::SnapshotProgress;
use kevy_log::SnapshotFrames;
use kevy_proto::time::Instant;
use kevy_replicate::{LinkId, SnapshotTransfer, Source};
use std::sync::Mutex;
use std::time::Duration;

/// How many keys are written at a time.
const KEYS_PER_STEP: usize = 64;
/// The maximum number of snapshot steps before the thread serves its sockets again.
const STEPS_PER_TURN: usize = 16;
/// The delay before the snapshot retries a locked shard, or tries to begin again.
const PAUSE: Duration = Duration::from_millis(1);

/// The snapshot under way, if there is one.
#[derive(Debug, Default)]
pub(super) struct FullSync {
    walk: Option<Progress>,
    /// When the snapshot next tries to begin, or retries a locked shard.
    rests_until: Option<Instant>,
}

#[derive(Debug)]
struct Progress {
    transfer: SnapshotTransfer,
    frames: SnapshotFrames,
    /// The index of the shard that is being scanned.
    shard: usize,
    /// The number of keys in the shards that are finished.
    keys: u64,
}

/// The outcome of a snapshot step.
enum Step {
    GoOn,
    /// The replicas' output buffers are full, or the snapshot contains writes that are not durable yet.
    Blocked,
    /// Another thread holds the shard.
    Busy,
    Over,
}

impl FullSync {
    /// When the snapshot needs its next step.
    pub(super) fn deadline(&self, source: &Source, now: Instant) -> Option<Instant> {
        let is_due = match &self.walk {
            Some(walk) => walk.transfer.is_abandoned(source) || walk.may_send(source),
            None => source.wants_snapshot().next().is_some(),
        };
        is_due.then(|| self.rests_until.map_or(now, |until| until.max(now)))
    }

    /// Advances the snapshot, or begins one if a replica needs it.
    pub(super) fn drive(&mut self, core: &Core, stream: &Mutex<Stream>, now: Instant) {
        if self.deadline(&lock(stream).source, now) != Some(now) {
            return;
        }
        if self.walk.is_none() {
            self.walk = Progress::begin(core, stream);
        }
        for _ in 0..STEPS_PER_TURN {
            let walk = self.walk.as_mut();
            match walk.map_or(Step::Over, |walk| walk.step(core, stream)) {
                Step::GoOn => continue,
                Step::Blocked => return,
                Step::Busy => {}
                Step::Over => self.end(core),
            }
            self.rests_until = Some(now + PAUSE);
            return;
        }
    }

    /// Abandons the rest of the snapshot.
    pub(super) fn end(&mut self, core: &Core) {
        let Some(progress) = self.walk.take() else {
            return;
        };
        for index in progress.shard..core.shards.len() {
            let mut shard = core.lock_shard(index);
            if shard.walk == Walk::Replicas {
                shard.walk = Walk::None;
                shard.keyspace.abandon_snapshot();
            }
        }
    }
}

impl Progress {
    fn begin(core: &Core, stream: &Mutex<Stream>) -> Option<Self> {
        let Ok(mut held) = core.hold(&Reach::Each) else {
            let source = &mut lock(stream).source;
            let links: Vec<LinkId> = source.wants_snapshot().collect();
            links.iter().for_each(|link| source.snapshot_failed(*link));
            return None;
        };
        if held.shards().any(|(_, shard)| shard.walk != Walk::None) {
            return None;
        }
        let transfer = SnapshotTransfer::begin(&mut lock(stream).source)?;
        for (_, shard) in held.shards() {
            shard.walk = Walk::Replicas;
            shard.keyspace.begin_snapshot();
        }
        let libraries = core.log.as_ref().map_or(&[][..], |log| log.libraries());
        let indexes = held.shard(0).ok()?.keyspace.index_definitions();
        Some(Self {
            transfer,
            frames: SnapshotFrames::begin(&[], &[libraries, &indexes].concat()),
            shard: 0,
            keys: 0,
        })
    }

    fn may_send(&self, source: &Source) -> bool {
        self.transfer.has_room(source) && self.transfer.is_sendable(source)
    }

    fn step(&mut self, core: &Core, stream: &Mutex<Stream>) -> Step {
        {
            let source = &mut lock(stream).source;
            if self.transfer.is_abandoned(source) {
                return Step::Over;
            }
            if !self.may_send(source) {
                return Step::Blocked;
            }
            if self.shard == core.shards.len() {
                self.transfer.send(source, &self.frames.end(self.keys));
                self.transfer.end(source);
                return Step::Over;
            }
        }
        let Some(mut shard) = core.try_lock_shard(self.shard) else {
            return Step::Busy;
        };
        let mut effects = Effects::on();
        match shard.keyspace.advance_snapshot(KEYS_PER_STEP, &mut effects) {
            SnapshotProgress::Running => {}
            SnapshotProgress::Complete(keys) => {
                shard.walk = Walk::None;
                self.shard += 1;
                self.keys += keys;
            }
            SnapshotProgress::Gone => {
                self.transfer.restart(&mut lock(stream).source);
                return Step::Over;
            }
        }
        drop(shard);
        if self.transfer.may_compress(&lock(stream).source) {
            kevy_log::compress_unsorted(&mut effects);
        }
        let frames = self.frames.push(effects.iter());
        self.transfer.send(&mut lock(stream).source, &frames);
        Step::GoOn
    }
}
