//! Three to seven members that elect their primary, with clients that look for it: whole nodes on hosts of their own, with
//! disks and clocks of their own.
//!
//! ```text
//! 0   all members start together, and elect the first primary
//! 1   clients write and read; members crash, stop, lose their disks; links are cut, in one direction or both, held, slow
//! 2   everything is healed: there must be a primary soon
//! 3   clients end; all members must come to be the same, with all that was acknowledged
//! ```

mod abandoned;
mod aims;
mod audit;
mod bank;
mod check;
mod clients;
mod crash_points;
mod expiry;
mod mutants;
mod observer;
mod options;
mod queue;
mod troubles;
mod words;

pub use aims::Aim;
pub use mutants::{MUTATIONS, mutation_named, name_of_mutation};
pub use options::{ClusterOptions, MEMBERS_MAX};

use crate::checks::Violation;
use crate::checks::durability::{Counter, PowerLosses};
use crate::client::Context;
use crate::history::History;
use crate::marks::Mark;
use crate::members::{self, Equipment, PROGRESS, Scene, Stage, What, name_of, number_of};
use crate::simulation::{Report, Run};
use crate::swarm::Options;
use crate::turmoil_host::{Hooks, MakeShard, Node, OnElection, Running, Seat};
use crate::world::{Bell, TaskSet, World, simulated_time, sleep};
use crate::{events, node_log};
use crash_points::CrashPoints;
use kevy_elect::{Mutation, Timing};
use kevy_node::election::MemberConfig;
use kevy_node::events::NodeEvent;
use kevy_node::host::{Clock, Entropy};
use kevy_node::replication::ReplicationConfig;
use kevy_node::settings::Settings;
use kevy_node::shard::{Process, Shard, ShardConfig};
use kevy_proto::election::{Envelope, NodeId};
use kevy_proto::rng::Rng;
use observer::Observer;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use troubles::Troubles;
use words::{Word, Words};

/// How often the auditor looks whether it is time.
const AUDIT_EVERY: Duration = Duration::from_millis(100);
/// Simulated time within which the first primary is elected: `down_after` and three candidacies.
const FIRST_WITHIN: Duration = Duration::from_secs(20);
/// Simulated time within which there is a primary after everything was healed: `down_after`, three candidacies, `catch_up`; and
/// connections that lost a segment are made anew after 2 s and more.
const PRIMARY_WITHIN: Duration = Duration::from_secs(30);
/// Simulated time within which clients are done when they are asked to be.
const CLIENTS_DONE_WITHIN: Duration = Duration::from_secs(20);
/// Simulated time for which clients go on once there is a primary.
const WORK_ON_FOR: Duration = Duration::from_secs(4);

/// What all that take part in one simulation share.
pub(crate) struct Play {
    context: Context,
    observer: Observer,
    power_losses: PowerLosses,
    crash_points: CrashPoints,
    /// What members told each other, unless nobody listens.
    words: Option<RefCell<Words>>,
    /// What clients did with keys that they share.
    facts: History,
    /// What each client was told of its own key.
    counted: RefCell<BTreeMap<u32, Counter>>,
    jobs: RefCell<queue::Jobs>,
    /// Keys with deadlines.
    timed: RefCell<Vec<expiry::Timed>>,
    values: Cell<u64>,
    violations: RefCell<Vec<Violation>>,
    /// Whom the administrator is to make primary.
    handover: Cell<Option<usize>>,
    /// The administrator is to start an [`abandoned::probe`].
    wants_probe: Cell<bool>,
    /// Rung when the administrator has work, or clients are to end.
    administrator: Bell,
    /// Clients are to end.
    over: Cell<bool>,
    /// Clients that have ended.
    finished: Cell<u32>,
    /// It is time for the audit.
    quiet: Cell<bool>,
}

impl Play {
    fn accuse(&self, violation: Violation) {
        self.violations.borrow_mut().push(violation);
    }

    /// A value that was never written.
    fn next_value(&self) -> u64 {
        // Far apart, so that counting up from one does not lead to another.
        self.values.set(self.values.get() + 1_000_000);
        self.values.get()
    }

    fn see_event(&self, name: &str, event: NodeEvent<'_>) {
        self.observer.see_event(name, event);
        if let Some(member) = number_of(name) {
            self.crash_points
                .see_event(member, self.observer.role(member), event);
        }
    }

