//! Who stands, who votes, and who has won.
//!
//! Votes only ensure that a term has one winner, and that its lease begins after all earlier ones. The winner fetches the best copy.
//! So who wins is a matter of preference, not of safety.

use super::catch_up::{CatchingUp, is_usable};
use super::domain::Role;
use super::{Domain, Event, Peers};
use crate::Mutation;
use core::cmp::Reverse;
use core::time::Duration;
use kevy_proto::domain::{RoleName, Successor};
use kevy_proto::election::Vote;
use kevy_proto::time::Instant;

#[derive(Clone, Debug, Hash)]
pub(super) struct Candidate {
    /// When the candidacy fails. That is before a voter that has lost its disk can vote again.
    pub(super) until: Instant,
}

impl Domain {
    /// Whether this member would vote in the next term.
    pub(super) fn is_free(&self, peers: &Peers) -> bool {
        self.may_vote(peers, self.term().saturating_add(1))
    }

    /// Whether this member may vote in `term`, which requires that no lease still depends on its
    /// promise.
    fn may_vote(&self, peers: &Peers, term: u64) -> bool {
        let resigned = self.resignation.term;
        let is_bound = self
            .leader
            .is_some_and(|leader| leader.term > resigned && leader.promise.is_active(peers.now));
        // A restart forgets promises. They have all expired after `down_after`, and are void if the last term was resigned.
        let may_be_bound = peers.heartbeats.is_starting(peers.now)
            && (resigned == 0 || resigned < term.saturating_sub(1));
        // Without in-sync sets a winner needs a majority of trusted copies, so an untrusted member's vote is useless.
        let counts = self.ballot.is_trusted || peers.has_in_sync_sets();
        matches!(self.role, Role::Follower { .. } | Role::Candidate(_))
            && counts
            && !may_be_bound
            && (!is_bound || peers.is_mutant(Mutation::ForgetDownAfter))
    }

    /// Votes for a candidate in the present term, if there is one.
    pub(super) fn vote(&mut self, peers: &Peers) {
        if self.ballot.vote != Vote::None || !self.may_vote(peers, self.term()) {
            return;
        }
        let candidates = peers.others().filter_map(|index| {
            let status = self
                .status_of(peers, index)
                .filter(|status| status.role == RoleName::Candidate)?;
            (status.ballot.term == self.term())
                .then(|| (status.copies.outer().position, peers.id(index)))
        });
        let Some((position, id)) = candidates.max() else {
            return;
        };
        // Where every member may stand, electing the better copy is quicker than fetching it. This member's position is final
        // once the term is stored. A successor is known to have everything.
        let is_successor = self.successor().is_some_and(|successor| successor.id == id);
        let is_behind = position < self.local.copies.outer().position && !prefers_stale(peers);
        if peers.has_in_sync_sets() || (!is_behind && (is_successor || self.is_term_durable())) {
            self.ballot.vote = Vote::For(id);
            self.report(Event::Voted(self.term(), id));
            // Give the candidate a full election timeout before competing with it.
            self.backoff_until = peers.now + peers.timing().election_timeout;
        } else if is_behind
            && core::mem::replace(&mut self.refused_in, self.ballot.term) != self.term()
        {
            self.report(Event::Refused(self.term(), id));
        }
    }

    pub(super) fn may_stand(&self, peers: &Peers) -> bool {
        let counts = self.ballot.is_trusted || peers.has_in_sync_sets();
        counts
            && !(self.local.is_withdrawn
                || peers.is_unhealthy
                || matches!(self.role, Role::Recovering))
    }

    /// The member that the last writer has named, until the election for the following term is over.
    pub fn successor(&self) -> Option<Successor> {
        self.resignation
            .successor
            .filter(|_| self.term().saturating_sub(1) <= self.resignation.term)
    }

    /// The successor, if nobody has stood yet.
    fn awaited_successor(&self, peers: &Peers) -> Option<usize> {
        peers.index_of(
            &self
                .successor()
                .filter(|_| self.term() == self.resignation.term)?
                .id,
        )
    }

    /// The pre-vote: a candidacy that cannot succeed would only depose a writer that others still hear.
    fn is_electable(&self, peers: &Peers) -> bool {
        if !(self.may_stand(peers) && self.is_free(peers) && self.durable.is_some()) {
            return false;
        }
        // A successor's heartbeat carries the resignation, which frees the voters.
        if self.awaited_successor(peers) == Some(peers.own()) {
            return true;
        }
        let statuses = || {
            peers
                .others()
                .filter_map(|index| Some((index, self.status_of(peers, index)?)))
        };
        let would_vote = statuses().filter(|(index, status)| {
            status.is_free && peers.heartbeats.is_heard_by(*index, peers.now)
        });
        // In a new group, a member that first hears of a later term would have to distrust its copy.
        let is_forming =
            self.term() == 0 && statuses().any(|(_, status)| status.role == RoleName::Recovering);
        self.local.preferences.priority.is_some()
            && !is_forming
            && peers.quorum().is_met(would_vote.map(|(index, _)| index))
            && self.obstacle(peers).is_none()
    }

