//! Decides when a member stands for election and whom it votes for, and counts the votes.
//!
//! Votes only ensure that a term has one winner, whose lease begins after all earlier leases have ended. The winner
//! then fetches the newest data, so the choice of winner does not affect safety.

use super::catch_up::CatchingUp;
use super::domain::Role;
use super::{Domain, Peers};
use crate::Event;
use crate::mark;
use core::cmp::Reverse;
use core::time::Duration;
use kevy_proto::domain::{RoleName, Successor};
use kevy_proto::election::Vote;
use kevy_proto::mutant;
use kevy_proto::time::Instant;

#[derive(Clone, Debug, Hash)]
pub(super) struct Candidate {
    /// When the candidacy times out. That must be before a voter that has lost its disk, and so forgotten its vote, could vote again.
    /// The time counts from when the candidate's own ballot is stored, since nobody hears of it before.
    pub(super) until: Option<Instant>,
}

impl Domain {
    /// Whether this member would vote in the next term.
    pub(super) fn is_free(&self, peers: &Peers) -> bool {
        self.may_vote(peers, self.term().saturating_add(1))
    }

    /// Whether this member may vote in `term`, which requires that no lease still depends on its promise to vote for nobody else.
    fn may_vote(&self, peers: &Peers, term: u64) -> bool {
        let resigned = self.resignation.term;
        let is_bound = self
            .leader
            .is_some_and(|leader| leader.term > resigned && leader.promise.is_active(peers.now));
        mutant!(peers, ForgetDownAfter, is_bound = false);
        // Before a restart, this member may have promised a leader to vote for nobody else. So it does not vote for `down_after` after
        // starting, unless the previous term's leader is known to have resigned. The only voter of a group has had no other leader.
        let may_be_bound = peers.heartbeats.is_starting(peers.now)
            && !peers.quorum.is_met(core::iter::empty())
            && (resigned == 0 || resigned < term.saturating_sub(1));
        matches!(self.role, Role::Follower { .. } | Role::Candidate(_))
            && (self.ballot.is_trusted || self.do_all_vote(peers))
            && !may_be_bound
            && !is_bound
    }

