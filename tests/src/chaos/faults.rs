//! Three members whose links run through proxies, and the faults that befall them. Only one at a time lacks its data.

use super::operations::Operation;
use crate::members::Members;
use crate::process::{self, Signal};
use crate::proxy::Proxy;
use fastrand::Rng;
use std::net::Ipv4Addr;
use std::time::{Duration, Instant};

const MEMBERS: usize = 3;
const FIRST_THREADS: [u16; MEMBERS] = [2, 4, 1];
const MOST_THREADS: u16 = 4;
const NAMES: [&str; MEMBERS] = ["a", "b", "c"];
/// The operations on directories, and a change of `peers`.
const TURNS: usize = Operation::ALL.len() + 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Running,
    Paused,
    Down,
}

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    KillAll,
    /// Starts a member and kills it again while it recovers or syncs.
    KillTwice,
    Terminate,
    TerminateAll,
    Pause,
    /// Loses all traffic of a member.
    Isolate,
    /// Loses the traffic of one port between two members.
    MuteLink,
    /// Closes all connections between members.
    CutLinks,
}

/// A cluster under test. If the test fails, its directories and logs are kept.
#[derive(Debug)]
pub struct Cluster {
    /// The members.
    pub members: Members,
    states: [State; MEMBERS],
    /// For each port of each ordered pair of members; whether it is muted.
    links: Vec<([usize; 2], Proxy, bool)>,
    /// Every other round of faults begins with an operation, and these take turns.
    rounds: usize,
    rng: Rng,
    began: Instant,
}

fn host(from: usize, to: usize) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 0, if from == to { 1 } else { 2 + from as u8 })
}

impl Cluster {
    /// Starts it. `config` is as for [`Members::start`].
    pub fn start(config: &str, mut rng: Rng) -> Self {
        let mut members = Members::new(MEMBERS, MOST_THREADS, config);
        members.set_hosts(host);
        let mut links = Vec::new();
        for (to, threads) in FIRST_THREADS.into_iter().enumerate() {
            members.set_threads(to, threads);
            let (election, streams) = members.inner_ports(to);
            for from in (0..MEMBERS).filter(|from| *from != to) {
                let ports = [streams[0], election];
                links
                    .extend(ports.map(|port| ([from, to], Proxy::at(host(from, to), port), false)));
            }
        }
        Self {
            members: members.start_all(),
            states: [State::Running; MEMBERS],
            links,
            rounds: 2 * rng.usize(..TURNS),
            rng,
            began: Instant::now(),
        }
    }

    /// Injects up to three overlapping faults, and then ends them all.
    pub fn disturb(&mut self) {
        use Fault::{
            CutLinks, Isolate, Kill, KillAll, KillTwice, MuteLink, Pause, Terminate, TerminateAll,
        };
        let faults = [
            Kill,
            Kill,
            KillAll,
            KillTwice,
            Terminate,
            Terminate,
            TerminateAll,
            Pause,
            Isolate,
            MuteLink,
            CutLinks,
        ];
        let primary = self.members.primary();
        if self.rounds.is_multiple_of(2) {
            let victim = (primary + self.rng.usize(..MEMBERS)) % MEMBERS;
            self.await_whole(&[0, 1, 2]);
            match Operation::ALL.get(self.rounds / 2 % TURNS) {
                Some(operation) => self.operate(*operation, victim),
                None => self.remove_and_add(victim),
            }
        }
        self.rounds += 1;
        for _ in 0..self.rng.usize(1..=3) {
            let fault = faults[self.rng.usize(..faults.len())];
            // Counted from the primary, so that a seed hits the same roles in every run.
            let victim = (primary + self.rng.usize(..=MEMBERS)) % MEMBERS;
            self.note(&format!("{fault:?} on {victim} (primary was {primary})"));
            self.inject(fault, victim);
            // Some faults outlast the 5 s after which a member counts as down.
            let millis = if self.rng.usize(..6) == 0 {
                4000..7000
            } else {
                0..700
            };
            std::thread::sleep(Duration::from_millis(self.rng.u64(millis)));
        }
        self.heal();
    }

    /// Waits until these are the group's members, and each has its data.
    fn await_whole(&self, listed: &[usize]) {
        let names: Vec<_> = listed.iter().map(|index| NAMES[*index]).collect();
        for &index in listed {
            for (field, wanted) in [
                ("group_members", &*names.join(",")),
                ("election_needs_resync", "0"),
            ] {
                let found = process::poll(|| {
                    self.members
                        .info(index, field)
                        .filter(|value| value == wanted)
                });
                assert!(
                    found.is_some(),
                    "member {index} does not reach {field}:{wanted}"
                );
            }
        }
    }

