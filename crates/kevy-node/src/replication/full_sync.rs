//! Sends point-in-time snapshots to replicas, in the log's frame format, while writes continue.
//!
//! All replicas that are waiting when a snapshot begins share it, and the slowest sets the pace. `Source` removes a replica from the
//! transfer if it falls out of the backlog meanwhile. A snapshot for replicas and a snapshot to disk never run at the same time.

use super::{Context, Replication};
use crate::base::{Env, NodeEvent};
use crate::durability::{Purpose, Walk, Walked};
use crate::metrics::Metrics;
use kevy_elect::mark;
use kevy_log::SnapshotFrames;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Instant;
use kevy_replicate::{SnapshotTransfer, SourceEvent};

/// A snapshot on its way to replicas.
#[derive(Debug)]
pub(super) struct FullSync {
    transfer: SnapshotTransfer,
    frames: SnapshotFrames,
    walk: Walk,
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
            let walk = begin(cx, transfer.view().map(|view| view.shard), purpose);
            let head = [cx.scripts.library_effects(), cx.stores.index_definitions()];
            let frames = SnapshotFrames::begin(&[], &head.concat());
            self.full_sync = Some(Box::new(FullSync {
                transfer,
                frames,
                walk,
            }));
        }
    }

    /// Sends the next part of the snapshot, as far as the replicas have room.
    pub(crate) fn drive_full_sync(&mut self) {
        let source = &mut self.source;
        while let Some(FullSync {
            transfer,
            frames,
            walk,
        }) = self.full_sync.as_deref_mut()
            && transfer.has_room(source)
        {
            if transfer.is_abandoned(source) {
                self.full_sync = None;
                return;
            }
            match walk.poll(|effects| transfer.send(source, &frames.push(effects.iter()))) {
                Walked::Step => {}
                // The snapshot ends only once its writes are logged, so that a replica gets nothing that the primary
                // could lose in a restart.
                Walked::Complete(keys) if transfer.is_sendable(source) => {
                    mark!(full_sync_ends);
                    transfer.send(source, &frames.end(keys));
                    transfer.end(source);
                    self.full_sync = None;
                }
                Walked::Complete(_) => {
                    mark!(full_sync_awaits_the_log);
                    return;
                }
                Walked::Nothing => return,
                Walked::Gone => return self.abandon_full_sync(),
            }
        }
    }

    /// Abandons the snapshot transfer, because all keys were removed or will be replaced, or this node is no longer primary.
    pub(super) fn abandon_full_sync(&mut self) {
        if let Some(full_sync) = self.full_sync.take() {
            full_sync.transfer.restart(&mut self.source);
        }
    }

    /// When the snapshot for replicas next has something to send.
    pub(super) fn full_sync_deadline(&self, env: &Env) -> Option<Instant> {
        let FullSync { transfer, walk, .. } = self.full_sync.as_deref()?;
        let has_work = walk.has_steps() || (walk.is_over() && transfer.is_sendable(&self.source));
        (has_work && transfer.has_room(&self.source)).then_some(env.now().monotonic)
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
