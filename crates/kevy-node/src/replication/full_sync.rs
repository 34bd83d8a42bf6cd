//! Snapshots for replicas: the keys of one moment, in the log's own frames, while writes go on.
//!
//! One walk serves all replicas that wait when it begins. The slowest of them sets the pace; one that falls out of the backlog
//! meanwhile is dropped from it by its machine. The walk and one for a file never run at the same time.

use super::events::Event;
use super::{Context, Replication};
use crate::base::{Env, NodeEvent};
use crate::store::{Stores, Waiting};
use bytes::Bytes;
use kevy_engine::Effects;
use kevy_engine::keyspace::SnapshotProgress;
use kevy_log::SnapshotFrames;
use kevy_proto::ids::ShardId;
use kevy_proto::log::{push_effects, push_reached, push_snapshot_begin, push_snapshot_end};
use kevy_proto::time::Instant;
use kevy_replicate::{CloseReason, LinkId, SourceEvent};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many entries are written at a time.
const ENTRIES_PER_STEP: usize = 64;
/// About how many bytes of entries a frame has.
const FRAME_BYTES: usize = 64 * 1024;
/// Less room than this is not worth a step.
const MIN_ROOM_BYTES: usize = 256 * 1024;
/// How long a turn walks.
const TIME_PER_TURN: Duration = Duration::from_micros(300);
/// How many steps a turn takes at most.
const STEPS_PER_TURN: usize = 32;

/// A snapshot on its way to replicas.
#[derive(Debug)]
pub(super) struct FullSync {
    /// Tells answers for it from those for an earlier one.
    number: u64,
    /// The last entry that it holds.
    offset: u64,
    links: Vec<LinkId>,
    frames: SnapshotFrames,
    /// How far the other shards have come.
    reached: BTreeMap<ShardId, u64>,
    /// How many shards have not answered.
    unheard: u32,
    /// The walk is over: so many keys.
    keys: Option<u64>,
}

/// One turn's share of the walk over the keys.
#[derive(Debug)]
pub(crate) struct SyncWalk {
    began: Instant,
    steps_left: usize,
}

impl Replication {
    /// Hands a frame to all connections of the snapshot; those that have no use for it any more are dropped.
    fn send_frame(&mut self, frame: &Bytes) {
        if let Some(full_sync) = &mut self.full_sync {
            let source = &mut self.source;
            full_sync
                .links
                .retain(|link| source.snapshot_chunk(*link, frame.clone()).is_ok());
        }
    }

    /// Drops connections that have no use for the snapshot any more: they have no room, and would be waited for.
    fn drop_idle_links(&mut self) {
        if let Some(full_sync) = &mut self.full_sync {
            let source = &self.source;
            full_sync.links.retain(|link| source.takes_snapshot(*link));
        }
    }

    /// How much all connections of the snapshot have room for.
    fn full_sync_room(&self) -> usize {
        let full_sync = self.full_sync.as_ref();
        let links = full_sync.into_iter().flat_map(|full_sync| &full_sync.links);
        links
            .map(|link| self.source.snapshot_room(*link))
            .min()
            .unwrap_or(usize::MAX)
    }

    /// Whether the other shards have answered, and the log has everything in the snapshot. As with the stream, a replica must
    /// get nothing that a restart could take from the primary.
    fn may_end_full_sync(&self) -> bool {
        self.full_sync.as_ref().is_some_and(|full_sync| {
            full_sync.unheard == 0 && full_sync.offset <= self.source.sendable_offset()
        })
    }

    /// Goes on with snapshots for replicas. Returns the walk that is due.
    pub(crate) fn drive_full_sync(&mut self, cx: &mut Context<'_>) -> Option<SyncWalk> {
        let is_saving = cx.log.is_file_snapshot_under_way();
        if self.full_sync.is_some() {
            return Some(SyncWalk {
                began: cx.env.clock(),
                steps_left: STEPS_PER_TURN,
            });
        }
        let is_wanted = self.source.wants_snapshot().next().is_some();
        if is_wanted && !self.is_full_sync_queued && !is_saving {
            self.is_full_sync_queued = true;
            self.events.push(Event::Claim(Waiting::FullSync));
        }
        None
    }

