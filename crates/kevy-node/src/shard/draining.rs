//! Delays a planned hand-over until the writes before it are acknowledged.
//!
//! A member that has resigned may acknowledge nothing, and closes the connections that still wait. Their clients would then send writes
//! again that the successor already has.

use super::Shard;
use crate::exec::Message;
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

impl Shard {
    /// Sends `confirmation` to shard 0 once this shard holds back no reply to a write that it has admitted so far.
    pub(super) fn confirm_when_drained(&mut self, confirmation: Message) {
        self.mark_running_batches();
        self.lifecycle.drain = Some(Drain {
            confirmation,
            end: None,
            until: self.env.now().monotonic + DRAIN_LIMIT,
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
