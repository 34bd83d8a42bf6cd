//! All members, and an observer that checks the invariants after each input.
//!
//! Members are named by letters. Links are written as `"ab bc"`: the members of each word hear each other.

use super::site::{Input, Shared, Site, fingerprint};
use crate::{id, index_of};
use kevy_elect::group::{Config, Duty};
use kevy_proto::domain::{Heartbeat, Position, RoleName};
use kevy_proto::election::Vote;
use std::cell::RefCell;
use std::collections::{BTreeMap, HashMap};
use std::hash::{Hash, Hasher};
use std::ops::Range;
use std::rc::Rc;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Violation {
    TwoVotes,
    TwoWinners,
    NoMajority,
    VoteForBehind,
    FollowsLoser,
    TwoLeases,
    LostWrite,
    PassedBetterCopy,
    /// All members are up and connected, but do not converge on one writer and its log.
    NoRecovery,
}

/// The data that all states of one scenario share.
struct Stage {
    configs: Vec<Config>,
    has_slow_disks: bool,
    /// Caches a member's next state by its current state and input, since many group states contain the same member state.
    successors: RefCell<HashMap<u64, Shared<Site>>>,
}

#[derive(Clone)]
pub(super) struct World {
    stage: Rc<Stage>,
    pub(super) sites: Vec<Shared<Site>>,
    /// Heartbeats that may still arrive, any number of times.
    pub(super) delayed: Vec<Shared<Heartbeat>>,
    /// The votes that were announced, by term and voter.
    votes: Shared<BTreeMap<(u64, usize), usize>>,
    winners: Shared<BTreeMap<u64, usize>>,
    /// The last write acknowledged to a client. A log that has it also has all earlier writes.
    pub(super) acknowledged: Option<Position>,
    pub(super) violation: Option<Violation>,
}

impl Hash for World {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (
            &self.sites,
            &self.delayed,
            &self.votes,
            &self.winners,
            self.acknowledged,
        )
            .hash(state);
    }
}

/// Expands a description such as `"ab bc"` into `(sender, receiver)` pairs.
pub(super) fn pairs(links: &str) -> Vec<(usize, usize)> {
    let words = links
        .split(' ')
        .map(|word| word.bytes().map(|letter| usize::from(letter - b'a')));
    let all = words.flat_map(|word| {
        word.clone()
            .flat_map(move |from| word.clone().map(move |to| (from, to)))
    });
    all.filter(|(from, to)| from != to).collect()
}

/// Inserts a value, and returns the previous value.
fn insert<K: Clone + Hash + Ord>(
    map: &mut Shared<BTreeMap<K, usize>>,
    key: K,
    value: usize,
) -> Option<usize> {
    let old = map.get(&key).copied();
    if old != Some(value) {
        let mut changed = BTreeMap::clone(map);
        changed.insert(key, value);
        *map = Shared::new(changed);
    }
    old
}

impl World {
    pub(super) fn new(config: &Config, priorities: &[Option<u8>], has_slow_disks: bool) -> Self {
        let configs = (0..priorities.len())
            .map(|own| Config {
                own,
                ..config.clone()
            })
            .collect();
        let mut world = Self {
            stage: Rc::new(Stage {
                configs,
                has_slow_disks,
                successors: RefCell::default(),
            }),
            sites: priorities
                .iter()
                .map(|priority| Shared::new(Site::new(*priority)))
                .collect(),
            delayed: Vec::new(),
            votes: Shared::new(BTreeMap::new()),
            winners: Shared::new(BTreeMap::new()),
            acknowledged: None,
            violation: None,
        };
        world.members().for_each(|member| world.restart(member));
        world
    }

    pub(super) fn members(&self) -> Range<usize> {
        0..self.sites.len()
    }

    pub(super) fn has_sets(&self) -> bool {
        self.stage.configs[0].stream_port.is_none()
    }

    pub(super) fn writer(&self) -> Option<usize> {
        self.sites.iter().position(|site| site.may_acknowledge())
    }

    pub(super) fn give(&mut self, member: usize, input: Input) {
        let (stage, site) = (&self.stage, &mut self.sites[member]);
        let key = fingerprint(&(member, &site, &input));
        let compute =
            || Shared::new(site.after(input, &stage.configs[member], stage.has_slow_disks));
        *site = stage
            .successors
            .borrow_mut()
            .entry(key)
            .or_insert_with(compute)
            .clone();
        self.violation = self
            .violation
            .or(self.check_election(member))
            .or(self.check_writer());
    }

    pub(super) fn restart(&mut self, member: usize) {
        self.give(member, Input::Start(self.sites[member].disk.clone()));
    }

    pub(super) fn tick(&mut self) {
        self.members()
            .for_each(|member| self.give(member, Input::Tick));
    }

    pub(super) fn hear(&mut self, from: usize, to: usize) {
        if let Some(heartbeat) = self.sites[from].outbox[to].clone() {
            self.give(to, Input::Hear(heartbeat));
        }
    }

    pub(super) fn delay(&mut self, from: usize, to: usize) {
        self.delayed.extend(self.sites[from].outbox[to].clone());
    }

