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
mod bystanders;
mod check;
mod clients;
mod crash_points;
mod discovery;
mod expiry;
mod feed;
mod mutants;
mod observer;
mod options;
mod outsider;
mod publications;
mod queue;
mod readers;
mod stranger;
mod troubles;
mod words;

pub use aims::Aim;
pub use feed::FIRST_FEED_SEED;
pub(crate) use feed::has_feed;
pub use mutants::{MUTATIONS, OPERATOR_MUTATIONS, mutation_named, name_of_mutation};
pub use options::ClusterOptions;
pub(crate) use options::MEMBERS_MAX;
pub use readers::{FIRST_READER_SEED, has_readers};

use crate::checks::Violation;
use crate::checks::durability::{Counter, PowerLoss};
use crate::history::History;
use crate::members::{Findings, Loss, Role, Scene, Shared, Stage, number_of};
use crate::simulation::Run;
use crate::swarm::Options;
use crate::turmoil_host::{Hooks, Node, OnElection};
use crate::world::{Bell, World, simulated_time};
use crash_points::CrashPoints;
use kevy_config::Settings;
use kevy_node::ShardConfig;
use kevy_node::events::NodeEvent;
use kevy_proto::domain::Heartbeat;
use kevy_proto::election::NodeId;
use observer::Observer;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;
use troubles::Troubles;
use words::{Word, Words};

/// Simulated time within which there is a primary after everything was healed: `down_after`, three candidacies, `catch_up`; and
/// connections that lost a segment are made anew after 2 s and more.
const PRIMARY_WITHIN: Duration = Duration::from_secs(30);

/// What all that take part in one simulation share.
pub(crate) struct Play {
    shared: Shared,
    observer: Observer,
    bystanders: RefCell<bystanders::Bystanders>,
    crash_points: CrashPoints,
    /// What members told each other, unless nobody listens.
    words: Option<RefCell<Words>>,
    /// What clients did with keys that they share.
    facts: History,
    /// What each client was told of its own key.
    counted: RefCell<BTreeMap<u32, Counter>>,
    jobs: RefCell<queue::Jobs>,
    published: RefCell<publications::Published>,
    outsider: outsider::Outsider,
    feed: feed::Readers,
    commits: feed::Commits,
    /// Keys with deadlines.
    timed: RefCell<Vec<expiry::Timed>>,
    values: Cell<u64>,
    /// Whom the administrator is to make primary.
    handover: Cell<Option<usize>>,
    /// The administrator is to start an [`abandoned::probe`].
    wants_probe: Cell<bool>,
    /// Rung when the administrator has work, or clients are to end.
    administrator: Bell,
}

impl Play {
    /// A value that was never written.
    fn next_value(&self) -> u64 {
        // Far apart, so that counting up from one does not lead to another.
        self.values.set(self.values.get() + 1_000_000);
        self.values.get()
    }

