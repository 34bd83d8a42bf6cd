//! Who follows whom as the holder of a replicated scope.
//!
//! Safety rests on leases and generations alone. The rules here only choose the member that loses the fewest writes, and keep
//! claims that cannot win from being made.

use super::claims::has_keys_of;
use super::{Heard, Ownership, TakeoverRefusal};
use crate::table::nobody;
use crate::{Mutation, ScopeIndex};
use alloc::vec::Vec;
use core::cmp::Reverse;
use kevy_proto::election::NodeId;
use kevy_proto::scope::{CopyStatus, Generation, Standing};
use kevy_proto::time::Instant;

/// The greatest should hold the scope: the newest copy, a former writer before its followers, the furthest, the first name.
type Rank = (Option<Generation>, bool, u64, Reverse<NodeId>);

impl Ownership {
    /// Whether a copy has every write that was acknowledged under `min_replicas_to_write`, as far as this member knows.
    pub(super) fn is_current(&self, scope: ScopeIndex, complete: Option<Generation>) -> bool {
        let is_excused = self.mutated(Mutation::TakeOverEmpty)
            || (self.mutated(Mutation::TakeOverStale) && complete.is_some())
            || (self.mutated(Mutation::GiveAfterWrites)
                && complete.is_some()
                && self.is_given_back(scope));
        is_excused || complete >= Some(self.copy(scope).newest)
    }

    /// Whether the newest holder has given its term away without a move.
    fn is_given_back(&self, scope: ScopeIndex) -> bool {
        let (record, holder) = (&self.state(scope).record, self.newest_holder(scope));
        let given = self.given_by(scope, &holder, self.newest_term(scope));
        let has_succeeded = self.state(scope).given_up.is_some();
        has_succeeded
            || given
                .or(record.given)
                .is_some_and(|given| given.by_move.is_none())
    }

    /// Whether this member's copy is good enough to hold the scope.
    pub fn is_eligible(&self, scope: ScopeIndex) -> bool {
        !self.state(scope).blank && self.is_current(scope, self.copy(scope).complete)
    }

    pub(super) fn is_fallback(&self, scope: ScopeIndex) -> bool {
        self.config.table.scope(scope).fallback == Some(self.config.own)
    }

    /// Whether the configuration makes this member stand by for the present holder.
    pub(super) fn is_candidate(&self, scope: ScopeIndex) -> bool {
        let (own, row) = (self.config.own, self.config.table.scope(scope));
        let holder = self.state(scope).record.holder;
        let is_near =
            Some(holder) == row.fallback || holder == own || self.member(&holder).is_none();
        let is_returning = row.writer == own && (is_near || self.copy(scope).wants_back);
        self.is_fallback(scope)
            || is_returning
            || (self.is_unscoped(scope) && self.duties.may_be_primary && self.is_voter())
    }

    /// Whether this member takes the scope over if its copy is good enough.
    pub(super) fn is_entitled(&self, scope: ScopeIndex) -> bool {
        let state = self.state(scope);
        let has_held = state.record.data.is_some() || state.record.holder == self.config.own;
        let is_target = state.record.staged.is_some();
        let is_forced = state.copy.forced_in == Some(state.copy.state.newest);
        let is_last_writer = self.member(&state.record.holder).is_none()
            && state.copy.state.complete > Some(Generation::default());
        // The source of a move makes no claim until the target has heard of the commit, so nobody may wait for one.
        !state.record.leftover
            && !self.is_sick
            && state.copy.resigned_in.is_none()
            && (self.is_candidate(scope) || has_held || is_last_writer || is_target || is_forced)
    }

    /// Whether the holder that this member upholds has said that it will never again use its lease.
    pub(super) fn is_released(&self, scope: ScopeIndex) -> bool {
        let record = &self.state(scope).record;
        if record.holder == self.config.own {
            return record.given.is_some();
        }
        let heard = self.heard(scope, &record.holder);
        heard.is_some_and(|Heard { word, .. }| {
            let has_left = word.holder != record.holder || word.given.is_some();
            word.term > record.term || (word.term == record.term && has_left)
        })
    }

