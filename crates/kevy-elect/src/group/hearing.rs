//! Handles the status in another member's heartbeat: adopts newer terms, grants and renews leases, and relearns a lost term.

use super::domain::Role;
use super::{Domain, Peers};
use crate::Event;
use crate::mark;
use kevy_proto::domain::{InSync, Regions, Resignation, RoleName, Status};
use kevy_proto::election::Vote;
use kevy_proto::lease::{Contact, Promise, Quorum};
use kevy_proto::mutant;
use kevy_proto::time::Instant;

/// The election status in another member's last heartbeat.
#[derive(Clone, Debug, Hash)]
pub(super) struct Heard {
    pub(super) status: Status,
    /// A lower bound on the time at which the heartbeat was sent.
    pub(super) sent_after: Option<Instant>,
    /// The sender's `scopes` setting assigns the same keys to this scope. Otherwise the status was derived from its overlapping scopes.
    pub(super) is_same_shape: bool,
}

/// The winner of a term, as a follower knows it.
#[derive(Clone, Copy, Debug, Hash)]
pub(super) struct Leader {
    pub(super) index: usize,
    pub(super) term: u64,
    /// The winner has become the writer, so followers may replicate from it.
    pub(super) is_open: bool,
    /// The promise to vote for nobody else, and the number of the leader's heartbeat round that it answers.
    pub(super) promise: Promise,
    pub(super) round: u64,
}

impl Domain {
    /// A member's last election status, if it is up and its `scopes` setting assigns the same keys to this scope.
    pub fn status_of(&self, peers: &Peers, index: usize) -> Option<&Status> {
        let heard = self.heard[index]
            .as_ref()
            .filter(|heard| heard.is_same_shape && !peers.is_down(index));
        heard.map(|heard| &heard.status)
    }

    /// The last status of a member, if it is up and its `scopes` setting divides these keys differently.
    pub fn differing_status_of(&self, peers: &Peers, index: usize) -> Option<&Status> {
        let heard = self.heard[index]
            .as_ref()
            .filter(|heard| !heard.is_same_shape && !peers.is_down(index));
        heard.map(|heard| &heard.status)
    }

    /// A lower bound on the time at which a member sent its last status.
    pub fn heard_after(&self, index: usize) -> Option<Instant> {
        self.heard[index].as_ref()?.sent_after
    }

    /// The index of the other member that leads the current term, unless it has gone silent or resigned.
    pub fn leader(&self, peers: &Peers) -> Option<usize> {
        self.current_leader()
            .filter(|leader| leader.promise.is_active(peers.now))
            .map(|leader| leader.index)
    }

    pub(super) fn current_leader(&self) -> Option<Leader> {
        self.leader
            .filter(|leader| leader.term == self.term() && leader.term > self.resignation.term)
    }

    /// Handles the election status of a member that assigns the same keys to this scope. Returns whether it needs an immediate heartbeat
    /// in reply.
    pub(super) fn hear(
        &mut self,
        peers: &Peers,
        from: usize,
        (status, round): (&Status, u64),
        sent_after: Option<Instant>,
    ) -> bool {
        self.record(
            peers,
            from,
            Heard {
                status: status.clone(),
                sent_after,
                is_same_shape: true,
            },
        );
        if matches!(self.role, Role::Recovering) || status.role == RoleName::Recovering {
            return false;
        }
        let claims_victory = matches!(status.role, RoleName::Elected | RoleName::Writer);
        if status.ballot.term > self.term() {
            self.adopt(status.ballot.term);
        } else if self.leads() && status.resignation.term > self.term() {
            // The sender reports that the leader of a later term has resigned, although it has not stored that term yet. Move to that
            // term.
            mark!(leader_hears_that_a_later_term_has_ended);
            self.adopt(status.resignation.term);
        } else if self.leads()
            && (status.resignation.term == self.term()
                || (claims_victory && status.ballot.term == self.term()))
        {
            // A term has two winners only if a member has voted twice, after its disk was restored. A new election settles that.
            self.report(Event::Conflict(self.term(), peers.id(from)));
            self.adopt(self.term().saturating_add(1));
        }
        self.resignation = self.resignation.max(status.resignation);
        let is_outdated = status.ballot.term < self.term();
        mutant!(peers, TrustLowerEpochs, is_outdated = false);
        if is_outdated {
            return false;
        }
        if self.leads() {
            self.take_promise(peers, from, status);
        } else if claims_victory && self.resignation.term < self.term() {
            return self.promise(peers, from, (status, round), sent_after);
        }
        false
    }

