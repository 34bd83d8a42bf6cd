//! One member's election.
//!
//! ```text
//! starting --> follower --> candidate --> elected --> primary
//!                 ^  ^          |            |           |
//!                 |  +----------+            |           |      not enough votes; another has won
//!                 +--------------------------+-----------+      a higher epoch; given up; handed over
//! ```
//!
//! **How to wire it.** After every `handle_*` call drain [`Election::poll_effect`], then [`Election::poll_message`] and send what
//! comes, each message over the connection to its receiver; any of them may be lost. Call [`Election::handle_timeout`] at
//! [`Election::deadline`]. `now` never goes back, also while the machine sleeps (`CLOCK_BOOTTIME`). Whoever is about to tell a client
//! that a write is done reads the clock then, and asks [`Election::may_acknowledge`]. Replication takes nothing from, and
//! acknowledges nothing to, a primary whose epoch [`Election::takes_epoch`] refuses; it follows only whom [`Effect::Follow`] names.

mod catching_up;
mod compat;
mod handover;
mod hearing;
mod members;
mod shard_count;
mod speaking;
mod voting;

pub use handover::HandoverRefused;

use crate::Memory;
use crate::compat::peer::Peer;
use crate::{Config, Effect, Mutation, Report, Role, Timing};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use handover::Handed;
use kevy_proto::election::{Ballot, Envelope, Message, NodeId, Positions, Vote};
use kevy_proto::lease::{FOREVER, Heartbeats, Lease, Promise, Quorum};
use kevy_proto::replication::Epoch;
use kevy_proto::rounds::Rounds;
use kevy_proto::time::Instant;
use members::Resync;

/// How many effects may wait for an owner that does not drain them. Beyond it messages are ignored as if they had been lost.
pub const MAX_QUEUED_EFFECTS: usize = 256;

/// One member's election.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Election {
    config: Shared,
    /// The epoch and the vote; none while they are lost.
    ballot: Option<Ballot>,
    /// What of it is durable.
    durable: Option<Ballot>,
    role: Role,
    /// The last promise, and the epoch to whose winner it was made.
    promise: Option<(Epoch, Promise)>,
    /// That winner's place.
    promised_to: usize,
    /// The newest epoch whose primary has given it up for good.
    resigned: Epoch,
    /// This member has given its epoch to another.
    handed: Option<Handed>,
    positions: Positions,
    /// While the shards hold a mixture that no primary had: how far they were before.
    before_mixture: Option<Positions>,
    /// In the order of the table; the own place is not used.
    peers: Vec<Peer>,
    heartbeats: Heartbeats,
    quorum: Quorum,
    /// Since when a majority would vote.
    willing_since: Option<Instant>,
    /// Before it, this member does not stand.
    rest_until: Instant,
    /// The owner does not allow it to stand yet.
    is_bootstrap_held: bool,
    lease: Lease,
    /// Whom the owner was told to follow.
    followed: Option<(NodeId, Epoch)>,
    /// What a change of members waits for.
    resync: Option<Resync>,
    /// While its copy is lost, or for that: how far it has to come, as the primary of this epoch first said.
    resync_goal: Option<(Epoch, Positions)>,
    effects: VecDeque<Effect>,
}

/// Configuration never changes: it takes no part in hashing.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Shared(Arc<Config>);

impl Hash for Shared {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

impl Election {
    /// A member that starts. `positions`: how far its shards are. `entropy`: random bits, other ones at each start.
    pub fn new(
        config: Config,
        memory: Memory,
        positions: Positions,
        entropy: u64,
        now: Instant,
    ) -> Self {
        let ballot = match memory {
            Memory::Ballot(ballot) => Some(Ballot {
                hollow: ballot.hollow && !config.mutation.is(Mutation::IncompleteCopyVotes),
                ..ballot
            }),
            Memory::Lost if config.mutation.is(Mutation::BlankVotes) => Some(Ballot::default()),
            Memory::Lost => None,
        };
        let timing = config.timing;
        let members = config.membership.members().len();
        let rounds = Rounds::new(entropy, timing.rounds());
        let mut heartbeats = Heartbeats::new(members, rounds, timing.down_after, now);
        if config.mutation.is(Mutation::RestartDoesNotWait) {
            heartbeats.end_startup(now);
        }
        let mut election = Self {
            quorum: Quorum::of_table(config.membership.own_index(), members),
            config: Shared(Arc::new(config)),
            ballot,
            durable: ballot,
            role: Role::Starting,
            promise: None,
            promised_to: 0,
            resigned: Epoch(0),
            handed: None,
            positions,
            before_mixture: None,
            peers: (0..members).map(|_| Peer::new(now)).collect(),
            heartbeats,
            willing_since: None,
            rest_until: now,
            is_bootstrap_held: false,
            lease: Lease::new(members),
            followed: None,
            resync: None,
            resync_goal: None,
            effects: VecDeque::new(),
        };
        if ballot.is_none() {
            election.report(Report::BallotLost);
        }
        election
    }