    fn overhear(&self, envelope: &Envelope) {
        let member = |id: &NodeId| number_of(id.as_str());
        let (Some(from), Some(to)) = (member(&envelope.from), member(&envelope.to)) else {
            return;
        };
        let at = simulated_time();
        let ballot = self.observer.ballot(from);
        let word = Word {
            at,
            from,
            to,
            envelope,
            ballot,
        };
        if let Some(words) = &self.words
            && let Err(violation) = words.borrow_mut().hear(&word)
        {
            self.accuse(violation);
        }
    }
}

impl Scene for Play {
    fn context(&self) -> &Context {
        &self.context
    }

    fn power_losses(&self) -> &PowerLosses {
        &self.power_losses
    }

    fn note_at(&self, at: Duration, member: usize, what: What) {
        self.observer.note_at(at, member, what);
    }

    fn crashed(&self, at: Duration, member: usize, is_wiped: bool) {
        if let (true, Some(words)) = (is_wiped, &self.words) {
            words.borrow_mut().forget(member);
        }
        self.observer.crashed(at, member, is_wiped);
    }

    fn started(&self, at: Duration, member: usize) {
        self.observer.started(at, member);
    }

    fn broken(&self) -> Option<Violation> {
        let seen = self.observer.violation();
        seen.or_else(|| self.violations.borrow().first().cloned())
    }

    fn state(&self) -> String {
        let (primary, clients) = (self.observer.primary(), self.finished.get());
        format!("primary {primary:?}, {clients} clients ended")
    }

    fn disturb(troubles: &mut Troubles, sim: &mut World) {
        troubles.begin(sim);
    }

    fn react(troubles: &mut Troubles, sim: &mut World) {
        troubles.crash_tripped(sim);
    }

    fn healed(&self) {
        self.crash_points.cancel();
    }
}

/// Runs one simulation of a cluster.
pub(crate) fn simulate(options: Options, run: &Run) -> Report {
    let stage = set(options, run);
    let play = Rc::clone(&stage.play);
    let ear = Rc::clone(&play);
    let _events = events::subscribe(&play.context.marks, move |name, event| {
        ear.see_event(name, event);
    });
    let _log = run
        .keep_text
        .then(|| node_log::capture(&play.context.trace));
    let mut sim = network(&stage);
    let mut violation = perform(&stage, &mut sim).err();
    if violation.is_none() && play.options().keeps_what_it_acknowledged() {
        let mut operations = play.facts.operations();
        for loss in play.power_losses.all() {
            if let Some(failover) = play.observer.next_opening(loss.at) {
                check::allow_for(&mut operations, loss, failover);
            }
        }
        violation = check::check(operations).err();
    }
    let simulated = sim.elapsed();
    drop(sim);
    let moments = play.observer.moments();
    stage.report(run, violation, simulated, &moments)
}

/// Everything that takes part in one simulation.
fn set(options: Options, run: &Run) -> Stage<Play> {
    let context = members::context(options, run);
    let members = context.options.cluster.map_or(0, |cluster| cluster.members);
    let play = Rc::new(Play {
        observer: Observer::new(members, &context.marks),
        words: context
            .options
            .cluster
            .filter(|_| !run.deaf)
            .map(|options| {
                let drifts = &options.drifts_ppm[..members];
                RefCell::new(Words::new(options.timing(), options.tick, drifts))
            }),
        facts: History::default(),
        counted: RefCell::default(),
        jobs: RefCell::default(),
        timed: RefCell::default(),
        power_losses: PowerLosses::default(),
        crash_points: CrashPoints::default(),
        values: Cell::new(0),
        violations: RefCell::default(),
        handover: Cell::new(None),
        wants_probe: Cell::new(false),
        administrator: Bell::default(),
        over: Cell::new(false),
        finished: Cell::new(0),
        quiet: Cell::new(false),
        context,
    });
    let nodes = (0..members)
        .map(|number| node(&play, number, run))
        .collect();
    let stage = Stage::new(play, nodes);
    for disk in stage.nodes.iter().flat_map(|node| &node.disk) {
        stage.play.crash_points.add_member(&disk.tripwire);
    }
    let mut rng = Rng::from_seed(stage.play.context.options.seed ^ 0x73ad);
    if stage.play.options().aim == Aim::Resized && rng.below(3) == 0 {
        // The machines differ from the first start on.
        for (member, threads) in stage.threads.iter().enumerate() {
            let count = threads.draw_other(&mut rng);
            threads.set(count);
            stage.play.note_at(
                Duration::ZERO,
                member,
                What::Trouble(format!("threads = {count}")),
            );
        }
    }
    stage
}

