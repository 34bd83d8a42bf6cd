//! The members of a script, their network, and the commands that act on them.

use super::site::{Disk, Process, describe_heartbeat, shown};
use super::transcript::{Part, Scripted, World, member, members, pairs};
use crate::{id, index_of};
use kevy_elect::Mutation;
use kevy_elect::group::Duty;
use kevy_proto::domain::{Heartbeat, Position, RoleName, Successor};
use kevy_proto::election::Vote;
use kevy_proto::lease::quorum;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Default)]
pub(super) struct Members {
    world: World,
    mutation: Mutation,
    disks: Vec<Disk>,
    running: BTreeMap<usize, Process>,
    in_flight: Vec<Heartbeat>,
    /// The heartbeats that are held back, by sender and receiver.
    delayed: BTreeMap<(usize, usize), Vec<Heartbeat>>,
    /// The members whose heartbeats are shown, each with the last one.
    traced: BTreeMap<usize, String>,
    acknowledged: BTreeSet<Position>,
}

impl Scripted for Members {
    fn world(&mut self) -> &mut World {
        &mut self.world
    }

    fn turn(&mut self, own: usize) -> bool {
        let arrived = self.in_flight.extract_if(.., |sent| sent.to == id(own));
        let arrived: Vec<_> = arrived.collect();
        let (Some(process), world) = (self.running.get_mut(&own), &mut self.world) else {
            return false;
        };
        for heartbeat in &arrived {
            if world.reaches(index_of(heartbeat.from), own) {
                process.group.handle_heartbeat(heartbeat, world.now);
            }
        }
        while process.advance(&mut self.disks[own], world) {}
        let has_sent = self.send(own);
        let has_replicated = self.replicate(own).is_some();
        self.acknowledge(own);
        has_sent || has_replicated
    }

    fn run_own(&mut self, words: &[&str]) {
        match *words {
            ["new", count] => {
                self.world.members = count.parse().expect("a number");
                self.disks.resize_with(self.world.members, Disk::default);
                (0..self.world.members).for_each(|own| self.start(own));
            }
            ["group", count] => {
                self.run_own(&["new", count]);
                self.pass(Duration::from_secs(6));
                self.world.end_setup();
            }
            ["start", names] => members(names).for_each(|own| self.start(own)),
            ["crash", names] => members(names).for_each(|own| self.crash(own)),
            ["wipe", name] => {
                self.crash(member(name));
                self.disks[member(name)] = Disk::default();
            }
            ["write", name] => self.write(member(name)),
            ["hand-over", name, to] => {
                let successor = Successor {
                    id: id(member(to)),
                    is_permanent: true,
                };
                if !self.process(name).domain_mut().begin_handover(successor) {
                    self.world.report(member(name), "refused the hand-over");
                }
            }
            ["abort", name] => self.process(name).domain_mut().abort_handover(),
            ["resign", name] => self.process(name).domain_mut().finish_handover(),
            ["late-entry", name] => {
                let disk = &mut self.disks[member(name)];
                disk.append(disk.position().term.max(1));
            }
            ["half-sync", name] => self.disks[member(name)].is_half_synced = true,
            ["finish-sync", name] => self.disks[member(name)].is_half_synced = false,
            ["delay", from, ">", to] => {
                let ways = pairs(from, to).map(|way| (way, Vec::new()));
                self.delayed.extend(ways);
            }
            ["deliver", from, ">", to] => {
                for way in pairs(from, to) {
                    let (now, held) = (self.world.now, self.delayed.remove(&way));
                    let group = &mut self.running.get_mut(&way.1).expect("it runs").group;
                    for heartbeat in held.expect("a delay") {
                        group.handle_heartbeat(&heartbeat, now);
                    }
                }
                self.settle();
            }
            ["forge", from, to, term] => {
                self.forge(member(from), to, term.parse().expect("a term"));
            }
            ["trace", "off"] => self.traced.clear(),
            ["trace", names] => {
                self.traced = members(names).map(|own| (own, String::new())).collect();
            }
            ["status"] => (0..self.world.members).for_each(|own| self.report_status(own)),
            ["status", names] => members(names).for_each(|own| self.report_status(own)),
            ["peers", names] => members(names).for_each(|own| self.report_peers(own)),
            _ => panic!("no such command: {words:?}"),
        }
    }
}

impl Members {
    pub(super) fn new(mutation: Mutation) -> Self {
        Self {
            mutation,
            ..Self::default()
        }
    }

    fn process(&mut self, name: &str) -> &mut Process {
        self.running.get_mut(&member(name)).expect("it runs")
    }

    fn start(&mut self, own: usize) {
        let process = Process::start(own, &self.disks[own], self.mutation, &self.world);
        assert!(self.running.insert(own, process).is_none(), "it runs");
    }