    /// Whether this member would uphold any fit candidate now.
    pub(super) fn is_unbound(&self, scope: ScopeIndex, now: Instant) -> bool {
        self.is_released(scope) || self.is_free(scope, &self.config.own, now)
    }

    pub(super) fn tend_succession(&mut self, scope: ScopeIndex, now: Instant) {
        let state = self.state(scope);
        let record = &state.record;
        let is_moving = self.source.as_ref().is_some_and(|of| of.scope() == scope);
        // The source decides a sealed move, unless it is down or has lost its disk.
        let awaits_source = record
            .staged
            .is_some_and(|of| !self.is_gone(&of.from) && !self.has_source_lost_state(scope, of));
        if state.blank || state.busy || is_moving || record.leftover || awaits_source {
            return;
        }
        if state.holds(&self.config.own) {
            self.keep_or_give(scope, now);
        }
        if let Some(standing) = self.reason_to_succeed(scope, now) {
            let has_keys = self.state(scope).record.data.is_some();
            self.begin_claim(scope, standing, has_keys, now);
        }
    }

    fn own_rank(&self, scope: ScopeIndex) -> Rank {
        let state = self.state(scope);
        let (complete, has_data) = (state.copy.state.complete, state.record.data.is_some());
        (
            complete,
            has_data,
            state.copy.offset,
            Reverse(self.config.own),
        )
    }

    /// The best of the other members that are up and could hold the scope, if it is better than this one.
    fn better_candidate(&self, scope: ScopeIndex) -> Option<(NodeId, &Heard)> {
        let state = self.state(scope);
        let is_upgrading = self.predates_generations(scope);
        let others = self.others().map(|index| self.config.members[index]);
        let heard = others.filter_map(|id| Some((id, self.fresh(scope, &id)?)));
        let fit = heard.filter(|(_, Heard { word, copy, .. })| {
            let has_old_keys = word.data.is_some() && word.data >= state.record.over;
            copy.is_candidate
                && self.is_current(scope, copy.complete)
                && (!is_upgrading || has_old_keys)
        });
        let rank = |(id, Heard { word, copy, .. }): &(NodeId, &Heard)| {
            (
                copy.complete,
                word.data.is_some(),
                copy.offset,
                Reverse(*id),
            )
        };
        fit.max_by_key(rank)
            .filter(|best| rank(best) > self.own_rank(scope))
    }

    /// Whether nobody has opened a configured scope since format 1, so that only terms tell who has its keys.
    fn predates_generations(&self, scope: ScopeIndex) -> bool {
        self.copy(scope).newest.number == 0 && !self.is_unscoped(scope)
    }

    /// A holder that has not opened the scope gives its term to a better member, or decides to keep it.
    fn keep_or_give(&mut self, scope: ScopeIndex, now: Instant) {
        let (state, writer) = (self.state(scope), self.config.table.scope(scope).writer);
        let (term, is_eligible) = (state.record.term, self.is_eligible(scope));
        let is_leased = state.lease.is_valid(now);
        let is_undecided = state.record.data.is_none();
        if self.mutated(Mutation::GiveAfterWrites)
            && state.record.over.is_some()
            && self.fresh(scope, &writer).is_some()
        {
            return self.give_term(scope, writer, now);
        }
        if self.generation(scope).is_some() {
            return;
        }
        if let Some((to, Heard { word, .. })) = self.better_candidate(scope) {
            let is_rival = !state.won && (word.term, word.holder) == (term, to);
            if is_undecided && is_eligible && is_leased && state.copy.is_lossless {
                // The writer may have lost writes with its power. It gets them back by a move.
                self.state_mut(scope).copy.returns_in = Some(term);
                self.keep_term(scope, now);
            } else if is_undecided || !is_eligible || is_rival {
                self.give_term(scope, to, now);
            }
        } else if is_eligible {
            let is_asked = (self.fresh(scope, &writer)).is_some_and(|of| of.copy.wants_back);
            let lacks_keys = self.has_returned_without_keys(scope, &writer);
            if is_leased && is_undecided && lacks_keys && self.is_fallback(scope) {
                // The writer can fetch the keys only from an open scope, and then gets it back by a move.
                self.state_mut(scope).copy.returns_in = Some(term);
            }
            // Only a fallback waits for its first write: the writer may still return.
            if is_leased && (is_asked || lacks_keys || !self.is_fallback(scope)) {
                self.keep_term(scope, now);
            }
        } else if is_leased && self.has_only_keys(scope) {
            self.trust_keys(scope, now);
        }
    }

