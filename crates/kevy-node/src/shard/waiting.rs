//! Shard 0 answers `WAIT`, `WAITAOF` and `REPL.WAIT`.

use super::Shard;
use crate::base::Caller;
use crate::replication::{Progress, ReplicaQuestion};
use crate::store::ScopeSet;
use kevy_proto::time::Instant;

impl Shard {
    pub(super) fn await_replicas(
        &mut self,
        caller: Caller,
        question: &ReplicaQuestion,
        scopes: ScopeSet,
        until: Option<Instant>,
    ) {
        self.log_all();
        let feeds = self.stores.feeds();
        let written = feeds
            .map(|feeds| feeds.ends(|scope| scopes.contains(scope)))
            .unwrap_or_default();
        let awaited = question.awaited(
            self.replication.as_deref(),
            self.durability.own_log().as_deref_mut(),
        );
        self.lifecycle.waits.add(caller, (awaited, written), until);
        self.end_waits(None);
    }

    /// Answers the waits that have ended, and that of `stopped` regardless of its progress.
    #[inline(never)]
    pub(super) fn end_waits(&mut self, stopped: Option<Caller>) {
        let (mut waits, log) = (
            std::mem::take(&mut self.lifecycle.waits),
            self.durability.own_log(),
        );
        let progress = Progress {
            replication: self.replication.as_deref(),
            log: log.as_deref(),
            stores: &self.stores,
            misdirected: &|| self.misdirected(),
        };
        let mut replies = waits.take_ended(&self.env, progress);
        replies.extend(stopped.and_then(|caller| Some((caller, waits.stop(caller, progress)?))));
        drop(log);
        self.lifecycle.waits = waits;
        for (caller, reply) in replies {
            self.reply(caller, reply);
        }
    }

    /// Answers the waits that have ended. Called once per turn; this shard's own clients get their replies in the same turn.
    #[inline]
    pub(super) fn review_waits(&mut self) {
        if !self.lifecycle.waits.is_empty() {
            self.end_waits(None);
            self.handle_local();
        }
    }
}
