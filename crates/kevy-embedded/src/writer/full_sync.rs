//! Snapshots for replicas: the keys of all shards at one moment, while others read and write.
//!
//! It begins under the locks of all shards, so that it is of one entry of the stream. Then each shard is walked over, a little at a
//! time, under its lock; what is changed meanwhile is handed out as it was. A walk for a file and one for replicas do not
//! go over a shard at the same time. Nothing of it is sent before that entry may be: the keys hold what it wrote.

use super::Stream;
use crate::core::{Core, lock};
use crate::reach::Reach;
use crate::shard::Walk;
use bytes::Bytes;
use kevy_engine::Effects;
use kevy_engine::keyspace::SnapshotProgress;
use kevy_log::SnapshotFrames;
use kevy_proto::log::{push_effects, push_snapshot_begin, push_snapshot_end};
use kevy_proto::time::Instant;
use kevy_replicate::{LinkId, Source};
use std::sync::Mutex;
use std::time::Duration;

/// How many keys are written at a time.
const KEYS_PER_STEP: usize = 64;
/// How many steps are taken before sockets have their turn.
const STEPS_PER_TURN: usize = 16;
/// About how many bytes of entries a frame has.
const FRAME_BYTES: usize = 64 * 1024;
/// Less room than this is not worth a step.
const MIN_ROOM_BYTES: usize = 256 * 1024;
/// How long it waits for a shard that somebody has, and between two tries to begin.
const PAUSE: Duration = Duration::from_millis(1);

/// The snapshot under way, if there is one.
#[derive(Debug, Default)]
pub(super) struct FullSync {
    walk: Option<Progress>,
    /// When it is tried again to begin, or to go on with a shard that somebody has.
    rests_until: Option<Instant>,
}

#[derive(Debug)]
struct Progress {
    links: Vec<LinkId>,
    /// The last entry that it holds.
    offset: u64,
    frames: SnapshotFrames,
    /// The shard that is walked over.
    shard: usize,
    /// How many keys there are on those before.
    keys: u64,
}

/// What a step has come to.
enum Step {
    GoOn,
    /// Somebody has the shard.
    Rest,
    /// All keys of the shard were removed meanwhile.
    Gone,
    Done,
}

impl FullSync {
    /// When it wants to go on.
    pub(super) fn deadline(&self, stream: &Stream, now: Instant) -> Option<Instant> {
        let is_due = match &self.walk {
            Some(progress) => progress.is_idle(&stream.source) || progress.may_send(stream),
            None => stream.source.wants_snapshot().next().is_some(),
        };
        is_due.then(|| self.rests_until.map_or(now, |until| until.max(now)))
    }

    /// Goes on, or begins if somebody needs it.
    pub(super) fn drive(
        &mut self,
        core: &Core,
        stream: &Mutex<Stream>,
        is_ending: bool,
        now: Instant,
    ) {
        if is_ending {
            return self.end(core);
        }
        let is_due = self.deadline(&lock(stream), now);
        if is_due.is_none_or(|at| at > now) {
            return;
        }
        self.rests_until = None;
        if self.walk.is_none() {
            self.begin(core, stream);
        }
        for _ in 0..STEPS_PER_TURN {
            let Some(progress) = &mut self.walk else {
                break;
            };
            if !progress.goes_on(&lock(stream)) {
                break;
            }
            let step = progress.step(core, stream);
            match step {
                Step::GoOn => {}
                Step::Rest => {
                    self.rests_until = Some(now + PAUSE);
                    break;
                }
                Step::Gone => {
                    let mut stream = lock(stream);
                    let links = &progress.links;
                    links
                        .iter()
                        .for_each(|id| stream.source.snapshot_restart(*id));
                    drop(stream);
                    self.end(core);
                }
                Step::Done => self.end(core),
            }
        }
        let is_idle = |progress: &Progress| progress.links.is_empty();
        if self.walk.as_ref().is_some_and(is_idle) {
            self.end(core);
        }
        if self.walk.is_none() {
            // Others that came meanwhile go together.
            self.rests_until = Some(now + PAUSE);
        }
    }