    fn capture(&self, heartbeat: &Heartbeat, gives_vote: bool) {
        let member = |id: &NodeId| number_of(id.as_str());
        let (Some(from), Some(to)) = (member(&heartbeat.from), member(&heartbeat.to)) else {
            return;
        };
        let at = simulated_time();
        let ballot = self.observer.ballot(from);
        let word = Word {
            at,
            from,
            to,
            heartbeat,
            gives_vote,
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
    fn new(shared: Shared, members: usize, run: &Run) -> Self {
        let captured = shared.context.options.cluster.filter(|_| !run.deaf);
        Self {
            observer: Observer::new(members, &shared.context.marks),
            words: captured.map(|options| {
                let drifts = &options.drifts_ppm[..members];
                let mut words = Words::new(options.timing(), options.tick, drifts);
                words.expects_stale_votes =
                    run.mutation.is(kevy_elect::Mutation::OpenBeforeCatchUp);
                RefCell::new(words)
            }),
            facts: History::default(),
            bystanders: RefCell::default(),
            counted: RefCell::default(),
            jobs: RefCell::default(),
            published: RefCell::default(),
            outsider: outsider::Outsider::default(),
            feed: feed::Readers::default(),
            commits: feed::Commits::default(),
            timed: RefCell::default(),
            crash_points: CrashPoints::default(),
            values: Cell::new(0),
            handover: Cell::new(None),
            wants_probe: Cell::new(false),
            administrator: Bell::default(),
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
        if let Some(cluster) = &options.cluster {
            cluster.set_durability(settings);
            settings.persistence.changes = cluster.has_feed;
            settings.replication.replication_buffer_size = cluster.buffer_bytes;
            if cluster.aim == Aim::Abandoned {
                settings.replication.min_replicas_max_lag_ms =
                    abandoned::MAX_LAG.as_millis() as u64;
            }
        }
    }

    fn configure(&self, config: &mut ShardConfig, run: &Run) {
        config.replication.held_bytes = self.options().held_bytes;
        if let Some(election) = &mut config.election {
            election.timing = self.options().timing();
            election.mutation = run.mutation;
        }
    }

    fn hooks(self: &Rc<Self>, member: usize) -> Hooks {
        Hooks {
            on_reply: Some(observer::on_reply(self, member)),
            on_election: self.words.as_ref().map(|_| on_election(self)),
            on_replaced: Some(observer::on_replaced(self, member)),
            ..Hooks::default()
        }
    }

    fn prepare(stage: &Stage<Self>) {
        for disk in stage.nodes.iter().flat_map(|node| &node.disk) {
            stage.play.crash_points.add_member(&disk.tripwire);
            stage.play.commits.add_member(disk);
        }
    }

    fn outsider(&self, run: &Run) -> Option<Node> {
        self.outsider.node(self.context(), run)
    }

    fn assist_audit(&self, sim: &mut World) {
        self.outsider.restart_if_asked(sim);
    }

    fn see_event(&self, name: &str, event: NodeEvent<'_>) {
        self.observer.see_event(name, event);
        if let Some(member) = number_of(name) {
            // Hosts take turns: a client may be a tick ahead.
            let at = simulated_time() + self.options().tick;
            self.power_losses()
                .record(self.bystanders.borrow_mut().see_event(member, event, at));
            self.crash_points
                .see_event(member, self.observer.role(member), event);
            if let Err(violation) = self.commits.see_event(member, event) {
                self.accuse(violation);
            }
        }
    }

    async fn work(self: Rc<Self>, number: u32) {
        clients::work(self, number).await;
    }

    async fn administrate(self: Rc<Self>, number: u32) {
        publications::start(&self);
        stranger::start(&self);
        readers::start(&self);
        feed::start(&self);
        crate::members::spawn_witness(
            &self,
            outsider::is_present(&self.context().options),
            |play| Some((play.observer.primary()?, "")),
        );
        clients::administrate(self, number).await;
    }

    async fn audit(self: &Rc<Self>) -> Result<(), Violation> {
        audit::audit(self, self.options().clients + 1).await
    }

    fn wake_clients(&self) {
        self.administrator.ring();
    }

    fn check_history(&self) -> Result<(), Violation> {
        if !self.options().keeps_what_it_acknowledged() {
            return Ok(());
        }
        let mut operations = self.facts.operations();
        for loss in self.power_losses().all() {
            if let Some(failover) = self.observer.next_opening(loss.at) {
                check::allow_for(&mut operations, loss, failover);
            }
        }
        check::check(operations)
    }

    fn is_writable(&self) -> bool {
        self.observer.primary().is_some()
    }

    fn prefixes(&self) -> Vec<String> {
        vec![String::new()]
    }

    fn writer_of(&self, _: usize) -> Option<usize> {
        self.observer.primary()
    }

    fn recovery_limit(&self) -> Duration {
        PRIMARY_WITHIN
    }

    fn needs_operator(&self) -> bool {
        self.observer.lost_a_needed_disk()
    }

    fn state(&self) -> String {
        format!("primary {:?}", self.observer.primary())
    }

    fn crashed(&self, at: Duration, member: usize, is_wiped: bool) {
        if let (true, Some(words)) = (is_wiped, &self.words) {
            words.borrow_mut().forget(member);
        }
        if matches!(self.observer.role(member), Role::Primary | Role::Fenced) {
            self.bystanders.borrow_mut().note_write(member, at);
        }
        self.observer.crashed(at, member, is_wiped);
    }

    fn lost_power(&self, loss: PowerLoss) {
        self.bystanders.borrow_mut().note_loss(loss);
    }

    fn lost(&self, at: Duration, member: usize, loss: Loss) {
        if loss != Loss::Data {
            self.crashed(at, member, true);
        } else if let Some(words) = &self.words {
            words.borrow_mut().lose_copy(member);
        }
    }

    fn started(&self, at: Duration, member: usize) {
        self.observer.started(at, member);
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

/// Shows what a member tells others about elections to those who look for what must not be told.
fn on_election(play: &Rc<Play>) -> OnElection {
    let play = Rc::clone(play);
    Rc::new(move |heartbeat, gives_vote| play.capture(heartbeat, gives_vote))
}
