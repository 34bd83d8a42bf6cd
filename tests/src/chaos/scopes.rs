//! Four members with scopes, and the faults that befall their writers, fallbacks and readers.
//!
//! Each fault ends with every scope back at the writer that the table names, so that the next one knows whom it hits.

use super::OrderAudit;
use super::audit::{audit, holdings};
use super::operations::Operation;
use super::workload::Workload;
use crate::connection::request;
use crate::members::Members;
use crate::process::{self, Signal};
use crate::reply::Reply;
use fastrand::Rng;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const ALL: [usize; 4] = [0, 1, 2, 3];
/// Never the target of a move, so that any writer has a follower for `min_replicas_to_write`.
const READER: usize = 3;
const MOST_THREADS: u16 = 3;
/// `b` is a fallback and a reader, `a` a writer and a fallback, and `c` has no copy of `bill:`.
/// In the second table, the keys under no scope have one.
const TABLES: [&str; 2] = ["bill:=a|b, auth:=c|a", "bill:=a|b, auth:=c|a, free:=a|c"];
const HANDBACK: &str = "handback = \"auto\"\n";
const SCOPES: [Scope; 2] = [
    Scope {
        prefix: "bill:",
        writer: 0,
        fallback: 1,
    },
    Scope {
        prefix: "auth:",
        writer: 2,
        fallback: 0,
    },
];
/// Keys under no scope, or under one that all members follow.
const FREE: &str = "free:";
const PREFIXES: [&str; 3] = [SCOPES[0].prefix, SCOPES[1].prefix, FREE];

#[derive(Clone, Copy, Debug)]
struct Scope {
    prefix: &'static str,
    writer: usize,
    fallback: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The writer is down until its fallback has acknowledged writes.
    TakeOver,
    /// As `TakeOver`, and one of the two stops again while the scope is handed back.
    BrokenHandBack,
    /// One of these two is a shutdown, followed by an [`Operation`].
    RestartWriter,
    RestartReader,
    /// Of the member that writes the keys under no scope.
    RestartPrimary,
    /// The fallback misses writes, and returns while the writer is down.
    StaleFallback,
    /// With the other table of scopes.
    RestartAll,
    Move,
    /// The source or the target stops during a move.
    BrokenMove,
}

/// A cluster under test. If the test fails, its directories and logs are kept.
#[derive(Debug)]
pub struct ScopedCluster {
    members: Members,
    /// Which of [`TABLES`] they have.
    table: usize,
    rng: Rng,
    began: Instant,
}

impl ScopedCluster {
    /// Starts it with `handback = "auto"`. `config` is as for [`Members::start`].
    pub fn start(config: &str, rng: Rng) -> Self {
        Self::start_on(None, config, rng)
    }

    /// As [`ScopedCluster::start`], on another build of kevy. A member that is started again runs the build under test.
    pub fn start_on(binary: Option<PathBuf>, config: &str, mut rng: Rng) -> Self {
        let mut members = Members::new(ALL.len(), MOST_THREADS, config);
        members.set_binary(binary);
        let table = rng.usize(..TABLES.len());
        members.set_scopes(TABLES[table], HANDBACK);
        for index in ALL {
            members.set_threads(index, rng.u16(1..=MOST_THREADS));
        }
        let mut members = members.start_all();
        members.set_binary(None);
        Self {
            members,
            table,
            rng,
            began: Instant::now(),
        }
    }

    /// Starts clients for each scope and for keys under no scope.
    pub fn load(&mut self, round: usize) -> [Workload; 3] {
        let ports = self.members.ports();
        PREFIXES.map(|prefix| Workload::start_under(prefix, &ports, round, &mut self.rng))
    }

    /// Starts to watch the order of the writes to each scope.
    pub fn watch_order(&self, round: usize) -> [OrderAudit; 2] {
        SCOPES.map(|scope| OrderAudit::start(scope.prefix, &self.members.ports(), round))
    }

