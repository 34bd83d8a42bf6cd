//! A simulated cluster. Each member has an election, a clock, a disk and a copy of the data. The
//! test controls message delivery and the clocks. This module carries out the effects and checks
//! the invariants.

pub(crate) mod site;

use kevy_elect::{Config, Election, Memory, Mutation, Timing};
use kevy_proto::election::{Envelope, Message, NodeId, Positions, Rank};
use kevy_proto::ids::ShardId;
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;
use site::{Entry, Site};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The configuration of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    pub(crate) members: usize,
    pub(crate) shards: u16,
    pub(crate) timing: Timing,
    pub(crate) mutation: Mutation,
}

/// All simulated members, and the global history that the invariant checks need.
#[derive(Clone, Debug, Hash, PartialEq, Eq)]
pub(crate) struct Cluster {
    pub(crate) sites: Vec<Site>,
    /// The votes that were sent, by voter and epoch.
    votes: BTreeMap<(usize, Epoch), (NodeId, Positions)>,
    /// The log position (`Rank`) that each candidate announced when it asked for votes, by candidate and epoch.
    offers: BTreeMap<(NodeId, Epoch), Rank>,
    /// Who won which epoch.
    pub(crate) winners: BTreeMap<Epoch, usize>,
    /// The acknowledged writes, as shard, offset and entry.
    pub(crate) acknowledged: BTreeSet<(u16, u64, Entry)>,
    next_value: u32,
    /// The invariant that was violated, if any.
    pub(crate) violation: Option<&'static str>,
}

/// The name of a member: `a`, `b`, ...
pub(crate) fn id(index: usize) -> NodeId {
    let name = [b'a' + index as u8];
    NodeId::from_bytes(&name).expect("a letter")
}

pub(crate) fn index_of(id: NodeId) -> usize {
    usize::from(id.as_bytes()[0] - b'a')
}

/// The election configuration of the member at index `own`.
pub(crate) fn config(own: usize, options: &Options) -> Config {
    let peers: Vec<_> = (0..options.members)
        .map(|index| format!("{}@host-{index}:1:2", id(index)))
        .collect();
    let table = kevy_elect::Membership::parse(id(own), &peers.join(",")).expect("a table");
    Config {
        membership: table,
        timing: options.timing,
        shards: options.shards,
        stream_port: None,
        mutation: options.mutation,
    }
}

impl Cluster {
    /// Starts a cluster whose members have empty disks, with all clocks at `now`.
    pub(crate) fn new(options: &Options, now: Instant) -> Self {
        let site = |_| Site::new(options.shards, now);
        let mut cluster = Self {
            sites: (0..options.members).map(site).collect(),
            votes: BTreeMap::new(),
            offers: BTreeMap::new(),
            winners: BTreeMap::new(),
            acknowledged: BTreeSet::new(),
            next_value: 0,
            violation: None,
        };
        for index in 0..options.members {
            cluster.start(index, options);
        }
        cluster
    }

    pub(crate) fn election(&self, index: usize) -> &Election {
        self.sites[index].election.as_ref().expect("it is up")
    }

    pub(crate) fn is_up(&self, index: usize) -> bool {
        self.sites[index].election.is_some()
    }

    /// Starts a member with what is on its disk.
    pub(crate) fn start(&mut self, index: usize, options: &Options) {
        let site = &mut self.sites[index];
        site.runs += 1;
        let memory = site.disk.map_or(Memory::Lost, Memory::Ballot);
        let entropy = site.runs * 1_000_000 + index as u64 * 100_000;
        let config = config(index, options);
        let positions = site.positions();
        site.election = Some(Election::new(config, memory, positions, entropy, site.now));
        self.drain(index);
    }

    /// Crashes a member, which loses all that is not on its disk.
    pub(crate) fn crash(&mut self, index: usize) {
        self.sites[index].crash();
        for site in &mut self.sites {
            // The crashed member's connections close, so its acknowledgements are forgotten.
            site.acks.retain(|(_, replica), _| *replica != index);
        }
    }

    /// Erases the disk of a member, which must be down.
    pub(crate) fn wipe(&mut self, index: usize, options: &Options) {
        let now = self.sites[index].now;
        let runs = self.sites[index].runs;
        self.sites[index] = Site::new(options.shards, now);
        self.sites[index].runs = runs;
        self.sites[index].election = None;
    }

