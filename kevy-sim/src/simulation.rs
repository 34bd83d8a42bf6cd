//! One simulation from beginning to end: prepare, let the clients play, audit what is left, stop the node, check the history.

use crate::checks::Violation;
use crate::checks::prefix::Witness;
use crate::client::{Client, Context, Failure, NODE, Player};
use crate::cluster;
use crate::compression;
use crate::faults::Threads;
use crate::history::{History, Operation};
use crate::marks::{Mark, Marks};
use crate::members::{self, Timeline};
use crate::moving;
use crate::mutant::Mutant;
use crate::replication;
use crate::reply::{Reply, request};
use crate::scopes;
use crate::swarm::Options;
use crate::trace::{Event, Trace};
use crate::turmoil_host::{Crash, MakeShard, Node, NodeClock, Running, Seat};
use crate::workloads::Workload;
use crate::world::{TaskSet, World, WorldConfig, sleep};
use kevy_elect::Mutation;
use kevy_proto::rng::Rng;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// Simulated time after which a run that is not over has failed.
const DURATION_MAX: Duration = Duration::from_mins(10);
/// Simulated time within which what clients left behind must be gone.
const TIDY_WITHIN: Duration = Duration::from_secs(10);
/// Simulated time within which a node that was asked to stop has stopped.
const STOPPED_WITHIN: Duration = Duration::from_secs(10);
/// How often the audit looks again.
const LOOK_AGAIN_AFTER: Duration = Duration::from_millis(20);

/// What came of a simulation.
#[derive(Debug)]
pub struct Report {
    /// The first broken promise, if there is one.
    pub violation: Option<Violation>,
    /// The hash of everything that happened.
    pub hash: u64,
    /// How many events that was.
    pub events: u64,
    /// How much time went by in the simulation.
    pub simulated: Duration,
    /// How many requests clients sent.
    pub requests: usize,
    /// How many faults were injected into a cluster.
    pub faults: u64,
    /// What happened to a cluster that broke a promise.
    pub timeline: Option<Timeline>,
    /// The situations that were met.
    pub marks: Marks,
    /// The dump of the trace, if it was asked for.
    pub text: Option<String>,
}

impl Report {
    /// A report without a timeline.
    pub(crate) fn new(
        context: &Context,
        violation: Option<Violation>,
        simulated: Duration,
    ) -> Self {
        Self {
            violation: violation.or_else(|| context.marks.unexpected()),
            hash: context.trace.hash(),
            events: context.trace.events(),
            simulated,
            requests: context.history.len(),
            faults: context.trace.faults(),
            timeline: None,
            marks: Marks::clone(&context.marks),
            text: context.trace.take_text(),
        }
    }
}

/// How a simulation is run, beside its options.
#[derive(Clone, Default)]
pub struct Run {
    /// Whether the trace is kept as text.
    pub keep_text: bool,
    /// What the nodes do wrong on purpose.
    pub mutant: Option<Mutant>,
    /// What the elections of a cluster do wrong on purpose.
    pub mutation: Mutation,
    /// What members with scopes do wrong on purpose.
    pub scope_mutation: kevy_elect::scope::Mutation,
    /// Nobody listens to what members of a cluster tell each other: only disks, acknowledgements and clients show what is wrong.
    pub deaf: bool,
}

impl Run {
    /// A run in which the nodes have this bug.
    pub fn with_mutant(mutant: Mutant) -> Self {
        Self {
            mutant: Some(mutant),
            ..Self::default()
        }
    }
}

/// Runs one simulation of kevy's own shards.
pub fn simulate(options: Options, run: &Run) -> Report {
    crate::jobs::with_jobs(crate::jobs::is_chosen(&options), || {
        compression::with_compression(compression::is_chosen(&options), || {
            moving::with_moves(moving::is_chosen(&options), || simulate_kind(options, run))
        })
    })
}

fn simulate_kind(options: Options, run: &Run) -> Report {
    if crate::mishaps::is_chosen(&options) {
        return members::simulate::<crate::mishaps::Play>(options, run);
    }
    if crate::changes::is_chosen(&options) || members::has_orchestrator(&options) {
        return members::simulate::<crate::changes::Play>(options, run);
    }
    if options.scopes.is_some() {
        return members::simulate::<scopes::Play>(options, run);
    }
    if options.cluster.is_some() {
        return members::simulate::<cluster::Play>(options, run);
    }
    if crate::cache::is_chosen(&options) {
        return crate::cache::simulate(options, run);
    }
    if options.replication.is_some() {
        return replication::simulate(options, run);
    }
    simulate_with(options, run, Rc::new(kevy_shard))
}

/// Runs one simulation of shards that `make_shard` makes.
pub(crate) fn simulate_with(options: Options, run: &Run, make_shard: MakeShard) -> Report {
    let stage = Stage::new(options, run, make_shard);
    let _events = crate::events::subscribe(&stage.context.marks, |_, _| {});
    let mut sim = stage.sim();
    let ended = stage.run(&mut sim);
    let stopped = stage.stop(&mut sim);
    let simulated = sim.elapsed();
    let violation = ended
        .err()
        .map(|error| Violation::new("node", error.to_string()))
        .or_else(|| stage.violations.borrow().first().cloned())
        .or(stopped)
        .or_else(|| stage.check().err());
    drop(sim);
    Report::new(&stage.context, violation, simulated)
}

