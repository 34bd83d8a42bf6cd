//! The election state of one *domain*: a set of keys with a single writer, such as a scope.

use super::catch_up::CatchingUp;
use super::hearing::{Heard, Leader};
use super::voting::Candidate;
use super::writing::Writer;
use super::{Fetch, Peers};
use crate::Event;
use alloc::collections::VecDeque;
use alloc::vec;
use alloc::vec::Vec;
use kevy_proto::domain::{
    Ballot, Copy, InSync, Position, Preferences, Regions, Resignation, RoleName, Shape, Status,
    Stem, Successor,
};
use kevy_proto::election::Vote;
use kevy_proto::lease::Lease;
use kevy_proto::mutant;
use kevy_proto::time::Instant;

/// The maximum number of queued events. They are only for logging, so further ones are dropped.
const MOST_EVENTS: usize = 64;

/// One member's election state for one set of keys with a single writer: a scope (a configured key prefix), or all keys outside any
/// scope.
#[derive(Clone, Debug, Hash)]
pub struct Domain {
    shape: Shape,
    pub(super) role: Role,
    pub(super) ballot: Ballot,
    /// The term and vote on disk. Only these durable values are announced to other members.
    pub(super) durable: Option<Ballot>,
    pub(super) local: Local,
    /// The election status in each member's last heartbeat.
    pub(super) heard: Vec<Option<Heard>>,
    /// The last known leader, and the promise to vote for nobody else for a time. The promise holds even after the leader's term ends.
    pub(super) leader: Option<Leader>,
    pub(super) resignation: Resignation,
    pub(super) lease: Lease,
    /// This member does not stand for election before this time.
    pub(super) backoff_until: Instant,
    /// The writer's replication position that this member must reach to be caught up, and a lower bound on when the writer reported it.
    pub(super) goal: Option<(Position, Instant)>,
    /// This member durably has all writes made before this time.
    pub(super) caught_up_at: Option<Instant>,
    /// The last term in which this member logged that it refused a vote. It limits that message to one per term.
    pub(super) refused_in: u64,
    /// The election state that was last announced to the other members. A change triggers an immediate heartbeat.
    announced: Option<(RoleName, bool, Resignation, Preferences)>,
    events: VecDeque<Event>,
}

#[derive(Clone, Debug, Hash)]
pub(super) enum Role {
    /// The stored term and vote are lost. The member does not vote, grant leases or replicate until it has relearned the term.
    Recovering,
    Follower {
        /// Since when this member could win an election.
        electable_since: Option<Instant>,
    },
    Candidate(Candidate),
    CatchingUp(CatchingUp),
    /// The member has won and caught up, and the server is logging the first entry of the new term.
    Opening,
    Writer(Writer),
    /// Writes are stopped while the successor receives the last of them.
    HandingOver(Writer, Successor),
}

impl Role {
    pub(super) const FOLLOWER: Self = Self::Follower {
        electable_since: None,
    };
}

/// The local replication state and preferences that the host (a server or an embedded store) reports to the election.
#[derive(Clone, Debug, Hash)]
pub struct Local {
    /// The state of the local data, by key prefix. The positions cover every write that this member has acknowledged.
    pub copies: Regions<Copy>,
    /// The replication position up to which the local data survives a power loss.
    pub synced: Option<Position>,
    /// The last term that the group may have used in its other mode, with or without scopes, if `copies` cannot show it. This member
    /// stands and votes only in later terms.
    pub written_in: u64,
    /// The local settings that affect the election, such as this member's priority as a candidate.
    pub preferences: Preferences,
    /// The indexes of untrusted members whose data continues this member's history, so that a winner may fetch it.
    pub related: Vec<usize>,
    /// This member must not stand for election, not even as the target of a hand-over.
    pub is_withdrawn: bool,
    /// A full sync is loaded and is being made durable. The local replication position is about to jump, so this member delays its vote,
    /// which depends on comparing that position with the candidate's.
    pub is_finishing_sync: bool,
    /// The term in which some thread of the server may still be acknowledging writes. While it is set, this member does not announce that
    /// it has resigned that term.
    pub lease_in_use: Option<u64>,
    /// The host acknowledges no more writes of terms before this one, so its position is final even if that term is not stored yet.
    /// The term and the vote can then be stored together.
    pub sealed_term: u64,
    /// How many followers have each acknowledged write (`min_replicas_to_write`). If that is unset, those in the in-sync set have it.
    pub min_replicas: Option<usize>,
    /// This member has no election state because the group has only just got its first scope. Its copy is intact.
    pub is_converted: bool,
}

/// What the election requires the server to do with the keys that it governs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Duty<'a> {
    /// Do not change the keys, and send them to the election winner if it asks.
    Wait,
    /// Replicate from the member at this index.
    Follow(usize),
    /// Fetch keys from another member, and report the progress.
    Fetch(&'a Fetch),
    /// This member has won, and no reachable member has newer data. The host may call [`Domain::begin_opening`].
    Ready,
    /// Log the first record of the term, and then call [`Domain::open`].
    Open,
    /// Serve followers, and accept writes while [`Domain::may_acknowledge`] is true.
    Write,
}

