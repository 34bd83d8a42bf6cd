//! Delays a planned hand-over until the writes before it are acknowledged.
//!
//! A member that has resigned may acknowledge nothing, and closes the connections that still wait. Their clients would then send writes
//! again that the successor already has.

use super::Shard;
use crate::exec::Message;
use crate::replication::Replication;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Instant;
use std::time::Duration;

/// A hand-over goes on after this time, since it may be the remedy for a replica or a disk that holds the replies up.
const DRAIN_LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Drain {
    /// The message that lets shard 0 continue the hand-over.
    confirmation: Message,
    /// The reply gate's number after the last write. It is unknown until the running batches have returned their replies.
    end: Option<u64>,
    until: Instant,
}

impl Drain {
    pub(super) fn deadline(&self) -> Instant {
        self.until
    }
}

impl Shard {
    /// How long replies may delay a hand-over that begins now. Half of its timeout is left for the later steps.
    pub(super) fn drain_limit(&self) -> Duration {
        let deadline = self
            .replication
            .as_deref()
            .and_then(Replication::change_deadline);
        deadline.map_or(DRAIN_LIMIT, |at| {
            DRAIN_LIMIT.min(at.saturating_since(self.env.now().monotonic) / 2)
        })
    }

    /// Sends `confirmation` to shard 0 once this shard holds back no reply to a write that it has admitted so far.
    pub(super) fn confirm_when_drained(&mut self, confirmation: Message, limit: Duration) {
        self.mark_running_batches();
        self.lifecycle.drain = Some(Drain {
            confirmation,
            end: None,
            until: self.env.now().monotonic + limit,
        });
        self.advance_drain();
    }

    #[cold]
    pub(super) fn advance_drain(&mut self) {
        let Some(mut drain) = self.lifecycle.drain.take() else {
            return;
        };
        if drain.end.is_none() && !self.has_marked_batches() {
            // Replies of this turn have not reached the gate yet.
            for slot in self.durability.unacknowledged_clients(&self.clients) {
                self.gate_output(slot);
            }
            drain.end = Some(self.durability.next_hold_number());
        }
        let is_drained = drain
            .end
            .is_some_and(|end| !self.durability.holds_writes_before(end));
        if is_drained || self.durability.has_log_fault() || drain.until <= self.env.now().monotonic
        {
            self.send(ShardId(0), drain.confirmation);
        } else {
            self.lifecycle.drain = Some(drain);
        }
    }
}
