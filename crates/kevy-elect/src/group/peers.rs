//! The state that all of a member's elections share: the clock, the heartbeat rounds and the failure detector.

use super::Config;
use crate::Timing;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};
use kevy_proto::domain::{Heartbeat, RoleName};
use kevy_proto::election::NodeId;
use kevy_proto::lease::{Contact, Heartbeats, Liveness, Quorum};
use kevy_proto::mutant;
use kevy_proto::rounds::Rounds;
use kevy_proto::time::Instant;

/// The other members, as one member sees them. They are identified by their index in [`Config::members`].
#[derive(Clone, Debug)]
pub struct Peers {
    config: Arc<Config>,
    /// The state of each member. The entry of this member is not used.
    all: Vec<Peer>,
    pub(super) heartbeats: Heartbeats,
    pub(super) quorum: Quorum,
    pub(super) is_unhealthy: bool,
    /// The last reading of the clock.
    pub(super) now: Instant,
}

#[derive(Clone, Debug, Hash)]
struct Peer {
    liveness: Liveness,
    /// The sequence number of the member's last heartbeat. Heartbeats to that member echo it as an acknowledgement.
    round: Option<u64>,
    stream_port: Option<u16>,
    /// The peer's term, if it is the primary of a group without scopes.
    primary_term: Option<u64>,
    is_unhealthy: bool,
    is_heartbeat_due: bool,
}

/// The configuration never changes, so the model checker need not hash it.
impl Hash for Peers {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (
            &self.all,
            &self.heartbeats,
            self.quorum,
            self.is_unhealthy,
            self.now,
        )
            .hash(state);
    }
}

impl Peers {
    pub(super) fn new(config: Config, entropy: u64, now: Instant) -> Self {
        let (count, timing) = (config.members.len(), config.timing);
        assert!(config.own < count, "a member is in its own list");
        debug_assert!(
            config.members.is_sorted(),
            "members are found by binary search"
        );
        let mut heartbeats = Heartbeats::new(
            count,
            Rounds::new(entropy, timing.rounds()),
            timing.down_after,
            now,
        );
        mutant!(config.mutation, RestartDoesNotWait => heartbeats.end_startup(now));
        let peer = Peer {
            liveness: Liveness::new(now),
            round: None,
            stream_port: None,
            primary_term: None,
            is_unhealthy: false,
            is_heartbeat_due: false,
        };
        Self {
            all: vec![peer; count],
            heartbeats,
            quorum: Quorum::of_table(config.own, count),
            is_unhealthy: false,
            now,
            config: Arc::new(config),
        }
    }

    /// The election configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// This member's index.
    pub fn own(&self) -> usize {
        self.config.own
    }

    /// The name of a member.
    pub fn id(&self, index: usize) -> NodeId {
        self.config.members[index]
    }

    /// The index of a member.
    pub fn index_of(&self, id: &NodeId) -> Option<usize> {
        self.config.members.binary_search(id).ok()
    }

    /// The indexes of all other members.
    pub fn others(&self) -> impl Iterator<Item = usize> + Clone + use<> {
        let own = self.own();
        (0..self.all.len()).filter(move |index| *index != own)
    }

    /// The members that count for votes and leases.
    pub fn quorum(&self) -> Quorum {
        mutant!(self, QuorumOfLive => return self.quorum_of_live());
        self.quorum
    }

    /// Whether a member has been silent for `down_after`.
    pub fn is_down(&self, index: usize) -> bool {
        self.all[index].liveness.is_down()
    }

    /// Whether this member and those that are not down make a majority.
    pub fn hears_majority(&self) -> bool {
        (self.quorum).is_met(self.others().filter(|index| !self.is_down(*index)))
    }

    /// Whether a member has said that its disk is failing.
    pub fn is_unhealthy(&self, index: usize) -> bool {
        if index == self.own() {
            self.is_unhealthy
        } else {
            self.all[index].is_unhealthy
        }
    }

    /// Whether a member is up and has not reported a failing disk.
    pub fn is_healthy(&self, index: usize) -> bool {
        !self.is_down(index) && !self.is_unhealthy(index)
    }

