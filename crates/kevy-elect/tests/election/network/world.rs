//! True time, the network between members, and what is done to both.

use crate::cluster::{Cluster, Options, id};
use kevy_elect::{Mutation, Role, Timing};
use kevy_proto::election::Envelope;
use kevy_proto::rng::Rng;
use kevy_proto::time::Instant;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::Duration;

const MILLISECOND: u64 = 1_000_000;
/// How far a clock's rate may be off: within the bound that timing is checked against, at its edge.
const MAX_DRIFT_PPM: i64 = 99_000;

/// What is done to the members, one thing after the other.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Pass(u64),
    Cut(usize, usize),
    Isolate(usize),
    Mute(usize),
    Heal,
    Crash(usize),
    Restart(usize),
    Wipe(usize),
    Pause(usize, u64),
    Loss(u64),
    Latency(u64),
    SlowDisk(usize, u64),
    Handover(usize),
    /// One shard of a member is not replicated any more.
    Stall(usize, u16),
    /// One shard of one member and another of another are not replicated, and after a while the primary crashes.
    /// When the next elected member fetches, the first of those it could fetch from may crash as well.
    Scatter(usize, usize, bool),
}

/// A run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) members: usize,
    pub(crate) shards: u16,
    pub(crate) drifts: Vec<i64>,
    pub(crate) seed: u64,
    pub(crate) steps: Vec<Step>,
}

fn step() -> impl Strategy<Value = Step> {
    let member = 0..5_usize;
    prop_oneof![
        12 => (50..4_000_u64).prop_map(Step::Pass),
        4 => (4_000..9_000_u64).prop_map(Step::Pass),
        4 => (member.clone(), member.clone()).prop_map(|(from, to)| Step::Cut(from, to)),
        3 => member.clone().prop_map(Step::Isolate),
        2 => member.clone().prop_map(Step::Mute),
        3 => Just(Step::Heal),
        4 => member.clone().prop_map(Step::Crash),
        6 => member.clone().prop_map(Step::Restart),
        1 => member.clone().prop_map(Step::Wipe),
        2 => (member.clone(), 100..9_000_u64).prop_map(|(member, millis)| Step::Pause(member, millis)),
        2 => prop::sample::select(vec![0, 0, 50, 300]).prop_map(Step::Loss),
        2 => prop::sample::select(vec![1, 20, 400, 3_000]).prop_map(Step::Latency),
        2 => (member.clone(), prop::sample::select(vec![1, 1, 100, 2_500]))
            .prop_map(|(member, millis)| Step::SlowDisk(member, millis)),
        2 => member.clone().prop_map(Step::Handover),
        4 => (member.clone(), 0..2_u16).prop_map(|(member, shard)| Step::Stall(member, shard)),
        3 => (member.clone(), member, any::<bool>())
            .prop_map(|(one, other, lose)| Step::Scatter(one, other, lose)),
    ]
}

pub(crate) fn plans() -> impl Strategy<Value = Plan> {
    let drifts = prop::collection::vec(-MAX_DRIFT_PPM..=MAX_DRIFT_PPM, 5);
    let shape = (prop::sample::select(vec![3_usize, 5]), 1..3_u16);
    let steps = prop::collection::vec(step(), 5..60);
    (shape, drifts, any::<u64>(), steps).prop_map(|((members, shards), drifts, seed, steps)| Plan {
        members,
        shards,
        drifts,
        seed,
        steps,
    })
}

#[derive(Clone, Debug)]
enum Event {
    Arrive(Envelope),
    /// What a run of a member had to write is written.
    Written(usize, u64),
    Turn(usize),
}

/// Everything.
pub(crate) struct World {
    pub(crate) cluster: Cluster,
    options: Options,
    plan: Plan,
    now: u64,
    queue: BTreeMap<(u64, u64), Event>,
    sequence: u64,
    rng: Rng,
    blocked: BTreeSet<(usize, usize)>,
    paused_until: Vec<u64>,
    disk: Vec<u64>,
    writing: Vec<bool>,
    loss: u64,
    latency: u64,
    wiped: bool,
    stalled: BTreeSet<(usize, u16)>,
}

impl World {
    pub(crate) fn new(plan: &Plan, mutation: Mutation) -> Self {
        let options = Options {
            members: plan.members,
            shards: plan.shards,
            timing: Timing::default(),
            mutation,
        };
        let members = plan.members;
        let mut world = Self {
            cluster: Cluster::new(&options, Instant::from_nanos(0)),
            options,
            plan: plan.clone(),
            now: 0,
            queue: BTreeMap::new(),
            sequence: 0,
            rng: Rng::from_seed(plan.seed),
            blocked: BTreeSet::new(),
            paused_until: vec![0; members],
            disk: vec![1; members],
            writing: vec![false; members],
            loss: 0,
            latency: 5,
            wiped: false,
            stalled: BTreeSet::new(),
        };
        (0..members).for_each(|member| world.schedule(0, Event::Turn(member)));
        world.pass(7_000);
        world
    }

