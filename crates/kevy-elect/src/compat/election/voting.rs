//! Who stands, who votes for whom, and who has won.

use super::Election;
use crate::compat::peer::Answer;
use crate::compat::role::Candidacy;
use crate::{Effect, Mutation, Report, Role};
use alloc::collections::{BTreeMap, BTreeSet};
use core::time::Duration;
use kevy_proto::election::{Accept, Ballot, NodeId, Offer, Positions, Refusal, Refuse, Vote};
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;

impl Election {
    /// Whether this member would vote for somebody.
    pub(super) fn is_free(&self, now: Instant) -> bool {
        let remembers = self.ballot.is_some() && !self.is_hollow();
        let may = remembers && !self.heartbeats.is_starting(now);
        let bound = self.is_bound(now) && !self.mutated(Mutation::ForgetDownAfter);
        may && !self.role.leads() && !bound
    }

    /// While held, this member does not stand: its group is forming, it has not got the group's first data yet, or its disk is sick.
    pub fn hold_bootstrap(&mut self, is_held: bool, now: Instant) {
        if core::mem::replace(&mut self.is_bootstrap_held, is_held) != is_held {
            self.watch_support(now);
        }
    }

    /// Notes since when a majority would vote.
    ///
    /// Nobody stands in a new cluster before everybody who is there knows that it is new: who learns of it later has to take its
    /// copy for a lost one.
    pub(super) fn watch_support(&mut self, now: Instant) {
        let blank = |index: usize| self.peers[index].blank && !self.peers[index].is_down();
        let new = self.is_bootstrap_held || (self.epoch() == Epoch(0) && self.others().any(blank));
        let waits = self.role == Role::Follower(None) && self.handed.is_none() && !new;
        let supports = |index: &usize| {
            self.peers[*index].would_vote() && self.heartbeats.is_heard_by(*index, now)
        };
        let can_win = || self.is_voter() && self.quorum().is_met(self.others().filter(supports));
        if waits && self.is_free(now) && !self.is_mixed() && can_win() {
            self.willing_since = self.willing_since.or(Some(now));
        } else {
            self.willing_since = None;
        }
    }

    /// When this member stands if nothing changes. The one that is furthest stands at once, the next one a little later, so that
    /// somebody stands also if the furthest cannot be heard by a majority.
    pub(super) fn stands_at(&self) -> Option<Instant> {
        let since = self.willing_since?;
        let better = self.others().filter(|index| self.is_better(*index)).count();
        let members = self.peers.len().max(1) as u32;
        let stagger = self.timing().election_timeout / members;
        let wait: Duration = stagger * better as u32;
        // Stagger after backoff too: voters' backoffs expire together.
        Some(since.max(self.rest_until) + wait)
    }

    /// Whether a member should be primary rather than this one. Ties go to the smaller name.
    fn is_better(&self, index: usize) -> bool {
        let own = self.positions.rank();
        let smaller = index < self.config.0.membership.own_index();
        let rank = self.peers[index]
            .rank()
            .filter(|_| self.quorum.is_voter(index));
        rank.is_some_and(|rank| {
            if rank == own {
                smaller
            } else {
                (rank > own) != self.prefers_stale()
            }
        })
    }

    /// Asks for votes, in a new epoch. The own vote is the first.
    pub(super) fn stand(&mut self, now: Instant) {
        let Some(epoch) = self.epoch().0.checked_add(1).map(Epoch) else {
            return;
        };
        let own = self.config.0.membership.own().id;
        let kept = self.old_votes();
        self.adopt(epoch, Vote::For(own), now);
        self.role = Role::Candidate(Candidacy {
            until: now + self.timing().election_timeout,
            accepted: kept,
            refused: BTreeSet::new(),
        });
        self.effects.push_back(Effect::BecameCandidate { epoch });
        self.begin_round(now);
    }

    /// None but under a mutation.
    fn old_votes(&self) -> BTreeMap<usize, Positions> {
        match &self.role {
            Role::Candidate(candidacy) if self.mutated(Mutation::CountOldVotes) => {
                candidacy.accepted.clone()
            }
            Role::Starting
            | Role::Follower(_)
            | Role::Candidate(_)
            | Role::Elected(_)
            | Role::Primary(_) => BTreeMap::new(),
        }
    }