    /// Whether the configured writer is up with damaged files, or with an old copy of its directory.
    fn has_returned_without_keys(&self, scope: ScopeIndex, writer: &NodeId) -> bool {
        let lacks_keys = |Heard { word, copy, .. }: &Heard| {
            (copy.is_loading || word.data.is_some()) && !self.is_current(scope, copy.complete)
        };
        self.fresh(scope, writer).is_some_and(lacks_keys) && !self.predates_generations(scope)
    }

    /// Whether this member has keys that it wrote but cannot vouch for, and all others say that they have no copy.
    fn has_only_keys(&self, scope: ScopeIndex) -> bool {
        let has_none = |index| {
            let heard = self.fresh(scope, &self.config.members[index]);
            heard.is_some_and(|heard| heard.copy.complete.is_none() && !heard.copy.is_loading)
        };
        let copy = &self.state(scope).copy;
        !copy.is_empty && !copy.state.is_copied_directory && self.others().all(has_none)
    }

    /// Declares the keys that are here to be the scope.
    fn trust_keys(&mut self, scope: ScopeIndex, now: Instant) {
        let copy = &mut self.state_mut(scope).copy;
        copy.forced_in = Some(copy.state.newest);
        (copy.state.complete, copy.state.is_loading) = (Some(copy.state.newest), false);
        self.save(Mutation::None, now);
        self.say_soon();
    }

    /// `SCOPE TAKEOVER`: this member is to write a scope with the keys that it has, although they may be old or incomplete.
    ///
    /// # Errors
    /// If that is not necessary, or not possible yet.
    pub fn force_takeover(
        &mut self,
        scope: ScopeIndex,
        now: Instant,
    ) -> Result<(), TakeoverRefusal> {
        if self.state(scope).blank {
            return Err(TakeoverRefusal::Blank);
        }
        if self.is_serving(scope) && !self.is_gathering(scope) {
            return Err(TakeoverRefusal::AlreadyWriter);
        }
        let others = self.others().map(|index| self.config.members[index]);
        let copies: Vec<_> = others
            .filter_map(|id| Some((id, self.copy_of(scope, &id)?)))
            .collect();
        let is_fit = |copy: &CopyStatus| copy.is_candidate && self.is_current(scope, copy.complete);
        if let Some((id, _)) = copies.iter().find(|(_, copy)| is_fit(copy)) {
            return Err(TakeoverRefusal::NotNeeded(*id));
        }
        // A reader's copy has no generation, so offsets decide. That of a member that has restarted is 0.
        let rank = |complete: Option<Generation>, offset: u64, is_loading: bool| {
            (
                complete.map(|of| (offset, of)),
                is_loading && complete.is_none(),
            )
        };
        let own = &self.state(scope).copy;
        let own = rank(own.state.complete, own.offset, own.state.is_loading);
        let ranks =
            (copies.iter()).map(|(id, of)| (rank(of.complete, of.offset, of.is_loading), *id));
        if let Some((_, id)) = ranks.max().filter(|(rank, _)| *rank > own) {
            return Err(TakeoverRefusal::BetterCopy(id));
        }
        // The target of a move may have failed for good before it heard of the commit.
        self.state_mut(scope).record.leftover = false;
        self.trust_keys(scope, now);
        self.finish(now);
        Ok(())
    }

