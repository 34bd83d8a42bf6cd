//! What goes wrong with nodes and links, one thing after another and several at once, until everything is healed.

use super::{NODES, Play, Stage, heal_disk};
use crate::checks::durability::PowerLoss;
use crate::checks::replica::{Fact, NodeNumber};
use crate::faults::Threads;
use crate::marks::Mark;
use crate::swarm::pick;
use crate::trace::Event;
use crate::turmoil_host::{Crash, DiskFaults, Node};
use crate::world::World;
use kevy_config::AppendFsync;
use kevy_proto::rng::Rng;
use std::rc::Rc;
use std::time::Duration;

/// What ends a trouble.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Remedy {
    /// The node starts again.
    Start(NodeNumber),
    /// The link of a replica is whole again; it may break again so many times.
    Mend(NodeNumber, u32),
    /// The disk is as it was.
    Relieve(NodeNumber),
}

/// Which way a link is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cut {
    Both,
    ToReplica,
    ToPrimary,
    /// Nothing is lost, but all of it is late.
    Held,
}

/// What goes wrong in one simulation.
pub(super) struct Troubles {
    play: Rc<Play>,
    nodes: Vec<Node>,
    threads: Vec<Threads>,
    rng: Rng,
    /// How many are still to come.
    left: u32,
    next_at: Duration,
    remedies: Vec<(Duration, Remedy)>,
    /// Nodes that do not run.
    down: Vec<NodeNumber>,
}

impl Troubles {
    pub(super) fn new(stage: &Stage, now: Duration) -> Self {
        let play = &stage.play;
        let mut troubles = Self {
            play: Rc::clone(play),
            nodes: stage.nodes.clone(),
            threads: stage.threads.clone(),
            rng: Rng::from_seed(play.context.options.seed ^ 0x7205),
            left: play.options().troubles,
            next_at: now,
            remedies: Vec::new(),
            down: Vec::new(),
        };
        troubles.next_at = now + troubles.gap();
        troubles
    }

    fn gap(&mut self) -> Duration {
        let options = self.play.options();
        let average = options.lasts / options.troubles.max(1);
        self.millis(average.as_millis() as u64 * 2)
    }

    fn millis(&mut self, below: u64) -> Duration {
        Duration::from_millis(1 + self.rng.below(below))
    }

    fn record(&self, sim: &World, what: &'static str, node: NodeNumber) {
        let node = node as u16;
        let event = Event::Fault { what, node };
        self.play.context.trace.record(sim.elapsed(), event);
    }

    fn record_remedy(&self, sim: &World, what: &'static str, node: NodeNumber) {
        let node = node as u16;
        let event = Event::Remedy { what, node };
        self.play.context.trace.record(sim.elapsed(), event);
    }

    fn meet(&self, mark: Mark) {
        self.play.context.marks.meet(mark);
    }

    /// Lets what is due begin and end.
    pub(super) fn come_and_go(&mut self, sim: &mut World) {
        let now = sim.elapsed();
        let due = |(at, _): &mut (Duration, Remedy)| *at <= now;
        let over: Vec<_> = self.remedies.extract_if(.., due).collect();
        for (_, remedy) in over {
            self.end(sim, remedy);
        }
        if self.left > 0 && self.next_at <= now {
            self.left -= 1;
            self.next_at = now + self.gap();
            self.begin(sim);
        }
    }

    fn begin(&mut self, sim: &mut World) {
        let replica = 1 + self.rng.below(self.play.options().replicas as u64) as usize;
        match self.rng.below(10) {
            0 | 1 => self.crash(sim, 0),
            2..=4 => self.crash(sim, replica),
            5 => {
                let node = self.rng.below(self.nodes.len() as u64) as usize;
                self.slow_down(sim, node);
            }
            6 => self.break_link(sim, replica, 4),
            _ => self.break_link(sim, replica, 0),
        }
    }

    fn end(&mut self, sim: &mut World, remedy: Remedy) {
        match remedy {
            Remedy::Start(node) => self.start(sim, node),
            Remedy::Mend(replica, 0) => self.mend(sim, replica),
            Remedy::Mend(replica, again) => {
                self.mend(sim, replica);
                self.break_link(sim, replica, again - 1);
            }
            Remedy::Relieve(node) => {
                let faults = self.play.options().disks[node].faults;
                if let Some(disk) = &self.nodes[node].disk {
                    disk.set_faults(faults);
                }
            }
        }
    }

    // ---- nodes -------------------------------------------------------------------------------------------------------

