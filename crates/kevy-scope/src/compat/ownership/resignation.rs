//! A writer that shuts down releases its lease, so that a standby takes over without waiting for it to expire.
//!
//! It gives the term to itself. That releases the others' promises like any gift, but names no successor, so the take-over and
//! the later hand-back follow the rules for a failed writer. If nobody takes over, the writer claims the next term when it is back.

use super::Ownership;
use crate::ScopeIndex;
use kevy_proto::election::NodeId;
use kevy_proto::scope::Standing;
use kevy_proto::time::Instant;

impl Ownership {
    /// Resigns from a scope if it has successors, and all of them are among `caught_up`. Writes must have stopped, and
    /// `caught_up` must include every standby, each with all writes on its disk: this member's keys are not saved when it returns.
    pub fn resign(&mut self, scope: ScopeIndex, caught_up: &[NodeId], now: Instant) -> bool {
        let is_moving = self.source.as_ref().is_some_and(|of| of.scope() == scope);
        let is_lossless = !self.is_changing_generation(scope)
            && self.successors(scope).next().is_some()
            && self.successors(scope).all(|id| caught_up.contains(&id));
        if is_moving || !is_lossless || !self.is_serving(scope) || !self.is_leased(scope, now) {
            return false;
        }
        let state = self.state_mut(scope);
        state.copy.resigned_in = Some(state.record.term);
        // Every successor has these keys, so a later resync need not save them.
        state.copy.state.is_received = true;
        self.give_term(scope, self.config.own, now);
        self.finish(now);
        true
    }

    /// Whether a scope that this member has resigned from has no new holder yet.
    pub fn awaits_successor(&self) -> bool {
        self.config.table.iter().any(|(scope, _)| {
            let state = self.state(scope);
            let holder = self.heard(scope, &state.record.holder);
            state.copy.resigned_in.is_some()
                && holder.is_none_or(|heard| heard.word.standing != Standing::Won)
        })
    }

    /// The shutdown is off: this member is a candidate again.
    pub fn withdraw_resignations(&mut self, now: Instant) {
        self.scopes
            .iter_mut()
            .for_each(|state| state.copy.resigned_in = None);
        self.finish(now);
    }

    /// Says whether this member's disk is full, failing or hung.
    pub fn set_sick(&mut self, is_sick: bool) {
        if core::mem::replace(&mut self.is_sick, is_sick) != is_sick {
            self.say_soon();
        }
    }

    /// What it was told last.
    pub fn is_sick(&self) -> bool {
        self.is_sick
    }

    /// Whether this member should send no heartbeats, so that standbys take its scopes over: it is sick, and cannot store a
    /// resignation. The members at the places that `is_healthy` accepts must be a majority without it.
    pub fn should_yield(&self, is_healthy: impl Fn(usize) -> bool) -> bool {
        let is_able = |at: &usize| !self.peers[*at].down && is_healthy(*at);
        let has_successor =
            |scope| self.is_serving(scope) && self.successors(scope).next().is_some();
        self.is_sick
            && self.quorum.is_met_by(self.others().filter(is_able))
            && self
                .config
                .table
                .iter()
                .any(|(scope, _)| has_successor(scope))
    }

    /// The members that are up and could take a scope over.
    fn successors(&self, scope: ScopeIndex) -> impl Iterator<Item = NodeId> {
        self.config.members.iter().copied().filter(move |id| {
            self.copy_of(scope, id)
                .is_some_and(|copy| copy.is_candidate && self.is_current(scope, copy.complete))
        })
    }
}