fn kevy_shard(seat: Seat) -> Running {
    let mut settings = seat.options.settings();
    settings.persistence.aof = seat.journal.is_some();
    seat.run(settings, |_| {})
}

/// Everything that takes part in one simulation.
struct Stage {
    context: Context,
    node: Node,
    threads: Threads,
    violations: Rc<RefCell<Vec<Violation>>>,
    /// Clients have begun, and not all have finished.
    are_playing: Rc<Cell<bool>>,
}

impl Stage {
    fn new(options: Options, run: &Run, make_shard: MakeShard) -> Self {
        let clock = NodeClock::new(options.drift_ppm, options.unix_offset_millis);
        let context = Context {
            options: Rc::new(options),
            trace: Rc::new(Trace::new(run.keep_text)),
            marks: Rc::default(),
            history: Rc::new(History::default()),
            clock,
            node: NODE,
        };
        let (options, trace) = (Rc::clone(&context.options), Rc::clone(&context.trace));
        let node = Node::new(&context, options, trace, run.mutant, make_shard);
        Self {
            context,
            threads: Threads::of(&node),
            node,
            violations: Rc::default(),
            are_playing: Rc::default(),
        }
    }

    fn sim(&self) -> World {
        let config = WorldConfig {
            tick: Duration::from_millis(1),
            duration_max: DURATION_MAX,
            window_segments: 256,
        };
        let mut sim = World::new(&self.context.options, config);
        self.threads.host(&mut sim, NODE, &self.node);
        let auditor = Auditor {
            context: self.context.clone(),
            are_playing: Rc::clone(&self.are_playing),
            rng: Rng::from_seed(self.context.options.seed ^ 0xa0d1),
        };
        let violations = Rc::clone(&self.violations);
        sim.client("clients", async move { auditor.work(&violations).await });
        sim
    }

    /// Runs until all clients have finished, and lets the node crash meanwhile.
    fn run(&self, sim: &mut World) -> turmoil::Result {
        let (Some(disk), Some(options)) = (&self.node.disk, self.context.options.disk) else {
            return sim.run();
        };
        let mut rng = Rng::from_seed(self.context.options.seed ^ 0xc4a5);
        let pause = |rng: &mut Rng| {
            let longest = options.crash_after_max.as_millis() as u64;
            Duration::from_millis(1 + rng.below(longest))
        };
        let mut left = options.crashes;
        let mut next = None;
        while !sim.step()? {
            if left == 0 || !self.are_playing.get() {
                continue;
            }
            let at = *next.get_or_insert_with(|| sim.elapsed() + pause(&mut rng));
            if sim.elapsed() < at {
                continue;
            }
            left -= 1;
            next = None;
            sim.crash(NODE);
            self.context.trace.record(sim.elapsed(), Event::Crashed);
            self.context.marks.meet(Mark::Crashed);
            disk.crash(if rng.below(1000) < options.power_permille {
                Crash::Power
            } else {
                Crash::Process
            });
            let back_at = sim.elapsed() + Duration::from_millis(1 + rng.below(20));
            while sim.elapsed() < back_at {
                sim.step()?;
            }
            if self.context.options.changes_threads() {
                self.threads.set(self.threads.draw_other(&mut rng));
                self.context.marks.meet(Mark::ThreadsChanged);
            }
            sim.restart(NODE);
        }
        Ok(())
    }

    /// Asks the node to stop and waits until it has.
    fn stop(&self, sim: &mut World) -> Option<Violation> {
        self.node.stop.ring();
        let until = sim.elapsed() + STOPPED_WITHIN;
        while sim.is_host_running(NODE) {
            if let Err(error) = sim.step() {
                return Some(Violation::new("shutdown", error.to_string()));
            }
            if sim.elapsed() > until {
                let what = format!("still running after {STOPPED_WITHIN:?}");
                return Some(Violation::new("shutdown", what));
            }
        }
        None
    }

    fn check(&self) -> Result<(), Violation> {
        let operations = self.context.history.operations();
        let auditor = self.context.options.clients;
        let workload = self.context.options.workload;
        let is_workloads = |name: &str| name != "INFO" && name != "FLUSHALL";
        // The audit's own questions are no part of the workload; its preparation is. What a node with a disk refused (it is
        // loading, or cannot write) was not done.
        let has_disk = self.context.options.disk.is_some();
        let was_refused = |o: &Operation| matches!(o.reply(), Some(Reply::Error(_)));
        let is_beside =
            |o: &Operation| has_disk && (matches!(o.name(), "PING" | "SAVE") || was_refused(o));
        let operations: Vec<_> = operations
            .into_iter()
            .filter(|o| o.client != auditor || is_workloads(o.name()))
            .filter(|o| !is_beside(o))
            .collect();
        workload.check(&operations, &self.context.clock)
    }
}

