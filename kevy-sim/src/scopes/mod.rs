//! Three to five members that share out who writes what, by prefixes of keys: whole nodes on hosts of their own, with disks and
//! clocks of their own.
//!
//! ```text
//! 0   all members start together, and each scope gets its writer
//! 1   clients write and read; scopes are moved; members crash and stop, links are cut, mostly in the midst of a move
//! 2   everything is healed: each scope must have a writer soon
//! 3   clients end; each of them finds what it was told, all followers have the same, and nothing of any move is left
//! ```

mod administrator;
mod audit;
mod clients;
mod forwarding;
mod in_sync;
mod mutants;
mod observer;
mod options;
mod reads;
mod renames;
mod rescue;
mod takeovers;
mod troubles;
mod values;

pub use mutants::{EDIT_MUTATIONS, mutation_named, mutations, name_of_mutation};
pub use options::ScopesOptions;
pub(crate) use options::timing;

use crate::checks::Violation;
use crate::checks::durability::PowerLoss;
use crate::members::{self, Findings, Loss, Scene, Shared, Stage};
use crate::simulation::Run;
use crate::swarm::Options;
use crate::turmoil_host::{Hooks, SimulatedDisk};
use crate::world::{World, spawn};
use administrator::Order;
use clients::Ledger;
use kevy_config::Settings;
use kevy_elect::scope::{ScopeTable, UNSCOPED};
use kevy_node::ShardConfig;
use kevy_node::events::NodeEvent;
use kevy_proto::domain::State;
use kevy_proto::scope::{SCOPE_MEMORY_FILE, StreamPosition};
use observer::Observer;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use troubles::Troubles;

/// Simulated time within which each scope has a writer after everything was healed, beside what a move may take: `down_after`, two
/// claims, and connections that lost a segment are made anew after 2 s and more.
const WRITERS_WITHIN: Duration = Duration::from_secs(20);

/// From this seed on, a client reads from each writer that has just been replaced. The pinned seeds below it keep their runs.
pub const FIRST_READ_PROBE_SEED: u64 = 1_000_000_000;

/// What clients' keys under no scope begin with.
pub(crate) const OTHER_KEYS: &str = "other:";

/// What all that take part in one simulation share.
pub(crate) struct Play {
    shared: Shared,
    observer: Observer,
    reads: reads::Reads,
    table: ScopeTable,
    /// What the keys of each scope begin with, in the order of the table.
    prefixes: Vec<String>,
    disks: RefCell<Vec<SimulatedDisk>>,
    /// By client and scope: what it was told.
    ledgers: RefCell<BTreeMap<(u32, usize), Ledger>>,
    /// The keys whose last acknowledged write a take-over has lost, with their scopes and the positions of those writes.
    lost: RefCell<Vec<(usize, String, StreamPosition)>>,
    values: Cell<u64>,
    /// By scope: the values below this one were written before the operator salvaged a half-loaded copy.
    salvaged: RefCell<BTreeMap<usize, u64>>,
    /// What the administrator is to move.
    order: Cell<Option<Order>>,
}

impl Play {
    /// A number that was never written.
    fn next_value(&self) -> u64 {
        self.values.set(self.values.get() + 1);
        self.values.get()
    }

    /// What `MOVE-SCOPE` calls a scope.
    fn name_of_scope(&self, scope: usize) -> String {
        self.prefixes[scope].replace(OTHER_KEYS, UNSCOPED)
    }

    fn has_long_values(&self) -> bool {
        let scopes = self.context().options.scopes;
        scopes.is_some_and(|scopes| scopes.long_values)
    }

    fn kinds(&self) -> &'static [values::Kind] {
        values::Kind::of_run(&self.context().options)
    }

    fn with_ledger<T>(&self, place: (u32, usize), look: impl FnOnce(&mut Ledger) -> T) -> T {
        look(self.ledgers.borrow_mut().entry(place).or_default())
    }

    fn see_file(&self, member: usize, name: &str, disk: &SimulatedDisk) {
        if name != SCOPE_MEMORY_FILE {
            return;
        }
        let memory = disk.look(name, |bytes| State::decode(bytes?));
        if let Some(state) = memory {
            self.observer.see_memory(member, &state);
        } else {
            let what = format!("n{member} wrote a damaged {name}");
            self.accuse(Violation::new("what members say", what));
        }
    }
}

impl Scene for Play {
    fn new(shared: Shared, members: usize, _: &Run) -> Self {
        let table = members::settings::<Self>(0, &shared.context.options).scopes();
        let table = table
            .ok()
            .flatten()
            .expect("a table of scopes")
            .with_unscoped();
        let prefixes = table
            .iter()
            .map(|(_, scope)| scope.prefix.as_str().replace(UNSCOPED, OTHER_KEYS));
        Self {
            prefixes: prefixes.collect(),
            observer: Observer::new(table.clone(), members, &shared.context.marks),
            table,
            reads: reads::Reads::default(),
            disks: RefCell::default(),
            ledgers: RefCell::default(),
            salvaged: RefCell::default(),
            lost: RefCell::default(),
            values: Cell::new(0),
            order: Cell::new(None),
            shared,
        }
    }

    fn shared(&self) -> &Shared {
        &self.shared
    }

