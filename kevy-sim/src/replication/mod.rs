//! A primary with one to three replicas: whole nodes on hosts of their own, with disks, under crashes and cut links.
//!
//! ```text
//! 1   clients write to the primary and read from all nodes; troubles come and go
//! 2   everything is healed, nobody writes: replicas must come to be what the primary is
//! 3   all nodes stop when they are asked to; the facts that clients were told are checked
//! ```

mod actors;
pub(crate) mod backups;
mod convergence;
mod databases;
mod flaps;
mod observer;
mod operator;
mod options;
mod renames;
mod troubles;

pub(crate) use options::REPLICAS_MAX;
pub(crate) use options::ReplicationOptions;

use crate::checks::Violation;
use crate::checks::durability::PowerLosses;
use crate::checks::prefix::Witness;
use crate::checks::replica::{self, Fact, NodeNumber};
use crate::client::Context;
use crate::faults::Threads;
use crate::history::History;
use crate::mutant::Mutant;
use crate::reply::request;
use crate::simulation::{Report, Run};
use crate::swarm::Options;
use crate::trace::Trace;
use crate::turmoil_host::{
    DiskFaults, MAIN_PORT, MakeShard, Node, NodeClock, Seat, replication_port,
};
use crate::world::{TaskSet, World, WorldConfig, sleep};
use crate::{events, node_log};
use actors::Visitor;
use flaps::Flaps;
use kevy_config::{AppendFsync, ReplicationRole, Settings};
use kevy_proto::ids::ShardId;
use kevy_proto::rng::Rng;
use observer::Observer;
use operator::Operator;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use troubles::Troubles;

/// The nodes' names in the simulated network, the primary first.
const NODES: [&str; REPLICAS_MAX + 1] = ["primary", "replica1", "replica2", "replica3"];

/// Simulated time after which a run that is not over has failed.
const DURATION_MAX: Duration = Duration::from_mins(10);
/// Simulated time within which a node that was asked to stop has stopped.
const STOPPED_WITHIN: Duration = Duration::from_secs(10);
/// The default of `shutdown-timeout`: so long the primary first waits for a replica that is silent.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// Simulated time within which clients are done when they are asked to be.
const CLIENTS_DONE_WITHIN: Duration = Duration::from_mins(1);
/// Bytes of a key's value that is there at first.
const BALLAST_BYTES: usize = 60;

/// The number of the node of this name; 0 for whatever is no node.
fn number_of(name: &str) -> NodeNumber {
    NODES.iter().position(|node| *node == name).unwrap_or(0)
}

pub(crate) fn is_replica(name: &str) -> bool {
    number_of(name) > 0
}

/// What all that take part in one simulation share.
pub(crate) struct Play {
    context: Context,
    observer: Observer,
    operator: Operator,
    /// Those of the primary.
    power_losses: PowerLosses,
    facts: RefCell<Vec<Fact>>,
    violations: RefCell<Vec<Violation>>,
    /// How many times each node has crashed.
    crashes: Rc<RefCell<[u32; REPLICAS_MAX + 1]>>,
    /// By writer: the last of its keys with a deadline.
    timed: RefCell<BTreeMap<u32, u64>>,
    /// Clients may begin.
    prepared: Cell<bool>,
    /// Clients are to end.
    over: Cell<bool>,
    /// Clients that have ended.
    finished: Cell<u32>,
    /// Nothing goes wrong any more.
    healed: Cell<bool>,
}

impl Play {
    fn options(&self) -> ReplicationOptions {
        let options = self.context.options.replication;
        options.unwrap_or_else(|| ReplicationOptions::draw(&mut Rng::from_seed(0), false))
    }

    fn note(&self, fact: Fact) {
        self.facts.borrow_mut().push(fact);
    }

    fn accuse(&self, violation: Violation) {
        self.violations.borrow_mut().push(violation);
    }

    /// Clients: writers, a reader for each node, one that waits at queues, an administrator, those that rename and with them one
    /// that takes backups, and one that swaps.
    fn clients(&self) -> u32 {
        let renaming = if self.has_renames() {
            renames::CLIENTS + 1
        } else {
            0
        };
        self.options().writers
            + self.options().replicas as u32
            + 3
            + renaming
            + u32::from(self.has_swaps())
            + u32::from(self.context.options.has_witness())
    }

    fn has_swaps(&self) -> bool {
        self.context.options.database() != 0
    }

    fn has_renames(&self) -> bool {
        self.context.options.large_value_bytes().is_some()
    }
}

