//! This node's part in electing a primary: the machine of `kevy-elect` joined to connections, a file, and the shards.
//!
//! ```text
//! other members <-> links <-> Election (shard 0) --> steps --> change of role, on all shards
//!                                |      ^                        stop, seal, catch up, lead, follow
//!                 elect.meta <---+      +--- positions of all shards
//!                 lease, to all shards --> replies wait for it
//! ```
//!
//! The machine decides; [`steps`] carries out what it says, one step at a time, in the order in which it says it. A ballot is
//! written only when nothing from primaries of lower epochs is acknowledged any more, which every shard has confirmed, and nothing
//! is sent to anybody before it is durable.

mod ballot;
mod handover;
mod links;
mod mixture;
mod part;
mod report;
mod steps;

pub use ballot::{BallotError, read_ballot};
pub(crate) use handover::Succession;
pub use links::is_of_election;
pub(crate) use part::Part;

use crate::settings::Settings;
use crate::shard::Shard;
use kevy_elect::{Config, Election, Memory, Missing, Mutation, Timing};
use kevy_proto::election::{Ballot, Positions, ShardPosition};
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;
pub(crate) use links::Links;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use steps::{Pursuit, Step};

/// After a ballot could not be written it is tried again.
const WRITE_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// What a member is told at its start.
#[derive(Clone, Copy, Debug)]
pub struct MemberConfig {
    /// What it remembers ([`read_ballot`]).
    pub memory: Memory,
    /// The constants: [`Timing::default`] but in simulations.
    pub timing: Timing,
    /// What its election does wrong, so that a simulation can show that it would be found.
    #[doc(hidden)]
    pub mutation: Mutation,
}

impl MemberConfig {
    /// A member that remembers this, with the constants of the service.
    pub fn new(memory: Memory) -> Self {
        Self {
            memory,
            timing: Timing::default(),
            mutation: Mutation::None,
        }
    }
}

/// A member's election, on shard 0.
#[derive(Debug)]
pub(crate) struct Elector {
    pub(crate) election: Election,
    /// How far each shard is.
    positions: Vec<ShardPosition>,
    /// What is to be done when the step under way is.
    steps: VecDeque<Step>,
    doing: Option<Step>,
    /// The newest epoch for which all shards have stopped.
    sealed: Epoch,
    /// A ballot on its way to the disk, or to be written at a time.
    ballot: Writing,
    /// What is being fetched.
    pursuit: Option<Pursuit>,
    /// The furthest that each shard was told to fetch since this member was last elected, also from voters that are gone.
    targets: Vec<Missing>,
    /// In this run the shards have been told to take something from another member.
    has_fetched: bool,
    /// Since when it has been a mixture without a primary.
    stranded_since: Option<Instant>,
    /// Its shards hold keys although they have no position.
    is_lost: bool,
    /// Where the shards were when they were last shown; empty while they are.
    hidden_at: BTreeMap<ShardId, ShardPosition>,
    is_handing_over: bool,
    /// Who waits for a handover.
    asker: Option<(ShardId, TransactionId)>,
    /// What the shards know of the lease.
    told_lease: Option<Instant>,
}

/// What becomes of a ballot.
#[derive(Debug, Default)]
enum Writing {
    #[default]
    Nothing,
    /// To be handed to the disk, not before this time.
    Due(Ballot, Instant),
    UnderWay(Ballot),
}

impl Elector {
    fn positions(&self) -> Positions {
        // There is a shard, and not more than a process can have.
        Positions::new(self.positions.clone()).unwrap_or_else(|_| Positions::empty(1))
    }
}

impl Shard {
    /// Whether this node is a member of a cluster that elects its primary.
    #[inline]
    pub(crate) fn elects(&self) -> bool {
        self.part.is_some()
    }

    pub(crate) fn elector(&self) -> Option<&Elector> {
        self.part.as_ref()?.elector.as_deref()
    }

    fn elector_mut(&mut self) -> Option<&mut Elector> {
        self.part.as_mut()?.elector.as_deref_mut()
    }

    /// A shard of this node is loaded; with the last of them the election begins.
    pub(crate) fn note_started(&mut self, from: ShardId, position: ShardPosition, is_lost: bool) {
        let shards = self.shards();
        let Some(part) = &mut self.part else {
            return;
        };
        part.started.insert(from, (position, is_lost));
        if part.started.len() < usize::from(shards) || part.elector.is_some() {
            return;
        }
        let started = std::mem::take(&mut part.started);
        let is_lost = started.values().any(|(_, is_lost)| *is_lost);
        let positions = started
            .into_values()
            .map(|(position, _)| position)
            .collect();
        if let Err(fault) = self.begin_election(positions, is_lost) {
            self.failure = Some(fault);
        }
    }

