//! Three to five members that share out who writes what, by prefixes of keys: whole nodes on hosts of their own, with disks and
//! clocks of their own.
//!
//! ```text
//! 0   all members start together, and each scope gets its writer
//! 1   clients write and read; scopes are moved; members crash and stop, links are cut, mostly in the midst of a move
//! 2   everything is healed: each scope must have a writer soon
//! 3   clients end; each of them finds what it was told, and nothing of any move is left
//! ```

mod administrator;
mod audit;
mod clients;
mod mutants;
mod observer;
mod options;
mod troubles;
mod values;

pub use mutants::{MUTATIONS, mutation_named, name_of_mutation};
pub use options::ScopesOptions;

use crate::checks::Violation;
use crate::checks::durability::PowerLosses;
use crate::client::Context;
use crate::members::{self, Equipment, Scene, Stage, What, name_of};
use crate::simulation::{Report, Run};
use crate::swarm::Options;
use crate::turmoil_host::{Hooks, MakeShard, Node, Running, Seat, SimulatedDisk};
use crate::world::{TaskSet, World, sleep};
use crate::{events, node_log};
use administrator::Order;
use clients::Ledger;
use kevy_node::host::{Clock, Entropy};
use kevy_node::replication::ReplicationConfig;
use kevy_node::scopes::ScopesConfig;
use kevy_node::settings::Settings;
use kevy_node::shard::{Process, Shard, ShardConfig};
use kevy_proto::scope::{SCOPE_MEMORY_FILE, ScopeMemory};
use kevy_scope::{Mutation, ScopeTable, Timing};
use observer::Observer;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use troubles::Troubles;

/// How often the auditor looks whether it is time.
const AUDIT_EVERY: Duration = Duration::from_millis(100);
/// Simulated time within which each scope has its first writer.
const FIRST_WITHIN: Duration = Duration::from_secs(20);
/// Simulated time within which each scope has a writer after everything was healed, beside what a move may take: `down_after`, two
/// claims, and connections that lost a segment are made anew after 2 s and more.
const WRITERS_WITHIN: Duration = Duration::from_secs(20);
/// Simulated time for which clients go on then.
const WORK_ON_FOR: Duration = Duration::from_secs(4);
/// Simulated time within which clients are done when they are asked to be.
const CLIENTS_DONE_WITHIN: Duration = Duration::from_secs(20);

/// What all that take part in one simulation share.
pub(crate) struct Play {
    context: Context,
    observer: Observer,
    power_losses: PowerLosses,
    /// Of the scopes, in the order of their table.
    prefixes: Vec<String>,
    disks: RefCell<Vec<SimulatedDisk>>,
    /// By client and scope: what it was told.
    ledgers: RefCell<BTreeMap<(u32, usize), Ledger>>,
    values: Cell<u64>,
    violations: RefCell<Vec<Violation>>,
    /// What the administrator is to move.
    order: Cell<Option<Order>>,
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

    /// A number that was never written.
    fn next_value(&self) -> u64 {
        self.values.set(self.values.get() + 1);
        self.values.get()
    }

    fn has_long_values(&self) -> bool {
        let scopes = self.context.options.scopes;
        scopes.is_some_and(|scopes| scopes.long_values)
    }

    fn with_ledger<T>(&self, place: (u32, usize), look: impl FnOnce(&mut Ledger) -> T) -> T {
        look(self.ledgers.borrow_mut().entry(place).or_default())
    }

