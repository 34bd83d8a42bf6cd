//! The mode without generations, kept for programs that call [`Ownership::new`]. kevy itself does not use it.

use super::claims::has_keys_of;
use super::rules::{Readiness, Rules, StoredCopies};
use super::{Heard, Memory, Ownership};
use crate::{Config, Duties, Mutation, ScopeIndex};
use kevy_proto::election::NodeId;
use kevy_proto::scope::{BeatEnvelope, MoveId, Standing, Term};
use kevy_proto::time::Instant;

#[derive(Debug)]
struct Unreplicated;

impl Rules for Unreplicated {
    fn restore(&self, _: &mut Ownership, _: NodeId, _: StoredCopies, _: Instant) {}

    fn learn(&self, _: &mut Ownership, _: ScopeIndex) {}

    fn may_vote(
        &self,
        machine: &Ownership,
        scope: ScopeIndex,
        Heard { word, .. }: &Heard,
        now: Instant,
    ) -> bool {
        let term = machine.record(scope).term;
        matches!(word.standing, Standing::Succeeds { given_up } if given_up >= term)
            || machine.is_free(scope, &word.holder, now)
    }

    fn tend(&self, machine: &mut Ownership, scope: ScopeIndex, now: Instant) {
        machine.give_back(scope, now);
        machine.claim(scope, now);
    }

    fn hand_back(&self, machine: &mut Ownership, scope: ScopeIndex, id: MoveId, now: Instant) {
        let writer = machine.config.table.scope(scope).writer;
        let backoff = machine.config.timing.claim_retry;
        let is_due = machine.source_ended_at.is_none_or(|at| now >= at + backoff);
        if is_due && machine.check_source_of_move(scope, writer, now).is_ok() {
            machine.start_move(scope, writer, id, now);
        }
    }

    fn readiness(&self, machine: &Ownership, scope: ScopeIndex) -> Readiness {
        Readiness {
            is_writable: true,
            is_readable: machine.state(scope).holds(&machine.config.own),
            is_vacant: false,
            is_next: machine.is_fallback(scope),
        }
    }
}

impl Ownership {
    /// A member whose caller keeps fallbacks up to date by itself: they take over whatever keys they have. Prefer
    /// [`Ownership::replicated`]. `entropy` must differ at each start.
    ///
    /// * Members exchange beats, with [`Ownership::poll_message`] and [`Ownership::handle_beat`].
    /// * The caller carries out each [`Effect`](crate::Effect) as documented there. A move sends the keys in its frames, which the
    ///   target passes to [`Ownership::handle_ingest`].
    /// * At the start, the caller deletes staged keys that no record of `memory` names. If `memory` names another member, the
    ///   election's ballot was copied too, and must count as lost.
    pub fn new(config: Config, memory: Memory, entropy: u64, now: Instant) -> Self {
        Self::start(
            config,
            Duties::default(),
            &Unreplicated,
            memory,
            entropy,
            now,
        )
    }

    /// As [`Ownership::poll_heartbeat`], for the mode of [`Ownership::new`].
    pub fn poll_message(&mut self) -> Option<BeatEnvelope> {
        self.next_beat()
    }

    /// As [`Ownership::handle_heartbeat`], for the mode of [`Ownership::new`].
    pub fn handle_beat(&mut self, envelope: &BeatEnvelope, now: Instant) {
        self.take_beat(envelope, (&[], &[]), now);
    }

    /// Asks to be upheld in the next term, if there is a reason.
    fn claim(&mut self, scope: ScopeIndex, now: Instant) {
        if let Some(standing) = self.reason_to_claim(scope, now) {
            let (record, newest) = (&self.state(scope).record, self.newest_term(scope));
            let has_keys = has_keys_of(record, newest, &self.config.own);
            self.begin_claim(scope, standing, has_keys, now);
        }
    }

    /// Why this member should hold the scope.
    fn reason_to_claim(&self, scope: ScopeIndex, now: Instant) -> Option<Standing> {
        let state = self.state(scope);
        let record = &state.record;
        let unfinished = record.leftover || record.staged.is_some() || state.busy;
        if state.blank || unfinished || now < state.claim_from {
            return None;
        }
        let own = self.config.own;
        let newest = self.newest_term(scope);
        let holder = self.newest_holder(scope);
        if holder == own {
            return None;
        }
        let successor = self
            .given_by(scope, &holder, newest)
            .map_or(holder, |given| given.to);
        if successor == own && record.data.is_some() {
            return Some(Standing::Succeeds { given_up: newest });
        }
        let is_fallback = self.config.table.scope(scope).fallback == Some(own);
        let entitled = is_fallback || has_keys_of(record, newest, &own);
        let silent = self.is_down(&successor) && self.is_free(scope, &own, now);
        (entitled && silent).then_some(Standing::Claims)
    }

    /// A fallback that has accepted no write gives its term up to whoever has the keys.
    fn give_back(&mut self, scope: ScopeIndex, now: Instant) {
        let state = self.state(scope);
        let record = &state.record;
        let moves = record.leftover || self.source.as_ref().is_some_and(|s| s.scope() == scope);
        let wrote = record.data.is_some() && !self.mutated(Mutation::GiveAfterWrites);
        if state.blank || moves || wrote || record.holder != self.config.own {
            return;
        }
        let Some(over) = record.over else {
            return;
        };
        if record
            .given
            .is_some_and(|given| self.has_data(scope, &given.to, over))
        {
            return;
        }
        let mut others = self.others().map(|index| self.config.members[index]);
        let Some(to) = others.find(|id| self.has_data(scope, id, over)) else {
            return;
        };
        self.give_term(scope, to, now);
    }

    /// Whether a member is there and has said, since this one holds the scope, that it has its keys as of a term or later.
    fn has_data(&self, scope: ScopeIndex, id: &NodeId, over: Term) -> bool {
        let held_from = self.state(scope).held_from;
        let heard = self.heard(scope, id);
        let fresh = heard.filter(|heard| heard.after.is_some_and(|after| after >= held_from));
        let data = fresh.and_then(|heard| heard.word.data);
        !self.is_down(id) && data.is_some_and(|data| data >= over)
    }
}
