//! Carries out the effects of a replica's sink, the state machine that receives the primary's stream.

use super::{Context, Replication, Role};
use crate::base::{Env, NodeEvent};
use kevy_engine::keyspace::is_full_piece;
use kevy_proto::mutant;
use kevy_proto::replication::Position;
use kevy_replicate::{Incoming, Sink, SinkEffect, SinkReport};
use std::time::Duration;

/// The delay before entries are retried when a slow command or a reload has blocked them.
const APPLY_AGAIN_AFTER: Duration = Duration::from_millis(1);
/// The most received entries that are applied in one batch.
const BATCH_ENTRIES: usize = 1024;
/// A replica applies no further entry in an event-loop iteration after this many bytes, so that clients are served in between. One chunk
/// of a large value uses up the whole budget.
const BYTES_PER_TURN: usize = 64 * 1024;

/// How much of the primary's stream this event-loop turn has consumed.
#[derive(Debug, Default)]
pub(super) struct Budget {
    spent_bytes: usize,
    /// Received entries may have been left for the next event-loop iteration.
    pub(super) is_behind: bool,
}

/// Received replication work that needs access to the stores.
#[derive(Debug)]
pub(crate) enum Taken {
    /// Nothing more can be taken from the primary's stream now. Entries that were already taken may still have to be applied.
    Enough,
    /// A full batch of entries, which has to be applied first.
    Batch,
    SnapshotBegin,
    SnapshotChunk(bytes::Bytes),
    SnapshotEnd(Position),
    SnapshotAbort,
}

impl Replication {
    /// Carries out the actions that the replica's state machine requests, up to the first that needs the stores.
    pub(crate) fn take_effects(&mut self, cx: &mut Context<'_>) -> Taken {
        while self.pending.len() < BATCH_ENTRIES
            && self.may_take_entries(cx.env)
            && let Some(effect) = self.sink_mut().and_then(Sink::poll_effect)
        {
            if let Some(taken) = self.take_effect(cx, effect) {
                return taken;
            }
        }
        self.budget.is_behind = !self.may_take_entries(cx.env);
        if self.pending.len() >= BATCH_ENTRIES {
            Taken::Batch
        } else {
            Taken::Enough
        }
    }

    /// Whether more entries from the primary may be applied in this event-loop iteration. A replica that is about to stop following has
    /// no limit.
    fn may_take_entries(&self, env: &Env) -> bool {
        let most_bytes = env.large_value_bytes().unwrap_or(BYTES_PER_TURN);
        self.budget.spent_bytes < most_bytes || self.is_stopping
    }

    pub(crate) fn begin_turn(&mut self) {
        self.budget.spent_bytes = 0;
    }

    /// Whether received entries may have been left for the next event-loop iteration.
    pub(crate) fn is_behind_budget(&self) -> bool {
        self.budget.is_behind
    }

    fn take_effect(&mut self, cx: &mut Context<'_>, effect: SinkEffect) -> Option<Taken> {
        cx.env.emit(NodeEvent::Sink(&effect));
        if matches!(effect, SinkEffect::Attached { .. }) {
            self.links.error = None;
        }
        match effect {
            SinkEffect::Connect(link) => {
                self.protect_copy(cx);
                if let Role::Replica(following) = &self.role
                    && let Some(upstream) = &following.upstream
                {
                    self.connect(link, upstream.to_string());
                }
            }
            SinkEffect::Disconnect(link) => self.close_upstream(cx.env, link),
            SinkEffect::Attached { full: true, .. } => {
                tracing::info!("Full sync: the primary sends a snapshot");
            }
            SinkEffect::Attached { history, .. } => {
                tracing::info!("Partial resync: continuing from this node's offset");
                self.source.adopt(history, self.applied_offset(), false);
                self.note_copy(cx.env.elects());
                self.log_position(cx.env, cx.log);
            }
            SinkEffect::Apply(mut entry) => {
                self.budget.spent_bytes += entry.payload.len();
                if is_full_piece(entry.requests()) {
                    self.budget.spent_bytes += BYTES_PER_TURN;
                    cx.stores.suspend_huge_pages();
                }
                mutant!(cx.env, OverdrawnBudget if !self.may_take_entries(cx.env)
                    => entry.payload = empty_entry());
                self.pending.push_back(entry);
            }
            SinkEffect::SnapshotBegin { .. } => return Some(Taken::SnapshotBegin),
            SinkEffect::SnapshotChunk(chunk) => return Some(Taken::SnapshotChunk(chunk)),
            SinkEffect::SnapshotEnd(position) => return Some(Taken::SnapshotEnd(position)),
            SinkEffect::SnapshotAbort => return Some(Taken::SnapshotAbort),
            SinkEffect::Report(SinkReport::Lost) if self.links.is_unreachable => {}
            SinkEffect::Report(report) => {
                self.links.error = Some(report.to_string());
                report_sink(cx.env, &report);
            }
        }
        None
    }