    /// Records the status of a member with a different `scopes` setting. Its vote is ignored, but its replication state is still valid.
    pub(super) fn record_differing(
        &mut self,
        peers: &Peers,
        from: usize,
        status: Status,
        sent_after: Option<Instant>,
    ) {
        self.record(
            peers,
            from,
            Heard {
                status,
                sent_after,
                is_same_shape: false,
            },
        );
    }

    fn record(&mut self, peers: &Peers, from: usize, heard: Heard) {
        self.learn_in_sync_sets(peers, &heard.status.ballot.in_sync);
        self.heard[from] = Some(heard);
    }

    /// Adopts those of `theirs` that are newer than this member's sets.
    pub(super) fn learn_in_sync_sets(&mut self, peers: &Peers, theirs: &Regions<Option<InSync>>) {
        if *theirs != self.ballot.in_sync && peers.has_in_sync_sets() {
            self.ballot.in_sync = self
                .ballot
                .in_sync
                .zip(theirs, |own, other| own.max(other).clone());
            // Move to the term of the newest in-sync set (the members with every acknowledged write), if it is higher than ours. Only an
            // election winner creates such a set, so that term has had a winner, perhaps under another `scopes` setting.
            let newest = self
                .ballot
                .in_sync
                .values()
                .flatten()
                .map(|set| set.start.term)
                .max();
            if let Some(term) = newest.filter(|term| *term > self.term()) {
                self.adopt(term);
            }
        }
    }

    /// Moves to a higher term, which ends any leadership or candidacy in the old term.
    pub(super) fn adopt(&mut self, term: u64) {
        assert!(term >= self.term(), "terms only grow");
        if self.leads() {
            self.report(Event::Deposed(self.term()));
            self.resign_in_favour_of(None);
        }
        if !matches!(self.role, Role::Recovering) {
            (self.role, self.ballot.vote) = (Role::FOLLOWER, Vote::None);
        }
        (self.ballot.term, self.goal) = (term, None);
    }

    /// Promises the leader not to vote for anyone else for `down_after`. Returns whether the leader needs an immediate
    /// reply, to start its lease or to learn this member's position for a hand-over.
    fn promise(
        &mut self,
        peers: &Peers,
        from: usize,
        (status, round): (&Status, u64),
        sent_after: Option<Instant>,
    ) -> bool {
        assert!(
            !self.leads() && self.lease.end().is_none(),
            "a winner resigns before it follows"
        );
        let (is_new, is_open) = (
            self.leader(peers) != Some(from),
            status.role == RoleName::Writer,
        );
        let promise = peers.heartbeats.promise(peers.now);
        self.leader = Some(Leader {
            index: from,
            term: self.term(),
            is_open,
            promise,
            round,
        });
        // The election is decided, so the candidacy backoff is no longer needed.
        (self.role, self.backoff_until) = (Role::FOLLOWER, self.backoff_until.min(peers.now));
        // The goal is the writer's position that this member must reach to count as caught up. Do not replace a pending goal: under load
        // the writer is ahead at every heartbeat, so it would never be reached.
        if is_open && self.goal.is_none() {
            self.goal = status.copies.outer().position.zip(sent_after);
        }
        is_new || (status.preferences.invited.is_some() && !peers.has_in_sync_sets())
    }

    /// Counts a follower's promise not to vote towards the lease, starting when the answered heartbeat was sent.
    /// Starting now would let a late reply extend the lease beyond the promise.
    fn take_promise(&mut self, peers: &Peers, from: usize, status: &Status) {
        if let Some(sent_at) = status
            .promise
            .and_then(|round| peers.heartbeats.rounds().sent_at(round))
        {
            mutant!(peers, LeaseFromArrival, sent_at = peers.now);
            self.lease.grant(from, sent_at);
        }
    }

