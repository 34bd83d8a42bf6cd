//! After the last prefix was removed, the members gather all keys at one primary, and then go back to electing (decision 0024).
//!
//! A member leaves only while one with a better copy stays, so the last one has every write.

use super::bootstrap::generation_of;
use super::{Heard, Ownership};
use crate::Exit;
use crate::ScopeIndex;
use kevy_proto::election::{NodeId, Rank};

impl Ownership {
    /// Whether this member is to leave now. `electing` tells of a member that is heard without scopes: with the rank of its copy
    /// if it has seen an election, and so never had scopes, or with none if it has left them.
    pub fn exit(&self, electing: &[(NodeId, Option<Rank>)]) -> Option<Exit> {
        let (table, members) = (&self.config.table, &self.config.members);
        let scope = table
            .unscoped()
            .filter(|_| table.len() == 1 && !self.is_blank())?;
        if self.cannot_open(scope, electing) {
            return Some(Exit::Unchanged);
        }
        let has_left = |id: &NodeId| electing.iter().any(|(of, _)| of == id);
        let counts = |at: &usize| self.quorum.is_voter(*at) || !self.peers[*at].down;
        let staying = || {
            self.others()
                .filter(counts)
                .filter(|at| !has_left(&members[*at]))
        };
        let copy = self.copy(scope);
        let is_whole = !self.has_removed_prefixes(scope) && !copy.is_loading && !copy.is_unmerged;
        if staying().next().is_none() {
            let is_current = is_whole && self.is_eligible(scope);
            return is_current.then(|| Exit::Primary(self.newest_term(scope)));
        }
        if staying().any(|at| self.copy_of(scope, &members[at]).is_none()) {
            return None;
        }
        let has_begun = electing.iter().any(|(_, rank)| rank.is_none());
        let mut better = staying().filter_map(|at| self.better_copy(scope, at));
        // Once some have left, there may be no majority to open the scope again.
        let may_leave = better.any(|of| {
            if of.copy.is_serving {
                is_whole && copy.is_received
            } else {
                has_begun
            }
        });
        may_leave.then_some(Exit::Replica)
    }

    /// Whether no scope has ever opened, or can: the members that never had scopes are in every majority, or have the best copy.
    fn cannot_open(&self, scope: ScopeIndex, electing: &[(NodeId, Option<Rank>)]) -> bool {
        let ranks = || {
            electing
                .iter()
                .filter_map(|(id, rank)| Some((id, (*rank)?)))
        };
        let may_have_scopes = |at: &usize| ranks().all(|(id, _)| *id != self.config.members[*at]);
        let copy = &self.state(scope).copy;
        let is_best = |rank| {
            let mut copies = copy.removed.iter().map(|of| &of.copy).chain([&copy.state]);
            copies.all(|of| of.newest == generation_of(rank))
        };
        ranks().next().is_some()
            && (!self.quorum.is_met(self.others().filter(may_have_scopes))
                || ranks().any(|(_, rank)| is_best(rank)))
    }

    /// What a member has said, if it has all keys and ranks above this one.
    fn better_copy(&self, scope: ScopeIndex, member: usize) -> Option<&Heard> {
        let (state, id) = (self.state(scope), self.config.members[member]);
        let own = (
            state.copy.state.complete,
            state.record.data.is_some(),
            self.config.own,
        );
        self.heard(scope, &id).filter(|Heard { word, copy, .. }| {
            self.peers[member]
                .regions
                .iter()
                .all(|of| of.is_scope && !of.is_loading)
                && self.is_current(scope, copy.complete)
                && (copy.complete, word.data.is_some(), id) > own
        })
    }
}
