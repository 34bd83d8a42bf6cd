//! Snapshots for replicas: the keys of one moment, in the log's own frames, while writes go on.
//!
//! One walk serves all replicas that wait when it begins. The slowest of them sets the pace; one that falls out of the backlog
//! meanwhile is dropped from it by its machine. The walk and one for a file never run at the same time.

use super::events::Event;
use super::{Context, Replication};
use crate::base::{Env, NodeEvent};
use crate::store::{Stores, Waiting};

use kevy_engine::Effects;
use kevy_engine::keyspace::SnapshotProgress;
use kevy_log::SnapshotFrames;
use kevy_proto::ids::ShardId;
use kevy_proto::log::push_reached;
use kevy_proto::time::Instant;
use kevy_replicate::{SnapshotTransfer, Source, SourceEvent};
use std::collections::BTreeMap;
use std::time::Duration;

/// How many entries are written at a time.
const ENTRIES_PER_STEP: usize = 64;

/// How long a turn walks.
const TIME_PER_TURN: Duration = Duration::from_micros(300);
/// How many steps a turn takes at most.
const STEPS_PER_TURN: usize = 32;

/// A snapshot on its way to replicas.
#[derive(Debug)]
pub(super) struct FullSync {
    /// Tells answers for it from those for an earlier one.
    number: u64,
    transfer: SnapshotTransfer,
    frames: SnapshotFrames,
    /// How far the other shards have come.
    reached: BTreeMap<ShardId, u64>,
    /// How many shards have not answered.
    unheard: u32,
    /// The walk is over: so many keys.
    keys: Option<u64>,
}

impl FullSync {
    /// Whether the other shards have answered, and the log has everything in the snapshot. As with the stream, a replica must
    /// get nothing that a restart could take from the primary.
    fn may_end(&self, source: &Source) -> bool {
        self.unheard == 0 && self.transfer.is_sendable(source)
    }
}

/// One turn's share of the walk over the keys.
#[derive(Debug)]
pub(crate) struct SyncWalk {
    began: Instant,
    steps_left: usize,
}

impl Replication {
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
        let Some(transfer) = SnapshotTransfer::begin(&mut self.source) else {
            return;
        };
        self.full_sync = Some(Box::new(FullSync {
            number,
            transfer,
            frames: SnapshotFrames::begin(&[self.open.surveyed(0)], &libraries),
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
        self.note_offset_for_publications(from, number, offset);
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
        let source = &mut self.source;
        let Some(full_sync) = self
            .full_sync
            .as_deref_mut()
            .filter(|full_sync| full_sync.transfer.has_room(source))
        else {
            return false;
        };
        if full_sync.transfer.is_abandoned(source) {
            self.end_full_sync(cx.stores);
            return false;
        }
        if let Some(keys) = full_sync.keys {
            if full_sync.may_end(source) {
                let reached: Vec<_> = full_sync.reached.iter().map(|(s, o)| (*s, *o)).collect();
                push_reached(full_sync.frames.entries(), &reached);
                full_sync.transfer.send(source, &full_sync.frames.end(keys));
                full_sync.transfer.end(source);
                self.end_full_sync(cx.stores);
            }
            return false;
        }
        cx.stores.suspend_huge_pages();
        let mut effects = Effects::on();
        let keyspace = &mut cx.stores.own().keyspace;
        match keyspace.advance_snapshot(ENTRIES_PER_STEP, &mut effects) {
            SnapshotProgress::Running => {}
            SnapshotProgress::Complete(keys) => full_sync.keys = Some(keys),
            SnapshotProgress::Gone => {
                self.abandon_full_sync(cx.stores);
                return false;
            }
        }
        cx.stores.release();
        full_sync
            .transfer
            .send(source, &full_sync.frames.push(effects.iter()));
        walk.steps_left -= 1;
        walk.steps_left > 0 && cx.env.clock().saturating_since(walk.began) < TIME_PER_TURN
    }

    fn end_full_sync(&mut self, stores: &mut Stores) {
        stores.own().keyspace.abandon_snapshot();
        self.full_sync = None;
    }

    /// Gives up what is being sent: all keys were removed or are to be replaced, or this node writes no more.
    pub(super) fn abandon_full_sync(&mut self, stores: &mut Stores) {
        if let Some(full_sync) = &self.full_sync {
            full_sync.transfer.restart(&mut self.source);
            self.end_full_sync(stores);
        }
    }

    /// When the walk wants to go on.
    pub(super) fn full_sync_deadline(&self, env: &Env) -> Option<Instant> {
        let full_sync = self.full_sync.as_ref()?;
        let is_waiting = full_sync.keys.is_some() && !full_sync.may_end(&self.source);
        let has_room = full_sync.transfer.has_room(&self.source);
        (has_room && !is_waiting).then_some(env.now().monotonic)
    }

    /// Whether a replica cannot apply derived effects, if that has changed since the last call.
    pub(crate) fn poll_needs_values(&mut self, env: &Env) -> Option<bool> {
        let needs_values = self.source.needs_values();
        if std::mem::replace(&mut self.needs_values, needs_values) == needs_values {
            return None;
        }
        if needs_values && env.id() == ShardId(0) {
            tracing::info!(
                "A replica applies only values, so COPY, RENAME and the STORE commands log their results while it follows"
            );
        }
        Some(needs_values)
    }

    /// Counts and logs what the source reports.
    pub(crate) fn take_source_events(&mut self, cx: &mut Context<'_>) {
        let (shard, stats) = (cx.env.id().0, cx.metrics.stats());
        while let Some(event) = self.source.poll_event() {
            cx.env.emit(NodeEvent::Source(&event));
            match event {
                SourceEvent::Close { link, reason } => {
                    self.close_replica(link);
                    if reason == kevy_replicate::CloseReason::Refused
                        && !cx.env.logs_refusal(&event)
                    {
                        continue;
                    }
                }
                SourceEvent::Attached {
                    continues: true, ..
                } => stats.partial_syncs += 1,
                SourceEvent::Attached { offset, .. } => {
                    stats.full_syncs += 1;
                    stats.refused_partial_syncs += u64::from(offset > 0);
                }
                SourceEvent::FellOut { .. } => stats.full_syncs += 1,
                // Who waits is looked after when all that came was handed in.
                SourceEvent::Acknowledged => continue,
                SourceEvent::Forked { .. }
                | SourceEvent::SnapshotOutrun { .. }
                | SourceEvent::Detached { .. } => {}
            }
            if event.is_warning() {
                tracing::warn!(shard, "{event}");
            } else {
                tracing::info!(shard, "{event}");
            }
        }
    }
}