    /// Takes a member out of `peers`, and begins to add it again. The faults that follow meet that change.
    fn remove_and_add(&mut self, victim: usize) {
        let others: Vec<_> = (0..MEMBERS).filter(|index| *index != victim).collect();
        self.note(&format!("{victim} leaves peers"));
        self.members
            .set_peers(&NAMES.concat().replace(NAMES[victim], ""));
        for &index in &others {
            self.stop(&[index], Signal::TERM);
            self.revive(index);
            self.members.await_following(index);
        }
        self.await_whole(&others);
        self.operate(Operation::Reset, victim);
        self.members.set_peers(&NAMES.concat());
        for index in others {
            self.stop(&[index], Signal::TERM);
            self.revive(index);
            self.members.primary();
        }
    }

    /// Leaves the member down.
    fn operate(&mut self, operation: Operation, victim: usize) {
        self.stop(&[victim], Signal::TERM);
        let done = operation.perform(&self.members, victim, &mut self.rng);
        self.note(&done);
    }

    fn inject(&mut self, fault: Fault, victim: usize) {
        match fault {
            Fault::Kill => self.stop(&[victim], Signal::KILL),
            Fault::KillAll => self.stop(&[0, 1, 2], Signal::KILL),
            Fault::KillTwice => {
                self.stop(&[victim], Signal::KILL);
                self.revive(victim);
                std::thread::sleep(Duration::from_millis(self.rng.u64(..800)));
                self.stop(&[victim], Signal::KILL);
            }
            Fault::Terminate => self.stop(&[victim], Signal::TERM),
            Fault::TerminateAll => self.stop(&[0, 1, 2], Signal::TERM),
            Fault::Pause if self.states[victim] == State::Running => {
                self.members.signal(victim, Signal::STOP);
                self.states[victim] = State::Paused;
            }
            Fault::Pause => {}
            Fault::Isolate => self.mute(|_, ends| ends.contains(&victim)),
            Fault::MuteLink => {
                let chosen = self.rng.usize(..self.links.len() / MEMBERS);
                self.mute(|place, [_, to]| to == victim && place == chosen);
            }
            Fault::CutLinks => self.links.iter().for_each(|(_, proxy, _)| proxy.cut()),
        }
    }

    /// `is_chosen` gets a link's place among those that lead to the same member, and its ends.
    fn mute(&mut self, is_chosen: impl Fn(usize, [usize; 2]) -> bool) {
        let per_member = self.links.len() / MEMBERS;
        for (index, (ends, proxy, is_muted)) in self.links.iter_mut().enumerate() {
            *is_muted |= is_chosen(index % per_member, *ends);
            proxy.mute(*is_muted, *is_muted);
        }
    }

    fn stop(&mut self, victims: &[usize], signal: Signal) {
        let mut victims = victims.to_vec();
        victims.retain(|index| self.states[*index] != State::Down);
        for &index in &victims {
            self.members.signal(index, signal);
            self.members.signal(index, Signal::CONT);
        }
        for index in victims {
            if signal == Signal::KILL {
                self.members.kill(index);
            } else {
                self.members.await_exit(index);
            }
            self.states[index] = State::Down;
        }
    }

    fn revive(&mut self, index: usize) {
        let (changes_threads, threads) = (self.rng.bool(), self.rng.u16(1..=MOST_THREADS));
        match std::mem::replace(&mut self.states[index], State::Running) {
            State::Running => {}
            State::Paused => self.members.signal(index, Signal::CONT),
            State::Down => {
                if changes_threads {
                    self.note(&format!("{index} gets {threads} threads"));
                    self.members.set_threads(index, threads);
                }
                self.members.spawn(index);
            }
        }
    }

    fn heal(&mut self) {
        self.note("all faults end");
        for (_, proxy, is_muted) in &mut self.links {
            if std::mem::take(is_muted) {
                proxy.mute(false, false);
                // A connection that has lost bytes is of no use.
                proxy.cut();
            }
        }
        (0..MEMBERS).for_each(|index| self.revive(index));
        for index in 0..MEMBERS {
            let answer = process::poll(|| self.members.info(index, "role"));
            assert!(answer.is_some(), "member {index} does not start");
        }
    }

    fn note(&self, what: &str) {
        println!("{:7.2} s: {what}", self.began.elapsed().as_secs_f64());
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.members.keep_directories();
        }
    }
}