    pub(crate) fn tick(&mut self, index: usize, random: u64) {
        let site = &mut self.sites[index];
        if let Some(election) = &mut site.election {
            election.handle_timeout(random, site.now);
        }
        self.drain(index);
    }

    pub(crate) fn deliver(&mut self, envelope: &Envelope) {
        let index = index_of(envelope.to);
        let site = &mut self.sites[index];
        if let Some(election) = &mut site.election {
            election.handle_message(envelope, site.now);
        }
        self.drain(index);
    }

    /// Completes the pending write of a member's epoch and vote.
    pub(crate) fn persist(&mut self, index: usize) {
        let site = &mut self.sites[index];
        let Some(ballot) = site.persisting.take() else {
            return;
        };
        site.disk = Some(ballot);
        let positions = site.positions();
        if let Some(election) = &mut site.election {
            election.handle_persisted(&ballot, positions, site.now);
        }
        self.drain(index);
    }

    /// Takes the messages that a member wants to send.
    pub(crate) fn messages(&mut self, index: usize) -> Vec<Envelope> {
        let mut messages = Vec::new();
        let site = &mut self.sites[index];
        if let Some(election) = &mut site.election {
            while let Some(envelope) = election.poll_message(site.now) {
                messages.push(envelope);
            }
        }
        messages.iter().for_each(|envelope| self.note(envelope));
        messages
    }

    /// Records the vote in a message. A vote request (`Offer`) counts as the candidate's vote for itself.
    pub(crate) fn note(&mut self, envelope: &Envelope) {
        let from = index_of(envelope.from);
        match &envelope.message {
            Message::Offer(offer) => {
                let key = (envelope.from, offer.epoch);
                // Keep the highest announced log position, because a winner that is catching up asks for more votes with newer positions.
                let known = self.offers.entry(key).or_default();
                *known = (*known).max(offer.positions.rank());
                self.note_vote(from, offer.epoch, envelope.from, &offer.positions);
            }
            Message::Accept(accept) => {
                let key = (envelope.to, accept.epoch);
                let voter = accept.positions.rank();
                // Do not check a repeated vote from a member that already replicates from the winner: its log has advanced since it voted.
                let mut shards = accept.positions.shards().iter();
                let fresh = shards.all(|shard| shard.epoch < accept.epoch);
                let offered = self.offers.get(&key).copied().unwrap_or_default();
                if fresh && offered < voter {
                    self.violation = Some("I4: a vote for a candidate that is behind");
                }
                self.note_vote(from, accept.epoch, envelope.to, &accept.positions);
            }
            Message::Heartbeat(_)
            | Message::Refuse(_)
            | Message::Handover(_)
            | Message::Unknown => {}
        }
    }

    fn note_vote(&mut self, voter: usize, epoch: Epoch, whom: NodeId, positions: &Positions) {
        let vote = self.votes.entry((voter, epoch));
        let (known, _) = vote.or_insert_with(|| (whom, positions.clone()));
        if *known != whom {
            self.violation = Some("I2: two votes in one epoch");
        }
    }

    pub(crate) fn note_winner(&mut self, index: usize, epoch: Epoch) {
        if *self.winners.entry(epoch).or_insert(index) != index {
            self.violation = Some("I1: two winners of one epoch");
        }
        let own = |(voter, of): &&(usize, Epoch)| *of == epoch && *voter != index;
        let keys = self.votes.keys().filter(own);
        let won = keys.filter(|key| self.votes[*key].0 == id(index));
        if (won.count() + 1) * 2 <= self.sites.len() {
            self.violation = Some("I7: a winner without a majority of the table");
        }
    }

    /// Checks that a new primary has all acknowledged writes, and all entries of enough voters to form a majority.
    pub(crate) fn note_opening(&mut self, index: usize, epoch: Epoch) {
        let own = self.sites[index].positions();
        let covered = self
            .votes
            .iter()
            .filter(|((voter, of), (whom, positions))| {
                *of == epoch && *whom == id(index) && *voter != index && own.covers(positions)
            });
        if (covered.count() + 1) * 2 <= self.sites.len() {
            self.violation = Some("E5: writes open without what the quorum had");
        }
        let lost = |(shard, offset, entry): &(u16, u64, Entry)| {
            let log = &self.sites[index].shards[usize::from(*shard)].entries;
            log.get(*offset as usize - 1) != Some(entry)
        };
        if self.acknowledged.iter().any(lost) {
            self.violation = Some("I13: an acknowledged write is lost");
        }
    }