    /// No transaction is under way here: the snapshot is of this moment.
    pub(crate) fn begin_full_sync(&mut self, cx: &mut Context<'_>) {
        let is_saving = cx.log.is_file_snapshot_under_way();
        let number = cx.env.rng().next_u64();
        let libraries = cx.scripts.library_effects();
        let shards = u32::from(cx.env.shards());
        self.is_full_sync_queued = false;
        // One for a file may have begun meanwhile: then it is tried again after it.
        if is_saving || !self.source.serves() {
            return;
        }
        let source = &mut self.source;
        let offset = source.last_offset();
        let waiting: Vec<LinkId> = source.wants_snapshot().collect();
        let links: Vec<_> = waiting
            .into_iter()
            .filter(|link| source.snapshot_begin(*link, offset).is_ok())
            .collect();
        if links.is_empty() {
            return;
        }
        let mut frames = SnapshotFrames::default();
        push_snapshot_begin(frames.entries(), &[self.open.surveyed()]);
        for library in libraries {
            push_effects(frames.entries(), std::iter::once(library.args()));
        }
        self.full_sync = Some(Box::new(FullSync {
            number,
            offset,
            links,
            frames,
            reached: BTreeMap::new(),
            unheard: shards - 1,
            keys: None,
        }));
        cx.stores.own().keyspace.begin_snapshot();
        // The counterparts of the parts in it are in the log buffers of the other stores by now.
        self.events.push(Event::AskForOffsets(number));
    }

    /// Another shard says how far its stream is.
    pub(crate) fn take_so_far(&mut self, from: ShardId, number: u64, offset: u64) {
        if let Some(full_sync) = &mut self.full_sync
            && full_sync.number == number
        {
            let reached = full_sync.reached.entry(from).or_default();
            *reached = offset.max(*reached);
            full_sync.unheard = full_sync.unheard.saturating_sub(1);
        }
    }

    /// Sends some entries of this shard's store, which is latched. Returns whether the walk goes on in this turn.
    pub(crate) fn walk_for_replicas(&mut self, cx: &mut Context<'_>, walk: &mut SyncWalk) -> bool {
        self.drop_idle_links();
        let has_room = self.full_sync_room() >= MIN_ROOM_BYTES;
        let Some(full_sync) = self.full_sync.as_mut().filter(|_| has_room) else {
            return false;
        };
        if full_sync.links.is_empty() {
            self.end_full_sync(cx.stores);
            return false;
        }
        if let Some(keys) = full_sync.keys {
            self.finish_full_sync(cx.stores, keys);
            return false;
        }
        let mut effects = Effects::on();
        match cx
            .stores
            .own()
            .keyspace
            .advance_snapshot(ENTRIES_PER_STEP, &mut effects)
        {
            SnapshotProgress::Running => {}
            SnapshotProgress::Complete(keys) => full_sync.keys = Some(keys),
            SnapshotProgress::Gone => {
                self.restart_full_sync(cx.stores);
                return false;
            }
        }
        cx.stores.release();
        for effect in effects.iter() {
            push_effects(full_sync.frames.entries(), std::iter::once(effect));
        }
        for frame in full_sync.frames.seal(FRAME_BYTES) {
            self.send_frame(&frame);
        }
        walk.steps_left -= 1;
        walk.steps_left > 0 && cx.env.clock().saturating_since(walk.began) < TIME_PER_TURN
    }

    /// The walk is over: says how far the others are, once they have said it, and ends.
    fn finish_full_sync(&mut self, stores: &mut Stores, keys: u64) {
        let may_end = self.may_end_full_sync();
        let Some(full_sync) = self.full_sync.as_mut().filter(|_| may_end) else {
            return;
        };
        let reached: Vec<_> = full_sync.reached.iter().map(|(s, o)| (*s, *o)).collect();
        push_reached(full_sync.frames.entries(), &reached);
        push_snapshot_end(full_sync.frames.entries(), keys);
        for frame in full_sync.frames.seal(0) {
            self.send_frame(&frame);
        }
        if let Some(full_sync) = &self.full_sync {
            for link in &full_sync.links {
                // If there is none any more, nobody waits for its end.
                let _ = self.source.snapshot_end(*link);
            }
        }
        self.end_full_sync(stores);
    }

