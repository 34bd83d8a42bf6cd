//! An orchestrator, such as Kubernetes, that knows nothing of a member but whether it is ready. It stops the next one as soon as all are,
//! and does not wait for a slow link.

use super::clients::Worker;
use super::reads::{self, Reads};
use super::rollout::{self, Configuration, IN_FORCE_WITHIN, NAMED_MEMBERS, PAIRED_TABLES, TABLES};
use super::{PREFIXES, Play};
use crate::marks::Operation;
use crate::members::{AWAY, PROGRESS, Scene, Troubles, Visitor, What, has_orchestrator};
use crate::reply::request;
use crate::swarm::{Options, pick};
use crate::turmoil_host::{Crash, Gray, Node, SimulatedDisk};
use crate::world::{World, simulated_time, sleep, spawn};
use kevy_member::Notice;
use kevy_proto::rng::Rng;
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

const BALLAST_CLIENT: u32 = 710;
/// The size of a value that is written only to keep the links busy.
const BALLAST_BYTES: usize = 6000;
/// The bandwidths of slow links, in bytes per second of the service's time. They leave room for the heartbeats.
const BANDWIDTHS: [u64; 2] = [12_000, 30_000];
/// After this multiple of `down_after`, an edit of `scopes` that waits for an empty member is taken back.
const EDIT_PATIENCE: u32 = 6;

pub(super) struct Orchestrator {
    pub(super) reads: Reads,
    hosts: OnceCell<Vec<(Option<SimulatedDisk>, Rc<Gray>)>>,
    /// The host that gets an empty disk at its next start.
    replaced: Cell<Option<usize>>,
    /// The seed loses a disk just after each edit of `scopes`, if it has three members.
    loses_disks: bool,
    /// The host whose disk is to fail now.
    failing: Cell<Option<usize>>,
    /// After this many more copies were replaced or deleted, the disk of the last one's writer fails.
    countdown: Cell<Option<u64>>,
    /// By scope: who has last written it.
    writers: RefCell<BTreeMap<usize, usize>>,
}

impl Orchestrator {
    pub(super) fn of(options: &Options) -> Option<Self> {
        has_orchestrator(options).then(|| Self {
            reads: Reads::new(options),
            hosts: OnceCell::new(),
            replaced: Cell::new(None),
            loses_disks: Rng::from_seed(options.seed ^ 0xd15c).below(3) > 0,
            failing: Cell::new(None),
            countdown: Cell::new(None),
            writers: RefCell::default(),
        })
    }

    pub(super) fn adopt(&self, nodes: &[Node]) {
        let host = |node: &Node| (node.disk.clone(), Rc::clone(&node.upstream.gray));
        self.hosts.get_or_init(|| nodes.iter().map(host).collect());
    }

    fn hosts(&self) -> &[(Option<SimulatedDisk>, Rc<Gray>)] {
        self.hosts.get().map_or(&[], Vec::as_slice)
    }

    pub(super) fn note_start(&self, play: &Play, at: Duration, host: usize) {
        self.reads.note_start(host, at);
        if self.replaced.get() == Some(host) {
            self.replaced.set(None);
            self.hosts()[host].0.iter().for_each(SimulatedDisk::wipe);
            play.context().marks.perform(Operation::NewDisk);
            (play.findings).note_at(at, host, What::Trouble(Operation::NewDisk.name().into()));
        }
    }

    pub(super) fn see_notice(&self, member: usize, notice: &Notice) {
        if let Notice::Wrote(scope, _) = notice {
            self.writers.borrow_mut().insert(scope.index(), member);
        } else if let (Notice::Subscribed(scope, true), Some(left)) = (notice, self.countdown.get())
        {
            self.countdown.set(left.checked_sub(1));
            if left == 0 {
                (self.failing).set(self.writers.borrow().get(&scope.index()).copied());
            }
        }
    }

    fn lift_bandwidths(&self) {
        for (_, gray) in self.hosts() {
            gray.bandwidth.set(None);
        }
    }

    /// Slows down the links to all hosts, or to one of them.
    fn draw_bandwidths(&self, rng: &mut Rng, haste: u32) {
        let rate = pick(rng, &BANDWIDTHS) * u64::from(haste);
        let only = (rng.below(2) == 0).then(|| rng.below(self.hosts().len() as u64) as usize);
        for (host, (_, gray)) in self.hosts().iter().enumerate() {
            (gray.bandwidth).set(only.is_none_or(|only| only == host).then_some(rate));
        }
    }
}