    /// Whether `to` wants to replicate or fetch from `from`, and `from` can serve it.
    pub(super) fn can_sync(&self, from: usize, to: usize) -> bool {
        let Some((source, sink)) = self.sites[from].domain().zip(self.sites[to].domain()) else {
            return false;
        };
        source.term() == sink.term()
            && match sink.duty() {
                Duty::Follow(writer) => writer == from && source.role() == RoleName::Writer,
                Duty::Fetch(fetch) => {
                    fetch.from == from && fetch.target.as_ref() == self.sites[from].disk.log.last()
                }
                Duty::Wait | Duty::Ready | Duty::Open | Duty::Write => false,
            }
    }

    pub(super) fn sync(&mut self, from: usize, to: usize) {
        self.give(to, Input::Replace(self.sites[from].disk.log.clone()));
        if self.sites[from]
            .domain()
            .is_some_and(|domain| domain.role() == RoleName::Writer)
        {
            self.give(from, Input::Ack(to));
        }
    }

    /// Exchanges heartbeats and log entries over `links` until nothing changes.
    pub(super) fn exchange(&mut self, links: &str) {
        let mut before = None;
        while before.replace(fingerprint(self)) != before && self.violation.is_none() {
            for (from, to) in pairs(links) {
                if self.stage.has_slow_disks {
                    self.give(from, Input::Store);
                }
                self.hear(from, to);
                if self.can_sync(from, to) {
                    self.sync(from, to);
                }
            }
        }
    }

    pub(super) fn run(&mut self, ticks: u32, links: &str) {
        for _ in 0..ticks {
            self.tick();
            self.exchange(links);
        }
    }

    /// Starts and connects all members, and checks that they converge on one writer and its log within `ticks`.
    pub(super) fn recover(mut self, ticks: u32) -> Option<Violation> {
        for member in self.members() {
            if self.sites[member].domain().is_none() {
                self.restart(member);
            }
        }
        for _ in 0..ticks {
            self.run(1, &"abcde"[self.members()]);
            let log = self.writer().map(|writer| &self.sites[writer].disk.log);
            let is_whole = |site: &Shared<Site>| {
                Some(&site.disk.log) == log
                    && site
                        .disk
                        .ballot
                        .as_ref()
                        .is_some_and(|ballot| ballot.is_trusted)
            };
            if self.violation.is_some() || self.sites.iter().all(is_whole) {
                return self.violation;
            }
        }
        Some(Violation::NoRecovery)
    }

    /// Forgets the votes of a member restored from a backup. Voting twice is then no violation, but its consequences still are.
    pub(super) fn forget_votes(&mut self, member: usize) {
        let mut votes = BTreeMap::clone(&self.votes);
        votes.retain(|(_, voter), _| *voter != member);
        self.votes = Shared::new(votes);
    }

    fn check_election(&mut self, member: usize) -> Option<Violation> {
        let site = &self.sites[member];
        let (domain, said) = (
            site.domain()?,
            &site.outbox.iter().flatten().next()?.domains[0].ballot,
        );
        if let Vote::For(candidate) = said.vote {
            let candidate = index_of(candidate);
            match insert(&mut self.votes, (said.term, member), candidate) {
                Some(other) if other != candidate => return Some(Violation::TwoVotes),
                None if !self.has_sets()
                    && self.sites[candidate].disk.log.last() < site.disk.log.last() =>
                {
                    return Some(Violation::VoteForBehind);
                }
                Some(_) | None => {}
            }
        }
        if domain.leads() {
            let votes = self
                .members()
                .filter(|voter| self.votes.get(&(domain.term(), *voter)) == Some(&member));
            match insert(&mut self.winners, domain.term(), member) {
                Some(other) if other != member => return Some(Violation::TwoWinners),
                None if votes.count() * 2 <= self.sites.len() => {
                    return Some(Violation::NoMajority);
                }
                Some(_) | None => {}
            }
        }
        if matches!(domain.duty(), Duty::Follow(writer) if self.winners.get(&domain.term()) != Some(&writer))
        {
            return Some(Violation::FollowsLoser);
        }
        site.has_passed_better
            .then_some(Violation::PassedBetterCopy)
    }

    /// Checks that there is at most one lease and that no acknowledged write is lost. Writes are acknowledged as early as allowed.
    fn check_writer(&mut self) -> Option<Violation> {
        let mut writers = self.sites.iter().filter(|site| site.may_acknowledge());
        let site = writers.next()?;
        if writers.next().is_some() {
            return Some(Violation::TwoLeases);
        }
        if self
            .acknowledged
            .is_some_and(|record| !site.disk.log.contains(&record))
        {
            return Some(Violation::LostWrite);
        }
        let (domain, has_sets) = (site.domain()?, self.has_sets());
        let is_replicated = |record: &Position| {
            let mut lacking =
                (0..site.acks.len()).filter(|member| (site.acks[*member] as u64) < record.offset);
            if has_sets {
                !lacking.any(|member| domain.awaits(&id(member)))
            } else {
                site.acks.len() - lacking.count() >= site.acks.len() / 2
            }
        };
        self.acknowledged = self
            .acknowledged
            .max(site.disk.log.iter().copied().rfind(is_replicated));
        None
    }
}