    /// The offset of the last applied entry.
    fn applied_offset(&self) -> u64 {
        let sink = self.sink();
        let position = sink.and_then(|sink| sink.position());
        position.map_or(0, |position| position.offset)
    }

    /// Takes the pending entries. The caller must log them, or give them back with `return_pending`.
    pub(crate) fn lend_pending(&mut self) -> Vec<Incoming> {
        std::mem::take(&mut self.pending).into()
    }

    /// Requeues entries from the primary that cannot be applied now. Pass `env` to set a timer for a prompt retry, or `None` if they must
    /// wait until the log accepts writes again.
    pub(crate) fn return_pending(&mut self, entries: Vec<Incoming>, env: Option<&Env>) {
        self.pending = entries.into();
        self.apply_at = env.map(|env| env.now().monotonic + APPLY_AGAIN_AFTER);
    }

    /// Logs entries from the primary, which count as applied from now on. Returns the number of their commit group, which reads of their
    /// keys must wait for.
    pub(crate) fn log_entries(&mut self, cx: &mut Context<'_>, entries: &[Incoming]) -> u64 {
        self.apply_at = None;
        let received = entries
            .iter()
            .map(|entry| (&entry.payload, entry.requests()));
        let commit_group = cx.log.log_received(cx.env, cx.stores, received);
        for entry in entries {
            // Keep the entries in the backlog, in case this node becomes a primary.
            self.source
                .mirror(entry.offset, entry.epoch, entry.payload.clone());
        }
        if let Some(last) = entries.last().map(|entry| entry.offset) {
            self.mark_applied(cx.log, last);
            if let Some(sink) = self.sink_mut() {
                sink.applied(last);
            }
        }
        commit_group
    }

    /// Requests a full sync, because a store could not apply `request` from the primary's stream.
    pub(crate) fn note_rejected(&mut self, cx: &mut Context<'_>, request: &str) {
        let offset = self.applied_offset();
        cx.env.emit(NodeEvent::EntryRejected(offset));
        tracing::error!(
            "Cannot apply {request} of the primary's stream, at or before entry {offset}; requesting a full sync"
        );
        if let Some(sink) = self.sink_mut() {
            sink.doubt(cx.env.now().monotonic);
            self.integrity.note_divergence();
        }
    }
}

/// An entry without requests, which a mutant applies in place of the primary's.
fn empty_entry() -> bytes::Bytes {
    let mut entry = bytes::BytesMut::new();
    kevy_proto::log::push_effects(&mut entry, std::iter::empty());
    entry.freeze()
}

fn report_sink(env: &Env, report: &SinkReport) {
    let is_refusal = matches!(
        report,
        SinkReport::Refused(_) | SinkReport::UnknownPeer | SinkReport::LostData(_)
    );
    if is_refusal && !env.logs_refusal(report) {
        return;
    }
    if matches!(report, SinkReport::Refused(why) if why.contains("unknown command")) {
        tracing::warn!(
            "{report}. If upstream names a port for clients, write it as redis://host:port"
        );
    } else if matches!(report, SinkReport::Lost) {
        tracing::info!("{report}");
    } else {
        tracing::warn!("{report}");
    }
}