    /// Checks the invariants that hold at all times.
    pub(crate) fn check(&mut self) {
        let may = |site: &&Site| {
            let election = site.election.as_ref();
            election.is_some_and(|election| election.may_acknowledge(site.now))
        };
        if self.sites.iter().filter(may).count() > 1 {
            self.violation = Some("I9: two leases at once");
        }
    }

    /// Simulates a client write to a member. Does nothing unless that member accepts writes.
    pub(crate) fn write(&mut self, index: usize, shard: u16) {
        let (site, value) = (&mut self.sites[index], self.next_value);
        if let Some(epoch) = site.writes_in()
            && !site.quiesced
        {
            let shard = &mut site.shards[usize::from(shard)];
            shard.entries.push(Entry { epoch, value });
            self.next_value += 1;
            self.inform(index);
        }
    }

    /// Reports a member's log positions to its election state machine.
    pub(crate) fn inform(&mut self, index: usize) {
        let site = &mut self.sites[index];
        let positions = site.positions();
        if let Some(election) = &mut site.election {
            election.handle_positions(positions, site.now);
        }
        self.drain(index);
    }

    /// Replicates up to `count` entries of `shard` to `follower` from its primary, and acknowledges them.
    pub(crate) fn replicate(&mut self, follower: usize, shard: u16, count: usize) {
        let Some((primary, epoch)) = self.sites[follower].following else {
            return;
        };
        let takes = self.is_up(follower) && self.election(follower).takes_epoch(epoch);
        let serves = self.sites[primary].branch == Some(epoch);
        if !takes || !serves {
            return;
        }
        let place = usize::from(shard);
        let source = self.sites[primary].shards[place].clone();
        let acked = self.sites[follower].shards[place].follow(&source, epoch, count);
        let acks = &mut self.sites[primary].acks;
        acks.insert((shard, follower), acked);
        self.inform(follower);
    }

    /// Lets a primary acknowledge the writes that enough replicas have.
    pub(crate) fn acknowledge(&mut self, index: usize) {
        let site = &self.sites[index];
        let may = site.election.as_ref();
        let Some(epoch) = site.writes_in() else {
            return;
        };
        if !may.is_some_and(|election| election.may_acknowledge(site.now)) {
            return;
        }
        let needed = self.sites.len() / 2;
        let mut done = Vec::new();
        for (number, shard) in site.shards.iter().enumerate() {
            for (at, entry) in shard.entries.iter().enumerate() {
                let offset = at as u64 + 1;
                let has = |((of, _), acked): &(&(u16, usize), &u64)| {
                    usize::from(*of) == number && **acked >= offset
                };
                if entry.epoch == epoch && site.acks.iter().filter(has).count() >= needed {
                    done.push((number as u16, offset, *entry));
                }
            }
        }
        self.acknowledged.extend(done);
        self.check();
    }

    /// Lets an election winner fetch one missing shard from a voter that has it, or report that it has caught up.
    pub(crate) fn catch_up(&mut self, index: usize, reachable: impl Fn(usize) -> bool) {
        let Some(missing) = self.sites[index].fetching.clone() else {
            return;
        };
        let own = self.sites[index].positions();
        let lacks = |shard: ShardId| own.shards()[shard.index()];
        let next = missing.iter().find(|one| lacks(one.shard) < one.target);
        let Some(next) = next else {
            let site = &mut self.sites[index];
            if let Some(election) = &mut site.election {
                election.handle_caught_up(own, site.now);
            }
            return self.drain(index);
        };
        let mut holders = next.holders.iter().map(|id| index_of(*id));
        let has = |holder: &usize| {
            let position = self.sites[*holder].positions().shards()[next.shard.index()];
            self.is_up(*holder) && reachable(*holder) && position >= next.target
        };
        if let Some(holder) = holders.find(has) {
            let copy = self.sites[holder].shards[next.shard.index()].clone();
            self.sites[index].shards[next.shard.index()] = copy;
            self.inform(index);
        }
    }

    /// Asks the primary `index` to hand over to `target`. Its writes pause until the hand-over ends.
    pub(crate) fn hand_over(&mut self, index: usize, target: usize, timeout: Duration) {
        let site = &mut self.sites[index];
        let now = site.now;
        if let Some(election) = &mut site.election
            && election.hand_over(&id(target), timeout, now).is_ok()
        {
            site.quiesced = true;
        }
        self.drain(index);
    }
}