/// Runs one simulation of a primary with replicas.
pub(crate) fn simulate(options: Options, run: &Run) -> Report {
    let stage = Stage::new(options, run);
    let context = &stage.play.context;
    let play = Rc::clone(&stage.play);
    let _events = events::subscribe(&context.marks, move |name, event| {
        play.observer.see_event(name, event);
        operator::see_event(&play, name, event);
    });
    let _log = run.keep_text.then(|| node_log::capture(&context.trace));
    let mut sim = stage.sim();
    let ended = stage.run(&mut sim);
    let stopped = match &ended {
        Ok(()) => stage.stop(&mut sim),
        Err(_) => None,
    };
    let simulated = sim.elapsed();
    let replicas = stage.play.options().replicas;
    let said = stage.play.observer.faults.borrow().first().cloned();
    let accused = stage.play.violations.borrow().first().cloned();
    let violation = replica::check(&stage.play.facts.borrow(), replicas)
        .err()
        .or(said.map(|said| Violation::new("what nodes say", said)))
        .or(accused)
        .or(ended.err().map(|e| Violation::new("node", e.to_string())))
        .or(stopped);
    drop(sim);
    Report::new(context, violation, simulated)
}

/// Everything that takes part in one simulation.
struct Stage {
    play: Rc<Play>,
    nodes: Vec<Node>,
    threads: Vec<Threads>,
}

impl Stage {
    fn new(options: Options, run: &Run) -> Self {
        let context = Context {
            clock: NodeClock::new(options.drift_ppm, options.unix_offset_millis),
            options: Rc::new(options),
            trace: Rc::new(Trace::new(run.keep_text)),
            marks: Rc::default(),
            history: Rc::new(History::of_unanswered()),
            node: NODES[0],
        };
        let play = Rc::new(Play {
            observer: Observer::default(),
            operator: Operator::default(),
            power_losses: PowerLosses::default(),
            facts: RefCell::default(),
            violations: RefCell::default(),
            crashes: Rc::default(),
            timed: RefCell::default(),
            prepared: Cell::new(false),
            over: Cell::new(false),
            finished: Cell::new(0),
            healed: Cell::new(false),
            context,
        });
        let nodes: Vec<_> = (0..=play.options().replicas)
            .map(|number| node(&play, number, run))
            .collect();
        let threads = nodes.iter().map(Threads::of).collect();
        Self {
            play,
            nodes,
            threads,
        }
    }

    fn sim(&self) -> World {
        let config = WorldConfig {
            tick: self.play.options().tick,
            duration_max: DURATION_MAX,
            window_segments: 256,
        };
        let mut sim = World::new(&self.play.context.options, config);
        for ((node, threads), name) in self.nodes.iter().zip(&self.threads).zip(NODES) {
            threads.host(&mut sim, name, node);
        }
        let play = Rc::clone(&self.play);
        sim.client("clients", async move {
            prepare(&play).await;
            run_clients(Rc::clone(&play)).await;
            audit(&play).await;
        });
        sim
    }

    fn run(&self, sim: &mut World) -> turmoil::Result {
        let play = &self.play;
        while !play.prepared.get() {
            sim.step()?;
        }
        let mut troubles = Troubles::new(self, sim.elapsed());
        let mut flaps = Flaps::new(play, &self.nodes);
        let until = sim.elapsed() + play.options().lasts;
        while sim.elapsed() < until {
            sim.step()?;
            troubles.come_and_go(sim);
            flaps.close_if_due(sim.elapsed());
        }
        play.over.set(true);
        troubles.heal(sim);
        let until = sim.elapsed() + CLIENTS_DONE_WITHIN;
        while play.finished.get() < play.clients() && sim.elapsed() < until {
            sim.step()?;
        }
        play.healed.set(true);
        sim.run()
    }

    /// Asks all nodes to stop and waits until they have.
    fn stop(&self, sim: &mut World) -> Option<Violation> {
        for node in &self.nodes {
            node.stop.ring();
        }
        let asked = sim.elapsed();
        let names = &NODES[..self.nodes.len()];
        while let Some(name) = names.iter().rfind(|name| sim.is_host_running(name)) {
            if let Err(error) = sim.step() {
                return Some(Violation::new("shutdown", error.to_string()));
            }
            let within = if is_replica(name) {
                STOPPED_WITHIN
            } else {
                SHUTDOWN_TIMEOUT + STOPPED_WITHIN
            };
            if sim.elapsed() > asked + within {
                let what = format!("{name} still runs after {within:?}");
                return Some(Violation::new("shutdown", what));
            }
        }
        None
    }
}

fn node(play: &Rc<Play>, number: NodeNumber, run: &Run) -> Node {
    let context = &play.context;
    let mut options = (*context.options).clone();
    options.become_node(number);
    options.disk = Some(play.options().disks[number]);
    let trace = Rc::new(context.trace.of_node(number as u8 + 1));
    let make_shard = make_shard(number, context.options.has_standalone_primary(), run.mutant);
    Node::new(context, Rc::new(options), trace, run.mutant, make_shard)
}