    pub(crate) fn seconds(&self) -> u64 {
        self.now / MILLISECOND / 1000
    }

    fn schedule(&mut self, after: u64, event: Event) {
        self.sequence += 1;
        self.queue.insert((self.now + after, self.sequence), event);
    }

    fn set_clocks(&mut self) {
        for (member, site) in self.cluster.sites.iter_mut().enumerate() {
            let drift = self.plan.drifts[member];
            let rate = (1_000_000 + drift) as u128;
            let nanos = u128::from(self.now) * rate / 1_000_000;
            site.now = Instant::from_nanos(nanos as u64 + member as u64 * 77 * MILLISECOND);
        }
    }

    pub(crate) fn pass(&mut self, millis: u64) {
        let end = self.now + millis * MILLISECOND;
        while let Some((at, event)) = self.next_until(end) {
            self.now = at;
            self.set_clocks();
            self.happen(event);
            self.cluster.check();
            if self.cluster.violation.is_some() {
                return;
            }
        }
        self.now = end;
        self.set_clocks();
    }

    fn next_until(&mut self, end: u64) -> Option<(u64, Event)> {
        let first = self.queue.first_entry()?;
        (first.key().0 <= end).then(|| {
            let ((at, _), event) = first.remove_entry();
            (at, event)
        })
    }

    fn happen(&mut self, event: Event) {
        let member = match &event {
            Event::Arrive(envelope) => crate::cluster::index_of(envelope.to),
            Event::Written(member, _) | Event::Turn(member) => *member,
        };
        let pause = self.paused_until[member].saturating_sub(self.now);
        if pause > 0 {
            return self.schedule(pause, event);
        }
        match event {
            Event::Arrive(envelope) => self.cluster.deliver(&envelope),
            Event::Written(_, run) => {
                if self.cluster.sites[member].runs == run {
                    self.writing[member] = false;
                    self.cluster.persist(member);
                }
            }
            Event::Turn(_) => self.turn(member),
        }
        self.follow_up(member);
    }

    fn turn(&mut self, member: usize) {
        let wait = 10 + self.rng.below(60);
        self.schedule(wait * MILLISECOND, Event::Turn(member));
        if !self.cluster.is_up(member) {
            return;
        }
        let now = self.cluster.sites[member].now;
        if self.cluster.election(member).deadline() <= now {
            let random = self.rng.next_u64();
            self.cluster.tick(member, random);
        }
        self.replicate(member);
        if self.rng.below(12) == 0 {
            let shard = self.rng.below(u64::from(self.options.shards));
            self.cluster.write(member, shard as u16);
        }
        self.cluster.acknowledge(member);
    }

    fn replicate(&mut self, member: usize) {
        if let Some((primary, _)) = self.cluster.sites[member].following
            && self.connected(primary, member)
            && self.cluster.is_up(primary)
        {
            let shard = self.rng.below(u64::from(self.options.shards)) as u16;
            let count = self.rng.below(4) as usize;
            if !self.stalled.contains(&(member, shard)) {
                self.cluster.replicate(member, shard, count);
            }
        }
        if self.rng.below(12) == 0 {
            let reachable: Vec<_> = (0..self.options.members)
                .map(|holder| self.connected(holder, member))
                .collect();
            self.cluster.catch_up(member, |holder| reachable[holder]);
        }
    }

    /// A connection works only if both ways do.
    fn connected(&self, one: usize, other: usize) -> bool {
        !self.blocked.contains(&(one, other)) && !self.blocked.contains(&(other, one))
    }

    fn follow_up(&mut self, member: usize) {
        if self.cluster.sites[member].persisting.is_some() && !self.writing[member] {
            self.writing[member] = true;
            let run = self.cluster.sites[member].runs;
            let time = self.disk[member] * MILLISECOND;
            self.schedule(time, Event::Written(member, run));
        }
        for envelope in self.cluster.messages(member) {
            self.transmit(&envelope);
        }
    }

    fn transmit(&mut self, envelope: &Envelope) {
        let ends = [envelope.from, envelope.to].map(crate::cluster::index_of);
        if self.blocked.contains(&(ends[0], ends[1])) || self.rng.below(1000) < self.loss {
            return;
        }
        let copies = 1 + u64::from(self.rng.below(50) == 0);
        for _ in 0..copies {
            let delay = self.rng.below(self.latency * MILLISECOND) + MILLISECOND / 10;
            self.schedule(delay, Event::Arrive(envelope.clone()));
        }
    }