async fn play(player: Player) -> Result<(), Violation> {
    let (number, workload) = (player.number, player.context.options.workload);
    let outcome = workload.play(player).await;
    outcome.map_err(|failure| liveness(&format!("client {number}"), &failure))
}

async fn witness(context: Context, are_playing: Rc<Cell<bool>>) -> Result<(), Violation> {
    let mut witness = Witness::new(&context, false);
    while are_playing.get() {
        witness
            .step(Duration::from_millis(5), Some((NODE, "")), &[NODE])
            .await?;
    }
    Ok(())
}

fn liveness(who: &str, failure: &Failure) -> Violation {
    Violation::new("liveness", format!("{who}: {failure:?}"))
}

/// Prepares the node, lets the clients play, and looks at what they left behind.
struct Auditor {
    context: Context,
    are_playing: Rc<Cell<bool>>,
    rng: Rng,
}

impl Auditor {
    async fn work(mut self, violations: &RefCell<Vec<Violation>>) {
        let outcome = match self.prepare().await {
            Ok(()) => {
                self.run_clients(violations).await;
                self.audit().await
            }
            Err(failure) => Err(liveness("preparation", &failure)),
        };
        if let Err(violation) = outcome {
            violations.borrow_mut().push(violation);
        }
    }

    async fn connect(&mut self) -> Result<Client, Failure> {
        let number = self.context.options.clients;
        let context = self.context.clone();
        if context.options.disk.is_some() {
            return Client::connect_when_serving(context, number, &mut self.rng).await;
        }
        Client::connect(context, number, &mut self.rng).await
    }

    async fn prepare(&mut self) -> Result<(), Failure> {
        // The node's doors open in its first moment, which may be after ours.
        sleep(Duration::from_millis(5)).await;
        let mut client = self.connect().await?;
        let has_disk = self.context.options.disk.is_some();
        self.context.options.workload.prepare(&mut client).await?;
        // What was prepared is there whatever the log's policy; a disk that fails may need several attempts.
        while has_disk && client.call(request(["SAVE"])).await? != Reply::OK {
            sleep(Duration::from_millis(1)).await;
        }
        Ok(())
    }

    async fn run_clients(&self, violations: &RefCell<Vec<Violation>>) {
        let mut clients = TaskSet::default();
        for number in 0..self.context.options.clients {
            clients.spawn(play(Player::new(self.context.clone(), number)));
        }
        let mut witnesses = TaskSet::default();
        if self.context.options.disk.is_some() && self.context.options.has_witness() {
            witnesses.spawn(witness(self.context.clone(), Rc::clone(&self.are_playing)));
        }
        if moving::has_administrator(&self.context.options) {
            clients.spawn(moving::administer(self.context.clone()));
        }
        self.are_playing.set(true);
        while let Some(played) = clients.join_next().await {
            violations.borrow_mut().extend(played.err());
        }
        self.are_playing.set(false);
        if let Some(Err(violation)) = witnesses.join_next().await {
            violations.borrow_mut().push(violation);
        }
    }

    /// Nobody but us is connected, no key is locked, and expired keys go away by themselves.
    async fn audit(&mut self) -> Result<(), Violation> {
        let failed = |failure| liveness("audit", &failure);
        let mut client = self.connect().await.map_err(failed)?;
        wait_for(
            &mut client,
            &["INFO", "clients"],
            "leaked connections",
            |reply| {
                let text = reply.as_bytes().map(|bytes| String::from_utf8_lossy(bytes));
                text.is_some_and(|text| text.lines().any(|line| line == "connected_clients:1"))
            },
        )
        .await?;
        if self.context.options.workload == Workload::Expiry {
            let is_empty = |reply: &Reply| *reply == Reply::Integer(0);
            wait_for(&mut client, &["DBSIZE"], "expired keys that stay", is_empty).await?;
        }
        let workload = self.context.options.workload;
        workload.conclude(&mut client).await.map_err(failed)?;
        // Takes every lock there is. A disk that fails may need several attempts.
        let is_done = |reply: &Reply| *reply == Reply::OK;
        wait_for(&mut client, &["FLUSHALL"], "locks", is_done).await?;
        Ok(())
    }
}

async fn wait_for(
    client: &mut Client,
    question: &[&str],
    check: &'static str,
    is_fine: impl Fn(&Reply) -> bool,
) -> Result<(), Violation> {
    let mut waited = Duration::ZERO;
    loop {
        let answer = client.call(request(question)).await;
        let answer = answer.map_err(|failure| liveness("audit", &failure))?;
        if is_fine(&answer) {
            return Ok(());
        }
        if waited > TIDY_WITHIN {
            return Err(Violation::new(check, format!("{question:?}: {answer:?}")));
        }
        sleep(LOOK_AGAIN_AFTER).await;
        waited += LOOK_AGAIN_AFTER;
    }
}
