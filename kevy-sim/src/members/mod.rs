//! Whole members of a cluster on simulated hosts of their own, with disks and clocks of their own. One driver runs two scenarios:
//! `cluster` lets the members elect their primary, `scopes` lets them share out who writes what.

mod driver;
mod findings;
mod gray;
mod operator;
mod restarts;
mod slow_disks;
mod timeline;
mod troubles;
mod visitor;

pub(crate) use driver::{Stage, simulate};
pub(crate) use findings::Findings;
pub use operator::{FIRST_OPERATOR_SEED, has_operator};
pub(crate) use operator::{KEPT, Loss, copies_on, has_recovered, keys_on, within};
pub(crate) use timeline::Role;
pub use timeline::Timeline;
pub(crate) use timeline::{Moment, What};
pub(crate) use troubles::{Cut, Remedy, Troubles};
pub(crate) use visitor::{AWAY, Visitor, spawn_witness};

use crate::checks::Violation;
use crate::checks::durability::{PowerLoss, PowerLosses};
use crate::client::Context;
use crate::cluster::{ClusterOptions, MEMBERS_MAX};
use crate::simulation::Run;
use crate::swarm::Options;
use crate::turmoil_host::{ELECTION_PORT, Hooks, MAIN_PORT, Node, NodeClock};
use crate::world::World;
use kevy_config::Settings;
use kevy_node::ShardConfig;
use kevy_node::events::NodeEvent;
use kevy_proto::rng::Rng;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// The members' names, in the table and in the simulated network.
const NAMES: [&str; MEMBERS_MAX] = ["n0", "n1", "n2", "n3", "n4", "n5", "n6"];

/// The check that something comes in time.
pub(crate) const PROGRESS: &str = "progress";

/// The number of a replica that is not in the table.
pub(crate) const OUTSIDER: usize = MEMBERS_MAX + 1;

/// Whether an orchestrator restarts, replaces and reconfigures the members of this seed, going by their readiness alone.
pub fn has_orchestrator(options: &Options) -> bool {
    options.cluster.is_some()
        && options.seed >= FIRST_OPERATOR_SEED
        && (13..16).contains(&(options.seed % 23))
}

pub(crate) fn name_of(member: usize) -> &'static str {
    if member == OUTSIDER {
        return "outsider";
    }
    NAMES.get(member).copied().unwrap_or("nobody")
}

pub(crate) fn number_of(name: &str) -> Option<usize> {
    NAMES.iter().position(|known| *known == name)
}

/// Any number below `count` but `one`.
pub(crate) fn other_than(one: usize, count: usize, rng: &mut Rng) -> usize {
    (one + 1 + rng.below(count as u64 - 1) as usize) % count
}

/// The state that every scenario has.
pub(crate) struct Shared {
    pub(crate) context: Context,
    /// What may have cost acknowledged writes.
    power_losses: PowerLosses,
    pub(crate) holdings: operator::Holdings,
    /// No fault is injected any more.
    pub(crate) is_healed: Cell<bool>,
    /// An address of a member leads to another group.
    is_misled: Cell<bool>,
    /// The [drill](gray) is not over, so nobody is to move a scope.
    pub(crate) is_drilling: Cell<bool>,
    /// The member and the prefix of which a drill reads unchanged keys.
    reads_on: Cell<Option<(usize, usize)>>,
    /// By member: the least and the most that its wall clock was ever set off, in milliseconds.
    pub(crate) clock_steps: RefCell<[(i64, i64); MEMBERS_MAX]>,
    /// What clients have found.
    violations: RefCell<Vec<Violation>>,
    /// Clients are to end.
    over: Cell<bool>,
    /// Clients that have ended.
    finished: Cell<u32>,
    /// It is time for the audit.
    pub(crate) quiet: Cell<bool>,
}

