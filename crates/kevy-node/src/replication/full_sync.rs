//! Sends point-in-time snapshots to replicas, in the log's frame format, while writes continue.
//!
//! All replicas that are waiting when a snapshot begins share it, and the slowest sets the pace. `Source` removes a replica from the
//! transfer if it falls out of the backlog meanwhile. A snapshot for replicas and a snapshot to disk never run at the same time.
//!
//! The stores keep the old values of keys that change before the snapshot has reached them. If that takes too much memory while a replica
//! is slow, the rest of the snapshot is produced as fast as the disk takes it, and the replicas get it from a spool file.

use super::spool_file::{PIECE_BYTES, SpoolFile};
use super::{Context, Replication};
use crate::base::{Env, NodeEvent};
use crate::durability::{Purpose, Walk, Walked};
use crate::metrics::Metrics;
use kevy_elect::mark;
use kevy_log::{DiskOperation, DiskResult, DiskTask, SnapshotFrames};
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::time::Instant;
use kevy_replicate::{SnapshotTransfer, Source, SourceEvent};

/// The name of the spool file in the data directory. A file left by a crash is never reused.
pub const SENDING_FILE: &str = "kevy.sending";
/// How many bytes go from the spool to the replicas at a time.
const CHUNK_BYTES: usize = 128 * 1024;
/// The size of the spool's reads in the simulator, whose snapshots are small.
const FORCED_READ_BYTES: usize = 256;

/// A snapshot on its way to replicas.
#[derive(Debug)]
pub(super) struct FullSync {
    transfer: SnapshotTransfer,
    frames: SnapshotFrames,
    walk: Walk,
}

impl FullSync {
    /// Whether the replicas can take more. If the simulator forces spooling, they take nothing until all keys are in the file.
    fn has_room(&self, env: &Env, source: &Source, spool: &SpoolFile) -> bool {
        let is_spooled = || self.walk.is_over() && !self.walk.has_steps() && spool.is_written();
        let is_stalled = env.forces_spooling() && self.walk.is_spooling() && !is_spooled();
        !is_stalled && self.transfer.has_room(source)
    }
}

/// The part of the snapshot that the replicas could not take yet. It outlives a transfer, so that its file can be removed.
#[derive(Debug)]
pub(super) struct Unsent {
    spool: SpoolFile,
    /// The disk has failed the spool, so the next snapshot does without it.
    has_failed: bool,
}

impl Default for Unsent {
    fn default() -> Self {
        Self {
            spool: SpoolFile::new(SENDING_FILE),
            has_failed: false,
        }
    }
}

impl Replication {
    /// Whether replicas wait for a snapshot that has not begun.
    pub(crate) fn is_full_sync_due(&self) -> bool {
        self.full_sync.is_none()
            && self.source.serves()
            && self.source.wants_snapshot().next().is_some()
    }

