//! Answers `WAIT`, `WAITAOF` and `REPL.WAIT` for this shard's log and stream.

use super::Shard;
use crate::base::Caller;
use crate::replication::{Progress, ReplicaQuestion};
use kevy_member::Written;
use kevy_proto::time::Instant;

impl Shard {
    pub(super) fn await_replicas(
        &mut self,
        caller: Caller,
        (question, written): (ReplicaQuestion, Written),
        until: Option<Instant>,
    ) {
        let awaited = question.awaited(
            &self.env,
            self.replication.as_deref(),
            self.durability.log_mut(),
        );
        self.lifecycle.waits.add(caller, (awaited, written), until);
        self.end_waits(None);
    }

    /// Answers the waits that are over. That of `stopped` is over in any case.
    #[inline(never)]
    pub(super) fn end_waits(&mut self, stopped: Option<Caller>) {
        let waits = &mut self.lifecycle.waits;
        let progress = Progress {
            replication: self.replication.as_deref(),
            log: self.durability.log(),
            stores: &self.stores,
        };
        let mut replies = waits.take_ended(&mut self.env, progress);
        replies.extend(stopped.and_then(|caller| Some((caller, waits.stop(caller, progress)?))));
        if let Some(replication) = &mut self.replication {
            replication.set_awaited(!waits.is_empty());
        }
        for (caller, reply) in replies {
            self.reply(caller, reply);
        }
    }

    /// Once a turn. The replies to this shard's own clients leave in the same turn.
    #[inline]
    pub(super) fn review_waits(&mut self) {
        if !self.lifecycle.waits.is_empty() {
            self.end_waits(None);
            self.handle_local();
        }
    }
}
