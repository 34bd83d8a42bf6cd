//! Whole members of a cluster on simulated hosts of their own, with disks and clocks of their own: what every simulation of them needs,
//! whatever they are for. `cluster` lets them elect their primary, `scopes` share out who writes what.

mod restarts;
mod timeline;
mod troubles;
mod visitor;

pub use timeline::{Moment, Role, Timeline, What};
pub(crate) use troubles::{Cut, Remedy, Troubles};
pub(crate) use visitor::{AWAY, Visitor};

use crate::checks::Violation;
use crate::checks::durability::PowerLosses;
use crate::client::Context;
use crate::cluster::{ClusterOptions, MEMBERS_MAX};
use crate::faults::Threads;
use crate::history::History;
use crate::marks::Marks;
use crate::simulation::{Report, Run};
use crate::swarm::Options;
use crate::trace::Trace;
use crate::turmoil_host::{
    ELECTION_PORT, Hooks, MAIN_PORT, MakeShard, Node, NodeClock, SimulatedDisk, Upstream,
};
use crate::world::{World, WorldConfig};
use kevy_node::settings::Settings;
use kevy_proto::rng::Rng;
use std::rc::Rc;
use std::time::Duration;

/// The members' names, in the table and in the simulated network.
const NAMES: [&str; MEMBERS_MAX] = ["n0", "n1", "n2", "n3", "n4", "n5", "n6"];

/// Simulated time after which a run that is not over has failed.
const DURATION_MAX: Duration = Duration::from_mins(20);

/// The check that something comes in time.
pub(crate) const PROGRESS: &str = "progress";

pub(crate) fn name_of(member: usize) -> &'static str {
    NAMES.get(member).copied().unwrap_or("nobody")
}

pub(crate) fn number_of(name: &str) -> Option<usize> {
    NAMES.iter().position(|known| *known == name)
}

/// Any number below `count` but `one`.
pub(crate) fn other_than(one: usize, count: usize, rng: &mut Rng) -> usize {
    (one + 1 + rng.below(count as u64 - 1) as usize) % count
}

/// What is played on the members.
pub(crate) trait Scene: Sized + 'static {
    /// What clients share.
    fn context(&self) -> &Context;

    /// What may have cost acknowledged writes.
    fn power_losses(&self) -> &PowerLosses;

    /// Something happened to a member, or to all if there is none of this number.
    fn note_at(&self, at: Duration, member: usize, what: What);

    /// A member does not run any more, and perhaps its disk is lost.
    fn crashed(&self, at: Duration, member: usize, is_wiped: bool);

    /// It runs again.
    fn started(&self, at: Duration, member: usize);

    /// The first broken promise.
    fn broken(&self) -> Option<Violation>;

    /// How things are, for whoever waited in vain.
    fn state(&self) -> String;

    /// Lets the next thing go wrong.
    fn disturb(troubles: &mut Troubles<Self>, sim: &mut World);

    /// Injects the faults that wait for an event. Called after each step.
    fn react(_: &mut Troubles<Self>, _: &mut World) {}

    /// No fault is to be injected any more.
    fn healed(&self) {}

    /// What the seed decided about the members.
    fn options(&self) -> ClusterOptions {
        let options = self.context().options.cluster;
        options.unwrap_or_else(|| ClusterOptions::draw(&mut Rng::from_seed(0), false))
    }
}

/// What clients of members share.
pub(crate) fn context(options: Options, run: &Run) -> Context {
    Context {
        clock: NodeClock::new(0, 0),
        options: Rc::new(options),
        trace: Rc::new(Trace::new(run.keep_text)),
        marks: Rc::default(),
        history: Rc::new(History::of_unanswered()),
        node: NAMES[0],
    }
}

/// What shows a simulation what one member does, and makes its shards.
pub(crate) struct Equipment {
    pub(crate) disk: SimulatedDisk,
    pub(crate) hooks: Hooks,
    pub(crate) make_shard: MakeShard,
}

/// A member, with dice and clocks of its own; `equip` is given its disk.
pub(crate) fn member<P: Scene>(
    play: &P,
    number: usize,
    run: &Run,
    equip: impl FnOnce(SimulatedDisk) -> Equipment,
) -> Node {
    let (context, cluster) = (play.context(), play.options());
    let mut options = (*context.options).clone();
    options.seed = seed_of(play, number);
    options.drift_ppm = cluster.drifts_ppm[number];
    options.unix_offset_millis = unix_offset_millis(play, number);
    options.disk = Some(cluster.disks[number]);
    let disk = SimulatedDisk::new(options.seed ^ 0xf11e, cluster.disks[number].faults);
    let equipment = equip(disk);
    Node {
        trace: Rc::new(context.trace.of_node(number as u8 + 1)),
        marks: Rc::clone(&context.marks),
        sabotage: run.sabotage,
        stop: Rc::default(),
        upstream: Upstream::default(),
        hooks: equipment.hooks,
        disk: Some(equipment.disk),
        starts: Rc::default(),
        make_shard: equipment.make_shard,
        options: Rc::new(options),
    }
}

