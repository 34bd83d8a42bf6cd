//! The keys that members bring to a new group.
//!
//! If they have elected a primary before, the copy that is furthest ahead is the first generation of every scope. Otherwise the first
//! writer of a scope *gathers*: it accepts followers, which offer their keys, but no client until all of them have.

use super::{Heard, Ownership};
use crate::table::nobody;
use crate::{Mutation, ScopeIndex};
use kevy_proto::election::{NodeId, Rank};
use kevy_proto::scope::{CopyState, Generation, RegionStatus, Term};
use kevy_proto::time::Instant;

/// What stands for a copy of an electing group.
pub(super) fn generation_of(rank: Rank) -> Generation {
    Generation {
        term: Term(rank.epoch.0),
        number: u64::try_from(rank.offsets).unwrap_or(u64::MAX).max(1),
    }
}

impl Ownership {
    /// Whether the caller should look for keys of a scope at its start. While this member [is blank](Ownership::is_blank), no
    /// heartbeat may leave before it has.
    pub fn has_unknown_keys(&self, scope: ScopeIndex) -> bool {
        let (state, copy) = (self.state(scope), self.copy(scope));
        copy.complete.is_none() && (state.blank || (copy.is_loading && !copy.is_received))
    }

    /// Whether there are any. Unless it is told otherwise, it assumes so.
    pub fn note_keys(&mut self, scope: ScopeIndex, has_keys: bool) {
        let state = self.state_mut(scope);
        state.copy.is_empty = !has_keys;
        state.copy.state.is_loading |=
            has_keys && state.blank && state.copy.state.complete.is_none();
    }

    /// The keys are a state of a group without scopes, of this rank. To be said before the first heartbeat.
    pub fn note_elected_copy(&mut self, rank: Rank, now: Instant) {
        let complete = Some(generation_of(rank));
        let is_new =
            |copy: &CopyState| copy.newest == Generation::default() && !copy.is_copied_directory;
        if self
            .scopes
            .iter()
            .all(|of| of.blank && is_new(&of.copy.state))
        {
            for state in &mut self.scopes {
                (state.copy.state.complete, state.copy.state.is_loading) = (complete, false);
            }
            self.save(Mutation::None, now);
        }
    }

    /// What each other member has said of the keys of a scope, if anything.
    fn reports(&self, scope: ScopeIndex) -> impl Iterator<Item = Option<&RegionStatus>> {
        let prefix = &self.state(scope).record.prefix;
        self.others()
            .map(|at| self.peers[at].regions.covering(prefix))
    }

    /// The record of a scope was just learned: ranks the copies that members have from their elections.
    pub(super) fn rank_elected_copies(&mut self, scope: ScopeIndex) {
        let own = self.copy(scope).complete.filter(|of| of.number > 0);
        let others = || self.reports(scope).filter_map(|of| of?.complete);
        // A member that is still being added need not have answered.
        let is_blank = |at: usize| self.peers[at].witness.unwrap_or(!self.quorum.is_voter(at));
        let is_first = self.others().all(is_blank);
        let best = others().chain(own).max().filter(|_| is_first);
        let has_twin = others().any(|of| Some(of) == own);
        let state = self.state_mut(scope);
        let (record, copy) = (&mut state.record, &mut state.copy.state);
        // A generation from before the group went back to elections may still have been heard. The epochs since then are higher.
        if let Some(best) = best.filter(|of| of.number > 0 && *of > copy.newest) {
            (copy.newest, record.term, record.holder) = (best, best.term, nobody());
        }
        match own {
            // The group has had scopes since.
            Some(own) if own > copy.newest => (copy.complete, copy.is_loading) = (None, true),
            Some(own) => {
                // Within an epoch, a copy has all writes of those behind it.
                copy.is_received = own.term == copy.newest.term && (own < copy.newest || has_twin);
                record.data = (own == copy.newest || !copy.is_received).then_some(own.term);
                state.copy.has_all_of = Some(own);
            }
            None => {}
        }
    }

    /// This member may be the first writer of a scope. It will gather unless all members are known to have no keys of it.
    pub(super) fn begin_empty(&mut self, scope: ScopeIndex) {
        let may_write = !self.is_unscoped(scope) || self.duties.may_be_primary;
        let is_unheard = self.others().any(|at| self.peers[at].heard.is_none());
        let has_keys = is_unheard || self.reports(scope).flatten().any(|of| of.is_loading);
        let copy = &mut self.state_mut(scope).copy.state;
        copy.complete = Some(Generation::default());
        copy.is_loading |= may_write && has_keys;
    }

    /// Whether a scope has never opened because its writer is no member, and no other member has keys of it.
    pub(super) fn is_known_empty(&self, scope: ScopeIndex) -> bool {
        let writer = self.config.table.scope(scope).writer;
        self.copy(scope).newest == Generation::default()
            && self.member(&writer).is_none()
            && !(self.is_unscoped(scope) || self.state(scope).blank)
            && self
                .reports(scope)
                .all(|of| of.is_some_and(|of| !of.is_loading))
    }

    /// Whether this member gathers the keys of a scope.
    pub fn is_gathering(&self, scope: ScopeIndex) -> bool {
        let copy = &self.state(scope).copy;
        (copy.state.is_loading || copy.durable.is_loading) && self.generation(scope).is_some()
    }

    /// Whether this member has to offer its keys of a scope to the holder.
    pub fn must_offer(&self, scope: ScopeIndex) -> bool {
        let copy = self.copy(scope);
        let holder = self.heard(scope, &self.state(scope).record.holder);
        let is_asked = holder.is_some_and(|Heard { copy, .. }| copy.is_serving && copy.is_loading);
        copy.is_unmerged || (is_asked && copy.is_loading && !copy.is_received)
    }

    /// The members whose keys of a scope the gathering holder may lack.
    pub fn awaited_members(&self, scope: ScopeIndex) -> impl Iterator<Item = NodeId> {
        let others = self.others().map(|at| self.config.members[at]);
        others.filter(move |id| self.heard(scope, id).is_none_or(|of| of.copy.is_loading))
    }

    pub(super) fn tend_gathering(&mut self, scope: ScopeIndex, now: Instant) {
        let is_gathering = self.is_serving(scope) && self.copy(scope).is_loading;
        if is_gathering && self.awaited_members(scope).next().is_none() {
            self.state_mut(scope).copy.state.is_loading = false;
            self.save(Mutation::None, now);
            self.say_soon();
        }
    }
}