    fn begin_election(
        &mut self,
        positions: Vec<ShardPosition>,
        is_lost: bool,
    ) -> Result<(), String> {
        let now = self.clock();
        let entropy = self.rng.next_u64();
        let config = election_config(&self.settings)?;
        self.member_links = Some(Box::new(Links::new(&config.membership, now)));
        let Some(part) = &mut self.part else {
            return Ok(());
        };
        let config = Config {
            timing: part.config.timing,
            mutation: part.config.mutation,
            ..config
        };
        let mut memory = part.config.memory;
        // Who is alone has acknowledged nothing but what its own recovery keeps, and nobody to copy from.
        if let Memory::Ballot(ballot) = &mut memory
            && is_lost
            && config.membership.members().len() > 1
        {
            tracing::warn!(
                "This member has lost its replication position, and does not vote until it has resynced from a primary"
            );
            ballot.hollow = true;
        }
        if let Some(warning) = config.membership.warning() {
            tracing::warn!("[cluster] {warning}");
        }
        let known = Positions::new(positions.clone()).map_err(|fault| fault.to_string())?;
        part.elector = Some(Box::new(Elector {
            election: Election::new(config, memory, known, entropy, now),
            positions,
            steps: VecDeque::new(),
            doing: None,
            sealed: Epoch(0),
            ballot: Writing::Nothing,
            pursuit: None,
            targets: Vec::new(),
            has_fetched: false,
            stranded_since: None,
            is_lost,
            hidden_at: BTreeMap::new(),
            is_handing_over: false,
            asker: None,
            told_lease: None,
        }));
        Ok(())
    }

    /// A shard has come further.
    pub(crate) fn note_reached(&mut self, from: ShardId, position: ShardPosition) {
        let now = self.clock();
        let Some(elector) = self.elector_mut() else {
            return;
        };
        if let Some(known) = elector.positions.get_mut(from.index()) {
            *known = position;
        }
        let positions = elector.positions();
        elector.election.handle_positions(positions, now);
    }

    /// Goes on with the election: once a turn, on every shard.
    pub(crate) fn drive_election(&mut self) {
        if self.part.is_none() {
            return;
        }
        self.tell_position_now_and_then();
        let now = self.clock();
        let random = self.rng.next_u64();
        let Some(elector) = self.elector_mut() else {
            return;
        };
        if elector.election.deadline() <= now {
            elector.election.handle_timeout(random, now);
        }
        if !elector.is_lost
            && let Some(shards) = elector.election.shards_to_adopt(now)
        {
            self.adopt_shards(shards);
        }
        self.roll_back_if_stranded(now);
        self.tend_member_links(now);
        self.check_caught_up(now);
        loop {
            let effect = self.elector_mut().and_then(|e| e.election.poll_effect());
            match effect {
                Some(effect) => self.take_election_effect(effect),
                None if self.begin_next_step() => {}
                None => break,
            }
        }
        self.tell_lease();
        self.send_election_messages();
    }

    fn tell_lease(&mut self) {
        let Some(elector) = self.elector_mut() else {
            return;
        };
        let end = elector.election.lease_end();
        if end != elector.told_lease {
            elector.told_lease = end;
            self.tell_shards(&crate::replication::ShardMessage::Lease(end));
        }
    }

    /// When [`Shard::drive_election`] is due.
    pub(crate) fn election_deadline(&self) -> Option<Instant> {
        let part = self.part.as_ref()?;
        let position = part.tell_at;
        let Some(elector) = &part.elector else {
            return position;
        };
        let ballot = match &elector.ballot {
            Writing::Due(_, at) => Some(*at),
            Writing::Nothing | Writing::UnderWay(_) => None,
        };
        let links = self
            .member_links
            .as_ref()
            .and_then(|links| links.deadline());
        let election = Some(elector.election.deadline());
        Instant::earliest(&[position, election, links, ballot])
    }
}

fn election_config(settings: &Settings) -> Result<Config, String> {
    let membership = settings.membership().map_err(|fault| fault.to_string())?;
    let membership = membership.ok_or("[cluster] peers is not set")?;
    let shards = settings.server.threads;
    let config = Config::new(membership, Timing::default(), shards);
    let config = config.map_err(|fault| fault.to_string())?;
    Ok(Config {
        stream_port: Some(settings.replication_port_base()),
        ..config
    })
}