/// The clocks of a member.
pub(crate) fn clock_of(play: &impl Scene, member: usize) -> NodeClock {
    NodeClock::new(
        play.options().drifts_ppm[member],
        unix_offset_millis(play, member),
    )
}

fn seed_of(play: &impl Scene, member: usize) -> u64 {
    Rng::from_seed(play.context().options.seed ^ (member as u64 + 1) << 24).next_u64()
}

fn unix_offset_millis(play: &impl Scene, member: usize) -> i64 {
    (seed_of(play, member) % 100_000) as i64 - 50_000
}

/// The settings that all members have, whatever they are for.
pub(crate) fn settings(number: usize, options: &Options) -> Settings {
    let mut settings = Settings::default();
    settings.server.threads = options.shards;
    settings.server.accept_shards = Some(options.accept_shards);
    settings.persistence.aof = true;
    if let Some(disk) = &options.disk {
        settings.persistence.appendfsync = disk.appendfsync;
        settings.persistence.auto_aof_rewrite_min_size = disk.rewrite_bytes;
    }
    if let Some(cluster) = &options.cluster {
        let names = NAMES[..cluster.members].iter();
        let entries = names.map(|name| format!("{name}@{name}:{ELECTION_PORT}:{MAIN_PORT}"));
        settings.cluster.peers = Some(entries.collect::<Vec<_>>().join(","));
        settings.cluster.node_id = Some(NAMES[number].into());
        settings.server.hz = cluster.hz;
    }
    settings
}

/// All members, and what is played.
pub(crate) struct Stage<P> {
    pub(crate) play: Rc<P>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) threads: Vec<Threads>,
}

impl<P: Scene> Stage<P> {
    pub(crate) fn new(play: Rc<P>, nodes: Vec<Node>) -> Self {
        let threads = nodes.iter().map(Threads::of).collect();
        Self {
            play,
            nodes,
            threads,
        }
    }

    /// A network with the members as its hosts.
    pub(crate) fn network(&self) -> World {
        let config = WorldConfig {
            tick: self.play.options().tick,
            duration_max: DURATION_MAX,
            window_segments: 1024,
        };
        let mut sim = World::new(&self.play.context().options, config);
        for ((node, threads), name) in self.nodes.iter().zip(&self.threads).zip(NAMES) {
            threads.host(&mut sim, name, node);
        }
        sim
    }

    /// Things go wrong for as long as the seed says, and are healed.
    pub(crate) fn disturb(&self, sim: &mut World) -> Result<(), Violation> {
        let mut troubles = Troubles::new(self, sim.elapsed());
        let until = sim.elapsed() + self.play.options().lasts;
        while sim.elapsed() < until {
            self.step(sim)?;
            P::react(&mut troubles, sim);
            troubles.reap(sim)?;
            troubles.come_and_go(sim);
        }
        troubles.heal(sim);
        self.play.healed();
        while !troubles.exits.is_empty() {
            self.step(sim)?;
            troubles.reap(sim)?;
            troubles.start_all(sim);
        }
        Ok(())
    }

    /// One step of time, after which nothing may be broken; whether everything is over.
    pub(crate) fn step(&self, sim: &mut World) -> Result<bool, Violation> {
        let stepped = sim.step();
        if let Some(violation) = self.play.broken() {
            return Err(violation);
        }
        stepped.map_err(|error| Violation::new("node", error.to_string()))
    }

    pub(crate) fn step_until(
        &self,
        sim: &mut World,
        within: Duration,
        is_done: impl Fn(&World) -> bool,
    ) -> Result<(), Violation> {
        let until = sim.elapsed() + within;
        while !is_done(sim) {
            self.step(sim)?;
            if sim.elapsed() > until {
                let what = format!("after {within:?}: {}", self.play.state());
                return Err(Violation::new(PROGRESS, what));
            }
        }
        Ok(())
    }

    /// What came of it.
    pub(crate) fn report(
        &self,
        run: &Run,
        violation: Option<Violation>,
        simulated: Duration,
        moments: &[Moment],
    ) -> Report {
        let context = self.play.context();
        let timeline = (violation.is_some() || run.keep_text).then(|| {
            let title = match &violation {
                Some(violation) => format!("{}: {violation}", context.options),
                None => context.options.to_string(),
            };
            Timeline::draw(moments, self.nodes.len(), simulated, &title)
        });
        Report {
            violation,
            hash: context.trace.hash(),
            events: context.trace.events(),
            simulated,
            requests: context.history.len(),
            faults: context.trace.faults(),
            timeline,
            marks: Marks::clone(&context.marks),
            text: context.trace.take_text(),
        }
    }
}