/// Kills the host whose disk has failed. It returns with an empty one. Called after each step.
pub(super) fn react(troubles: &mut Troubles<Play>, sim: &mut World) {
    let play = Rc::clone(&troubles.play);
    if let Some(orchestrator) = &play.orchestrator
        && let Some(host) = orchestrator.failing.take()
    {
        let down_for = troubles.downtime();
        orchestrator.replaced.set(Some(host));
        troubles.crash_for(sim, host, Crash::Process, false, down_for);
    }
}

/// One orchestrator at work.
struct Routines<'a> {
    orchestrator: &'a Orchestrator,
    play: &'a Rc<Play>,
    prober: Visitor<Play>,
}

/// Carries out at least one routine, and more until the faults end.
pub(super) async fn run(play: Rc<Play>, number: u32) {
    let Some(orchestrator) = &play.orchestrator else {
        return;
    };
    while !play.is_writable() {
        sleep(AWAY).await;
    }
    let mut worker = Worker::new(&play, BALLAST_CLIENT);
    let mut rng = Rng::from_seed(play.context().options.seed ^ 0xba11);
    write_ballast(&mut worker, &mut rng).await;
    spawn(keep_links_busy(Rc::clone(&play), worker, rng));
    for member in 0..play.options().members {
        spawn(reads::check(Rc::clone(&play), member));
    }
    let mut routines = Routines {
        orchestrator,
        play: &play,
        prober: Visitor::new(&play, number),
    };
    while !play.rollout.is_done.get() {
        orchestrator.draw_bandwidths(&mut routines.prober.rng, play.options().haste);
        routines.perform_one().await;
        play.rollout.is_done.set(play.shared.is_healed.get());
    }
    orchestrator.lift_bandwidths();
    play.writers.iter().for_each(|writer| writer.set(None));
}