    pub(super) fn renew_lease(&mut self, peers: &Peers) {
        if self.leads() {
            let quorum = peers.quorum();
            mutant!(peers, SkipLease, quorum = Quorum::of_table(0, 1));
            self.lease.renew(quorum, peers.timing().lease);
        }
    }

    pub(super) fn handle_contact(&mut self, peers: &Peers, from: usize, contact: &Contact) {
        if let Some(leader) = self.leader.as_mut().filter(|leader| leader.index == from) {
            leader.promise.extend(contact, peers.timing().down_after);
        }
        self.lease.extend(from, contact, peers.timing().lease);
        self.renew_lease(peers);
    }

    /// The newest term whose leader is known to have resigned, with its chosen successor.
    pub fn resignation(&self) -> Resignation {
        self.resignation
    }

    /// Marks this member as caught up and trusted once it has synced a position that the writer reported since this member started. Even
    /// if its data was lost, repaired or replaced, it then has every write that it acknowledged before the restart.
    pub(super) fn reach_goal(&mut self) {
        let synced = self.local.synced;
        if let Some((_, at)) = self.goal.take_if(|(position, _)| synced >= Some(*position)) {
            self.caught_up_at = Some(at);
            if !core::mem::replace(&mut self.ballot.is_trusted, true) {
                self.report(Event::Trusted(self.term()));
            }
        }
    }

    /// Lets elections rely on this member's data again. The caller must have verified that it has every write that it acknowledged.
    pub fn trust(&mut self) {
        if matches!(self.role, Role::Follower { .. }) && !self.ballot.is_trusted {
            // This member may have voted in this term before it lost its disk, so it must not vote in it again.
            (self.ballot.is_trusted, self.ballot.vote) = (true, Vote::Unknown);
        }
    }

    /// Relearns a lost term, as the highest term among enough members to intersect every majority that this member was part of.
    pub(super) fn recover(&mut self, peers: &Peers) {
        if !matches!(self.role, Role::Recovering) {
            return;
        }
        // Count only answers sent after this member's start-up wait. By then, any election in which it cast a now forgotten vote has
        // ended.
        let answers = peers.others().filter_map(|index| {
            let heard = self.heard[index].as_ref()?;
            // Members with and without scopes number their terms separately, so only members of the same kind count.
            let is_informed = peers.has_in_sync_sets() == peers.stream_port(index).is_none();
            (is_informed && !peers.heartbeats.is_starting(heard.sent_after?))
                .then_some((index, &heard.status))
        });
        let have_ballots = answers
            .clone()
            .map(|(index, status)| (index, status.role != RoleName::Recovering));
        // A member that comes from a group without scopes has lost nothing, so it need not hear those that stay down. It still waits for
        // a while, since it cannot tell its directory from an old image of it.
        let has_log = |(_, status): &(usize, &Status)| {
            let position = status.copies.outer().position;
            position.is_some_and(|position| position.term > 0)
        };
        let is_accounted_for =
            |index| peers.is_down(index) || answers.clone().any(|(other, _)| other == index);
        let is_first_scope = self.local.is_converted
            && !peers.has_just_started()
            && peers.others().all(is_accounted_for)
            && (peers.quorum()).is_met(answers.clone().filter(has_log).map(|(index, _)| index));
        if is_first_scope || (peers.heartbeats).can_recover(peers.quorum(), have_ballots, peers.now)
        {
            let term = answers.fold(self.term(), |term, (_, status)| {
                term.max(status.ballot.term)
            });
            // This member may have voted in that term before it lost its state, so its vote is unknown. Its data counts as complete only
            // in term 0, when it cannot have acknowledged any write.
            (self.ballot.term, self.ballot.vote, self.ballot.is_trusted) =
                (term, Vote::Unknown, term == 0);
            self.role = Role::FOLLOWER;
            self.report(Event::Recovered(term));
        }
    }
}