    fn end_full_sync(&mut self, stores: &mut Stores) {
        stores.own().keyspace.abandon_snapshot();
        self.full_sync = None;
    }

    /// All keys were removed: the snapshot would be of a state that nobody needs.
    fn restart_full_sync(&mut self, stores: &mut Stores) {
        if let Some(full_sync) = &self.full_sync {
            for link in &full_sync.links {
                self.source.snapshot_restart(*link);
            }
        }
        self.end_full_sync(stores);
    }

    /// Gives up what is being sent: the keys are to be replaced, or this node writes no more.
    pub(super) fn abandon_full_sync(&mut self, stores: &mut Stores) {
        if self.full_sync.is_some() {
            self.restart_full_sync(stores);
        }
    }

    /// When the walk wants to go on.
    pub(super) fn full_sync_deadline(&self, env: &Env) -> Option<Instant> {
        let full_sync = self.full_sync.as_ref()?;
        let is_waiting = full_sync.keys.is_some() && !self.may_end_full_sync();
        let has_room = self.full_sync_room() >= MIN_ROOM_BYTES;
        (has_room && !is_waiting).then_some(env.now().monotonic)
    }

    pub(crate) fn take_source_events(&mut self, cx: &mut Context<'_>) {
        while let Some(event) = self.source.poll_event() {
            self.take_source_event(cx, event);
        }
    }

    fn take_source_event(&mut self, cx: &mut Context<'_>, event: SourceEvent) {
        cx.env.emit(NodeEvent::Source(&event));
        let shard = cx.env.id().0;
        match event {
            SourceEvent::Close { link, reason } => {
                match reason {
                    CloseReason::HistoryChanged | CloseReason::Replaced => {
                        tracing::debug!(shard, "Closing a replica's connection: {reason}");
                    }
                    CloseReason::Refused
                    | CloseReason::Protocol
                    | CloseReason::FalseAcknowledgement
                    | CloseReason::Silent
                    | CloseReason::SnapshotsOutrun
                    | CloseReason::SnapshotFailed
                    | CloseReason::TooMany => {
                        tracing::warn!(shard, "Closing a replica's connection: {reason}");
                    }
                }
                self.close_replica(link);
            }
            SourceEvent::Attached {
                replica,
                offset,
                continues,
                ..
            } => {
                let how = if continues {
                    "partial resync"
                } else {
                    "full sync"
                };
                let stats = cx.metrics.stats();
                stats.partial_syncs += u64::from(continues);
                stats.full_syncs += u64::from(!continues);
                stats.refused_partial_syncs += u64::from(!continues && offset > 0);
                tracing::info!(shard, replica, offset, "Replica connected: {how}");
            }
            SourceEvent::Forked {
                replica,
                common,
                discarded,
            } => tracing::warn!(
                shard,
                replica,
                "A replica has diverged after offset {common}, and discards {discarded} entries"
            ),
            SourceEvent::FellOut {
                replica,
                lag_entries,
            } => {
                cx.metrics.stats().full_syncs += 1;
                tracing::warn!(
                    shard,
                    replica,
                    "A replica is {lag_entries} entries behind, more than replication_buffer_size holds; starting a full sync"
                );
            }
            SourceEvent::SnapshotOutrun { replica, .. } => tracing::warn!(
                shard,
                replica,
                "The backlog overflowed during a full sync, which starts again. Raise replication_buffer_size"
            ),
            // Who waits is looked after when all that came was handed in.
            SourceEvent::Acknowledged => {}
            SourceEvent::Detached { replica } => {
                tracing::info!(shard, replica, "Replica disconnected");
            }
        }
    }
}
