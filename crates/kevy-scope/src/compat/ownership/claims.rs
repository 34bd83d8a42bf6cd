//! Who asks to be upheld in a newer term, and who gives a term back.

use super::{Heard, Ownership};
use crate::{Mutation, Report, ScopeIndex};
use kevy_proto::election::NodeId;
use kevy_proto::lease::Quorum;
use kevy_proto::scope::{Given, ScopeRecord, Standing, Term};
use kevy_proto::time::Instant;

impl Ownership {
    /// Renews the lease if this member durably holds the term, and revokes it otherwise.
    pub(super) fn renew_lease(&mut self, scope: ScopeIndex, now: Instant) {
        let own = self.config.own;
        let state = self.state(scope);
        let (record, durable) = (&state.record, &state.durable);
        let same = (record.term, record.holder) == (durable.term, durable.holder);
        // After a crash it would not know that it has the keys of what it accepted.
        let known = !state.blank && state.learned_in <= self.persisted;
        let holds = known && state.holds(&own) && same && durable.given.is_none();
        let skips_lease = self.mutated(Mutation::SkipLease) && state.won;
        let quorum = if skips_lease {
            Quorum::of_table(0, 1)
        } else {
            self.quorum
        };
        let state = &mut self.scopes[scope.index()];
        if holds {
            state.lease.renew(quorum, self.config.timing.lease);
        } else {
            state.lease.revoke();
        }
        state.won |= state.lease.is_valid(now);
    }

    /// `has_keys`: nobody has writes that this member lacks, so it will not give the term back.
    pub(super) fn begin_claim(
        &mut self,
        scope: ScopeIndex,
        standing: Standing,
        has_keys: bool,
        now: Instant,
    ) {
        let own = self.config.own;
        let newest = self.newest_term(scope);
        let claim_from = now + self.config.timing.claim_retry;
        let state = self.state_mut(scope);
        debug_assert!(!state.blank, "a member without its state makes no claim");
        debug_assert!(
            !state.record.leftover,
            "a commit is repeated until the target has it"
        );
        let record = &mut state.record;
        let succeeds = matches!(standing, Standing::Succeeds { .. });
        if succeeds || has_keys {
            record.over = None;
            record.data = Some(newest.next());
        } else {
            // Skip our failed claims when recording the previous term.
            let repeated = record.over.filter(|_| record.holder == own);
            record.over = repeated.or(Some(newest));
            record.data = None;
        }
        (record.term, record.holder, record.given) = (newest.next(), own, None);
        state.seen = (record.term, own);
        state.won = false;
        state.lease.reset();
        state.given_up = succeeds.then_some(newest);
        (state.held_from, state.claim_from) = (now, claim_from);
        if !succeeds {
            let term = newest.next();
            self.report(Report::TakingOver { scope, term });
        }
        self.save(Mutation::None, now);
        self.say_soon();
    }

    /// The newest term that anybody is known to uphold.
    pub(super) fn newest_term(&self, scope: ScopeIndex) -> Term {
        let state = self.state(scope);
        state.record.term.max(state.seen.0)
    }

    /// Who is known to be upheld in it: of this member and another one, the other.
    pub(super) fn newest_holder(&self, scope: ScopeIndex) -> NodeId {
        let state = self.state(scope);
        let (term, holder) = state.seen;
        if term < state.record.term {
            return state.record.holder;
        }
        let won = state.won && term == state.record.term;
        if won { self.config.own } else { holder }
    }

    /// To whom a holder says to have given its term.
    pub(super) fn given_by(&self, scope: ScopeIndex, holder: &NodeId, term: Term) -> Option<Given> {
        let heard = self.heard(scope, holder)?;
        let held = (heard.word.term, heard.word.holder) == (term, *holder);
        heard.word.given.filter(|_| held)
    }

    pub(super) fn heard(&self, scope: ScopeIndex, id: &NodeId) -> Option<&Heard> {
        let index = self.member(id)?;
        self.peers[index].words[scope.index()].as_ref()
    }

    /// Gives the term up to a member that has the keys already, or with its own name to any successor.
    pub(super) fn give_term(&mut self, scope: ScopeIndex, to: NodeId, now: Instant) {
        debug_assert!(
            self.record(scope).holder == self.config.own,
            "only the holder gives a term away"
        );
        let given = Given { to, by_move: None };
        let state = self.state_mut(scope);
        state.record.given = Some(given);
        state.won = false;
        state.lease.revoke();
        if to != self.config.own {
            self.report(Report::GaveBack { scope, to });
        }
        self.save(Mutation::None, now);
        self.say_soon();
    }

    /// Something is worth saying before the next round.
    pub(super) fn say_soon(&mut self) {
        for peer in &mut self.peers {
            peer.due = true;
        }
    }
}

/// Whether this member has the keys of a term that another holds. Its own claim to that term labelled older keys with it.
pub(super) fn has_keys_of(record: &ScopeRecord, term: Term, own: &NodeId) -> bool {
    record.data == Some(term) && (record.term, &record.holder) != (term, own)
}