/// A scenario: what differs between the simulations that [`simulate`] runs.
pub(crate) trait Scene: Sized + 'static {
    fn new(shared: Shared, members: usize, run: &Run) -> Self;

    fn shared(&self) -> &Shared;

    /// What the scenario's observer has seen.
    fn findings(&self) -> &Findings;

    /// Changes a member's options at each of its starts. False if its host is to run no server.
    fn reconfigure(&self, _member: usize, _: &mut Options) -> bool {
        true
    }

    /// Adds to the settings that all members have.
    fn adjust(settings: &mut Settings, options: &Options);

    /// Sets a shard's timing and mutation.
    fn configure(&self, config: &mut ShardConfig, run: &Run);

    /// How the observer sees what a member does.
    fn hooks(self: &Rc<Self>, member: usize) -> Hooks;

    /// Called once, before the members start.
    fn prepare(stage: &Stage<Self>);

    /// A replica that is not in the table, if the scenario has one.
    fn outsider(&self, _: &Run) -> Option<Node> {
        None
    }

    fn see_event(&self, name: &str, event: NodeEvent<'_>);

    /// A client; returns once [`is_over`](Self::is_over).
    async fn work(self: Rc<Self>, number: u32);

    /// The client that moves the right to write; returns likewise.
    async fn administrate(self: Rc<Self>, number: u32);

    /// Wakes the clients that wait for an order, when they are to end.
    fn wake_clients(&self) {}

    /// Checks the members after all clients have ended.
    async fn audit(self: &Rc<Self>) -> Result<(), Violation>;

    /// Injects the faults that the audit asks for. Called after each of its steps.
    fn assist_audit(&self, _: &mut World) {}

    /// Checks the history of a run that had no other violation.
    fn check_history(&self) -> Result<(), Violation> {
        Ok(())
    }

    /// Whether every key has a member that accepts writes.
    fn is_writable(&self) -> bool;

    /// Whether the first election is over.
    fn has_opened(&self) -> bool {
        self.is_writable()
    }

    /// What clients' keys begin with. Each prefix has one writer.
    fn prefixes(&self) -> Vec<String>;

    /// Who writes the prefix of this index, as far as the scenario knows.
    fn writer_of(&self, prefix: usize) -> Option<usize>;

    /// Within what time it [`is_writable`](Self::is_writable) again once everything is healed.
    fn recovery_limit(&self) -> Duration;

    /// Whether the faults were more than the members are meant to recover from by themselves.
    fn needs_operator(&self) -> bool {
        false
    }

    /// Whether a member other than `writer` has all keys of a prefix on its disk. Otherwise none may take over.
    fn has_standby(&self, _prefix: usize, _writer: usize) -> bool {
        true
    }

    /// Who writes, for the report of a wait that timed out.
    fn state(&self) -> String;

    /// A member does not run any more, and perhaps its disk is lost.
    fn crashed(&self, at: Duration, member: usize, is_wiped: bool);

    /// That crash may have cost it writes.
    fn lost_power(&self, loss: PowerLoss) {
        self.power_losses().record([loss]);
    }

    /// The operator has taken something from a member that is down.
    fn lost(&self, at: Duration, member: usize, loss: Loss);

    /// It runs again.
    fn started(&self, _at: Duration, _member: usize) {}

    /// Lets the next thing go wrong.
    fn disturb(troubles: &mut Troubles<Self>, sim: &mut World);

    /// Injects the faults that wait for an event. Called after each step.
    fn react(_: &mut Troubles<Self>, _: &mut World) {}

    /// Whether the faults go on. `has_time` says that they have not lasted as long as the seed has drawn.
    fn is_disturbed(&self, has_time: bool) -> bool {
        has_time
    }

    /// No fault is to be injected any more.
    fn healed(&self) {}

    /// Whether the operator still restarts members. [`react`](Self::react) is called until it is done.
    fn is_changing(&self) -> bool {
        false
    }

    fn context(&self) -> &Context {
        &self.shared().context
    }

    fn power_losses(&self) -> &PowerLosses {
        &self.shared().power_losses
    }

    /// Whether clients are to end.
    fn is_over(&self) -> bool {
        self.shared().over.get()
    }

    fn accuse(&self, violation: Violation) {
        self.shared().violations.borrow_mut().push(violation);
    }

    /// What the seed decided about the members.
    fn options(&self) -> ClusterOptions {
        let options = self.context().options.cluster;
        options.unwrap_or_else(|| ClusterOptions::draw(&mut Rng::from_seed(0), false))
    }
}

/// The clocks of a member.
pub(crate) fn clock_of(play: &impl Scene, member: usize) -> NodeClock {
    NodeClock::new(
        play.options().drifts_ppm[member],
        unix_offset_millis(play, member),
    )
}

fn unix_offset_millis(play: &impl Scene, member: usize) -> i64 {
    (play.context().options.seed_of_node(member) % 100_000) as i64 - 50_000
}

/// The settings of a member.
pub(crate) fn settings<P: Scene>(number: usize, options: &Options) -> Settings {
    let mut settings = options.settings();
    if let Some(cluster) = &options.cluster {
        let names = NAMES[..cluster.members].iter();
        let entries = names.map(|name| format!("{name}@{name}:{ELECTION_PORT}:{MAIN_PORT}"));
        settings.cluster.peers = Some(entries.collect::<Vec<_>>().join(","));
        settings.cluster.node_id = Some(NAMES[number].into());
        settings.server.hz = cluster.hz;
    }
    P::adjust(&mut settings, options);
    settings
}
