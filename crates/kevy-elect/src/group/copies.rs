//! What a member knows about its own copy and those of the others, for its health and for a planned stop.

use super::{Domain, Peers};
use kevy_proto::domain::{Position, RoleName};

impl Domain {
    /// Whether this member still has every write that it has acknowledged, and its disk says so.
    pub fn is_intact(&self) -> bool {
        let is_stored = self.durable().is_some_and(|ballot| ballot.is_trusted);
        is_stored || (self.local.is_converted && self.term() == 0)
    }

    /// Whether an edit of `scopes` has reached some of the members that are up.
    pub fn is_edited(&self, peers: &Peers) -> bool {
        (peers.others()).any(|index| self.differing_status_of(peers, index).is_some())
    }

    /// Whether an edit has left too few members with this one's setting for a majority. Their writer then has no lease, and cannot
    /// confirm that a follower has caught up.
    pub fn is_outvoted(&self, peers: &Peers) -> bool {
        let alike = (peers.others()).filter(|index| self.status_of(peers, *index).is_some());
        self.is_edited(peers) && !peers.quorum().is_met(alike)
    }

    /// Whether a member that has not seen a writer since its start should wait for one, before it declares itself ready with the copy
    /// that it has. It does not wait if the rollout of a change must go on before any writer can be elected.
    pub fn expects_writer(&self, peers: &Peers) -> bool {
        if self.is_edited(peers) {
            return false;
        }
        let statuses = || {
            peers
                .others()
                .filter_map(|index| Some((index, self.status_of(peers, index)?)))
        };
        // A member that hears no majority cannot tell whether there is a writer.
        if !peers.quorum().is_met(statuses().map(|(index, _)| index)) {
            return true;
        }
        let has_candidate = self.local.preferences.priority.is_some()
            || statuses().any(|(_, status)| status.preferences.priority.is_some());
        let is_recovering = self.role() == RoleName::Recovering;
        peers.has_just_started()
            && (is_recovering || (has_candidate && self.obstacle(peers).is_none()))
    }

    /// The position of the best whole copy that another member has last reported, even if that member is down.
    pub fn best_other_copy(&self) -> Option<Position> {
        let statuses = self.heard.iter().flatten().map(|heard| &heard.status);
        statuses
            .filter(|status| status.ballot.is_trusted || status.role == RoleName::Recovering)
            .filter_map(|status| status.copies.outer().position)
            .filter(|position| position.offset > 0)
            .max()
    }

    /// Whether this member has a copy, and none of the members that it has heard has a whole one.
    pub fn has_only_copy(&self) -> bool {
        let position = self.local.copies.outer().position;
        position.is_some_and(|position| position.offset > 0)
            && self.heard.iter().any(Option::is_some)
            && self.best_other_copy().is_none()
    }
}