    fn crash(&mut self, sim: &mut World, node: NodeNumber) {
        if self.down.contains(&node) {
            return;
        }
        let options = self.play.options().disks[node];
        sim.crash(NODES[node]);
        self.down.push(node);
        self.play.crashes.borrow_mut()[node] += 1;
        if self.play.observer.installing[node].replace(false) {
            self.meet(Mark::CrashedInstalling);
        }
        if node == 0 {
            self.meet(Mark::PrimaryCrashed);
        }
        let is_power = self.rng.below(1000) < options.power_permille;
        let marks = &self.play.context.marks;
        if node == 0 && !is_power && marks.last_reached() == "full_sync_awaits_the_log" {
            marks.reach("primary_is_killed_while_a_full_sync_awaits_the_log");
        }
        let is_wiped = node > 0 && self.rng.below(5) == 0;
        // After a process kill the checks allow for nothing.
        if is_power || is_wiped {
            let may_forget = options.appendfsync != AppendFsync::Always;
            self.play.note(Fact::Crashed { node, may_forget });
        }
        self.record(sim, if is_power { "power loss" } else { "crash" }, node);
        if is_power && node == 0 {
            self.play
                .power_losses
                .record(PowerLoss::of(node, &self.nodes[node], sim.elapsed()));
        }
        if let Some(disk) = &self.nodes[node].disk {
            disk.crash(if is_power {
                Crash::Power
            } else {
                Crash::Process
            });
            if is_wiped {
                disk.wipe();
                self.meet(Mark::DiskWiped);
            }
        }
        let below = pick(&mut self.rng, &[20, 300, 3000]);
        let down_for = self.millis(below);
        if let (false, Some(disk)) = (is_power, &self.nodes[node].disk) {
            disk.stalls.note(sim.elapsed(), down_for);
        }
        if self.play.context.options.changes_threads() {
            let threads = &self.threads[node];
            threads.set(threads.draw_other(&mut self.rng));
            self.meet(Mark::ThreadsChanged);
        }
        self.remedies
            .push((sim.elapsed() + down_for, Remedy::Start(node)));
    }

    fn start(&mut self, sim: &mut World, node: NodeNumber) {
        self.record_remedy(sim, "start", node);
        self.down.retain(|down| *down != node);
        sim.restart(NODES[node]);
    }

    fn slow_down(&mut self, sim: &World, node: NodeNumber) {
        self.record(sim, "slow disk", node);
        let latency_max = pick(&mut self.rng, &[100, 400, 1500]);
        if let Some(disk) = &self.nodes[node].disk {
            disk.set_faults(DiskFaults {
                latency_max: Duration::from_millis(latency_max),
                ..DiskFaults::default()
            });
        }
        let over_at = sim.elapsed() + self.millis(3000);
        self.remedies.push((over_at, Remedy::Relieve(node)));
    }

    // ---- links -------------------------------------------------------------------------------------------------------

    fn break_link(&mut self, sim: &World, replica: NodeNumber, again: u32) {
        let cuts = [
            Cut::Both,
            Cut::Both,
            Cut::ToReplica,
            Cut::ToPrimary,
            Cut::Held,
        ];
        let cut = pick(&mut self.rng, &cuts);
        let (primary, name) = (NODES[0], NODES[replica]);
        match cut {
            Cut::Both => sim.network().partition(primary, name),
            Cut::ToReplica => sim.network().partition_oneway(primary, name),
            Cut::ToPrimary => sim.network().partition_oneway(name, primary),
            Cut::Held => sim.network().hold(primary, name),
        }
        let (mark, what) = match cut {
            Cut::Both => (Mark::LinkCut, "link cut"),
            Cut::ToReplica => (Mark::LinkCutOneWay, "link to replica cut"),
            Cut::ToPrimary => (Mark::LinkCutOneWay, "link to primary cut"),
            Cut::Held => (Mark::LinkHeld, "link held"),
        };
        self.meet(mark);
        self.record(sim, what, replica);
        // The shortest are over before anybody notices, the longest are noticed.
        let below = match again {
            0 => pick(&mut self.rng, &[30, 800, 5000, 14_000]),
            _ => 60,
        };
        let over_at = sim.elapsed() + self.millis(below);
        self.remedies.push((over_at, Remedy::Mend(replica, again)));
    }

    fn mend(&self, sim: &World, replica: NodeNumber) {
        self.record_remedy(sim, "link mended", replica);
        sim.network().release(NODES[0], NODES[replica]);
        sim.network().repair(NODES[0], NODES[replica]);
    }

    /// Nothing goes wrong any more.
    pub(super) fn heal(mut self, sim: &mut World) {
        for node in std::mem::take(&mut self.down) {
            self.start(sim, node);
        }
        for replica in 1..self.nodes.len() {
            self.mend(sim, replica);
        }
        self.nodes.iter().for_each(heal_disk);
    }
}
