//! Elects the writer of each *domain*: a scope, or the keys outside any scope (docs/decisions/0011-elections.md).
//!
//! ```text
//! recovering --> follower --> candidate --> catching up --> opening --> writer --> handing over
//!                   ^             |              |             |          |             |
//!                   +-------------+--------------+-------------+----------+-------------+
//!                     too few votes, a higher term, or a resignation
//! ```
//!
//! A [`Group`] has the heartbeats and the failure detector, and a [`Domain`] for each set of keys. It knows nothing of sockets,
//! files or keys. Its host
//! * reports its replication state with [`Domain::local_mut`], and calls [`Group::advance`] after any input and at [`Group::deadline`];
//! * stores the term and vote from [`Domain::unsaved`], but only once it neither writes nor follows in an earlier term;
//! * sends what [`Group::poll_heartbeat`] returns, and does what [`Domain::duty`] says;
//! * reads the clock and asks [`Domain::may_acknowledge`] before each reply to a write.
//!
//! These items are internal to kevy, and may change.

mod catch_up;
mod copies;
mod coverage;
mod domain;
mod hearing;
mod peers;
mod voting;
mod writing;

pub use catch_up::{Fetch, Obstacle};
pub use domain::{Domain, Duty, Local};
pub use peers::Peers;

use crate::{Mutation, Timing};
use alloc::vec::Vec;
use kevy_proto::domain::{
    Ballot, Heartbeat, Preferences, Regions, RoleName, Shape, Status, Stem, enclosing,
};
use kevy_proto::election::NodeId;
use kevy_proto::lease::{Contact, Quorum};
use kevy_proto::mutant;
use kevy_proto::time::Instant;

/// A member's election configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// The ids of all members, sorted.
    pub members: Vec<NodeId>,
    /// This member's index in `members`.
    pub own: usize,
    /// The key prefix of each scope, which has its own election. The empty prefix stands for the keys outside any scope.
    pub stems: Vec<Stem>,
    /// The replication port in a group without scopes, and `None` in one with scopes, so it also selects the election rules. Without
    /// scopes, writes wait for a number of members, and a winner catches up with a majority. With scopes, writes wait for a stored list of
    /// members (the in-sync set), and a winner catches up with any one of them.
    pub stream_port: Option<u16>,
    /// The timeouts.
    pub timing: Timing,
    /// A deliberate bug, for tests.
    pub mutation: Mutation,
}

/// One member's election state: the heartbeats, the failure detector, and one election for each scope.
#[derive(Clone, Debug, Hash)]
pub struct Group {
    peers: Peers,
    domains: Vec<Domain>,
}

impl Group {
    /// Creates a member from its `stored` terms and votes, which may be lost or date from a different `scopes` setting.
    /// `entropy` must differ at each start.
    pub fn new(config: Config, stored: &[Ballot], entropy: u64, now: Instant) -> Self {
        let peers = Peers::new(config, entropy, now);
        let (stems, stored): (_, Vec<_>) = (&peers.config().stems, stored.iter().collect());
        let old_stems: Vec<_> = stored
            .iter()
            .map(|ballot| ballot.in_sync.stem().clone())
            .collect();
        let domains = stems.iter().enumerate().map(|(index, stem)| {
            let shape = Shape::of(stem, stems);
            let ballot = match index_of_shape(&old_stems, stem, shape) {
                Some(same) => Some(stored[same].clone()).filter(|ballot| !ballot.is_lost()),
                None if stored.iter().any(|ballot| ballot.is_lost()) => None,
                None => Ballot::inherit(&stored, stems, index),
            };
            let mut domain = Domain::new(&peers, stem, shape, ballot);
            // A lost ballot can still have in-sync sets, from another member's directory. They show that the group is not new.
            let sets = Regions::inherit(stored.iter().map(|ballot| &ballot.in_sync), stems, index);
            if let Some(sets) = sets.filter(|_| domain.durable().is_none()) {
                domain.learn_in_sync_sets(&peers, &sets);
                domain.ballot.is_adopted = stored.iter().all(|ballot| ballot.is_adopted);
            }
            domain
        });
        Self {
            domains: domains.collect(),
            peers,
        }
    }

    /// The state of the other members, which the elections of all scopes share.
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// The election state of each scope, in the order of [`Config::stems`].
    pub fn domains(&self) -> &[Domain] {
        &self.domains
    }

    /// One scope's election state for the caller to update, with the state of the peers that its methods need.
    pub fn domain_mut(&mut self, index: usize) -> (&mut Domain, &Peers) {
        (&mut self.domains[index], &self.peers)
    }

    /// Sets the members that count for votes and leases. Call it before passing in the heartbeat that changed the member list.
    pub fn set_quorum(&mut self, quorum: Quorum) {
        self.peers.quorum = quorum;
    }

    /// Sets whether this member's disk is failing. Such a member does not stand for election, and
    /// nobody waits for it.
    pub fn set_unhealthy(&mut self, is_unhealthy: bool) {
        if core::mem::replace(&mut self.peers.is_unhealthy, is_unhealthy) != is_unhealthy {
            self.peers.notify_all();
        }
    }

