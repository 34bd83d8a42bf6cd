//! Handles a member that starts on another member's data directory, or without its `elect.meta`. Its log is valid, but may lack writes
//! that it has acknowledged. So the member does not vote until it has caught up with a primary.
//!
//! If that happens to two of three members, no primary could be elected. So a member that has heard from all
//! others votes as if it had the highest of their positions. That is safe, because no disk has a later write.

use super::Elector;
use super::machine::{position_of, to_file};
use super::steps::Step;
use kevy_proto::domain::{Ballot, Position, RoleName};
use kevy_proto::election::{NodeId, Vote};
use kevy_proto::time::Instant;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Unverified {
    /// The member whose directory this is. `None` if `elect.meta` is lost.
    pub(super) owner: Option<NodeId>,
    /// The highest log position in the group, once all members have reported theirs.
    pub(super) best: Option<Position>,
}

impl Unverified {
    /// Handles a start on the data directory of another member, `owner`: the stored vote becomes unknown, and this member may not vote
    /// until it has caught up. Returns `None` if the directory has seen no election, or needs a resync anyway.
    pub(super) fn new(owner: NodeId, ballot: &mut Ballot) -> Option<Self> {
        tracing::warn!(
            "This member's data directory is a copy of {owner}'s, or their volumes are swapped. It does not vote until it has caught up, or has heard all members. Check which volume each member has"
        );
        ballot.vote = Vote::Unknown;
        (ballot.term > 0 && std::mem::take(&mut ballot.is_trusted)).then_some(Self {
            owner: Some(owner),
            best: None,
        })
    }

    /// Whether the stored ballot must demand a resync, given whether the election does.
    pub(super) fn needs_resync(self, is_untrusted: bool) -> bool {
        // Another member's directory needs none if that member gets it back. A restart forgets `best`, on which the trust rests.
        self.owner.is_none() && (is_untrusted || self.best.is_some())
    }
}

impl Elector {
    /// Lets this member vote once all are heard, and ends the special treatment once it has caught up.
    pub(super) fn drive_unverified(&mut self, now: Instant) {
        let Some(mut unverified) = self.unverified.take() else {
            return;
        };
        // There is no primary to catch up with. So vote as if this member had the highest log position in the group, which covers every
        // write that it may have acknowledged.
        if unverified.best.is_none()
            && self.starts_until <= now
            && self.primary().is_none()
            && (unverified.owner.is_some() || self.lacks_only_ballots())
        {
            unverified.best = self.best_of_all();
        }
        if unverified.best.is_some() {
            self.group.domain_mut(0).0.trust();
        }
        let is_verified = self.domain().caught_up_at().is_some()
            || unverified
                .best
                .map_or(self.domain().ballot().is_trusted, |best| {
                    best <= position_of(self.position)
                });
        if !is_verified {
            self.unverified = Some(unverified);
        } else if let Some(owner) = unverified.owner {
            tracing::info!("The data directory that was {owner}'s is now this member's");
            self.identity.set_owner(self.membership.own().id);
        } else if unverified.best.is_some() {
            self.plan(Step::Persist(to_file(self.domain().ballot())));
        }
    }

    /// Whether too few members may vote, although each has data of this group. An empty directory may be an unmounted volume, and an
    /// epoch that only a minority's logs know may be that of a copy of the group. An operator must decide in those cases.
    fn lacks_only_ballots(&self) -> bool {
        let (quorum, own) = (self.members().quorum(), self.members().own());
        let voters = self
            .members()
            .others()
            .chain([own])
            .filter(|index| quorum.is_voter(*index));
        let epoch_at = |index| {
            if index == own {
                self.position.epoch.0
            } else {
                self.position_at(index).unwrap_or_default().term
            }
        };
        let is_known = |epoch| {
            epoch <= self.epoch().0
                || quorum.is_met_by(voters.clone().filter(|index| epoch_at(*index) >= epoch))
        };
        let is_intact = |index: &usize| {
            self.status(*index).is_some_and(|status| {
                status.ballot.is_trusted && !status.copies.outer().is_installing
            })
        };
        self.domain().is_term_durable()
            && !self.domain().ballot().is_trusted
            && voters
                .clone()
                .map(epoch_at)
                .all(|epoch| epoch > 0 && is_known(epoch))
            && !quorum.is_met_by(voters.clone().filter(is_intact))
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