    /// Whether a member's vote is still asked for: also by an elected member, since the more voters it has, the less it depends on
    /// any of them.
    pub(super) fn is_asked_still(&self, index: usize) -> bool {
        match &self.role {
            Role::Candidate(candidacy) => {
                !candidacy.accepted.contains_key(&index) && !candidacy.refused.contains(&index)
            }
            Role::Elected(catching) => !catching.accepted.contains_key(&index),
            Role::Starting | Role::Follower(_) | Role::Primary(_) => false,
        }
    }

    /// A candidacy that takes too long has failed, and the next one waits for a while that is left to chance.
    pub(super) fn end_candidacy(&mut self, random: u64, now: Instant) {
        let Role::Candidate(candidacy) = &self.role else {
            return;
        };
        if now < candidacy.until {
            return;
        }
        let votes = candidacy.accepted.len() + 1;
        let epoch = self.epoch();
        self.report(Report::CandidacyFailed { epoch, votes });
        let longest = self.timing().election_timeout.as_nanos() as u64;
        let rest = Duration::from_nanos(random % longest.max(1));
        if self.mutated(Mutation::CountOldVotes) {
            return self.stand(now);
        }
        self.rest_until = now + rest;
        self.role = Role::Follower(None);
        self.watch_support(now);
    }

    pub(super) fn handle_offer(&mut self, from: usize, offer: &Offer, now: Instant) {
        self.resigned = self.resigned.max(offer.resigned);
        self.end_needless_wait(now);
        let judged = self.judge(from, offer, now);
        let (candidate, epoch) = (self.id_of(from), offer.epoch);
        let answer = match judged {
            Ok(positions) => {
                self.vote(candidate, now);
                Answer::Accept { epoch, positions }
            }
            Err(reason) => {
                self.report(Report::VoteRefused {
                    candidate,
                    epoch,
                    reason,
                });
                Answer::Refuse {
                    offered: epoch,
                    reason,
                }
            }
        };
        self.peers[from].due.answer = Some(answer);
    }

    /// Whether a candidate gets this member's vote. A member that is bound to a primary does not even take the candidate's epoch:
    /// whoever cannot hear the primary shall not depose it for those who can.
    fn judge(&mut self, from: usize, offer: &Offer, now: Instant) -> Result<Positions, Refusal> {
        let Some(ballot) = self.ballot else {
            return Err(Refusal::Blank);
        };
        if offer.epoch < ballot.epoch && !self.mutated(Mutation::TrustLowerEpochs) {
            return Err(Refusal::Stale);
        }
        if ballot.hollow {
            return Err(Refusal::Blank);
        }
        if self.heartbeats.is_starting(now) {
            return Err(Refusal::Starting);
        }
        let candidate = self.id_of(from);
        if self.is_loyal(candidate, offer.epoch, now) {
            return Err(Refusal::HasPrimary);
        }
        if offer.epoch > ballot.epoch {
            self.adopt(offer.epoch, Vote::None, now);
        }
        let positions = offer.positions.clone();
        match self.ballot.map(|ballot| ballot.vote) {
            Some(Vote::For(other)) if other != candidate => Err(Refusal::Voted),
            // Also a vote that was withheld stays so, when it is asked for again. Who has joined the elected one's branch is further by that.
            Some(Vote::For(_) | Vote::None)
                if self.is_behind(&positions) && !self.has_joined(offer.epoch) =>
            {
                Err(Refusal::Behind)
            }
            Some(Vote::For(_) | Vote::None) => Ok(positions),
            Some(Vote::Unknown) | None => Err(Refusal::Voted),
        }
    }

    /// Whether this member has a primary, or is one with a lease, that is not the candidate itself.
    fn is_loyal(&self, candidate: NodeId, offered: Epoch, now: Instant) -> bool {
        let leader = match &self.role {
            Role::Follower(Some(leader)) => Some(leader.id),
            Role::Starting
            | Role::Follower(None)
            | Role::Candidate(_)
            | Role::Elected(_)
            | Role::Primary(_) => None,
        };
        if leader == Some(candidate) && offered == self.epoch() {
            return false;
        }
        if self.mutated(Mutation::ForgetDownAfter) {
            return false;
        }
        self.is_bound(now) || self.has_lease(now)
    }