    /// Handles a heartbeat from another member of this group.
    pub fn handle_heartbeat(&mut self, heartbeat: &Heartbeat, now: Instant) {
        let sender = self
            .peers
            .index_of(&heartbeat.from)
            .filter(|index| *index != self.peers.own());
        let Some(from) = sender.filter(|_| is_well_formed(heartbeat)) else {
            return;
        };
        let sent_after = self.peers.hear(from, heartbeat, now);
        let theirs: Vec<_> = heartbeat
            .domains
            .iter()
            .map(|status| status.copies.stem().clone())
            .collect();
        let is_same_mode = heartbeat.stream_port.is_none() == self.peers.has_in_sync_sets();
        for (index, domain) in self.domains.iter_mut().enumerate() {
            let stems = &self.peers.config().stems;
            let same = if theirs == *stems {
                Some(index)
            } else {
                index_of_shape(&theirs, &stems[index], domain.shape())
            };
            mutant!(self.peers, IgnoreShapes if theirs != *stems,
                same = theirs.iter().position(|stem| *stem == stems[index]));
            // The sender takes part in this scope's election only if its `scopes` setting gives the scope the same keys, so that no key
            // gets two writers. Otherwise only its replication state is recorded.
            if let Some(same) = same.filter(|_| is_same_mode) {
                if domain.hear(
                    &self.peers,
                    from,
                    (&heartbeat.domains[same], heartbeat.round),
                    sent_after,
                ) {
                    self.peers.notify(from);
                }
            } else if let Some(status) = translate(&heartbeat.domains, stems, index) {
                domain.record_differing(&self.peers, from, status, sent_after);
            }
        }
    }

    /// Extends liveness and leases by the keep-alive pings exchanged with member `from`. Before calling any method with a clock reading,
    /// the caller must pass in all pings from before that reading.
    pub fn handle_contact(&mut self, from: usize, contact: &Contact) {
        self.peers.extend(from, contact);
        self.domains
            .iter_mut()
            .for_each(|domain| domain.handle_contact(&self.peers, from, contact));
    }

    /// Runs the timeouts and state transitions that are due. `random` staggers the retries of failed candidates.
    pub fn advance(&mut self, random: u64, now: Instant) {
        self.peers.advance(now);
        for domain in &mut self.domains {
            domain.advance(&self.peers, random);
            if domain.take_news(&self.peers) {
                self.peers.notify_all();
            }
        }
    }

    /// The latest time at which to call [`Group::advance`] again.
    pub fn deadline(&self) -> Instant {
        let times = self
            .domains
            .iter()
            .filter_map(|domain| domain.deadline(&self.peers));
        let times = times
            .chain([self.peers.heartbeats.startup_end()])
            .chain(self.peers.deadlines());
        times
            .filter(|at| *at > self.peers.now)
            .fold(self.peers.heartbeats.next_round(), Instant::min)
    }

    /// Sends all members a heartbeat without waiting for the heartbeat interval.
    pub fn notify_all(&mut self) {
        self.peers.notify_all();
    }

    /// Sends all members a heartbeat whose round began no earlier than `since`, so that a reply proves its sender was alive after that.
    pub fn probe(&mut self, since: Instant, now: Instant) {
        let (rounds, interval) = (
            self.peers.heartbeats.rounds(),
            self.peers.timing().heartbeat,
        );
        if rounds.sent_at(rounds.last()) < Some(since) {
            self.peers.heartbeats.begin_round(interval, now);
        }
        self.notify_all();
    }

    /// The answer to a `heartbeat` from a server that is about to join, and is not in this member's table yet. It lets that server
    /// follow. The host fills in `table`.
    pub fn answer_guest(&self, heartbeat: &Heartbeat) -> Heartbeat {
        let mut answer = self.peers.heartbeat(heartbeat.from, Some(heartbeat.round));
        answer.domains = self.statuses();
        // The guest would answer an invitation at once, and so would this member in turn.
        for status in &mut answer.domains {
            status.preferences.invited = None;
        }
        answer
    }

    fn statuses(&self) -> Vec<Status> {
        let domains = self.domains.iter();
        domains.map(|domain| domain.status(&self.peers)).collect()
    }

    /// The next heartbeat to send, with the index of its receiver. The host fills in `table`, the checksum of the member list.
    pub fn poll_heartbeat(&mut self) -> Option<(usize, Heartbeat)> {
        let (to, mut heartbeat) = self.peers.poll_heartbeat()?;
        heartbeat.domains = self.statuses();
        Some((to, heartbeat))
    }
}

fn is_well_formed(heartbeat: &Heartbeat) -> bool {
    heartbeat
        .domains
        .iter()
        .all(|status| status.copies.stem() == status.ballot.in_sync.stem())
}

/// The index in the prefix list `stems` of the scope with the prefix `stem`, if the checksum of its key set equals `shape`.
fn index_of_shape(stems: &[Stem], stem: &Stem, shape: Shape) -> Option<usize> {
    stems
        .iter()
        .position(|other| other == stem)
        .filter(|_| Shape::of(stem, stems) == shape)
}

/// Derives an election status for the local scope at `index` from the statuses of a member with a different `scopes` setting.
fn translate(theirs: &[Status], stems: &[Stem], index: usize) -> Option<Status> {
    let outer = &theirs[enclosing(
        theirs.iter().map(|status| status.copies.stem()),
        &stems[index],
    )?];
    let ballots: Vec<_> = theirs.iter().map(|status| &status.ballot).collect();
    let is_recovering = theirs
        .iter()
        .any(|status| status.role == RoleName::Recovering);
    Some(Status {
        ballot: Ballot::inherit(&ballots, stems, index)?,
        role: if is_recovering {
            RoleName::Recovering
        } else {
            outer.role
        },
        promise: None,
        is_free: false,
        resignation: outer.resignation,
        copies: Regions::inherit(theirs.iter().map(|status| &status.copies), stems, index)?,
        preferences: Preferences {
            priority: None,
            ..outer.preferences
        },
    })
}