    /// Whether heartbeats have lately passed in both directions.
    pub fn is_connected(&self, index: usize) -> bool {
        let is_silent = self.all[index]
            .liveness
            .is_silent_for(self.timing().down_after / 2, self.now);
        !is_silent && self.heartbeats.is_heard_by(index, self.now)
    }

    /// Whether the elections that follow a start of the whole group may still be under way.
    pub(crate) fn has_just_started(&self) -> bool {
        self.now < self.heartbeats.startup_end() + self.timing().down_after * 2
    }

    /// A member's replication port. `None` if it runs with scopes or has not been heard from.
    pub fn stream_port(&self, index: usize) -> Option<u16> {
        self.all[index].stream_port
    }

    /// The highest term of any live peer that runs without scopes and reports itself as the primary.
    pub fn primary_term(&self) -> Option<u64> {
        self.others()
            .filter(|index| !self.is_down(*index))
            .filter_map(|index| self.all[index].primary_term)
            .max()
    }

    pub(super) fn own_id(&self) -> NodeId {
        self.id(self.own())
    }

    pub(super) fn timing(&self) -> &Timing {
        &self.config.timing
    }

    pub(super) fn has_in_sync_sets(&self) -> bool {
        self.config.stream_port.is_none()
    }

    /// Records a heartbeat from member `from`. If it acknowledges one of our heartbeats, returns when ours was sent. That is a lower
    /// bound, on the local clock, for when the peer sent its own.
    pub(super) fn hear(
        &mut self,
        from: usize,
        heartbeat: &Heartbeat,
        now: Instant,
    ) -> Option<Instant> {
        self.now = self.now.max(now);
        let peer = &mut self.all[from];
        peer.liveness.hear(now);
        // Reply at once to a member that has just started, so that it need not wait a heartbeat interval for its first acknowledgement.
        peer.is_heartbeat_due |=
            peer.round.replace(heartbeat.round).is_none() || heartbeat.echo.is_none();
        (peer.stream_port, peer.is_unhealthy) = (heartbeat.stream_port, heartbeat.is_unhealthy);
        let status = heartbeat.stream_port.and(heartbeat.domains.first());
        peer.primary_term = status
            .filter(|status| status.role == RoleName::Writer)
            .map(|status| status.ballot.term);
        self.heartbeats.acknowledge(from, heartbeat.echo?)
    }

    pub(super) fn extend(&mut self, from: usize, contact: &Contact) {
        self.all[from].liveness.extend(contact);
    }

    pub(super) fn advance(&mut self, now: Instant) {
        self.now = self.now.max(now);
        for index in self.others() {
            self.all[index]
                .liveness
                .expire(self.config.timing.down_after, now);
        }
        if self.heartbeats.next_round() <= now {
            self.heartbeats
                .begin_round(self.config.timing.heartbeat, now);
            self.notify_all();
        }
    }

    pub(super) fn deadlines(&self) -> impl Iterator<Item = Instant> {
        self.others()
            .filter_map(|index| self.all[index].liveness.deadline(self.timing().down_after))
    }

    pub(super) fn notify(&mut self, index: usize) {
        self.all[index].is_heartbeat_due = true;
    }

    pub(super) fn notify_all(&mut self) {
        self.others().for_each(|index| self.notify(index));
    }

    pub(super) fn poll_heartbeat(&mut self) -> Option<(usize, Heartbeat)> {
        let to = self
            .others()
            .find(|index| core::mem::take(&mut self.all[*index].is_heartbeat_due))?;
        Some((to, self.heartbeat(self.id(to), self.all[to].round)))
    }

    /// A heartbeat without the statuses of the domains.
    pub(super) fn heartbeat(&self, to: NodeId, echo: Option<u64>) -> Heartbeat {
        Heartbeat {
            from: self.own_id(),
            to,
            table: 0,
            round: self.heartbeats.rounds().last(),
            echo,
            is_unhealthy: self.is_unhealthy,
            stream_port: self.config.stream_port,
            domains: Vec::new(),
        }
    }
}