    fn findings(&self) -> &Findings {
        &self.observer.findings
    }

    fn adjust(settings: &mut Settings, options: &Options) {
        if let (Some(scopes), Some(cluster)) = (&options.scopes, &options.cluster) {
            cluster.set_durability(settings);
            settings.replication.replication_buffer_size = cluster.buffer_bytes;
            let member = settings
                .cluster
                .node_id
                .as_deref()
                .and_then(members::number_of);
            let follows_all = cluster.follows_all(member.expect("a member has its name"));
            settings.cluster.follow = follows_all.then(|| "*".into());
            settings.cluster.scopes = Some(scopes.table.into());
            settings.cluster.handback = scopes.handback;
        }
    }

    fn configure(&self, config: &mut ShardConfig, run: &Run) {
        // By the seed of the simulation: each member has options with a seed of its own.
        Arc::make_mut(&mut config.settings).cluster.forward =
            forwarding::is_on(&self.context().options);
        if let Some(scopes) = &mut config.scopes {
            scopes.timing = timing(&self.options());
            scopes.mutation = run.scope_mutation;
        }
    }

    fn hooks(self: &Rc<Self>, member: usize) -> Hooks {
        let (of_replies, of_files) = (Rc::clone(self), Rc::clone(self));
        Hooks {
            on_reply: Some(Rc::new(move |bytes| {
                of_replies.observer.see_reply(member, bytes);
            })),
            on_replaced: Some(Rc::new(move |name, disk| {
                of_files.see_file(member, name, disk);
            })),
            ..Hooks::default()
        }
    }

    fn prepare(stage: &Stage<Self>) {
        let disks = stage.nodes.iter().filter_map(|node| node.disk.clone());
        stage.play.disks.replace(disks.collect());
    }

    fn see_event(&self, name: &str, event: NodeEvent<'_>) {
        self.observer.see_event(name, event);
        if let (NodeEvent::View(shard, view), Some(member)) = (event, members::number_of(name)) {
            self.reads.see_view(member, shard, &self.table, view);
        }
    }

    async fn work(self: Rc<Self>, number: u32) {
        if forwarding::is_on(&self.context().options) {
            spawn(forwarding::work(Rc::clone(&self), number));
        }
        if number == 0 {
            for scope in 0..self.prefixes.len() {
                spawn(clients::probe_former_writer(Rc::clone(&self), scope));
                if self.context().options.seed >= FIRST_READ_PROBE_SEED {
                    spawn(clients::read_from_former_writer(Rc::clone(&self), scope));
                }
            }

            members::spawn_witness(&self, false, |play| {
                let scope = play.context().options.seed as usize % play.prefixes.len();
                Some((play.observer.writer(scope)?, &play.prefixes[scope]))
            });
        }
        if number == 0 && self.context().options.large_value_bytes().is_some() {
            for scope in 0..self.prefixes.len() {
                spawn(renames::work(Rc::clone(&self), scope));
            }
        }
        clients::work(self, number).await;
    }

    async fn administrate(self: Rc<Self>, number: u32) {
        if members::has_operator(&self.context().options) {
            spawn(rescue::rescue(Rc::clone(&self)));
        }
        administrator::administrate(self, number).await;
    }

    async fn audit(self: &Rc<Self>) -> Result<(), Violation> {
        if forwarding::is_on(&self.context().options) {
            forwarding::audit(self).await?;
        }
        audit::audit(self, self.options().clients + 2).await
    }

    fn check_history(&self) -> Result<(), Violation> {
        let options = self.options();
        if (0..options.members).all(|member| options.awaits_syncs(member)) {
            self.reads.check()?;
        }
        Ok(())
    }

    fn is_writable(&self) -> bool {
        (0..self.prefixes.len()).all(|scope| self.observer.writer(scope).is_some())
    }

    fn prefixes(&self) -> Vec<String> {
        self.prefixes.clone()
    }

    fn writer_of(&self, scope: usize) -> Option<usize> {
        self.observer.writer(scope)
    }

    fn lost_power(&self, loss: PowerLoss) {
        for scope in 0..self.prefixes.len() {
            let kept = self.copy_of(loss.node, scope).map(observer::in_stream);
            (self.observer).lost_power(loss.node, scope, kept, loss.since);
        }
    }

    fn lost(&self, _: Duration, member: usize, loss: Loss) {
        let has_copy = |other, scope| self.copy_of(other, scope).is_some();
        self.observer.lost(member, loss, has_copy);
        self.reads.end();
    }

    fn has_standby(&self, scope: usize, writer: usize) -> bool {
        self.observer.has_standby(scope, writer)
    }

    fn recovery_limit(&self) -> Duration {
        WRITERS_WITHIN + timing(&self.options()).quiesce_limit
    }

    fn state(&self) -> String {
        let writers = self.prefixes.iter().enumerate();
        let writers = writers.map(|(scope, prefix)| (prefix, self.observer.writer(scope)));
        format!("writers {:?}", writers.collect::<Vec<_>>())
    }

    fn crashed(&self, _: Duration, member: usize, _: bool) {
        self.reads.crashed(member);
        self.observer.crashed(member);
    }

    fn disturb(troubles: &mut Troubles, sim: &mut World) {
        troubles.begin(sim);
    }
}