    pub(crate) fn take(&mut self, step: &Step) {
        let members = self.options.members;
        let of = |member: &usize| member % members;
        match step {
            Step::Pass(millis) => self.pass(*millis),
            Step::Cut(from, to) => {
                self.blocked.insert((of(from), of(to)));
            }
            Step::Isolate(member) => {
                let member = of(member);
                for other in 0..members {
                    self.blocked.extend([(member, other), (other, member)]);
                }
            }
            Step::Mute(member) => {
                let member = of(member);
                self.blocked
                    .extend((0..members).map(|other| (member, other)));
            }
            Step::Heal => {
                self.blocked.clear();
                self.stalled.clear();
            }
            Step::Crash(member) => self.crash(of(member)),
            Step::Restart(member) => self.restart(of(member)),
            Step::Wipe(member) => self.wipe(of(member)),
            Step::Pause(member, millis) => {
                self.paused_until[of(member)] = self.now + millis * MILLISECOND;
            }
            Step::Loss(permille) => self.loss = *permille,
            Step::Latency(millis) => self.latency = *millis,
            Step::SlowDisk(member, millis) => self.disk[of(member)] = *millis,
            Step::Handover(member) => self.hand_over(of(member)),
            Step::Stall(member, shard) => {
                self.stalled.insert((of(member), *shard));
            }
            Step::Scatter(one, other, lose) => {
                self.scatter(of(one), of(other));
                if *lose {
                    self.lose_holder();
                }
            }
        }
    }

    fn crash(&mut self, member: usize) {
        self.cluster.crash(member);
        self.writing[member] = false;
        self.paused_until[member] = 0;
    }

    fn scatter(&mut self, one: usize, other: usize) {
        self.stalled.extend([(one, 0), (other, 1)]);
        self.pass(2_000);
        if let Some(primary) = self.settled() {
            self.crash(primary);
        }
    }

    fn lose_holder(&mut self) {
        for _ in 0..200 {
            let mut fetched = self
                .cluster
                .sites
                .iter()
                .filter_map(|site| site.fetching.as_ref());
            let holder = fetched.find_map(|missing| missing.first()?.holders.first());
            if let Some(holder) = holder {
                let holder = crate::cluster::index_of(*holder);
                return self.crash(holder);
            }
            self.pass(50);
        }
    }

    fn restart(&mut self, member: usize) {
        if !self.cluster.is_up(member) {
            self.cluster.start(member, &self.options);
            self.follow_up(member);
        }
    }

    /// A disk is lost once: if more are lost than a minority, members wait for an operator.
    fn wipe(&mut self, member: usize) {
        if !self.wiped {
            self.wiped = true;
            self.crash(member);
            self.cluster.wipe(member, &self.options);
            self.restart(member);
        }
    }

    fn hand_over(&mut self, target: usize) {
        for member in 0..self.options.members {
            self.cluster
                .hand_over(member, target, Duration::from_secs(2));
            self.follow_up(member);
        }
    }

    pub(crate) fn heal(&mut self) {
        self.blocked.clear();
        self.stalled.clear();
        (self.loss, self.latency) = (0, 5);
        self.paused_until.fill(0);
        self.disk.fill(1);
        self.end_delays();
        (0..self.options.members).for_each(|member| self.restart(member));
    }

    /// Pauses end now, and what was slow comes now: what a member began while it was paused, or waited for a disk, is not to come up
    /// when the others have long agreed.
    fn end_delays(&mut self) {
        for event in std::mem::take(&mut self.queue).into_values() {
            let delay = self.rng.below(5 * MILLISECOND);
            self.schedule(delay, event);
        }
    }

    /// How many members have no copy that counts.
    pub(crate) fn lost_copies(&self) -> usize {
        let sites = self.cluster.sites.iter();
        let lost = sites.filter(|site| site.disk.is_none_or(|ballot| ballot.hollow));
        lost.count()
    }

    /// The one primary that takes and acknowledges writes.
    pub(crate) fn settled(&self) -> Option<usize> {
        let sites = self.cluster.sites.iter();
        let mut primaries = sites.enumerate().filter(|(_, site)| {
            let election = site.election.as_ref();
            election.is_some_and(|election| election.may_acknowledge(site.now))
        });
        let primary = primaries.next().map(|(member, _)| member);
        primary.filter(|_| primaries.next().is_none())
    }

    /// Everybody knows the same primary, and nobody else believes to be one.
    pub(crate) fn all_follow(&self) -> bool {
        let primary = self.settled().map(id);
        let mut sites = self.cluster.sites.iter();
        sites.all(|site| {
            let election = site.election.as_ref();
            election.is_some_and(|election| election.primary() == primary && primary.is_some())
        })
    }

    pub(crate) fn picture(&self) -> String {
        let mut picture = format!("at {} s", self.seconds());
        for (member, site) in self.cluster.sites.iter().enumerate() {
            let Some(election) = &site.election else {
                continue;
            };
            let role = match election.role() {
                Role::Starting => "starting",
                Role::Follower(None) => "waiting",
                Role::Follower(Some(_)) => "following",
                Role::Candidate(_) => "candidate",
                Role::Elected(_) => "elected",
                Role::Primary(_) => "primary",
            };
            let ballot = election.ballot();
            let rank = site.positions().rank();
            let _ = write!(picture, "\n{} {role} {ballot:?} {rank:?}", id(member));
        }
        picture
    }
}
