//! When a primary takes a cut, and what keeps a replica's logs in the order of its releases (decision 0021).

use super::{Context, Replication};
use crate::base::Env;
use kevy_proto::ids::ShardId;
use kevy_proto::pacing::{Pacer, SEND_INTERVAL};
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, AtomicUsize};
use std::time::Duration;

/// The least time between two cuts while no replica is connected. One that returns holds the entries of this time at once.
const IDLE_CUT_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct SharedCuts {
    /// The number of the last cut. Changed only under the permit.
    last: AtomicU64,
    /// How many shards have begun their branch.
    leading: AtomicU16,
    /// On a replica: how many shares of releases a kill could still undo, and whether shard 0 waits for them.
    unwritten: AtomicUsize,
    is_awaited: AtomicBool,
}

/// One shard's side.
#[derive(Debug, Default)]
pub(super) struct Cutting {
    /// The last cut that has reached its stream, and when.
    seen: u64,
    seen_at: Instant,
    pacer: Pacer,
    retry_at: Instant,
    is_leading: bool,
    /// On a replica: where its unwritten shares end in the log.
    unwritten: VecDeque<u64>,
}

impl SharedCuts {
    pub(super) fn add_unwritten(&self, shares: usize) {
        self.unwritten.fetch_add(shares, SeqCst);
    }

    /// Whether all releases are written. If not, shard 0 is woken once they are.
    pub(super) fn poll_written(&self) -> bool {
        self.unwritten.load(SeqCst) == 0 || {
            self.is_awaited.store(true, SeqCst);
            self.unwritten.load(SeqCst) == 0
        }
    }
}

impl Replication {
    /// When this shard has to take a cut, if its stream needs one and none is on its way.
    pub(crate) fn cut_deadline(&self, env: &Env) -> Option<Instant> {
        if !self.source.needs_cut() || self.cutting.seen < self.shared.cuts.last.load(SeqCst) {
            return None;
        }
        let due = if !self.source.has_ordered_replicas() {
            self.cutting.seen_at + IDLE_CUT_INTERVAL
        } else if env.settings().replication.min_replicas_to_write > 0 || self.is_awaited {
            self.cutting.seen_at
        } else {
            self.cutting.pacer.ready_at()
        };
        Some(due.max(self.cutting.retry_at))
    }

    /// The number for a new cut. The permit is held. There is none before all shards have opened the epoch, or it could split that entry.
    pub(crate) fn next_cut(&self, env: &Env) -> Option<u64> {
        let shared = &self.shared.cuts;
        (shared.leading.load(SeqCst) == env.shards()).then(|| shared.last.fetch_add(1, SeqCst) + 1)
    }

    pub(crate) fn postpone_cut(&mut self, env: &Env) {
        self.cutting.retry_at = env.now().monotonic + SEND_INTERVAL;
    }

    /// A cut lies behind all that is in the stream.
    pub(super) fn stream_cut(&mut self, env: &Env, number: u64) {
        (self.cutting.seen, self.cutting.seen_at) = (number, env.now().monotonic);
        self.cutting.pacer.note_send(self.cutting.seen_at);
        if self.cutting.is_leading {
            self.source.cut(number);
        }
    }

    /// This shard's share of a release ends here in its log.
    pub(super) fn note_unwritten(&mut self, end: u64) {
        self.cutting.unwritten.push_back(end);
    }

    /// Tells the other shards whether this one leads.
    pub(super) fn publish_leading(&mut self) {
        let is_leading = self.source.makes_cuts();
        match (
            std::mem::replace(&mut self.cutting.is_leading, is_leading),
            is_leading,
        ) {
            (false, true) => _ = self.shared.cuts.leading.fetch_add(1, SeqCst),
            (true, false) => _ = self.shared.cuts.leading.fetch_sub(1, SeqCst),
            (true, true) | (false, false) => {}
        }
    }

    /// Tells shard 0 which releases are written.
    pub(super) fn publish_written(&mut self, cx: &mut Context<'_>) {
        let shared = &self.shared.cuts;
        while self
            .cutting
            .unwritten
            .pop_front_if(|end| *end <= cx.log.safe())
            .is_some()
        {
            if shared.unwritten.fetch_sub(1, SeqCst) == 1 && shared.is_awaited.swap(false, SeqCst) {
                cx.env.wake(ShardId(0));
            }
        }
    }
}
