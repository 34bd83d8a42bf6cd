//! What a change of members needs of scopes: other quorums, and members that know the newest terms and generations.

use super::Ownership;
use kevy_proto::election::NodeId;
use kevy_proto::lease::Quorum;
use kevy_proto::time::Instant;

impl Ownership {
    /// Sets whose support counts. At first it is a majority of the table.
    pub fn set_quorum(&mut self, quorum: Quorum, now: Instant) {
        if core::mem::replace(&mut self.quorum, quorum) != quorum {
            self.finish(now);
        }
    }

    pub(super) fn is_voter(&self) -> bool {
        let own = self.member(&self.config.own);
        own.is_some_and(|own| self.quorum.is_voter(own))
    }

    /// Whether this member has stored every term and generation that a majority had at `since`, and no scope is held by a
    /// member other than `staying`.
    pub fn has_caught_up(&self, since: Instant, staying: &[NodeId]) -> bool {
        let is_known = |at: usize| {
            let state = &self.scopes[at];
            let word_of = |index: usize| self.peers[index].words[at].as_ref();
            let is_recent =
                |index: &usize| word_of(*index).is_some_and(|of| of.after >= Some(since));
            let holder = &state.record.holder;
            !state.blank
                && state.seen.0 <= state.record.term
                && (staying.contains(holder) || self.member(holder).is_none())
                && self.quorum.is_met(self.others().filter(is_recent))
        };
        self.saving.is_empty() && (0..self.scopes.len()).all(is_known)
    }
}