    /// Why this member should ask for the next term, if it should.
    fn reason_to_succeed(&mut self, scope: ScopeIndex, now: Instant) -> Option<Standing> {
        let (own, newest) = (self.config.own, self.newest_term(scope));
        let holder = self.newest_holder(scope);
        let record = &self.state(scope).record;
        let given = match record.given {
            given if holder == own && record.term == newest => Some(given?),
            _ => self.given_by(scope, &holder, newest),
        };
        let successor = given.map_or(holder, |given| given.to);
        let has_resigned = given.is_some() && successor == holder;
        // An edit of its table has left it without the term, for which this member may still uphold it.
        let has_vacated = (self.heard(scope, &successor).filter(|_| given.is_none()))
            .is_some_and(|of| of.word.term == newest && of.word.holder == nobody());
        // A failed candidate's successor may still uphold this member, and cannot claim while that promise binds it.
        let is_bound_here =
            given.is_some_and(|of| of.by_move.is_none()) && self.is_upheld_by(scope, &successor);
        let is_absent =
            self.is_absent(scope, &successor, now) || has_resigned || has_vacated || is_bound_here;
        if has_resigned && holder != own {
            // It has waited for its standbys.
            let copy = &mut self.state_mut(scope).copy;
            copy.has_all_of = copy.state.complete;
        }
        let state = self.state(scope);
        if !self.is_eligible(scope) || now < state.claim_from || state.copy.resigned_in.is_some() {
            return None;
        }
        // After a split vote the term has several holders, and each may have given it to another member.
        let others = self.others().map(|index| self.config.members[index]);
        let mut gifts = others.filter_map(|id| self.given_by(scope, &id, newest));
        let is_chosen = given.is_some() && gifts.any(|of| of.to == own && of.by_move.is_none());
        if successor == own || is_chosen {
            // A claim is also a vote. The giver may never have won, so an earlier holder may still rely on this member's promise.
            let may_vote = state.record.holder == own || self.is_unbound(scope, now);
            return may_vote.then_some(Standing::Succeeds { given_up: newest });
        }
        // The holder outbids a claim that came to nothing, so that its maker follows again.
        let is_writing = self.generation(scope).is_some() && state.lease.is_valid(now);
        if is_writing && (is_absent || given.is_some()) {
            return Some(Standing::Succeeds { given_up: newest });
        }
        let may_lack_keys = self.predates_generations(scope)
            && self.is_down(&successor)
            && !has_keys_of(&state.record, newest, &own)
            && state.copy.forced_in.is_none()
            && !self.mutated(Mutation::TakeOverEmpty);
        if !is_absent || may_lack_keys || !self.is_entitled(scope) {
            return None;
        }
        // As a pre-vote: a claim that cannot win would only cost the holder a term.
        let would_vote = |index: &usize| {
            let id = &self.config.members[*index];
            (self.copy_of(scope, id)).is_some_and(|of| of.is_free || self.is_upheld_by(scope, id))
        };
        let can_win = self.quorum.is_met(self.others().filter(would_vote));
        // Better members wait for a successor that only this member's claim can free.
        let is_next = is_bound_here || self.better_candidate(scope).is_none();
        (self.is_unbound(scope, now) && can_win && is_next).then_some(Standing::Claims)
    }

    /// Whether this member holds a term, won or not, and `id` says that it upholds it in that term.
    fn is_upheld_by(&self, scope: ScopeIndex, id: &NodeId) -> bool {
        let (state, own) = (self.state(scope), self.config.own);
        let upholds = |of: &Heard| (of.word.term, of.word.holder) == (state.record.term, own);
        state.holds(&own) && self.heard(scope, id).is_some_and(upholds)
    }

    /// Whether a member that should hold the scope is down, or has been without its keys for as long.
    fn is_absent(&mut self, scope: ScopeIndex, id: &NodeId, now: Instant) -> bool {
        // The target of a move becomes fit when it hears of the commit, which only the source can tell it.
        let is_source_up = !self.is_gone(&self.newest_holder(scope));
        let is_unfit = self
            .heard(scope, id)
            .is_some_and(|Heard { word, copy, .. }| {
                let is_moving = word.moving.is_some() && is_source_up;
                !is_moving && !self.is_current(scope, copy.complete)
            });
        let down_after = self.config.timing.down_after;
        let since = &mut self.state_mut(scope).copy.unfit_since;
        *since = is_unfit.then(|| since.unwrap_or(now));
        let is_long = since.is_some_and(|since| since + down_after <= now);
        is_long || self.is_gone(id)
    }

    pub(super) fn is_gone(&self, id: &NodeId) -> bool {
        self.member(id).is_none() || self.is_down(id)
    }
}