impl Routines<'_> {
    async fn perform_one(&mut self) {
        let (play, rng) = (self.play, &mut self.prober.rng);
        let (old, hosts) = (play.rollout.pushed.borrow()[0], play.options().members);
        let loses_disk =
            self.orchestrator.loses_disks && play.rollout.edits_scopes && hosts == NAMED_MEMBERS;
        let is_change = rng.below(2) == 0 || loses_disk;
        let replaces = rng.below(2) == 0 && !loses_disk;
        let mut new = Configuration {
            revision: old.revision + 1,
            ..old
        };
        if is_change && play.rollout.edits_scopes {
            while new.scopes == old.scopes {
                new.scopes = if loses_disk {
                    Some(pick(rng, &PAIRED_TABLES))
                } else {
                    pick(rng, &TABLES)
                };
            }
        } else if is_change && old.members < hosts {
            new.members = hosts;
        } else if is_change && hosts > NAMED_MEMBERS {
            new.members -= 1;
        }
        let what = format!("{new:?}{}", if replaces { " on new disks" } else { "" });
        play.findings.note(hosts, What::Trouble(what));
        self.await_ready(old.members, None).await;
        if new.members > old.members {
            // As in a StatefulSet, the new member must be ready before any other hears of it.
            self.restart(old.members, new, true).await;
            self.await_ready(new.members, None).await;
        }
        let mut turns: Vec<_> = (0..old.members.min(new.members)).rev().collect();
        turns.rotate_left(self.prober.rng.below(old.members as u64 - 1) as usize);
        for &host in &turns {
            self.restart(host, new, replaces).await;
            if loses_disk && turns.last() == Some(&host) {
                self.lose_disk().await;
            }
            // An empty member cannot sync from those with other prefixes. It then rightly stops the rollout.
            let patience = play.options().timing().down_after * EDIT_PATIENCE;
            let may_halt = (replaces && new.scopes != old.scopes).then_some(patience);
            if !self.await_ready(new.members, may_halt).await {
                return self.take_back(old).await;
            }
        }
        rollout::await_in_force(&mut self.prober, new).await;
        if new.members < old.members {
            self.restart(new.members, new, false).await;
        }
        if new.scopes != old.scopes {
            play.context().marks.perform(Operation::ScopesEdit);
        } else if new.members != old.members {
            play.context().marks.perform(Operation::PeersChange);
        }
    }

    /// Fails one disk after the last restart of an edit. It aims at a writer while the copies of its scope move to their new followers.
    async fn lose_disk(&mut self) {
        let (play, orchestrator, rng) = (self.play, self.orchestrator, &mut self.prober.rng);
        let until = simulated_time()
            + play
                .options()
                .timing()
                .down_after
                .mul_f64(3.0 * rng.unit_f64().sqrt());
        play.incidents.note_failed_disk();
        orchestrator.countdown.set(Some(pick(rng, &[0, 0, 1, 3])));
        while simulated_time() < until && orchestrator.countdown.get().is_some() {
            sleep(AWAY).await;
        }
        if orchestrator.countdown.take().is_some() {
            (orchestrator.failing).set(Some(rng.below(NAMED_MEMBERS as u64) as usize));
        }
        while orchestrator
            .failing
            .get()
            .or(orchestrator.replaced.get())
            .is_some()
        {
            sleep(AWAY).await;
        }
    }

    /// Returns to the former configuration, without waiting for members that cannot become ready.
    async fn take_back(&mut self, old: Configuration) {
        (self.play.findings).note(
            self.play.options().members,
            What::Trouble(format!("back to {old:?}")),
        );
        for host in 0..old.members {
            self.restart(host, old, false).await;
        }
        rollout::await_in_force(&mut self.prober, old).await;
    }

    /// Gives `host` a configuration, and returns once it runs with that.
    async fn restart(&mut self, host: usize, configuration: Configuration, is_replaced: bool) {
        self.play.rollout.pushed.borrow_mut()[host] = configuration;
        self.orchestrator.replaced.set(is_replaced.then_some(host));
        let (rng, down_after) = (
            &mut self.prober.rng,
            self.play.options().timing().down_after,
        );
        let down_for = down_after.mul_f64(rng.unit_f64() * pick(rng, &[0.1, 1.5]));
        rollout::restart(self.play, &[host], down_for).await;
    }

    /// Waits until the first `count` hosts are ready in one round of probes. Returns false if `patience` has run out.
    async fn await_ready(&mut self, count: usize, patience: Option<Duration>) -> bool {
        let (play, began) = (self.play, simulated_time());
        let (mut until, mut host) = (began + IN_FORCE_WITHIN, 0);
        while host < count {
            self.prober.go_to(host);
            let replies = self
                .prober
                .ask(vec![request(["INFO", "replication"])])
                .await;
            let info = reads::text_of(replies.iter().flatten().next());
            if reads::field(&info, "readiness") == "ready" {
                host += 1;
                continue;
            }
            if patience.is_some_and(|patience| simulated_time() > began + patience) {
                return false;
            } else if !play.shared.is_healed.get() {
                until = simulated_time() + IN_FORCE_WITHIN;
            } else if simulated_time() > until {
                (play.findings).accuse(
                    PROGRESS,
                    &format!("n{host} does not become ready: {info:?}"),
                );
            }
            // Busy clients can write more than a slow link carries, and its follower then rightly never catches up.
            if simulated_time() + IN_FORCE_WITHIN * 2 / 3 > until {
                self.orchestrator.lift_bandwidths();
            }
            host = 0;
            sleep(AWAY * 2).await;
        }
        true
    }
}

/// Writes two large values under each prefix, which no compression shrinks.
async fn write_ballast(worker: &mut Worker, rng: &mut Rng) {
    for turn in 0..PREFIXES.len() * 2 {
        let prefix = turn % PREFIXES.len();
        let key = format!("{}ballast{turn}", PREFIXES[prefix]);
        let value: Vec<_> = (0..BALLAST_BYTES).map(|_| rng.next_u64() as u8).collect();
        worker
            .write(prefix, request([b"SET", key.as_bytes(), &value]))
            .await;
    }
}

/// Now and then writes more than a slow link carries, so that a queue builds up in the network.
async fn keep_links_busy(play: Rc<Play>, mut worker: Worker, mut rng: Rng) {
    while !play.rollout.is_done.get() {
        sleep(
            play.options()
                .timing()
                .down_after
                .mul_f64(2.0 + rng.unit_f64() * 2.0),
        )
        .await;
        write_ballast(&mut worker, &mut rng).await;
    }
}