    fn begin(&mut self, core: &Core, stream: &Mutex<Stream>) {
        let held = core.hold(&Reach::Each);
        let Ok(mut held) = held else {
            let mut stream = lock(stream);
            let links: Vec<LinkId> = stream.source.wants_snapshot().collect();
            return links
                .into_iter()
                .for_each(|link| stream.source.snapshot_failed(link));
        };
        let is_free = held.shards().all(|(_, shard)| shard.walk == Walk::None);
        if !is_free {
            return;
        }
        let (links, offset) = {
            let mut stream = lock(stream);
            let source = &mut stream.source;
            let offset = source.last_offset();
            let mut links: Vec<LinkId> = source.wants_snapshot().collect();
            links.retain(|link| source.snapshot_begin(*link, offset).is_ok());
            (links, offset)
        };
        if links.is_empty() {
            return;
        }
        for (_, shard) in held.shards() {
            shard.walk = Walk::Replicas;
            shard.keyspace.begin_snapshot();
        }
        let mut frames = SnapshotFrames::default();
        push_snapshot_begin(frames.entries(), &[]);
        for library in core.log.iter().flat_map(|log| log.libraries()) {
            push_effects(frames.entries(), std::iter::once(library.args()));
        }
        self.walk = Some(Progress {
            links,
            offset,
            frames,
            shard: 0,
            keys: 0,
        });
    }

    /// Gives up what is left of it.
    fn end(&mut self, core: &Core) {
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
    /// Nobody takes it any more: it has to come to its end.
    fn is_idle(&self, source: &Source) -> bool {
        !self.links.iter().any(|link| source.takes_snapshot(*link))
    }

    /// Whether more of it may go out: what it holds is durable if it has to be, and all connections have room.
    fn may_send(&self, stream: &Stream) -> bool {
        let source = &stream.source;
        let mut taking = self.links.iter().filter(|l| source.takes_snapshot(**l));
        let has_room = taking.all(|link| source.snapshot_room(*link) >= MIN_ROOM_BYTES);
        has_room && self.offset <= stream.released
    }

    fn goes_on(&mut self, stream: &Stream) -> bool {
        let source = &stream.source;
        self.links.retain(|link| source.takes_snapshot(*link));
        !self.links.is_empty() && self.may_send(stream)
    }

    fn step(&mut self, core: &Core, stream: &Mutex<Stream>) -> Step {
        if self.shard == core.shards.len() {
            push_snapshot_end(self.frames.entries(), self.keys);
            self.send(0, stream);
            let mut stream = lock(stream);
            for link in &self.links {
                // If it is gone nobody waits for its end.
                let _ = stream.source.snapshot_end(*link);
            }
            return Step::Done;
        }
        let Some(mut shard) = core.try_lock_shard(self.shard) else {
            return Step::Rest;
        };
        let mut effects = Effects::on();
        let progress = shard.keyspace.advance_snapshot(KEYS_PER_STEP, &mut effects);
        match progress {
            SnapshotProgress::Running => {}
            SnapshotProgress::Complete(keys) => {
                shard.walk = Walk::None;
                self.shard += 1;
                self.keys += keys;
            }
            SnapshotProgress::Gone => return Step::Gone,
        }
        drop(shard);
        for effect in effects.iter() {
            push_effects(self.frames.entries(), std::iter::once(effect));
        }
        self.send(FRAME_BYTES, stream);
        Step::GoOn
    }

    /// Hands frames to all connections that still take them.
    fn send(&mut self, at_least: usize, stream: &Mutex<Stream>) {
        let frames = self.frames.seal(at_least);
        if frames.is_empty() {
            return;
        }
        let mut stream = lock(stream);
        let source = &mut stream.source;
        let mut takes =
            |link: &LinkId, frame: &Bytes| source.snapshot_chunk(*link, frame.clone()).is_ok();
        for frame in &frames {
            self.links.retain(|link| takes(link, frame));
        }
    }
}
