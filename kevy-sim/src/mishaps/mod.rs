//! An operator restores, swaps and restarts the members of a group, with or without scopes. Nothing else goes wrong, so the best copy
//! is within reach, and no write may be lost, whatever `min_replicas_to_write` is.

mod episodes;
mod observer;
mod operator;
mod restores;
mod switches;
mod votes;

use crate::checks::Violation;
use crate::events::is_bug;
use crate::marks::Operation;
use crate::members::{
    FIRST_OPERATOR_SEED, Findings, Loss, Scene, Shared, Stage, Troubles, Visitor, What, number_of,
};
use crate::reply::{Reply, request};
use crate::scopes::{self, ScopesOptions};
use crate::simulation::Run;
use crate::swarm::Options;
use crate::turmoil_host::{DiskFaults, Hooks, SimulatedDisk};
use crate::world::{World, sleep};
use kevy_config::Settings;
use kevy_member::Notice;
use kevy_node::ShardConfig;
use kevy_node::events::NodeEvent;
use observer::Observer;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// What the operator does in these seeds.
pub const OPERATIONS: &[Operation] = &[
    Operation::OldImage,
    Operation::Swap,
    Operation::StartAlone,
    Operation::ColdStart,
    Operation::OverlappingStops,
    Operation::CrashInFullSync,
    Operation::RestoreToTime,
    Operation::MissingVolumes,
    Operation::FirstOrLastScope,
];
/// The bugs of elections that only these seeds show.
pub const MUTATIONS: &[(kevy_elect::Mutation, &str)] = &[
    (kevy_elect::Mutation::ElectPastBetter, "elect-past-better"),
    (
        kevy_elect::Mutation::IgnoreLaterScopes,
        "ignore-later-scopes",
    ),
];
/// The same with scopes.
pub const SCOPE_MUTATIONS: &[(kevy_elect::scope::Mutation, &str)] = &[
    (kevy_elect::scope::Mutation::SkipSpool, "skip-spool"),
    (
        kevy_elect::scope::Mutation::IgnoreLostMajority,
        "ignore-lost-majority",
    ),
    (
        kevy_elect::scope::Mutation::ForgetForeignSets,
        "forget-foreign-sets",
    ),
];

const PREFIXES: [&str; 4] = ["a:", "b:", "c:", "other:"];
/// Simulated time within which a group whose members all run has writers, and equal copies.
const SETTLED_WITHIN: Duration = Duration::from_mins(1);

/// Whether the members of this seed have such an operator.
pub fn is_chosen(options: &Options) -> bool {
    options.cluster.is_some()
        && options.seed >= FIRST_OPERATOR_SEED
        && (9..13).contains(&(options.seed % 23))
}

/// Something that is done between two steps of the simulation.
type Order = Box<dyn FnOnce(&mut Troubles<Play>, &mut World)>;

/// What all that take part in one simulation share.
pub(crate) struct Play {
    shared: Shared,
    findings: Findings,
    observer: RefCell<Observer>,
    votes: RefCell<votes::Votes>,
    disks: RefCell<Vec<SimulatedDisk>>,
    orders: RefCell<Vec<Order>>,
    down: RefCell<BTreeSet<usize>>,
    /// The scopes with which members start.
    scopes: Cell<Option<ScopesOptions>>,
    /// The member that starts without `peers`.
    alone: Cell<Option<usize>>,
    /// The members that have begun to replace their keys, since the operator last cleared this.
    resyncing: RefCell<BTreeSet<usize>>,
    is_done: Cell<bool>,
}

impl Scene for Play {
    fn new(shared: Shared, _: usize, _: &Run) -> Self {
        let play = Self {
            shared,
            scopes: Cell::default(),
            findings: Findings::default(),
            observer: RefCell::default(),
            votes: RefCell::default(),
            disks: RefCell::default(),
            orders: RefCell::default(),
            down: RefCell::default(),
            alone: Cell::default(),
            resyncing: RefCell::default(),
            is_done: Cell::default(),
        };
        play.scopes.set(play.context().options.scopes);
        play
    }

    fn shared(&self) -> &Shared {
        &self.shared
    }

    fn findings(&self) -> &Findings {
        &self.findings
    }

    fn reconfigure(&self, member: usize, options: &mut Options) -> bool {
        options.scopes = self.scopes.get();
        if self.alone.get() == Some(member) {
            (options.cluster, options.scopes) = (None, None);
        }
        true
    }

    fn adjust(settings: &mut Settings, options: &Options) {
        if let Some(cluster) = &options.cluster {
            cluster.set_durability(settings);
            settings.replication.replication_buffer_size =
                cluster.buffer_bytes.min(episodes::BACKLOG_BYTES);
        }
        if let Some(scopes) = &options.scopes {
            (settings.cluster.scopes, settings.cluster.follow) =
                (Some(scopes.table.into()), Some("*".into()));
            settings.cluster.handback = scopes.handback;
        }
    }

