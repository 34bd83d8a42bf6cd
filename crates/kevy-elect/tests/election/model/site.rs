//! One member in the model: its clock, disk and data, and a minimal host that drives its election.

use crate::id;
use kevy_elect::group::{Config, Domain, Duty, Group};
use kevy_proto::domain::{Ballot, Copy, Heartbeat, Placement, Position, Regions, Successor};
use kevy_proto::election::Vote;
use kevy_proto::time::Instant;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Deref;
use std::rc::Rc;
use std::time::Duration;

/// A unit of the members' clocks.
pub(super) const TICK: Duration = Duration::from_secs(1);

/// A 64-bit hash. Among ten million values, the probability of any collision is 3 in a million.
pub(super) fn fingerprint(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A value that many states share, and that is hashed once.
#[derive(Clone)]
pub(super) struct Shared<T>(u64, Rc<T>);

impl<T: Hash> Shared<T> {
    pub(super) fn new(value: T) -> Self {
        Self(fingerprint(&value), Rc::new(value))
    }
}

impl<T> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.0.hash(state);
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.1
    }
}

/// What survives a crash.
#[derive(Clone, Default, Hash)]
pub(super) struct Disk {
    pub(super) ballot: Option<Ballot>,
    pub(super) log: Vec<Position>,
}

#[derive(Hash)]
pub(super) enum Input {
    Start(Disk),
    Crash,
    Tick,
    Hear(Shared<Heartbeat>),
    Store,
    Write,
    Replace(Vec<Position>),
    /// The follower at this index acknowledges all of the writer's log entries.
    Ack(usize),
    /// The writer adds this member to its in-sync set, or removes it.
    Toggle(usize),
    HandOver(usize),
}

#[derive(Clone, Default, Hash)]
pub(super) struct Site {
    pub(super) now: Instant,
    /// None while the member is down.
    group: Option<Group>,
    runs: u64,
    pub(super) disk: Disk,
    priority: Option<u8>,
    /// For a writer: how many log entries each member has acknowledged.
    pub(super) acks: Vec<usize>,
    /// The heartbeat that this member would send to each other one now.
    pub(super) outbox: Vec<Option<Shared<Heartbeat>>>,
    /// The member became the writer although a live member had reported newer data.
    pub(super) has_passed_better: bool,
}

impl Site {
    /// Creates a member of a new group that has not held an election yet.
    pub(super) fn new(priority: Option<u8>) -> Self {
        let ballot = Some(Ballot {
            vote: Vote::None,
            is_trusted: true,
            ..Ballot::lost(&"".into())
        });
        Self {
            priority,
            disk: Disk {
                ballot,
                log: Vec::new(),
            },
            ..Self::default()
        }
    }

    pub(super) fn domain(&self) -> Option<&Domain> {
        Some(&self.group.as_ref()?.domains()[0])
    }

    pub(super) fn may_acknowledge(&self) -> bool {
        self.domain()
            .is_some_and(|domain| domain.may_acknowledge(self.now))
    }

    pub(super) fn after(&self, input: Input, config: &Config, has_slow_disk: bool) -> Self {
        let mut next = self.clone();
        next.take(input, config);
        while next.advance(config, has_slow_disk) {}
        next.outbox = vec![None; config.members.len()];
        if let Some(group) = &mut next.group {
            group.notify_all();
            while let Some((to, heartbeat)) = group.poll_heartbeat() {
                next.outbox[to] = Some(Shared::new(heartbeat));
            }
        }
        next
    }

    fn take(&mut self, input: Input, config: &Config) {
        match (input, &mut self.group) {
            (Input::Start(disk), _) => {
                self.runs += 1;
                self.group = Some(Group::new(
                    config.clone(),
                    disk.ballot.as_slice(),
                    self.runs << 32,
                    self.now,
                ));
                self.disk = disk;
            }
            (Input::Crash, _) => self.group = None,
            (Input::Tick, _) => self.now = self.now + TICK,
            (_, None) => {}
            (Input::Hear(heartbeat), Some(group)) => group.handle_heartbeat(&heartbeat, self.now),
            (Input::Store, Some(group)) => self.disk.store(group.domain_mut(0).0),
            (Input::Write, Some(group)) => _ = self.disk.append(group.domains()[0].term(), config),
            (Input::Replace(log), Some(_)) => self.disk.log = log,
            (Input::Ack(member), Some(_)) => self.acks[member] = self.disk.log.len(),
            (Input::Toggle(member), Some(group)) => {
                let (domain, end) = (
                    group.domain_mut(0).0,
                    *self.disk.log.last().expect("a term has a record"),
                );
                let mut followers = domain
                    .in_sync()
                    .expect("a writer has a set")
                    .followers
                    .clone();
                followers.retain(|(other, _)| *other != id(member));
                followers.extend((!domain.awaits(&id(member))).then_some((id(member), end)));
                domain.propose(followers, end);
            }
            (Input::HandOver(member), Some(group)) => {
                let domain = group.domain_mut(0).0;
                assert!(domain.begin_handover(Successor {
                    id: id(member),
                    is_permanent: true
                }));
                domain.finish_handover();
            }
        }
    }

    /// Drives the election one step, as a server would. Returns whether another step is needed.
    fn advance(&mut self, config: &Config, has_slow_disk: bool) -> bool {
        let Some(group) = &mut self.group else {
            return false;
        };
        let has_sets = config.stream_port.is_none();
        let position = self
            .disk
            .log
            .last()
            .copied()
            .or((!has_sets).then(Position::default));
        let domain = group.domain_mut(0).0;
        // The last writer may stand for election again, even if it only got the scope through `MOVE-SCOPE`.
        let is_incumbent = domain
            .in_sync()
            .is_some_and(|set| set.writer == id(config.own));
        let local = domain.local_mut();
        local.copies = Regions::uniform(
            local.copies.stem(),
            Copy {
                position,
                ..Copy::default()
            },
        );
        (local.synced, local.preferences.priority) =
            (position, is_incumbent.then_some(0).or(self.priority));
        group.advance(0, self.now);
        let (domain, peers) = group.domain_mut(0);
        while domain.poll_event().is_some() {}
        if domain.duty() == Duty::Ready {
            let mut heard = peers
                .others()
                .filter_map(|index| domain.status_of(peers, index));
            self.has_passed_better = heard.any(|status| {
                status.copies.outer().position > position && (has_sets || status.ballot.is_trusted)
            });
            domain.begin_opening();
            let start = self.disk.append(domain.term(), config);
            domain.open(peers, start, Vec::new(), Placement::default());
            self.acks = vec![0; config.members.len()];
        } else if domain.unsaved().is_some() && !has_slow_disk {
            self.disk.store(domain);
        } else {
            return false;
        }
        true
    }
}

impl Disk {
    fn store(&mut self, domain: &mut Domain) {
        if let Some(ballot) = domain.unsaved().cloned() {
            domain.handle_stored(self.ballot.insert(ballot).clone());
        }
    }

    fn append(&mut self, term: u64, config: &Config) -> Position {
        let record = Position {
            term,
            offset: self.log.len() as u64 + 1,
            branch: config.own as u64 + 1,
        };
        self.log.push(record);
        record
    }
}