    /// What is to be done next, in order.
    pub fn poll_effect(&mut self) -> Option<Effect> {
        self.effects.pop_front()
    }

    /// When [`Election::handle_timeout`] wants to be called next.
    pub fn deadline(&self) -> Instant {
        let special = match &self.role {
            Role::Starting => self.ballot.map(|_| self.heartbeats.startup_end()),
            Role::Follower(Some(_)) => self.promise.map(|(_, promise)| promise.end()),
            Role::Follower(None) => self.stands_at(),
            Role::Candidate(candidacy) => Some(candidacy.until),
            Role::Elected(_) => None,
            Role::Primary(reign) => self.lease.end().filter(|_| !reign.fenced),
        };
        let next_round = self.heartbeats.next_round();
        special.map_or(next_round, |at| at.min(next_round))
    }

    /// Time has passed. `random`: random bits, used to spread candidacies.
    pub fn handle_timeout(&mut self, random: u64, now: Instant) {
        if self.effects.len() >= MAX_QUEUED_EFFECTS {
            return;
        }
        self.advance(now);
        self.end_candidacy(random, now);
        if self.stands_at().is_some_and(|at| at <= now) {
            self.stand(now);
        }
        if self.heartbeats.next_round() <= now {
            self.begin_round(now);
        }
    }

    /// A message has come.
    pub fn handle_message(&mut self, envelope: &Envelope, now: Instant) {
        if self.effects.len() >= MAX_QUEUED_EFFECTS {
            return;
        }
        let Some(from) = self.admit(envelope) else {
            return;
        };
        if !self.is_compatible(from, &envelope.message, now) {
            return;
        }
        self.hear(from, now);
        match &envelope.message {
            Message::Heartbeat(heartbeat) => self.handle_heartbeat(from, heartbeat, now),
            Message::Offer(offer) => self.handle_offer(from, offer, now),
            Message::Accept(accept) => self.handle_accept(from, accept, now),
            Message::Refuse(refuse) => self.handle_refuse(from, *refuse, now),
            Message::Handover(handover) => self.handle_handover(handover.epoch, now),
            Message::Unknown => {}
        }
        self.advance(now);
    }

    /// The sender's place, if it is a member of the same table who speaks to this one.
    fn admit(&mut self, envelope: &Envelope) -> Option<usize> {
        let membership = &self.config.0.membership;
        let from = membership.index_of(&envelope.from);
        let from = from.filter(|from| *from != membership.own_index());
        if from.is_none() || envelope.to != membership.own().id {
            self.report(Report::Stranger {
                from: envelope.from,
                to: envelope.to,
            });
            return None;
        }
        if envelope.table != membership.checksum() {
            let member = envelope.from;
            self.report(Report::OtherTable { member });
            return None;
        }
        from
    }

    /// A ballot is durable, and nothing that comes from primaries of lower epochs is acknowledged any more. `positions`: how far
    /// the shards are since then.
    pub fn handle_persisted(&mut self, ballot: &Ballot, positions: Positions, now: Instant) {
        self.positions = positions;
        if self.ballot.as_ref() == Some(ballot) {
            self.durable = Some(*ballot);
            self.withhold_votes();
            self.count_votes(now);
        }
        self.advance(now);
        self.follow_leader();
    }

    /// The shards have come further.
    pub fn handle_positions(&mut self, positions: Positions, now: Instant) {
        self.positions = positions;
        self.advance(now);
    }