    fn configure(&self, config: &mut ShardConfig, run: &Run) {
        if let Some(election) = &mut config.election {
            (election.timing, election.mutation) = (self.options().timing(), run.mutation);
        }
        if let Some(scopes) = &mut config.scopes {
            (scopes.timing, scopes.mutation) =
                (scopes::timing(&self.options()), run.scope_mutation);
        }
    }

    fn hooks(self: &Rc<Self>, _: usize) -> Hooks {
        Hooks::default()
    }

    fn prepare(stage: &Stage<Self>) {
        for (node, options) in stage.nodes.iter().zip(stage.play.options().disks) {
            let (play, disk) = (
                Rc::clone(&stage.play),
                node.disk.clone().expect("members have disks"),
            );
            disk.set_faults(DiskFaults {
                error_permille: 0,
                ..options.faults
            });
            play.disks.borrow_mut().push(disk);
            node.upstream.on_heartbeat.get_or_init(|| {
                Box::new(move |heartbeat| play.observer.borrow_mut().see(&play, heartbeat))
            });
        }
    }

    fn see_event(&self, name: &str, event: NodeEvent<'_>) {
        let Some(member) = number_of(name) else {
            return;
        };
        let is_explained = matches!(event, NodeEvent::Election(event) if self.votes.borrow_mut().explain(member, event));
        if is_bug(event) && !is_explained {
            self.findings
                .accuse("what members say", &format!("{name}: {event:?}"));
        } else if let NodeEvent::Hidden | NodeEvent::Member(Notice::Subscribed(_, true)) = event {
            self.resyncing.borrow_mut().insert(member);
        } else if let NodeEvent::Election(kevy_elect::Event::Opened(_))
        | NodeEvent::Scope(kevy_elect::scope::Event::Opened { .. }) = event
        {
            self.findings.note(member, What::Says(format!("{event:?}")));
        }
    }

    /// In half of the seeds one client keeps one prefix busy. The others are idle unless the operator writes.
    async fn work(self: Rc<Self>, number: u32) {
        let mut visitor = Visitor::new(&self, number);
        let prefix = PREFIXES.get(visitor.rng.below(2 * PREFIXES.len() as u64) as usize);
        while let Some(prefix) = prefix.filter(|_| number == 0 && !self.is_done.get()) {
            sleep(Duration::from_millis(visitor.rng.below(300))).await;
            let key = self.shared.holdings.new_key(prefix);
            if self.alone.get().is_none()
                && visitor.ask(vec![request(["SET", &key, "1"])]).await == Some(vec![Reply::OK])
            {
                self.shared.holdings.owe(key);
            } else {
                visitor.go_elsewhere();
            }
        }
    }

    async fn administrate(self: Rc<Self>, number: u32) {
        if let Err(violation) = operator::Operator::new(&self, number).run().await {
            self.findings.accuse(violation.check, &violation.what);
        }
        self.is_done.set(true);
    }

    /// The operator audits the members after each episode.
    async fn audit(self: &Rc<Self>) -> Result<(), Violation> {
        Ok(())
    }

    /// The operator ends with a write to each prefix.
    fn is_writable(&self) -> bool {
        self.is_done.get()
    }

    /// The operator waits for that itself.
    fn has_opened(&self) -> bool {
        true
    }

    fn prefixes(&self) -> Vec<String> {
        PREFIXES.map(String::from).into()
    }

    fn writer_of(&self, _: usize) -> Option<usize> {
        None
    }

    fn recovery_limit(&self) -> Duration {
        SETTLED_WITHIN
    }

    fn state(&self) -> String {
        format!("down {:?}", self.down.borrow())
    }

    fn crashed(&self, _: Duration, member: usize, _: bool) {
        self.down.borrow_mut().insert(member);
        self.observer.borrow_mut().note_end(member);
    }

    fn started(&self, _: Duration, member: usize) {
        self.down.borrow_mut().remove(&member);
        self.observer.borrow_mut().note_end(member);
    }

    fn lost(&self, _: Duration, _: usize, _: Loss) {}

    fn disturb(_: &mut Troubles<Self>, _: &mut World) {}

    fn react(troubles: &mut Troubles<Self>, sim: &mut World) {
        troubles
            .nodes
            .iter()
            .for_each(|node| node.hooks.loss_permille.set(0));
        for order in troubles.play.orders.take() {
            order(troubles, sim);
        }
    }

    fn is_disturbed(&self, _: bool) -> bool {
        !self.is_done.get()
    }
}