    /// Injects each fault once, in random order. After each, the cluster must recover by itself.
    pub fn disturb(&mut self, loads: &[Workload; 3]) {
        let mut faults = [
            Fault::TakeOver,
            Fault::BrokenHandBack,
            Fault::RestartWriter,
            Fault::RestartReader,
            Fault::RestartPrimary,
            Fault::StaleFallback,
            Fault::RestartAll,
            Fault::Move,
            Fault::BrokenMove,
        ];
        self.rng.shuffle(&mut faults);
        // In turns, so that every round has both.
        let mut signals = [Signal::KILL, Signal::TERM];
        self.rng.shuffle(&mut signals);
        self.await_recovery(loads);
        for (fault, signal) in faults.into_iter().zip(signals.into_iter().cycle()) {
            let pair = [Fault::RestartWriter, Fault::RestartReader];
            let place = pair.iter().position(|of| *of == fault);
            let signal = place.map_or(signal, |place| signals[place]);
            let chosen = self.rng.usize(..SCOPES.len());
            let scope = SCOPES[chosen];
            self.note(&format!("{fault:?} of {}", scope.prefix));
            self.inject(fault, scope, signal, &loads[chosen]);
            self.await_recovery(loads);
        }
    }

    /// Restarts the members one at a time, each after the cluster has recovered from the one before.
    pub fn restart_in_turn(&mut self, order: [usize; 4], loads: &[Workload; 3]) {
        self.await_recovery(loads);
        for index in order {
            self.restart(&[index], Signal::TERM);
            self.await_recovery(loads);
        }
    }

    fn inject(&mut self, fault: Fault, scope: Scope, signal: Signal, load: &Workload) {
        match fault {
            Fault::TakeOver => self.take_over(scope, signal, load),
            Fault::BrokenHandBack => {
                self.take_over(scope, signal, load);
                self.dawdle(500);
                let victim = self.either(scope.writer, scope.fallback);
                self.restart(&[victim], Signal::KILL);
            }
            Fault::RestartWriter => self.operate(scope.writer, signal),
            Fault::RestartReader => self.operate(READER, signal),
            Fault::RestartPrimary => self.restart(&[self.writer_of(FREE)], signal),
            Fault::StaleFallback => {
                self.stop(&[scope.fallback], signal);
                load.await_more(50);
                self.stop(&[scope.writer], Signal::KILL);
                self.revive(scope.fallback);
                // Outlasts the 5 s after which a fallback with a current copy would take over.
                std::thread::sleep(Duration::from_millis(6500));
                self.revive(scope.writer);
            }
            Fault::RestartAll => {
                self.table = 1 - self.table;
                self.note(&format!("scopes = {}", TABLES[self.table]));
                self.members.set_scopes(TABLES[self.table], HANDBACK);
                self.restart(&ALL, signal);
            }
            Fault::Move => {
                let target = self.target_for(scope);
                self.move_scope(scope, scope.writer, target);
                load.await_more(50);
                self.move_scope(scope, target, scope.writer);
            }
            Fault::BrokenMove => self.break_move(scope, signal, load),
        }
    }

    fn operate(&mut self, victim: usize, signal: Signal) {
        self.stop(&[victim], signal);
        if signal == Signal::TERM {
            let operation = Operation::ALL[self.rng.usize(..Operation::ALL.len())];
            let done = operation.perform(&self.members, victim, &mut self.rng);
            self.note(&done);
        }
        self.dawdle(500);
        self.revive(victim);
    }

    fn take_over(&mut self, scope: Scope, signal: Signal, load: &Workload) {
        self.stop(&[scope.writer], signal);
        assert_eq!(self.writer_of(scope.prefix), scope.fallback);
        load.await_more(50);
        self.revive(scope.writer);
    }

    fn break_move(&mut self, scope: Scope, signal: Signal, load: &Workload) {
        let target = self.target_for(scope);
        let line = self.move_line(scope, scope.writer, target);
        let mut client = self.members.connect(scope.writer);
        let words: Vec<&str> = line.split(' ').collect();
        client.send(&request(&words)).expect("the writer is up");
        self.dawdle(150);
        let victim = self.either(scope.writer, target);
        self.restart(&[victim], signal);
        // Once the source has replied or hung up, the move cannot begin any more.
        self.note(&format!("the move ended with {:?}", client.read()));
        load.await_more(50);
        // A fallback may hold the scope for a while, and hand it back to either end.
        let is_home = process::poll(|| {
            let holder = self.writer_of(scope.prefix);
            if holder != scope.writer {
                let line = self.move_line(scope, holder, scope.writer);
                self.members.connect(holder).run(&line);
            }
            (holder == scope.writer).then_some(())
        });
        assert!(is_home.is_some(), "{} does not move back", scope.prefix);
    }