fn make_shard(number: NodeNumber, is_standalone: bool, mutant: Option<Mutant>) -> MakeShard {
    Rc::new(move |seat: Seat| {
        let mut settings = settings(number, is_standalone, &seat.options);
        let policy = &mut settings.persistence.appendfsync;
        if mutant == Some(Mutant::LateSync) && *policy == Some(AppendFsync::Everysec) {
            *policy = Some(AppendFsync::No);
        }
        let held_bytes = seat
            .options
            .replication
            .and_then(|options| options.held_bytes);
        seat.run(settings, |config| {
            config.replication.replica_id = NODES[number].into();
            config.replication.held_bytes = held_bytes;
        })
    })
}

fn settings(number: NodeNumber, is_standalone: bool, options: &Options) -> Settings {
    let mut settings = options.settings();
    if let Some(replication) = &options.replication {
        settings.replication.replication_buffer_size = replication.buffer_bytes;
    }
    if number > 0 {
        settings.replication.role = ReplicationRole::Replica;
        settings.replication.upstream = Some(if is_standalone {
            format!("redis://{}:{}", NODES[0], MAIN_PORT)
        } else {
            format!("{}:{}", NODES[0], replication_port(ShardId(0)))
        });
    } else if !is_standalone {
        settings.replication.role = ReplicationRole::Primary;
    }
    settings
}

/// All clients but the auditor.
async fn run_clients(play: Rc<Play>) {
    let (writers, replicas) = (play.options().writers, play.options().replicas);
    let mut clients = TaskSet::default();
    let start = |play: &Rc<Play>| (Rc::clone(play), Rc::clone(play));
    for writer in 0..writers {
        let (play, its) = start(&play);
        clients.spawn(actors::work(play, actors::write(its, writer), "a writer"));
    }
    for node in 0..=replicas {
        let (play, its) = start(&play);
        let number = writers + node as u32;
        clients.spawn(actors::work(
            play,
            actors::read(its, node, number),
            "a reader",
        ));
    }
    let number = writers + replicas as u32 + 1;
    let (one, its) = start(&play);
    clients.spawn(actors::work(one, actors::pop(its, number), "at a queue"));
    let (one, its) = start(&play);
    let administrator = actors::administrate(its, number + 1);
    clients.spawn(actors::work(one, administrator, "the administrator"));
    if play.has_renames() {
        let renaming = Rc::default();
        let (one, its) = start(&play);
        clients.spawn(actors::work(
            one,
            renames::rename(its, number + 2, Rc::clone(&renaming)),
            "renaming",
        ));
        let (one, its) = start(&play);
        clients.spawn(actors::work(
            one,
            renames::change(its, number + 3, renaming),
            "changing",
        ));
        let (one, its) = start(&play);
        clients.spawn(actors::work(
            one,
            backups::back_up(its, number + 4),
            "backing up",
        ));
    }
    if play.has_swaps() {
        let (one, its) = start(&play);
        let swapping = databases::swap(its, play.clients() - 1);
        clients.spawn(actors::work(one, swapping, "swapping"));
    }
    if play.context.options.has_witness() {
        let (one, its) = start(&play);
        clients.spawn(actors::work(one, witness(its), "the witness"));
    }
    clients.join_all().await;
}

async fn witness(play: Rc<Play>) -> Result<(), crate::client::Failure> {
    let mut witness = Witness::new(&play.context, play.options().flush_permille > 0);
    let (pause_max, nodes) = (
        play.options().lasts / 30,
        &NODES[..=play.options().replicas],
    );
    while !play.over.get() {
        if let Err(violation) = witness.step(pause_max, Some((NODES[0], "")), nodes).await {
            play.accuse(violation);
        }
    }
    Ok(())
}

/// Writes the keys that are there at first.
async fn prepare(play: &Play) {
    let number = play.clients();
    let mut visitor = Visitor::new(play, 0, number);
    for first in (0..play.options().ballast_keys).step_by(20) {
        let value = "v".repeat(BALLAST_BYTES);
        let keys: Vec<_> = (first..first + 20)
            .map(|n| format!("ballast:{n}"))
            .collect();
        let pairs = keys.iter().flat_map(|key| [key.as_str(), &value]);
        let request = request(["MSET"].into_iter().chain(pairs));
        // A primary that still loads, or whose disk fails, may refuse them: then there are fewer.
        if let Err(failure) = visitor.ask(vec![request]).await {
            play.accuse(Violation::new("liveness", format!("{failure:?}")));
        }
    }
    play.prepared.set(true);
}

/// The last client.
async fn audit(play: &Play) {
    while !play.healed.get() {
        sleep(Duration::from_millis(1)).await;
    }
    if let Err(violation) = convergence::audit(play, play.clients()).await {
        play.accuse(violation);
    }
}

/// Nothing goes wrong with a disk any more.
fn heal_disk(node: &Node) {
    if let Some(disk) = &node.disk {
        disk.set_faults(DiskFaults::default());
    }
}
