//! Real [`kevy_member::Member`]s with simulated clocks, disks and a network. An observer checks the invariants after every event.

mod clients;
mod host;
mod network;
mod observer;
mod operator;
mod site;

use kevy_elect::Membership;
use kevy_log::DiskOperation;
use kevy_member::{Durability, LinkId, MemberConfig, Policy, Router};
use kevy_proto::election::NodeId;
use kevy_proto::rng::Rng;
use kevy_proto::scope::Prefix;
use kevy_proto::time::Instant;
use kevy_scope::{Duties, Handback, Mutation, Ownership, ScopeTable, Timing};
use site::{Process, Site};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// One millisecond in nanoseconds.
pub(crate) const MILLISECOND: u64 = 1_000_000;
/// How far a clock's rate may be off, in millionths. It is just within the supported bound.
const MAX_DRIFT_PPM: i64 = 99_000;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) members: usize,
    pub(crate) scopes: &'static str,
    /// How many of the first members are embedded stores, which cannot be the primary.
    pub(crate) embedded: usize,
    /// `min_replicas_to_write`. Above 0, every member follows every scope.
    pub(crate) min_replicas: usize,
    pub(crate) seed: u64,
    pub(crate) mutation: Mutation,
    pub(crate) handback: Handback,
    pub(crate) drift: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            members: 3,
            scopes: "p:=a|b, q:=c, r:=c|a",
            embedded: 2,
            min_replicas: 0,
            seed: 7,
            mutation: Mutation::None,
            handback: Handback::Manual,
            drift: false,
        }
    }
}

/// A scheduled event for one member. A crash cancels all of its events except `Turn` and `Heartbeat`.
#[derive(Debug)]
enum Event {
    Turn,
    Heartbeat {
        from: usize,
        frame: bytes::Bytes,
    },
    /// The next segment of a stream arrives.
    Segment(LinkId),
    ConnectFailed(LinkId),
    DiskDone(DiskOperation),
    BarrierPassed(u64),
    /// The first `changes` entries of the log are durable.
    Flushed {
        kind: Durability,
        number: u64,
        changes: usize,
    },
}

pub(crate) struct World {
    pub(crate) sites: Vec<Site>,
    pub(crate) options: Options,
    /// The scope table that a member gets at its next start.
    pub(crate) table: ScopeTable,
    /// The prefixes of all tables so far.
    prefixes: BTreeSet<Prefix>,
    /// `scopes` has changed, so `copy_back` can no longer tell whether overwriting a writer's directory is safe.
    was_edited: bool,
    /// True time, in nanoseconds.
    pub(crate) now: u64,
    queue: BTreeMap<(u64, u64), (usize, Event)>,
    sequence: u64,
    pub(crate) rng: Rng,
    drifts: Vec<i64>,
    /// Pairs of a sender and a receiver that it cannot reach.
    pub(crate) cut: BTreeSet<(usize, usize)>,
    pub(crate) paused_until: Vec<u64>,
    /// The longest duration of each member's disk operations, in milliseconds.
    pub(crate) disk: Vec<u64>,
    /// The message loss rate, in thousandths.
    pub(crate) loss: u64,
    /// The longest delay of a message, in milliseconds.
    pub(crate) latency: u64,
    /// Injects faults into scope moves: duplicated frames, and targets that run out of memory or disk space.
    pub(crate) has_move_faults: bool,
    /// The probability of a client write in each `Event::Turn`, in thousandths.
    pub(crate) writes: u64,
    pub(crate) observer: observer::Observer,
}

pub(crate) fn id(member: usize) -> NodeId {
    NodeId::new(["a", "b", "c", "d", "e"][member]).expect("a name")
}

pub(crate) fn index_of(id: NodeId) -> usize {
    usize::from(id.as_bytes()[0] - b'a')
}

impl World {
    /// A new cluster, with empty disks, no faults and no clients.
    pub(crate) fn new(options: Options) -> Self {
        let mut rng = Rng::from_seed(options.seed);
        let members: Vec<_> = (0..options.members).map(id).collect();
        let drifts = (0..options.members)
            .map(|_| rng.below(2 * MAX_DRIFT_PPM as u64) as i64 - MAX_DRIFT_PPM)
            .map(|drift| if options.drift { drift } else { 0 })
            .collect();
        let mut world = Self {
            sites: members.iter().map(|_| Site::default()).collect(),
            table: ScopeTable::of_prefixes([]),
            prefixes: BTreeSet::new(),
            was_edited: false,
            options,
            now: 0,
            queue: BTreeMap::new(),
            sequence: 0,
            rng,
            drifts,
            cut: BTreeSet::new(),
            paused_until: vec![0; options.members],
            disk: vec![1; options.members],
            loss: 0,
            latency: 5,
            has_move_faults: false,
            writes: 0,
            observer: observer::Observer::default(),
        };
        world.push_table(options.scopes);
        for member in 0..options.members {
            world.start(member);
            world.schedule(0, member, Event::Turn);
        }
        world
    }