    fn target_for(&mut self, scope: Scope) -> usize {
        (scope.writer + self.rng.usize(1..READER)) % READER
    }

    fn move_line(&self, scope: Scope, from: usize, to: usize) -> String {
        let (from, to) = (Members::name(from), Members::name(to));
        let line = format!("MOVE-SCOPE {} from {from} to {to}", scope.prefix);
        self.note(&line);
        line
    }

    /// Repeats a refused move: the one before it may still be winding up.
    fn move_scope(&self, scope: Scope, from: usize, to: usize) {
        let line = self.move_line(scope, from, to);
        self.members.write(from, &line);
        assert_eq!(self.writer_of(scope.prefix), to);
    }

    fn restart(&mut self, victims: &[usize], signal: Signal) {
        self.stop(victims, signal);
        self.dawdle(500);
        victims.iter().for_each(|index| self.revive(*index));
    }

    fn stop(&mut self, victims: &[usize], signal: Signal) {
        self.note(&format!("{signal:?} to {victims:?}"));
        for &index in victims {
            self.members.signal(index, signal);
        }
        for &index in victims {
            if signal == Signal::KILL {
                self.members.kill(index);
            } else {
                self.members.await_exit(index);
            }
        }
    }

    fn revive(&mut self, index: usize) {
        let (changes_threads, threads) = (self.rng.bool(), self.rng.u16(1..=MOST_THREADS));
        if changes_threads {
            self.note(&format!("{index} gets {threads} threads"));
            self.members.set_threads(index, threads);
        }
        self.members.start_again(index);
    }

    /// Waits until each scope is at its writer, with its followers ready, and all clients make progress.
    fn await_recovery(&self, loads: &[Workload; 3]) {
        for scope in SCOPES {
            let line = format!("SET {}probe probe", scope.prefix);
            self.members
                .await_reply(scope.writer, &line, |reply| *reply == Reply::ok());
            self.members
                .await_copy(scope.fallback, scope.prefix, "standby");
            self.members.await_copy(READER, scope.prefix, "complete");
        }
        loads.iter().for_each(|load| load.await_more(30));
    }

    /// Stops the clients, audits every write at its writer, and waits until the followers hold the same.
    pub fn audit(&self, loads: [Workload; 3]) {
        let ended = loads.map(|load| (load.acknowledged(), load.end()));
        for (prefix, (acknowledged, histories)) in PREFIXES.into_iter().zip(ended) {
            let scope = SCOPES.iter().find(|scope| scope.prefix == prefix);
            let followers = scope.map_or(ALL.to_vec(), |scope| vec![scope.fallback, READER]);
            let mut writer = self.members.connect(self.writer_of(prefix));
            for history in &histories {
                audit(&mut writer, history);
                let expected = holdings(&mut writer, history);
                for &index in &followers {
                    let mut follower = self.members.connect(index);
                    let same = process::poll(|| {
                        (holdings(&mut follower, history) == expected).then_some(())
                    });
                    assert!(same.is_some(), "member {index} differs in {}", history.name);
                }
            }
            self.note(&format!(
                "{prefix} has its {acknowledged} acknowledged writes"
            ));
        }
    }

    fn writer_of(&self, prefix: &str) -> usize {
        self.members.writer_of(&format!("{prefix}probe"))
    }

    fn either(&mut self, one: usize, other: usize) -> usize {
        if self.rng.bool() { one } else { other }
    }

    fn dawdle(&mut self, most_ms: u64) {
        std::thread::sleep(Duration::from_millis(self.rng.u64(..most_ms)));
    }

    fn note(&self, what: &str) {
        println!("{:7.2} s: {what}", self.began.elapsed().as_secs_f64());
    }
}

impl Drop for ScopedCluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.members.keep_directories();
        }
    }
}
