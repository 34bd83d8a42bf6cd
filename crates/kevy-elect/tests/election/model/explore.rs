//! All states that can be reached.

use crate::cluster::{Cluster, Options, id};
use kevy_elect::Role;
use kevy_proto::election::{Envelope, Message, Standing};
use std::collections::{BTreeSet, HashSet, VecDeque};
use std::fmt::Write;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use std::time::Duration;

/// A unit of the members' clocks.
pub(crate) const TICK: Duration = Duration::from_secs(1);

/// What may still happen.
#[derive(Clone, Debug, Hash)]
pub(crate) struct Bounds {
    /// How far each clock may go, in ticks from the scene's beginning.
    pub(crate) ticks: u64,
    /// How far apart: 0 if all tick at once.
    pub(crate) apart: u64,
    /// Whether disks take their time.
    pub(crate) slow_disks: bool,
    /// How many messages may still arrive.
    pub(crate) arrivals: usize,
    /// How many may be under way.
    pub(crate) under_way: usize,
    /// How many may be doubled.
    pub(crate) doubles: usize,
    /// How many crashes, each of any member.
    pub(crate) crashes: usize,
    /// Of whom, and to whom, nothing arrives but what is under way already. If it crashes it stays down.
    pub(crate) cut_off: Option<usize>,
    /// What never arrives.
    pub(crate) lost: Lost,
    /// Beyond this epoch nobody is followed any further.
    pub(crate) epochs: u64,
}

/// What never arrives, to keep a scene to its subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Lost {
    /// Nothing that might not.
    Nothing,
    /// Heartbeats of those who have not won.
    Heartbeats,
    /// Heartbeats that neither claim, nor promise, nor offer anything.
    IdleHeartbeats,
    /// Everything but offers.
    AllButOffers,
}

impl Lost {
    fn takes(self, message: &Message) -> bool {
        match (self, message) {
            (Self::AllButOffers, message) => !matches!(message, Message::Offer(_)),
            (Self::Heartbeats, Message::Heartbeat(heartbeat)) => {
                !matches!(heartbeat.standing, Standing::Elected | Standing::Primary)
            }
            (Self::IdleHeartbeats, Message::Heartbeat(heartbeat)) => {
                let leads = matches!(heartbeat.standing, Standing::Elected | Standing::Primary);
                let promises = heartbeat.echo.is_some_and(|echo| echo.promise.is_some());
                !leads && !promises && !heartbeat.free
            }
            (Self::Nothing | Self::Heartbeats | Self::IdleHeartbeats, _) => false,
        }
    }
}

/// Everything at one moment.
#[derive(Clone)]
pub(crate) struct State {
    pub(crate) cluster: Cluster,
    pub(crate) options: Rc<Options>,
    pub(crate) bounds: Bounds,
    /// Under way, in a fixed order.
    pub(crate) network: Vec<Envelope>,
    pub(crate) elapsed: Vec<u64>,
    past: Option<Rc<Past>>,
}

struct Past {
    step: Step,
    before: Option<Rc<Past>>,
}

/// What can happen next.
#[derive(Clone, Debug)]
enum Step {
    Tick(usize),
    TickAll,
    Persist(usize),
    Arrive(usize, bool),
    Crash(usize),
    Restart(usize),
    Fetch(usize),
}

/// What was found.
#[derive(Default)]
pub(crate) struct Found {
    pub(crate) states: usize,
    pub(crate) steps: usize,
    pub(crate) depth: usize,
    pub(crate) exhausted: bool,
    pub(crate) violation: Option<&'static str>,
    /// The highest epoch that was won, and how many different members were primary.
    pub(crate) newest: u64,
    pub(crate) primaries: BTreeSet<usize>,
    story: String,
}

impl Found {
    pub(crate) fn story(&self) -> &str {
        &self.story
    }
}

/// Looks at every state that can be reached, until one breaks an invariant.
pub(crate) fn explore(first: &State, most: usize) -> Found {
    let mut found = Found::default();
    let mut seen = HashSet::from([first.fingerprint()]);
    let mut waiting = VecDeque::from([(first.clone(), 0_usize)]);
    while let Some((state, depth)) = waiting.pop_front() {
        found.depth = depth;
        for step in state.steps() {
            for next in state.after(&step) {
                found.steps += 1;
                if let Some(violation) = next.cluster.violation {
                    found.violation = Some(violation);
                    found.story = next.story();
                    found.states = seen.len();
                    return found;
                }
                if seen.insert(next.fingerprint()) {
                    found.note(&next);
                    waiting.push_back((next, depth + 1));
                }
            }
        }
        if seen.len() > most {
            found.states = seen.len();
            return found;
        }
    }
    found.states = seen.len();
    found.exhausted = true;
    found
}

impl Found {
    fn note(&mut self, state: &State) {
        let newest = state.cluster.winners.keys().next_back();
        self.newest = self.newest.max(newest.map_or(0, |epoch| epoch.0));
        for (member, site) in state.cluster.sites.iter().enumerate() {
            let election = site.election.as_ref();
            if election.is_some_and(|election| matches!(election.role(), Role::Primary(_))) {
                self.primaries.insert(member);
            }
        }
    }
}

impl State {
    pub(crate) fn new(cluster: Cluster, options: Options, bounds: Bounds) -> Self {
        let members = options.members;
        Self {
            cluster,
            options: Rc::new(options),
            bounds,
            network: Vec::new(),
            elapsed: vec![0; members],
            past: None,
        }
    }

    /// 64 bits for a state: among ten million states two have the same ones with a probability of 3 in a million.
    fn fingerprint(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.cluster.hash(&mut hasher);
        self.bounds.hash(&mut hasher);
        self.network.hash(&mut hasher);
        self.elapsed.hash(&mut hasher);
        hasher.finish()
    }