    /// Edits `scopes` for each member that starts from now on.
    pub(crate) fn push_table(&mut self, scopes: &str) {
        let table = ScopeTable::parse(scopes, &[]).expect("a table");
        self.table = table.map_or_else(|| ScopeTable::of_prefixes([]), ScopeTable::with_unscoped);
        self.was_edited = !self.prefixes.is_empty();
        self.prefixes
            .extend(self.table.iter().map(|(_, row)| row.prefix.clone()));
    }

    pub(crate) fn table_of(&self, member: usize) -> &ScopeTable {
        &self.sites[member].process.as_ref().expect("it is up").table
    }

    fn policy(&self) -> Policy {
        Policy {
            min_replicas: self.options.min_replicas,
            outside_replicas: 0,
            max_lag: Duration::from_secs(10),
            max_staleness: None,
            // The backlog is small, so that a full sync is sent in several frames.
            backlog_bytes: 16 * 1024,
        }
    }

    /// Starts a member from its disk, unless it is running.
    pub(crate) fn start(&mut self, member: usize) {
        if self.sites[member].process.is_some() {
            return;
        }
        let peers = (0..self.options.members).map(|at| format!("{0}@{0}:1:2", id(at)));
        let peers = peers.collect::<Vec<_>>().join(",");
        let membership = Membership::parse(id(member), &peers).expect("members");
        let config = MemberConfig {
            duties: Duties {
                reads: self
                    .scopes()
                    .filter(|_| self.options.min_replicas > 0)
                    .collect(),
                may_be_primary: member >= self.options.embedded,
            },
            timing: Timing::default(),
            handback: self.options.handback,
            has_disk: true,
            mutation: self.options.mutation,
        };
        let (policy, now) = (self.policy(), self.clock(member));
        let router = Router::new(membership, self.table.clone());
        self.sites[member].start(router, (config, policy), self.rng.next_u64(), now);
        self.drive(member);
    }

    /// Restarts a member with an empty disk.
    pub(crate) fn start_blank(&mut self, member: usize) {
        self.crash(member);
        self.sites[member] = Site::default();
        self.start(member);
    }

    /// A power failure: whatever is not durable is lost.
    pub(crate) fn crash(&mut self, member: usize) {
        self.close_streams(member);
        self.sites[member].crash();
        self.paused_until[member] = 0;
        self.queue.retain(|_, (of, event)| {
            *of != member || matches!(event, Event::Turn | Event::Heartbeat { .. })
        });
    }

    pub(crate) fn isolate(&mut self, member: usize) {
        for other in 0..self.sites.len() {
            self.cut.extend([(member, other), (other, member)]);
        }
    }

    /// Ends all faults, stops the clients and starts every member.
    pub(crate) fn heal(&mut self) {
        self.cut.clear();
        (self.loss, self.latency, self.writes) = (0, 5, 0);
        self.paused_until.fill(0);
        self.disk.fill(1);
        (0..self.options.members).for_each(|member| self.start(member));
    }

    pub(crate) fn process(&mut self, member: usize) -> &mut Process {
        self.sites[member].process.as_mut().expect("it is up")
    }

    pub(crate) fn ownership(&self, member: usize) -> &Ownership {
        let process = self.sites[member].process.as_ref();
        process.expect("it is up").member.ownership()
    }

    pub(crate) fn running(&self) -> Vec<usize> {
        (0..self.sites.len())
            .filter(|member| self.sites[*member].process.is_some())
            .collect()
    }

    /// The member's clock, which runs at its own rate.
    pub(crate) fn clock(&self, member: usize) -> Instant {
        let rate = (1_000_000 + self.drifts[member]) as u64;
        Instant::from_nanos(self.now * rate / 1_000_000 + member as u64 * 77 * MILLISECOND)
    }

    fn schedule(&mut self, after: u64, member: usize, event: Event) {
        self.sequence += 1;
        self.queue
            .insert((self.now + after, self.sequence), (member, event));
    }

    pub(crate) fn pass(&mut self, millis: u64) {
        let end = self.now + millis * MILLISECOND;
        while self.observer.violation.is_none() && self.next_until(end).is_some() {}
        self.now = end;
    }

    /// Runs until `is_reached` holds, which must be within a minute.
    #[track_caller]
    pub(crate) fn pass_until(&mut self, is_reached: impl Fn(&Self) -> bool) {
        let end = self.now + 60_000 * MILLISECOND;
        while !is_reached(self) {
            assert!(self.next_until(end).is_some(), "{}", self.picture());
        }
    }

    /// Runs the next event, if it is due by `end`.
    pub(crate) fn next_until(&mut self, end: u64) -> Option<()> {
        let first = self
            .queue
            .first_entry()
            .filter(|first| first.key().0 <= end)?;
        let ((at, _), (member, event)) = first.remove_entry();
        self.now = at;
        match self.paused_until[member].saturating_sub(at) {
            0 => self.handle(member, event),
            pause => self.schedule(pause, member, event),
        }
        self.check_leases();
        Some(())
    }
}