impl Domain {
    pub(super) fn new(peers: &Peers, stem: &Stem, shape: Shape, stored: Option<Ballot>) -> Self {
        mutant!(peers, BlankVotes if stored.is_none(),
            stored = Some(crate::mutants::blank_ballot(stem)));
        let ballot = stored.clone().unwrap_or_else(|| Ballot::lost(stem));
        mutant!(peers, IncompleteCopyVotes if stored.is_some(),
            ballot = Ballot { is_trusted: true, ..ballot });
        // If this member was the writer before the restart, it starts as having resigned that term, since its lease is gone. The others
        // may then vote without waiting for the lease to expire, so it is re-elected at once.
        let last = ballot.in_sync.only().and_then(Option::as_ref);
        let own_term = last
            .filter(|set| set.writer == peers.own_id() && set.shape == shape)
            .map(|set| set.start.term);
        let members = peers.config().members.len();
        Self {
            shape,
            role: if stored.is_some() {
                Role::FOLLOWER
            } else {
                Role::Recovering
            },
            ballot,
            durable: stored,
            local: Local {
                copies: Regions::uniform(stem, Copy::default()),
                synced: None,
                written_in: 0,
                preferences: Preferences::default(),
                related: Vec::new(),
                is_withdrawn: false,
                is_finishing_sync: false,
                lease_in_use: None,
                sealed_term: 0,
                min_replicas: Some(0),
                is_converted: false,
            },
            heard: vec![None; members],
            leader: None,
            resignation: Resignation {
                term: own_term.unwrap_or(0),
                successor: None,
            },
            lease: Lease::new(members),
            backoff_until: peers.now,
            goal: None,
            caught_up_at: None,
            refused_in: 0,
            announced: None,
            events: VecDeque::new(),
        }
    }

    /// A checksum of the key prefixes that this election governs. Members vote for each other only if theirs are equal.
    pub fn shape(&self) -> Shape {
        self.shape
    }

    /// The newest term that this member knows.
    pub fn term(&self) -> u64 {
        self.ballot.term
    }

    /// The current term and vote, which may not be durable yet.
    pub fn ballot(&self) -> &Ballot {
        &self.ballot
    }

    /// The term and vote on disk, or `None` if they are lost.
    pub fn durable(&self) -> Option<&Ballot> {
        self.durable.as_ref()
    }

    /// The newest list of the members that have every acknowledged write (the in-sync set). Keys under a prefix recently removed from
    /// `scopes` may have a different one.
    pub fn in_sync(&self) -> Option<&InSync> {
        self.ballot.in_sync.outer().as_ref()
    }

    /// The term and vote, if they have changed and must be written to disk.
    pub fn unsaved(&self) -> Option<&Ballot> {
        Some(&self.ballot).filter(|ballot| {
            !matches!(self.role, Role::Recovering) && self.durable() != Some(*ballot)
        })
    }

    /// Records that the term and vote in `ballot` have reached the disk.
    ///
    /// # Panics
    /// If its term is older than that of the last stored ballot, or newer than this member's.
    pub fn handle_stored(&mut self, ballot: Ballot) {
        assert!(
            self.durable().is_none_or(|old| old.term <= ballot.term),
            "stored terms only grow"
        );
        assert!(
            ballot.term <= self.term(),
            "a term is adopted before it is stored"
        );
        if self.durable() != Some(&ballot) {
            (self.durable, self.announced) = (Some(ballot), None);
        }
    }

    /// The replication state and preferences that the server last reported to the election.
    pub fn local(&self) -> &Local {
        &self.local
    }

    /// The local replication state and preferences, for the server to update.
    pub fn local_mut(&mut self) -> &mut Local {
        &mut self.local
    }

    /// This member's role. A new writer reports `Elected` until a majority has stored its first in-sync set (the members that have every
    /// acknowledged write).
    pub fn role(&self) -> RoleName {
        match &self.role {
            Role::Recovering => RoleName::Recovering,
            Role::Follower { .. } => RoleName::Follower,
            Role::Candidate(_) => RoleName::Candidate,
            Role::Writer(writer) | Role::HandingOver(writer, _) if writer.is_established() => {
                RoleName::Writer
            }
            Role::CatchingUp(_) | Role::Opening | Role::Writer(_) | Role::HandingOver(..) => {
                RoleName::Elected
            }
        }
    }

    /// Whether this member has won its term.
    pub fn leads(&self) -> bool {
        matches!(self.role(), RoleName::Elected | RoleName::Writer)
    }