/// The members, their clients, and who looks at the end.
fn network(stage: &Stage<Play>) -> World {
    let mut sim = stage.network();
    let play = Rc::clone(&stage.play);
    sim.client("clients", async move {
        run_clients(&play).await;
        while !play.quiet.get() {
            sleep(AUDIT_EVERY).await;
        }
        let client = play.options().clients + 1;
        if let Err(violation) = audit::audit(&play, client).await {
            play.accuse(violation);
        }
    });
    sim
}

/// Goes through all phases.
///
/// # Errors
/// The first broken promise.
fn perform(stage: &Stage<Play>, sim: &mut World) -> Result<(), Violation> {
    let play = &stage.play;
    let has_primary = |_: &World| play.observer.primary().is_some();
    stage.step_until(sim, FIRST_WITHIN, has_primary)?;
    stage.disturb(sim)?;
    conclude(stage, sim)
}

fn conclude(stage: &Stage<Play>, sim: &mut World) -> Result<(), Violation> {
    let play = &stage.play;
    let has_primary = |_: &World| play.observer.primary().is_some();
    if let Err(violation) = stage.step_until(sim, PRIMARY_WITHIN, has_primary) {
        if violation.check == PROGRESS && play.observer.lost_a_needed_disk() {
            play.context.marks.meet(Mark::OperatorNeeded);
            return Ok(());
        }
        return Err(violation);
    }
    let until = sim.elapsed() + WORK_ON_FOR;
    let is_time = |sim: &World| sim.elapsed() >= until;
    stage.step_until(sim, WORK_ON_FOR * 2, is_time)?;
    play.over.set(true);
    play.administrator.ring();
    let clients = play.options().clients + 1;
    let all_are_done = |_: &World| play.finished.get() == clients;
    stage.step_until(sim, CLIENTS_DONE_WITHIN, all_are_done)?;
    play.quiet.set(true);
    while !stage.step(sim)? {}
    play.broken().map_or(Ok(()), Err)
}

fn node(play: &Rc<Play>, number: usize, run: &Run) -> Node {
    members::member(&**play, number, run, |disk| Equipment {
        hooks: Hooks {
            on_reply: Some(observer::on_reply(play, number)),
            on_election: play.words.as_ref().map(|_| on_election(play)),
            on_replaced: Some(observer::on_replaced(play, number)),
            ..Hooks::default()
        },
        make_shard: make_shard(number, play.options().timing(), run.mutation),
        disk,
    })
}

/// Shows what a member tells others about elections to those who look for what must not be told.
fn on_election(play: &Rc<Play>) -> OnElection {
    let play = Rc::clone(play);
    Rc::new(move |envelope| play.overhear(envelope))
}

/// Makes shards of a member, as they run in production but for their host.
fn make_shard(number: usize, timing: Timing, mutation: Mutation) -> MakeShard {
    Rc::new(move |seat: Seat| -> Running {
        let Seat {
            shard,
            host,
            mut entropy,
            options,
            journal,
            branch,
            memory,
            scopes: _,
        } = seat;
        let shard = Shard::new(ShardConfig {
            id: shard,
            settings: Arc::new(settings(number, &options)),
            seed: entropy.next_u64(),
            process: Process::default(),
            now: host.now(),
            journal,
            replication: ReplicationConfig {
                replica_id: name_of(number).into(),
                branch,
                held_bytes: options.cluster.and_then(|cluster| cluster.held_bytes),
            },
            scopes: None,
            election: memory.map(|memory| MemberConfig {
                mutation,
                timing,
                ..MemberConfig::new(memory)
            }),
        });
        Box::pin(kevy_node::drive::drive(shard, host, || {}))
    })
}

fn settings(number: usize, options: &Options) -> Settings {
    let mut settings = members::settings(number, options);
    if let Some(cluster) = &options.cluster {
        settings.replication.min_replicas_to_write = cluster.min_replicas;
        settings.replication.replication_buffer_size = cluster.buffer_bytes;
        if cluster.aim == Aim::Abandoned {
            settings.replication.min_replicas_max_lag_ms = abandoned::MAX_LAG.as_millis() as u64;
        }
    }
    settings
}

async fn run_clients(play: &Rc<Play>) {
    let mut all = TaskSet::default();
    for number in 0..play.options().clients {
        all.spawn(clients::work(Rc::clone(play), number));
    }
    let number = play.options().clients;
    all.spawn(clients::administrate(Rc::clone(play), number));
    all.join_all().await;
}