    /// The shards may hold halves of transactions from now on, and acknowledge nothing beyond `before`, where they were until
    /// now; `None`: they are whole again.
    ///
    /// Nobody must begin a branch on a mixture, or on a shard that was fetched from one. So such a member is not elected, and
    /// votes only for who needs nothing of it.
    pub fn handle_mixture(&mut self, before: Option<Positions>, now: Instant) {
        self.before_mixture = before;
        self.count_votes(now);
        self.advance(now);
    }

    /// Whether the shards hold a [mixture](Election::handle_mixture).
    pub fn is_mixed(&self) -> bool {
        self.before_mixture.is_some()
    }

    /// How far this member counts as being. An elected one makes its own mixture whole by catching up.
    fn counted_positions(&self) -> &Positions {
        let before = self.before_mixture.as_ref().filter(|_| !self.role.leads());
        before.unwrap_or(&self.positions)
    }

    /// Does what is due because something has changed or time has passed.
    fn advance(&mut self, now: Instant) {
        self.watch_members(now);
        self.learn_epoch(now);
        self.wake(now);
        self.release_leader(now);
        self.tend_catching(now);
        self.tend_reign(now);
        self.tend_handover(now);
        self.watch_support(now);
    }

    /// A member that has waited long enough, and knows its epoch, takes part.
    fn wake(&mut self, now: Instant) {
        if self.role == Role::Starting && !self.heartbeats.is_starting(now) && self.ballot.is_some()
        {
            self.role = Role::Follower(None);
        }
    }

    /// A new round of heartbeats, and what goes with each.
    fn begin_round(&mut self, now: Instant) {
        self.heartbeats.begin_round(self.timing().heartbeat, now);
        for index in self.others() {
            let offer = self.is_asked_still(index);
            let due = &mut self.peers[index].due;
            due.heartbeat = true;
            due.offer |= offer;
        }
        if let Some(handed) = self.handed {
            self.peers[handed.target].due.handover = Some(handed.epoch);
        }
    }

    /// Takes a higher epoch: whatever this member was in the old one is over.
    fn adopt(&mut self, epoch: Epoch, vote: Vote, now: Instant) {
        debug_assert!(epoch > self.epoch());
        let old = self.epoch();
        let role = core::mem::replace(&mut self.role, Role::Follower(None));
        match role {
            Role::Starting => self.role = Role::Starting,
            Role::Follower(Some(_)) => self.effects.push_back(Effect::LostPrimary { epoch: old }),
            Role::Follower(None) | Role::Candidate(_) => {}
            Role::Primary(reign) => self.deposed(old, Some(epoch), reign.handing),
            Role::Elected(_) => self.deposed(old, Some(epoch), None),
        }
        for peer in &mut self.peers {
            (peer.due.answer, peer.due.offer) = (None, false);
        }
        self.willing_since = None;
        self.set_ballot(Ballot {
            epoch,
            vote,
            hollow: self.is_hollow(),
        });
        self.wake(now);
    }

    /// Whether its copy of the data is not to be counted on.
    fn is_hollow(&self) -> bool {
        self.ballot.is_some_and(|ballot| ballot.hollow)
    }

    fn set_ballot(&mut self, ballot: Ballot) {
        debug_assert!(ballot.epoch >= self.epoch(), "epochs only grow");
        self.ballot = Some(ballot);
        self.effects.push_back(Effect::Persist(ballot));
    }

    fn report(&mut self, report: Report) {
        if self.effects.len() < MAX_QUEUED_EFFECTS {
            self.effects.push_back(Effect::Report(report));
        }
    }

    fn mutated(&self, mutation: Mutation) -> bool {
        self.config.0.mutation.is(mutation)
    }

    fn timing(&self) -> Timing {
        self.config.0.timing
    }

    fn others(&self) -> impl Iterator<Item = usize> + use<> {
        self.config.0.membership.others()
    }