    fn crash(&mut self, own: usize) {
        self.running.remove(&own);
        self.in_flight.retain(|sent| sent.from != id(own));
    }

    fn send(&mut self, own: usize) -> bool {
        let (process, mut has_sent) = (self.running.get_mut(&own).expect("it runs"), false);
        while let Some((to, heartbeat)) = process.group.poll_heartbeat() {
            if let Some(last) = self.traced.get_mut(&own) {
                let text = describe_heartbeat(&heartbeat.domains[0]);
                if std::mem::replace(last, text.clone()) != text {
                    self.world.report(own, text);
                }
            }
            let queue = self.delayed.get_mut(&(own, to));
            queue.unwrap_or(&mut self.in_flight).push(heartbeat);
            has_sent = true;
        }
        has_sent
    }

    /// Copies the log of the member that `own` follows or fetches from. Returns `None` if nothing changes.
    fn replicate(&mut self, own: usize) -> Option<()> {
        let domain = self.running[&own].domain();
        let (from, term) = match domain.duty() {
            Duty::Follow(writer) => (writer, domain.term()),
            Duty::Fetch(fetch) => (fetch.from, domain.term()),
            Duty::Wait | Duty::Ready | Duty::Open | Duty::Write => return None,
        };
        let (source, world) = (self.running.get_mut(&from)?, &mut self.world);
        let is_connected = world.reaches(from, own)
            && world.reaches(own, from)
            && !self.delayed.contains_key(&(from, own))
            && !world.is_stalled(from, Part::Process)
            && !world.is_stalled(own, Part::Replication);
        let log = &self.disks[from].log;
        if !is_connected || source.domain().term() != term || *log == self.disks[own].log {
            return None;
        }
        source.acks[own] = self.disks[from].position();
        let log = log.clone();
        for old in std::mem::replace(&mut self.disks[own].log, log) {
            if !self.disks[own].log.contains(&old) {
                world.report(own, format!("discarded {}", shown(old)));
            }
        }
        Some(())
    }

    fn write(&mut self, own: usize) {
        let process = self.running.get_mut(&own).expect("it runs");
        let domain = process.domain();
        if domain.may_acknowledge(self.world.now) && domain.handover().is_none() {
            let position = self.disks[own].append(domain.term());
            process.pending.push(position);
            self.settle();
        } else {
            self.world.report(own, "refused the write");
        }
    }

    /// Replies to the writes that a majority has, and checks the invariants, if `own` holds a lease.
    fn acknowledge(&mut self, own: usize) {
        let now = self.world.now;
        let has_lease = |process: &&Process| process.domain().may_acknowledge(now);
        let leases = self.running.values().filter(has_lease).count();
        assert!(leases <= 1, "two members hold a lease");
        let process = self.running.get_mut(&own).expect("it runs");
        if !process.domain().may_acknowledge(now) {
            return;
        }
        let log = &self.disks[own].log;
        let has_all = self.acknowledged.iter().all(|write| log.contains(write));
        assert!(has_all, "an acknowledged write is lost");
        let is_replicated = |write: &mut Position| {
            let followers = process.acks.iter().filter(|ack| **ack >= *write).count();
            followers + 1 >= quorum(process.acks.len())
        };
        for write in process.pending.extract_if(.., is_replicated) {
            self.acknowledged.insert(write);
            self.world
                .report(own, format!("acknowledged {}", shown(write)));
        }
    }

    fn forge(&mut self, from: usize, to: &str, term: u64) {
        let now = self.world.now;
        // A copy of the receiver supplies the rest of the heartbeat, so the candidate's data is as new as the receiver's.
        let mut twin = self.process(to).group.clone();
        twin.notify_all();
        let (_, mut heartbeat) = twin.poll_heartbeat().expect("a peer");
        (heartbeat.from, heartbeat.to, heartbeat.echo) = (id(from), heartbeat.from, None);
        let status = &mut heartbeat.domains[0];
        (status.role, status.promise) = (RoleName::Candidate, None);
        (status.ballot.term, status.ballot.vote) = (term, Vote::For(id(from)));
        self.process(to).group.handle_heartbeat(&heartbeat, now);
        self.settle();
    }

    fn report_status(&mut self, own: usize) {
        let text = match self.running.get(&own) {
            Some(process) => process.describe(&self.disks[own], &self.world),
            None => "down".into(),
        };
        self.world.report(own, text);
    }

    fn report_peers(&mut self, own: usize) {
        let peers = self.running[&own].group.peers();
        let states = peers.others().map(|index| {
            let state = match (peers.is_down(index), peers.is_connected(index)) {
                (true, _) => "is down",
                (false, true) => "is connected",
                (false, false) => "is up but not connected",
            };
            format!("{} {state}", id(index))
        });
        self.world
            .report(own, states.collect::<Vec<_>>().join(", "));
    }
}