    fn all_are_written(&self) -> bool {
        (0..self.prefixes.len()).all(|scope| self.observer.writer(scope).is_some())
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

    fn crashed(&self, _: Duration, member: usize, _: bool) {
        self.observer.crashed(member);
    }

    fn started(&self, _: Duration, _: usize) {}

    fn broken(&self) -> Option<Violation> {
        let seen = self.observer.violation();
        seen.or_else(|| self.violations.borrow().first().cloned())
    }

    fn state(&self) -> String {
        let writers = self.prefixes.iter().enumerate();
        let writers = writers.map(|(scope, prefix)| (prefix, self.observer.writer(scope)));
        let (writers, clients) = (writers.collect::<Vec<_>>(), self.finished.get());
        format!("writers {writers:?}, {clients} clients ended")
    }

    fn disturb(troubles: &mut Troubles, sim: &mut World) {
        troubles.begin(sim);
    }
}

/// Runs one simulation of members with scopes.
pub(crate) fn simulate(options: Options, run: &Run) -> Report {
    let stage = set(options, run);
    let play = Rc::clone(&stage.play);
    let ear = Rc::clone(&play);
    let _events = events::subscribe(&play.context.marks, move |name, event| {
        ear.observer.see_event(name, event);
    });
    let _log = run
        .keep_text
        .then(|| node_log::capture(&play.context.trace));
    let mut sim = network(&stage);
    let violation = perform(&stage, &mut sim).err();
    let simulated = sim.elapsed();
    drop(sim);
    let moments = play.observer.moments();
    stage.report(run, violation, simulated, &moments)
}

/// Everything that takes part in one simulation.
fn set(options: Options, run: &Run) -> Stage<Play> {
    let context = members::context(options, run);
    let members = context.options.cluster.map_or(0, |cluster| cluster.members);
    let table = settings(0, &context.options).scopes();
    let table: ScopeTable = table.ok().flatten().expect("a table of scopes");
    let prefixes = table.iter().map(|(_, scope)| scope.prefix.as_str().into());
    let play = Rc::new(Play {
        prefixes: prefixes.collect(),
        observer: Observer::new(table, members, &context.marks),
        disks: RefCell::default(),
        ledgers: RefCell::default(),
        power_losses: PowerLosses::default(),
        values: Cell::new(0),
        violations: RefCell::default(),
        order: Cell::new(None),
        over: Cell::new(false),
        finished: Cell::new(0),
        quiet: Cell::new(false),
        context,
    });
    let nodes = (0..members)
        .map(|number| node(&play, number, run))
        .collect();
    Stage::new(play, nodes)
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
        if let Err(violation) = audit::audit(&play, play.options().clients + 2).await {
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
    let all_are_written = |_: &World| play.all_are_written();
    stage.step_until(sim, FIRST_WITHIN, all_are_written)?;
    stage.disturb(sim)?;
    conclude(stage, sim)
}

fn conclude(stage: &Stage<Play>, sim: &mut World) -> Result<(), Violation> {
    let play = &stage.play;
    let all_are_written = |_: &World| play.all_are_written();
    let within = WRITERS_WITHIN + options::timing(&play.options()).quiesce_limit;
    stage.step_until(sim, within, all_are_written)?;
    let until = sim.elapsed() + WORK_ON_FOR;
    let is_time = |sim: &World| sim.elapsed() >= until;
    stage.step_until(sim, WORK_ON_FOR * 2, is_time)?;
    play.over.set(true);
    let clients = play.options().clients + 1;
    let all_are_done = |_: &World| play.finished.get() == clients;
    stage.step_until(sim, CLIENTS_DONE_WITHIN, all_are_done)?;
    play.quiet.set(true);
    while !stage.step(sim)? {}
    play.broken().map_or(Ok(()), Err)
}

fn node(play: &Rc<Play>, number: usize, run: &Run) -> Node {
    members::member(&**play, number, run, |disk| {
        play.disks.borrow_mut().push(disk.clone());
        let (of_replies, of_files) = (Rc::clone(play), Rc::clone(play));
        Equipment {
            hooks: Hooks {
                on_reply: Some(Rc::new(move |bytes| {
                    of_replies.observer.see_reply(number, bytes);
                })),
                on_replaced: Some(Rc::new(move |name, disk| {
                    of_files.see_file(number, name, disk);
                })),
                ..Hooks::default()
            },
            make_shard: make_shard(number, options::timing(&play.options()), run.scope_mutation),
            disk,
        }
    })
}

impl Play {
    fn see_file(&self, member: usize, name: &str, disk: &SimulatedDisk) {
        if name != SCOPE_MEMORY_FILE {
            return;
        }
        let memory = disk.look(name, |bytes| ScopeMemory::decode(bytes?).ok());
        if let Some(memory) = memory {
            self.observer.see_memory(member, &memory);
        } else {
            let what = format!("n{member} wrote a damaged {name}");
            self.accuse(Violation::new("what members say", what));
        }
    }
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
            memory: _,
            scopes,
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
                held_bytes: None,
            },
            election: None,
            scopes: scopes.map(|memory| ScopesConfig {
                timing,
                mutation,
                ..ScopesConfig::new(memory)
            }),
        });
        Box::pin(kevy_node::drive::drive(shard, host, || {}))
    })
}

fn settings(number: usize, options: &Options) -> Settings {
    let mut settings = members::settings(number, options);
    if let Some(scopes) = &options.scopes {
        settings.cluster.scopes = Some(scopes.table.into());
        settings.cluster.handback = scopes.handback;
    }
    settings
}

async fn run_clients(play: &Rc<Play>) {
    let mut all = TaskSet::default();
    for number in 0..play.options().clients {
        all.spawn(clients::work(Rc::clone(play), number));
    }
    let number = play.options().clients;
    all.spawn(administrator::administrate(Rc::clone(play), number));
    all.join_all().await;
}