    fn is_behind(&self, candidate: &Positions) -> bool {
        let is_behind = match &self.before_mixture {
            Some(before) => !candidate.covers(before),
            None => candidate.rank() < self.positions.rank(),
        };
        is_behind && !self.mutated(Mutation::VoteForBehind) && !self.prefers_stale()
    }

    /// With one position the furthest member stands first and lacks nothing, so these mutants also let the stalest one win.
    fn prefers_stale(&self) -> bool {
        (self.mutated(Mutation::VoteForBehind) || self.mutated(Mutation::OpenBeforeCatchUp))
            && self.positions.shards().len() == 1
    }

    /// Whether a shard's state is of what the primary of `epoch` wrote.
    fn has_joined(&self, epoch: Epoch) -> bool {
        let mut shards = self.positions.shards().iter();
        shards.any(|shard| shard.epoch >= epoch)
    }

    fn vote(&mut self, candidate: NodeId, now: Instant) {
        debug_assert!(
            !self.heartbeats.is_starting(now),
            "a forgotten promise may be active"
        );
        debug_assert!(
            !self.is_hollow(),
            "a member that needs a resync does not vote"
        );
        let epoch = self.epoch();
        let ballot = Ballot {
            epoch,
            vote: Vote::For(candidate),
            hollow: self.is_hollow(),
        };
        if self.ballot != Some(ballot) {
            self.set_ballot(ballot);
            self.report(Report::Voted { candidate, epoch });
        }
        // The candidate shall have its time.
        self.rest_until = self.rest_until.max(now + self.timing().election_timeout);
    }

    /// The shards may have come further than the candidate while the ballot was written: then the vote is spent, but not given.
    pub(super) fn withhold_votes(&mut self) {
        for index in self.others() {
            let Some(Answer::Accept { epoch, positions }) = &self.peers[index].due.answer else {
                continue;
            };
            if self.is_behind(positions) {
                self.peers[index].due.answer = Some(Answer::Refuse {
                    offered: *epoch,
                    reason: Refusal::Behind,
                });
            }
        }
    }

    pub(super) fn handle_accept(&mut self, from: usize, accept: &Accept, now: Instant) {
        if self.ballot.is_some() && accept.epoch > self.epoch() {
            self.adopt(accept.epoch, Vote::None, now);
        }
        if accept.epoch != self.epoch() && !self.mutated(Mutation::CountOldVotes) {
            return;
        }
        let positions = accept.positions.clone();
        match &mut self.role {
            Role::Candidate(candidacy) if now < candidacy.until => {
                candidacy.accepted.insert(from, positions);
                self.count_votes(now);
            }
            Role::Elected(catching) => {
                catching.accepted.insert(from, positions);
            }
            Role::Starting | Role::Follower(_) | Role::Candidate(_) | Role::Primary(_) => {}
        }
    }

    /// A majority of the table has elected this member; its own vote counts when it is durable.
    pub(super) fn count_votes(&mut self, now: Instant) {
        let Role::Candidate(candidacy) = &self.role else {
            return;
        };
        let own = (self.durable == self.ballot).then(|| self.config.0.membership.own_index());
        let voters = candidacy.accepted.keys().copied().chain(own);
        if self.quorum().is_met_by(voters) && self.is_voter() && !self.is_mixed() {
            let accepted = candidacy.accepted.clone();
            self.win(accepted, now);
        }
    }

    pub(super) fn handle_refuse(&mut self, from: usize, refuse: Refuse, now: Instant) {
        if self.ballot.is_some() && refuse.epoch > self.epoch() {
            // The next candidacy is at a higher epoch than the voter's.
            return self.adopt(refuse.epoch, Vote::None, now);
        }
        let (epoch, others, quorum) = (self.epoch(), self.others(), self.quorum());
        let Role::Candidate(candidacy) = &mut self.role else {
            return;
        };
        // A voter that starts, or is bound, may come round while the candidacy lasts.
        let final_word = matches!(
            refuse.reason,
            Refusal::Stale | Refusal::Behind | Refusal::Voted
        );
        if refuse.offered == epoch && final_word {
            candidacy.refused.insert(from);
            if !quorum.is_met(others.filter(|index| !candidacy.refused.contains(index))) {
                candidacy.until = now;
            }
        }
    }
}