    /// Begins a snapshot at the current stream offset. `begin` starts the scan of one store or of all. The caller must hold the latches
    /// of all stores, and all commits must be in the log.
    pub(crate) fn begin_full_sync(
        &mut self,
        cx: &mut Context<'_>,
        begin: impl FnOnce(&mut Context<'_>, Option<ShardId>, Purpose) -> Walk,
    ) {
        if let Some(transfer) = SnapshotTransfer::begin(&mut self.source) {
            let purpose = if transfer.may_compress(&self.source) {
                Purpose::Replicas
            } else {
                Purpose::PlainReplicas
            };
            cx.log.repeat_clients();
            let walk = begin(cx, transfer.view().map(|view| view.shard), purpose);
            // A server without its log is expected to leave the disk alone.
            if !std::mem::take(&mut self.unsent.has_failed) && cx.env.settings().persistence.aof {
                walk.allow_spooling(cx.env);
            }
            let head = [cx.scripts.library_effects(), cx.stores.index_definitions()];
            let frames = SnapshotFrames::begin(&[], &head.concat());
            self.full_sync = Some(Box::new(FullSync {
                transfer,
                frames,
                walk,
            }));
        }
    }

    /// Sends the next part of the snapshot, as far as the replicas or the spool have room.
    pub(crate) fn drive_full_sync(&mut self, env: &Env) {
        let (source, unsent) = (&mut self.source, &mut self.unsent.spool);
        while let Some(full_sync) = self.full_sync.as_deref_mut() {
            if full_sync.transfer.is_abandoned(source) {
                return self.end_full_sync();
            }
            let has_room = full_sync.has_room(env, source, unsent);
            if has_room && let Some(chunk) = unsent.pop(CHUNK_BYTES) {
                full_sync.transfer.send(source, &[chunk]);
                continue;
            }
            let is_direct = has_room && unsent.is_empty();
            mutant!(env, OvertakenSpool, is_direct = has_room);
            if !(is_direct || (full_sync.walk.is_spooling() && unsent.has_room())) {
                return;
            }
            let (transfer, frames) = (&full_sync.transfer, &mut full_sync.frames);
            let walked = full_sync.walk.poll(|effects| {
                let mut ready = frames.push(effects.iter());
                // The simulator's snapshots would not fill a single frame.
                if env.forces_spooling() {
                    ready.extend(frames.seal(0));
                }
                if is_direct {
                    transfer.send(source, &ready);
                } else {
                    ready.iter().for_each(|frame| unsent.push(frame));
                }
            });
            match walked {
                Walked::Step => {}
                // The snapshot ends only once its writes are logged, so that a replica gets nothing that the primary
                // could lose in a restart.
                Walked::Complete(keys) if is_direct && transfer.is_sendable(source) => {
                    mark!(full_sync_ends);
                    transfer.send(source, &frames.end(keys));
                    transfer.end(source);
                    return self.end_full_sync();
                }
                Walked::Complete(_) if is_direct => {
                    mark!(full_sync_awaits_the_log);
                    return;
                }
                Walked::Complete(_) | Walked::Nothing => return,
                Walked::Gone => return self.abandon_full_sync(),
            }
        }
    }

    fn end_full_sync(&mut self) {
        if (self.full_sync.take()).is_some_and(|full_sync| full_sync.walk.is_spooling()) {
            self.unsent.spool.clear();
        }
    }

    /// Abandons the snapshot transfer, because all keys were removed or will be replaced, this node is no longer primary, or the spool
    /// has failed.
    pub(super) fn abandon_full_sync(&mut self) {
        if let Some(full_sync) = &self.full_sync {
            full_sync.transfer.restart(&mut self.source);
        }
        self.end_full_sync();
    }

    /// When the snapshot for replicas next has something to send or to spool.
    pub(super) fn full_sync_deadline(&self, env: &Env) -> Option<Instant> {
        let full_sync @ FullSync { transfer, walk, .. } = self.full_sync.as_deref()?;
        let can_send = if self.unsent.spool.is_empty() {
            walk.has_steps() || (walk.is_over() && transfer.is_sendable(&self.source))
        } else {
            !self.unsent.spool.awaits_read()
        };
        let can_spool = walk.is_spooling() && self.unsent.spool.has_room() && walk.has_steps();
        let has_room = || full_sync.has_room(env, &self.source, &self.unsent.spool);
        ((can_send && has_room()) || can_spool).then_some(env.now().monotonic)
    }

    /// The next operation on the spool file. It shares its `DiskTask` with reads of the log, and `is_free` tells that none is running.
    #[inline]
    pub(crate) fn poll_unsent(
        &mut self,
        env: &Env,
        is_free: impl FnOnce() -> bool,
    ) -> Option<DiskOperation> {
        let sizes = if env.forces_spooling() {
            (Some(FORCED_READ_BYTES), 1)
        } else {
            (Some(PIECE_BYTES), PIECE_BYTES)
        };
        (self.unsent.spool).poll_disk(DiskTask::Load, sizes, is_free)
    }

    /// Whether an operation on the spool file is running.
    pub(crate) fn is_unsent_busy(&self) -> bool {
        self.unsent.spool.is_busy()
    }

    /// Handles a completed operation on the spool file.
    pub(crate) fn handle_unsent(&mut self, result: DiskResult) {
        if let Err(reason) = self.unsent.spool.handle_disk(result) {
            self.give_up_spool(&reason);
        }
    }

    pub(crate) fn has_spool_file(&self) -> bool {
        self.unsent.spool.has_file()
    }

    /// Removes the spool file if the log needs its room.
    pub(crate) fn let_spool_give_way(&mut self, cx: &mut Context<'_>) {
        let is_in_the_way = cx.log.note_expendable_file(cx.env);
        if is_in_the_way && (self.full_sync.as_ref()).is_some_and(|it| it.walk.is_spooling()) {
            self.give_up_spool(&format!("{SENDING_FILE}: the log needs its room"));
        }
    }

    fn give_up_spool(&mut self, reason: &str) {
        tracing::warn!(
            "Cannot keep the snapshot for a slow replica in {reason}. The full sync begins again, and keeps changed keys in memory. Check the disk"
        );
        mark!(spool_of_a_full_sync_fails);
        self.unsent.has_failed = true;
        self.abandon_full_sync();
    }

    /// Whether some replica needs the results of commands such as `COPY` instead of the commands. `None` if that is
    /// unchanged since the last call.
    pub(crate) fn poll_needs_values(&mut self) -> Option<bool> {
        let needs_values = self.source.needs_values();
        if std::mem::replace(&mut self.needs_values, needs_values) == needs_values {
            return None;
        }
        if needs_values {
            tracing::info!(
                "A replica applies only values, so COPY, RENAME and the STORE commands log their results while it follows"
            );
        }
        Some(needs_values)
    }

    /// Counts and logs the events of this node's replicas, such as full syncs, and closes their connections when requested.
    pub(crate) fn take_source_events(&mut self, env: &mut Env, metrics: &mut Metrics) {
        let stats = metrics.stats();
        while let Some(event) = self.source.poll_event() {
            env.emit(NodeEvent::Source(&event));
            match event {
                SourceEvent::Close { link, reason } => {
                    self.close_replica(link);
                    if reason == kevy_replicate::CloseReason::Refused && !env.logs_refusal(&event) {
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
                // Nothing to do or log for an acknowledgement. Clients in `WAIT` are answered later, once all input of this event-loop
                // iteration has been read.
                SourceEvent::Acknowledged => continue,
                SourceEvent::Forked { .. }
                | SourceEvent::SnapshotOutrun { .. }
                | SourceEvent::Detached { .. } => {}
            }
            if event.is_warning() {
                tracing::warn!("{event}");
            } else {
                tracing::info!("{event}");
            }
        }
    }
}