    fn steps(&self) -> Vec<Step> {
        let mut steps = Vec::new();
        let slowest = self.elapsed.iter().min().copied().unwrap_or(0);
        for (member, site) in self.cluster.sites.iter().enumerate() {
            let elapsed = self.elapsed[member];
            if elapsed < self.bounds.ticks && elapsed == slowest && self.bounds.apart > 0 {
                steps.push(Step::Tick(member));
            }
            if site.persisting.is_some() {
                steps.push(Step::Persist(member));
            }
            let up = site.election.is_some();
            if up && self.bounds.crashes > 0 {
                steps.push(Step::Crash(member));
            }
            if !up && self.bounds.cut_off != Some(member) {
                steps.push(Step::Restart(member));
            }
            if site
                .fetching
                .as_ref()
                .is_some_and(|missing| !missing.is_empty())
            {
                steps.push(Step::Fetch(member));
            }
        }
        if self.bounds.apart == 0 && slowest < self.bounds.ticks {
            steps.push(Step::TickAll);
        }
        if self.bounds.arrivals > 0 {
            for at in 0..self.network.len() {
                steps.push(Step::Arrive(at, false));
                if self.bounds.doubles > 0 {
                    steps.push(Step::Arrive(at, true));
                }
            }
        }
        steps
    }

    /// The states that a step leads to: one for each choice of what is said in it that arrives one day.
    fn after(&self, step: &Step) -> Vec<Self> {
        let mut next = self.clone();
        next.past = Some(Rc::new(Past {
            step: step.clone(),
            before: self.past.clone(),
        }));
        let mut said = Vec::new();
        for member in next.take(step) {
            next.finish(member);
            said.extend(next.cluster.messages(member));
        }
        next.cluster.check();
        said.retain(|envelope| !self.loses(envelope));
        if said.is_empty() || !next.within_epochs() {
            return vec![next];
        }
        let room = self.bounds.under_way.min(next.bounds.arrivals);
        let room = room.saturating_sub(next.network.len());
        let choices =
            (0..1_u32 << said.len()).filter(|choice| choice.count_ones() as usize <= room);
        choices.map(|choice| next.with(&said, choice)).collect()
    }

    fn loses(&self, envelope: &Envelope) -> bool {
        let ends = [envelope.from, envelope.to].map(crate::cluster::index_of);
        let cut = self
            .bounds
            .cut_off
            .is_some_and(|member| ends.contains(&member));
        cut || self.bounds.lost.takes(&envelope.message)
    }

    fn within_epochs(&self) -> bool {
        let sites = self.cluster.sites.iter();
        let mut elections = sites.filter_map(|site| site.election.as_ref());
        elections.all(|election| election.epoch().0 <= self.bounds.epochs)
    }

    fn with(&self, said: &[Envelope], choice: u32) -> Self {
        let mut next = self.clone();
        for (at, envelope) in said.iter().enumerate() {
            if choice & (1 << at) != 0 {
                next.network.push(envelope.clone());
            }
        }
        next.network.sort_by_cached_key(|envelope| {
            let mut hasher = DefaultHasher::new();
            envelope.hash(&mut hasher);
            hasher.finish()
        });
        next
    }

    /// What a member does at once.
    fn finish(&mut self, member: usize) {
        if !self.bounds.slow_disks {
            self.cluster.persist(member);
        }
        let fetching = self.cluster.sites[member].fetching.as_ref();
        if fetching.is_some_and(Vec::is_empty) {
            self.cluster.catch_up(member, |_| true);
        }
    }

    /// Does what happens, and says to whom.
    fn take(&mut self, step: &Step) -> Vec<usize> {
        match *step {
            Step::Tick(member) => self.tick(member),
            Step::TickAll => {
                let all = 0..self.elapsed.len();
                all.clone().for_each(|member| self.tick(member));
                return all.collect();
            }
            Step::Persist(member) => self.cluster.persist(member),
            Step::Arrive(at, double) => return vec![self.arrive(at, double)],
            Step::Crash(member) => {
                self.bounds.crashes -= 1;
                self.cluster.crash(member);
            }
            Step::Restart(member) => self.cluster.start(member, &self.options),
            Step::Fetch(member) => self.cluster.catch_up(member, |_| true),
        }
        let (Step::Tick(member)
        | Step::Persist(member)
        | Step::Crash(member)
        | Step::Restart(member)
        | Step::Fetch(member)) = *step
        else {
            return Vec::new();
        };
        vec![member]
    }

    pub(crate) fn tick(&mut self, member: usize) {
        self.elapsed[member] += 1;
        let site = &mut self.cluster.sites[member];
        site.now = site.now + TICK;
        self.cluster.tick(member, 0);
    }

    fn arrive(&mut self, at: usize, double: bool) -> usize {
        let envelope = self.network[at].clone();
        self.bounds.arrivals -= 1;
        if double {
            self.bounds.doubles -= 1;
        } else {
            self.network.remove(at);
        }
        self.cluster.deliver(&envelope);
        crate::cluster::index_of(envelope.to)
    }

    /// How it came to this.
    fn story(&self) -> String {
        let first = self.past.as_deref();
        let chain = std::iter::successors(first, |past| past.before.as_deref());
        let steps: Vec<_> = chain.map(|past| past.step.clone()).collect();
        let mut story = format!("{:?}:", self.cluster.violation);
        for step in steps.iter().rev() {
            let _ = write!(story, " {step:?}");
        }
        for (member, site) in self.cluster.sites.iter().enumerate() {
            let role = site
                .election
                .as_ref()
                .map(|election| (election.role(), election.ballot()));
            let _ = write!(story, "\n{}: {role:?}", id(member));
        }
        story
    }
}