    /// When this member stands, if nothing changes. Each delay is bounded, in case the preferred member reaches no majority.
    pub(super) fn stands_at(&self, peers: &Peers) -> Option<Instant> {
        let Role::Follower {
            electable_since: Some(since),
        } = self.role
        else {
            return None;
        };
        let timing = peers.timing();
        let for_successor = match self.awaited_successor(peers) {
            Some(index) if index == peers.own() => return Some(since),
            Some(index) if peers.is_healthy(index) => timing.election_timeout,
            Some(_) | None => Duration::ZERO,
        };
        let own = (
            self.local.preferences.priority?,
            Reverse(self.local.copies.outer().position),
            peers.own(),
        );
        let rivals = peers.others().filter_map(|index| {
            let status = self.status_of(peers, index)?;
            Some((
                status.preferences.priority?,
                Reverse(status.copies.outer().position),
                index,
            ))
        });
        let preferred = rivals.filter(|rival| (*rival < own) != prefers_stale(peers));
        let stagger = timing.election_timeout / peers.config().members.len() as u32
            * preferred.clone().count() as u32;
        // A member of a higher priority may have just started, and be unable to stand for `down_after`.
        let for_priority = if preferred.clone().any(|rival| rival.0 < own.0) {
            timing.down_after
        } else if self.expects_last_writer(peers) {
            timing.election_timeout
        } else {
            Duration::ZERO
        };
        Some(since.max(self.backoff_until) + for_successor.max(for_priority) + stagger)
    }

    /// When all members start together, the resignation of the last writer can arrive through a third member before its own heartbeat.
    fn expects_last_writer(&self, peers: &Peers) -> bool {
        let last = self.in_sync().and_then(|set| peers.index_of(&set.writer));
        peers.heartbeats.is_starting(peers.now)
            && last.is_some_and(|index| index != peers.own() && self.heard[index].is_none())
    }

    pub(super) fn stand_if_due(&mut self, peers: &Peers) {
        let Role::Follower { electable_since } = self.role else {
            return;
        };
        let electable_since = self
            .is_electable(peers)
            .then(|| electable_since.unwrap_or(peers.now));
        self.role = Role::Follower { electable_since };
        if self.stands_at(peers).is_none_or(|at| peers.now < at) {
            return;
        }
        // Copies may come from terms that no ballot knows, as when a group gets its first scope. New records must outrank them.
        let others = peers
            .others()
            .filter_map(|index| self.status_of(peers, index));
        let others = others
            .filter(|status| status.role != RoleName::Recovering && is_usable(peers, status))
            .map(|status| &status.copies);
        let copies = others
            .chain([&self.local.copies])
            .flat_map(kevy_proto::domain::Regions::values);
        let terms = copies
            .filter_map(|copy| Some(copy.position?.term))
            .chain([self.resignation.term]);
        if let Some(term) = terms.fold(self.term(), u64::max).checked_add(1) {
            self.adopt(term);
            self.ballot.vote = Vote::For(peers.own_id());
            self.role = Role::Candidate(Candidate {
                until: peers.now + peers.timing().election_timeout,
            });
            self.report(Event::Stood(term));
        }
    }

    pub(super) fn count_votes(&mut self, peers: &Peers, random: u64) {
        let Role::Candidate(Candidate { until }) = self.role else {
            return;
        };
        let (term, own) = (self.term(), Vote::For(peers.own_id()));
        let vote_of = |index: usize| {
            let ballot = &self
                .status_of(peers, index)
                .filter(|status| is_usable(peers, status))?
                .ballot;
            (ballot.term == term || peers.is_mutant(Mutation::CountOldVotes)).then_some(ballot.vote)
        };
        let supporters = peers.others().filter(|index| vote_of(*index) == Some(own));
        if until <= peers.now || self.resignation.term >= term {
            let votes = supporters.count() + 1;
            // A random backoff keeps two candidates from splitting the vote again.
            let backoff = random % (peers.timing().election_timeout.as_nanos() as u64).max(1);
            (self.role, self.backoff_until) =
                (Role::FOLLOWER, peers.now + Duration::from_nanos(backoff));
            self.report(Event::Lost(term, votes));
        } else if self.is_term_durable() && peers.quorum().is_met(supporters) {
            self.role = Role::CatchingUp(CatchingUp::new(peers.now));
            self.lease.reset();
            self.report(Event::Won(term));
        }
    }
}

/// The best copy stands first and lacks nothing, so these mutants also let the worst one win.
fn prefers_stale(peers: &Peers) -> bool {
    !peers.has_in_sync_sets()
        && (peers.is_mutant(Mutation::VoteForBehind)
            || peers.is_mutant(Mutation::OpenBeforeCatchUp))
}
