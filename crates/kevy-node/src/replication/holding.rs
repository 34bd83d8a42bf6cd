//! Pauses writes during a change of primary, as Redis does, because standard clients would not retry them after an error.

use super::Replication;
use crate::base::Env;
use crate::store::Stores;
use kevy_proto::time::Instant;
use std::time::Duration;

/// The longest that client writes stay paused after a failover: on the old primary until it follows its successor, and on the new one
/// until its replicas have connected.
const HOLD_LIMIT: Duration = Duration::from_secs(3);

/// What writes wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hold {
    /// The outcome of a handover, which has a timeout of its own.
    Handover,
    /// Writes wait until this node follows its successor. Before that, a reconnecting client would still take it for the primary.
    Successor { until: Instant, is_known: bool },
    /// Writes wait until `min_replicas_to_write` replicas are connected.
    Replicas { until: Instant },
}

impl Replication {
    pub(crate) fn hold_for_handover(&mut self) {
        self.hold = Some(Hold::Handover);
    }

    /// Keeps writes paused for a limited time after this primary has resigned in a hand-over.
    pub(crate) fn hold_for_successor(&mut self, env: &Env) {
        if self.hold == Some(Hold::Handover) {
            let until = env.now().monotonic + HOLD_LIMIT;
            self.hold = Some(Hold::Successor {
                until,
                is_known: false,
            });
        }
    }

    pub(super) fn hold_for_replicas(&mut self, env: &Env) {
        let until = env.now().monotonic + HOLD_LIMIT;
        self.hold = Some(Hold::Replicas { until });
    }

    /// Records that the successor is known. Returns whether disconnecting the clients must be deferred until the write pause ends.
    pub(crate) fn note_successor(&mut self) -> bool {
        if let Some(Hold::Successor { is_known, .. }) = &mut self.hold {
            *is_known = true;
        }
        self.owes_disconnect()
    }

    pub(crate) fn owes_disconnect(&self) -> bool {
        matches!(self.hold, Some(Hold::Successor { is_known: true, .. }))
    }

    pub(crate) fn hold_deadline(&self) -> Option<Instant> {
        match self.hold? {
            Hold::Handover => None,
            Hold::Successor { until, .. } | Hold::Replicas { until } => Some(until),
        }
    }

    /// Ends the write pause if its condition is met or it has timed out. Returns whether writes are still paused.
    #[inline]
    pub(crate) fn poll_hold(&mut self, env: &Env, stores: &Stores) -> bool {
        let Some(hold) = self.hold else { return false };
        let wanted = env.min_replicas();
        let is_overdue = self
            .hold_deadline()
            .is_some_and(|until| until <= env.now().monotonic);
        // Also wait until shard 0 has told the other shards to accept writes. Before that, they would refuse the resumed writes.
        let is_open =
            self.shared.good_replicas() >= wanted && stores.published_admission().writes.is_none();
        let is_met = match hold {
            Hold::Handover => false,
            Hold::Successor { is_known, .. } => is_known && self.is_replica(),
            Hold::Replicas { .. } => self.is_replica() || is_open,
        };
        self.hold.take_if(|_| is_overdue || is_met);
        self.hold.is_some()
    }
}