    /// Whether members that may have lost data vote too. In a group without scopes they normally do not, because a winner must catch up
    /// with a majority that has lost none. `SCOPE TAKEOVER` waives that.
    fn do_all_vote(&self, peers: &Peers) -> bool {
        let is_forced = |index| {
            self.status_of(peers, index)
                .is_some_and(|status| status.copies.outer().is_forced)
        };
        peers.has_in_sync_sets()
            || self.local.copies.outer().is_forced
            || peers.others().any(is_forced)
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
        // A term with two writers would make the data of the first look foreign. The candidate stands again above the one it now hears.
        if self.term() <= self.local.written_in {
            if self.term() < self.local.written_in {
                self.adopt(self.local.written_in);
            }
            return;
        }
        if self.local.is_finishing_sync {
            mark!(vote_awaits_end_of_full_sync);
            return;
        }
        // Without scopes, refuse a candidate that is behind this member: electing the newest data is quicker than fetching it. The local
        // position can still grow until the host has stopped replicating, so the vote waits for that, unless the candidate is the old
        // writer's chosen successor, which has every write.
        let is_final = self.local.sealed_term >= self.term() || self.is_term_durable();
        let is_successor = self.successor().is_some_and(|successor| successor.id == id);
        // A member that will not stand itself has to vote, or nobody could be elected. The winner then fetches its writes.
        let will_stand = self.ballot.is_trusted && self.local.preferences.priority.is_some();
        let is_behind = will_stand && position < self.local.copies.outer().position;
        mutant!(peers, VoteForBehind | OpenBeforeCatchUp if !peers.has_in_sync_sets(),
            is_behind = false);
        if peers.has_in_sync_sets() || (!is_behind && (is_successor || is_final)) {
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

    /// The successor that the last writer chose when it resigned. It remains valid through the following term.
    pub fn successor(&self) -> Option<Successor> {
        self.resignation
            .successor
            .filter(|_| self.term().saturating_sub(1) <= self.resignation.term)
    }

    /// The index of the chosen successor, as long as this member has heard of no later writer. The successor's term can arrive through
    /// one of its voters before its own heartbeat does, so the others must wait for the successor in that term too.
    fn pending_successor(&self, peers: &Peers) -> Option<usize> {
        let has_later_writer = self
            .leader
            .is_some_and(|leader| leader.term > self.resignation.term);
        peers.index_of(&self.successor().filter(|_| !has_later_writer)?.id)
    }

    /// The index of the chosen successor, as long as no new election has started.
    fn awaited_successor(&self, peers: &Peers) -> Option<usize> {
        peers.index_of(
            &self
                .successor()
                .filter(|_| self.term() == self.resignation.term)?
                .id,
        )
    }

    /// The pre-vote: whether this member could win. A hopeless candidacy would only depose a writer that others still reach.
    fn is_electable(&self, peers: &Peers) -> bool {
        if !(self.may_stand(peers) && self.is_free(peers) && self.durable.is_some()) {
            return false;
        }
        // The successor needs no pre-vote: its heartbeat carries the old writer's resignation, which frees the others to vote.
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
        // In a new group, wait until no member is recovering. One that first saw a term above 0 would have to assume that it lost data.
        let is_forming =
            self.term() == 0 && statuses().any(|(_, status)| status.role == RoleName::Recovering);
        self.local.preferences.priority.is_some()
            && !is_forming
            && peers.quorum().is_met(would_vote.map(|(index, _)| index))
            && self.obstacle(peers).is_none()
    }

    /// When this member will stand for election. It yields to preferred members only for a bounded time, since they may fail to win.
    pub(super) fn stands_at(&self, peers: &Peers) -> Option<Instant> {
        let Role::Follower {
            electable_since: Some(since),
        } = self.role
        else {
            return None;
        };
        let timing = peers.timing();
        if self.awaited_successor(peers) == Some(peers.own()) {
            return Some(since);
        }
        let for_successor = match self.pending_successor(peers) {
            Some(index) if index != peers.own() && peers.is_healthy(index) => {
                timing.election_timeout
            }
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
        let preferred = rivals.filter(|rival| {
            mutant!(peers, VoteForBehind | OpenBeforeCatchUp if !peers.has_in_sync_sets()
                => return *rival >= own);
            *rival < own
        });
        // Wait one time slot for each preferred member, so that candidates do not split the vote.
        let stagger = timing.election_timeout / peers.config().members.len() as u32
            * preferred.clone().count() as u32;
        // Give a rival with a higher priority (a lower number) a head start of `down_after`. If it has just restarted, it cannot stand
        // sooner.
        let for_priority = if preferred.clone().any(|rival| rival.0 < own.0) {
            timing.down_after
        } else if self.expects_last_writer(peers) {
            timing.election_timeout
        } else {
            Duration::ZERO
        };
        Some(since.max(self.backoff_until) + for_successor.max(for_priority) + stagger)
    }

    /// Whether this member has just started and not yet heard from the last writer, and so should give it time to be re-elected. When all
    /// members start together, that writer's resignation can arrive through a third member before its own heartbeat.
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
        // Choose a term above those in all members' replication positions too. They can exceed every stored election term, as when a group
        // gets its first scope.
        let others = peers
            .others()
            .filter_map(|index| Some((index, self.status_of(peers, index)?)));
        let others = others
            .filter(|(index, status)| {
                status.role != RoleName::Recovering && self.is_usable(peers, *index, status)
            })
            .map(|(_, status)| &status.copies);
        let copies = others
            .chain([&self.local.copies])
            .flat_map(kevy_proto::domain::Regions::values);
        let terms = copies
            .filter_map(|copy| Some(copy.position?.term))
            .chain([self.resignation.term]);
        let known = terms.fold(self.term(), u64::max);
        mark!(only_the_log_knows_the_last_term if self.local.written_in > known && !peers.has_in_sync_sets());
        if let Some(term) = known.max(self.local.written_in).checked_add(1) {
            self.adopt(term);
            self.ballot.vote = Vote::For(peers.own_id());
            self.role = Role::Candidate(Candidate { until: None });
            self.report(Event::Stood(term));
        }
    }

    pub(super) fn count_votes(&mut self, peers: &Peers, random: u64) {
        let is_announced = self.is_term_durable();
        let Role::Candidate(Candidate { until }) = &mut self.role else {
            return;
        };
        if is_announced {
            until.get_or_insert(peers.now + peers.timing().election_timeout);
        }
        let is_over = until.is_some_and(|until| until <= peers.now);
        let (term, own) = (self.term(), Vote::For(peers.own_id()));
        let vote_of = |index: usize| {
            let ballot = &self
                .status_of(peers, index)
                .filter(|status| status.ballot.is_trusted || self.do_all_vote(peers))?
                .ballot;
            mutant!(peers, CountOldVotes => return Some(ballot.vote));
            (ballot.term == term).then_some(ballot.vote)
        };
        let supporters = peers.others().filter(|index| vote_of(*index) == Some(own));
        if is_over || self.resignation.term >= term {
            let votes = supporters.count() + 1;
            mark!(vote_on_a_scope_is_split if peers.has_in_sync_sets() && is_over
                && peers.others().any(|index| vote_of(index) == Some(Vote::For(peers.id(index)))));
            // A random backoff keeps two candidates from splitting the vote again.
            let backoff = random % (peers.timing().election_timeout.as_nanos() as u64).max(1);
            (self.role, self.backoff_until) =
                (Role::FOLLOWER, peers.now + Duration::from_nanos(backoff));
            self.report(Event::Lost(term, votes));
        } else if is_announced && peers.quorum().is_met(supporters) {
            self.role = Role::CatchingUp(CatchingUp::new(peers.now));
            self.lease.reset();
            self.report(Event::Won(term));
        }
    }
}