    fn id_of(&self, index: usize) -> NodeId {
        self.config.0.membership.members()[index].id
    }
}

/// What can be asked at any time.
impl Election {
    /// Whether the reply to a write may leave at `now`: this member has opened writes, and its lease has not run out. To be asked
    /// after the write was carried out and replicated, right before the reply leaves.
    pub fn may_acknowledge(&self, now: Instant) -> bool {
        let lease = self.mutated(Mutation::SkipLease) || self.lease.is_valid(now);
        matches!(self.role, Role::Primary(_)) && lease
    }

    /// Until when [`Election::may_acknowledge`] holds if nothing more is heard; none if it does not.
    pub fn lease_end(&self) -> Option<Instant> {
        let end = if self.mutated(Mutation::SkipLease) {
            Some(FOREVER)
        } else {
            self.lease.end()
        };
        end.filter(|_| matches!(self.role, Role::Primary(_)))
    }

    /// Whether a stream from a primary of this epoch may be followed and acknowledged.
    pub fn takes_epoch(&self, epoch: Epoch) -> bool {
        self.has_durable_epoch() && epoch >= self.epoch()
    }

    /// Whether a crash would not make it forget its epoch.
    fn has_durable_epoch(&self) -> bool {
        let durable = self.durable.map(|ballot| ballot.epoch);
        durable.is_some() && durable == self.ballot.map(|ballot| ballot.epoch)
    }

    /// The newest epoch that is known.
    pub fn epoch(&self) -> Epoch {
        self.ballot.map_or(Epoch(0), |ballot| ballot.epoch)
    }

    /// The epoch and the vote; none while they are lost.
    pub fn ballot(&self) -> Option<&Ballot> {
        self.ballot.as_ref()
    }

    /// What this member is.
    pub fn role(&self) -> &Role {
        &self.role
    }

    /// Who is primary, as far as this member knows: itself, whom it follows, or nobody.
    pub fn primary(&self) -> Option<NodeId> {
        match &self.role {
            Role::Primary(_) => Some(self.config.0.membership.own().id),
            Role::Follower(Some(leader)) => Some(leader.id).filter(|_| leader.open),
            Role::Starting | Role::Follower(None) | Role::Candidate(_) | Role::Elected(_) => None,
        }
    }

    /// Whether a member has not been heard for `down_after`. The own one never is, nor one that is not in the table.
    pub fn is_down(&self, id: &NodeId) -> bool {
        let index = self.config.0.membership.index_of(id);
        index.is_some_and(|index| self.peers[index].is_down())
    }

    /// Whether its copy has no entry, not even the one with which each primary begins, and another voter's may have some.
    pub fn may_lack_first_entries(&self) -> bool {
        self.positions.rank().offsets == 0 && self.may_be_behind()
    }

    /// Whether another voter is ahead of it, or is not heard.
    pub fn may_be_behind(&self) -> bool {
        let is_ahead = |positions: &Positions| positions.rank() > self.positions.rank();
        let voters = self.others().filter(|index| self.quorum.is_voter(*index));
        let mut peers = voters.map(|index| &self.peers[index]);
        peers.any(|peer| peer.is_down() || peer.positions.as_ref().is_none_or(is_ahead))
    }

    /// Whether another member has last said that it is ahead.
    pub fn is_anyone_ahead(&self) -> bool {
        let mut all = self.peers.iter().filter_map(|peer| peer.positions.as_ref());
        all.any(|positions| positions.rank() > self.positions.rank())
    }

    /// The members of the group that have not been heard for `down_after`.
    pub fn down(&self) -> impl Iterator<Item = NodeId> {
        let voters = self.others().filter(|index| self.quorum.is_voter(*index));
        let down = voters.filter(|index| self.peers[*index].is_down());
        down.map(|index| self.id_of(index))
    }

    /// The members that are ignored because they last reported another number of positions.
    #[doc(hidden)]
    pub fn mismatched(&self) -> impl Iterator<Item = NodeId> {
        let found = self
            .others()
            .filter(|index| self.peers[*index].mismatched.is_some());
        found.map(|index| self.id_of(index))
    }

    /// Where a member's shard 0 streams its log, as it said last.
    pub fn stream_port(&self, id: &NodeId) -> Option<u16> {
        let index = self.config.0.membership.index_of(id)?;
        self.peers[index].stream_port
    }

    /// What it was configured with.
    pub fn config(&self) -> &Config {
        &self.config.0
    }
}