    /// What the server must do with the keys in this member's current role: wait, replicate, fetch or write.
    pub fn duty(&self) -> Duty<'_> {
        match &self.role {
            Role::Recovering | Role::Candidate(_) => Duty::Wait,
            // Replicate only once the term is on disk. Otherwise a crash could take this member back to the writer of an earlier term.
            Role::Follower { .. } => match self.current_leader() {
                Some(leader) if leader.is_open && self.is_term_durable() => {
                    Duty::Follow(leader.index)
                }
                Some(_) | None => Duty::Wait,
            },
            Role::CatchingUp(catching_up) => catching_up.duty(),
            Role::Opening => Duty::Open,
            Role::Writer(_) | Role::HandingOver(..) => Duty::Write,
        }
    }

    /// The lease of the term that this member has won.
    pub fn lease(&self) -> &Lease {
        &self.lease
    }

    /// Whether this member may acknowledge a write to a client at `now`.
    pub fn may_acknowledge(&self, now: Instant) -> bool {
        self.role() == RoleName::Writer && self.lease.is_valid(now)
    }

    /// A time such that this member durably has every write made before it.
    pub fn caught_up_at(&self) -> Option<Instant> {
        self.caught_up_at
    }

    /// Removes and returns the next election event to log.
    pub fn poll_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    pub(super) fn report(&mut self, event: Event) {
        if self.events.len() < MOST_EVENTS {
            self.events.push_back(event);
        }
    }

    /// Whether the current term is stored on disk.
    pub fn is_term_durable(&self) -> bool {
        self.durable()
            .is_some_and(|durable| durable.term == self.term())
    }

    pub(super) fn advance(&mut self, peers: &Peers, random: u64) {
        self.recover(peers);
        self.reach_goal();
        self.vote(peers);
        self.stand_if_due(peers);
        self.count_votes(peers, random);
        self.renew_lease(peers);
        self.catch_up(peers);
        self.establish(peers);
        self.check(peers);
    }

    fn check(&self, peers: &Peers) {
        assert!(
            self.leads() || self.lease.end().is_none(),
            "only a winner has a lease"
        );
        if matches!(self.role, Role::Candidate(_)) {
            assert_eq!(
                self.ballot.vote,
                Vote::For(peers.own_id()),
                "a candidate counts its own vote"
            );
        }
        if let Duty::Follow(from) | Duty::Fetch(&Fetch { from, .. }) = self.duty() {
            assert_ne!(from, peers.own(), "keys come from another member");
        }
        if self.leads() {
            assert!(
                self.current_leader().is_none(),
                "a winner has promised its term to nobody"
            );
            let durable = self.durable().map(|ballot| (ballot.term, ballot.vote));
            assert_eq!(
                durable,
                Some((self.term(), Vote::For(peers.own_id()))),
                "a winner has stored its own vote"
            );
            assert!(
                self.resignation.term < self.term(),
                "a resigned term is over"
            );
        }
    }

    pub(super) fn deadline(&self, peers: &Peers) -> Option<Instant> {
        match &self.role {
            Role::Recovering | Role::Opening => None,
            Role::Follower { .. } => self
                .stands_at(peers)
                .or(self.leader.map(|leader| leader.promise.end())),
            Role::Candidate(candidate) => candidate.until,
            Role::CatchingUp(_) | Role::Writer(_) | Role::HandingOver(..) => self.lease.end(),
        }
    }

    /// Whether the status has changed in a way that needs an immediate heartbeat. New positions wait for the regular one.
    pub(super) fn take_news(&mut self, peers: &Peers) -> bool {
        let news = Some((
            self.announced_role(peers),
            self.is_free(peers),
            self.announced_resignation(),
            self.local.preferences,
        ));
        core::mem::replace(&mut self.announced, news) != news
    }

    /// Whether this member leads but receives no heartbeats from a majority. The others may still receive its heartbeats.
    fn is_isolated(&self, peers: &Peers) -> bool {
        self.leads()
            && !peers
                .quorum()
                .is_met(peers.others().filter(|index| !peers.is_down(*index)))
    }

    /// The role to send in heartbeats. An isolated leader poses as a follower: the others' replies could not reach it
    /// to renew its lease, and their promises not to vote would keep them from replacing it.
    fn announced_role(&self, peers: &Peers) -> RoleName {
        if self.is_isolated(peers) {
            RoleName::Follower
        } else {
            self.role()
        }
    }

    fn announced_resignation(&self) -> Resignation {
        Some(self.resignation)
            .filter(|resignation| Some(resignation.term) != self.local.lease_in_use)
            .unwrap_or_default()
    }

    pub(super) fn status(&self, peers: &Peers) -> Status {
        let ballot = self.durable();
        mutant!(peers, PersistAfterAnswer if self.durable.is_some(), ballot = Some(&self.ballot));
        // The role and the promise to vote for nobody else belong to the current term, which must not be announced until it is durable.
        let is_current = self.is_term_durable();
        mutant!(peers, PersistAfterAnswer if self.durable.is_some(), is_current = true);
        Status {
            role: match ballot {
                None => RoleName::Recovering,
                Some(_) if is_current => self.announced_role(peers),
                Some(_) => RoleName::Follower,
            },
            ballot: ballot.cloned().unwrap_or_else(|| self.ballot.disowned()),
            promise: self
                .current_leader()
                .filter(|_| is_current)
                .map(|leader| leader.round),
            is_free: is_current && self.is_free(peers),
            resignation: self.announced_resignation(),
            copies: self.local.copies.clone(),
            preferences: Preferences {
                priority: self
                    .local
                    .preferences
                    .priority
                    .filter(|_| self.may_stand(peers) && !self.is_isolated(peers)),
                ..self.local.preferences
            },
        }
    }
}
