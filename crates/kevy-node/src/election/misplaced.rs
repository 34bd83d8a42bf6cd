//! Handles a member that starts on another member's data directory. That log is valid, but may lack writes that this
//! member has acknowledged. So the member does not vote until it has caught up with a primary.
//!
//! If two of three members swapped directories, no primary could then be elected. So a member that has heard from all
//! others votes as if it had the highest of their positions. That is safe, because no disk has a later write.

use super::Elector;
use super::machine::position_of;
use kevy_proto::domain::{Ballot, Position, RoleName};
use kevy_proto::election::{NodeId, Vote};
use kevy_proto::time::Instant;

#[derive(Clone, Copy, Debug)]
pub(super) struct Misplaced {
    pub(super) owner: NodeId,
    /// The highest log position in the group, once all members have reported theirs.
    pub(super) best: Option<Position>,
}

impl Misplaced {
    /// Handles a start on the data directory of another member, `owner`: the stored vote becomes unknown, and this member may not vote
    /// until it has caught up. Returns `None` if the directory has seen no election, or needs a resync anyway.
    pub(super) fn new(owner: NodeId, ballot: &mut Ballot) -> Option<Self> {
        tracing::warn!(
            "This member's data directory is a copy of {owner}'s, or their volumes are swapped. It does not vote until it has caught up, or has heard all members. Check which volume each member has"
        );
        ballot.vote = Vote::Unknown;
        (ballot.term > 0 && std::mem::take(&mut ballot.is_trusted))
            .then_some(Self { owner, best: None })
    }
}

impl Elector {
    /// Takes ownership of the data directory once this member has caught up.
    pub(super) fn drive_misplaced(&mut self, now: Instant) {
        let Some(mut misplaced) = self.misplaced.take() else {
            return;
        };
        // There is no primary to catch up with. So vote as if this member had the highest log position in the group, which covers every
        // write that it may have acknowledged.
        if misplaced.best.is_none() && self.starts_until <= now && self.primary().is_none() {
            misplaced.best = self.best_of_all();
        }
        if misplaced.best.is_some() {
            self.group.domain_mut(0).0.trust();
        }
        if self.domain().caught_up_at().is_some()
            || misplaced
                .best
                .is_some_and(|best| best <= position_of(self.position))
        {
            tracing::info!(
                "The data directory that was {}'s is now this member's",
                misplaced.owner
            );
            self.identity.set_owner(self.membership.own().id);
        } else {
            self.misplaced = Some(misplaced);
        }
    }

    fn best_of_all(&self) -> Option<Position> {
        let quorum = self.members().quorum();
        let mut voters = self
            .members()
            .others()
            .filter(|index| quorum.is_voter(*index));
        let own = quorum
            .is_voter(self.members().own())
            .then(|| position_of(self.position))?;
        voters.try_fold(own, |best, index| {
            self.status(index)
                .filter(|status| status.role != RoleName::Recovering)?;
            Some(best.max(self.position_at(index)?))
        })
    }
}
