//! Members whose `peers` or `scopes` the operator changes amid the other faults. A key may change its scope, and the group may get
//! its first scope or lose its last, so the checks know nothing of tables: they look at what clients are told, and at the disks.

mod clients;
mod incidents;
mod orchestrator;
mod reads;
mod rollout;

use crate::checks::Violation;
use crate::checks::durability::Counter;
use crate::events::is_bug;
use crate::marks::Operation;
use crate::members::{self, Cut, Findings, Loss, Scene, Shared, Stage, Troubles, What, number_of};
use crate::scopes::{self, ScopesOptions};
use crate::simulation::Run;
use crate::swarm::Options;
use crate::turmoil_host::{Crash, Hooks};
use crate::world::{World, spawn};
use incidents::Incidents;
use kevy_config::{HandbackChoice, Settings};
use kevy_elect::Event;
use kevy_node::ShardConfig;
use kevy_node::events::NodeEvent;
use kevy_proto::rng::Rng;
use orchestrator::Orchestrator;
use rollout::{Configuration, PAIRED_TABLES, Rollout};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// Each is a scope in some table, and part of another scope or of none in another.
const PREFIXES: [&str; 6] = ["a:", "a:in:", "b:", "b:in:", "c:", "other:"];
/// Simulated time within which every prefix has a writer after everything was healed. As with replicas, it outlasts the minute for which
/// a stream that a partition has silenced stays open.
const WRITERS_WITHIN: Duration = Duration::from_secs(100);

/// Whether the operator of this seed changes the configuration. In the others it works on members' files.
pub(crate) fn is_chosen(options: &Options) -> bool {
    members::has_operator(options) && Rng::from_seed(options.seed ^ 0xc4a9).below(3) == 0
}

/// What all that take part in one simulation share.
pub(crate) struct Play {
    shared: Shared,
    findings: Findings,
    rollout: Rollout,
    incidents: Incidents,
    /// It takes the operator's place in the seeds that have one.
    orchestrator: Option<Orchestrator>,
    /// By prefix: who last acknowledged a probe, unless that has crashed since.
    writers: [Cell<Option<usize>>; PREFIXES.len()],
    /// By client and prefix.
    counters: RefCell<BTreeMap<(u32, usize), Counter>>,
    /// Epochs, and who has voted for another member in them.
    votes: RefCell<BTreeSet<(u64, usize)>>,
    /// By epoch: who has opened writes.
    primaries: RefCell<BTreeMap<u64, usize>>,
}

impl Play {
    /// Whether only a power loss may cost an acknowledged write. Graceful restarts alone cost none.
    fn keeps_what_it_acknowledged(&self) -> bool {
        let is_calm = self.options().troubles == 0
            && self.context().marks.performed(Operation::ReusedAddress) == 0
            && !self.incidents.has_lost_disk();
        (self.waits_for_half() || is_calm) && !self.incidents.has_forced()
    }

    /// Whether `min_replicas_to_write` is half of the members, or unset.
    fn waits_for_half(&self) -> bool {
        self.options().awaits_followers() || self.orchestrator.is_some()
    }

    /// A backup was restored: this is another group.
    fn begin_anew(&self) {
        self.counters.take();
        self.votes.take();
        self.primaries.take();
    }
}

impl Scene for Play {
    fn new(shared: Shared, members: usize, _: &Run) -> Self {
        Self {
            rollout: Rollout::new(&shared.context.options, members),
            incidents: Incidents::new(&shared.context.options),
            orchestrator: Orchestrator::of(&shared.context.options),
            findings: Findings::default(),
            writers: Default::default(),
            counters: RefCell::default(),
            votes: RefCell::default(),
            primaries: RefCell::default(),
            shared,
        }
    }

    fn shared(&self) -> &Shared {
        &self.shared
    }

    fn findings(&self) -> &Findings {
        &self.findings
    }

    fn reconfigure(&self, member: usize, options: &mut Options) -> bool {
        let Configuration {
            members, scopes, ..
        } = self.rollout.start(member);
        if let Some(cluster) = &mut options.cluster {
            // The orchestrator's incidents destroy disks. With scopes, only a minimum keeps each write on a second one.
            cluster.has_defaults &= self.orchestrator.is_none() || scopes.is_none();
            if self.waits_for_half() {
                cluster.min_replicas = cluster.members as u32 / 2;
            }
            cluster.members = members;
        }
        let handback = options
            .scopes
            .map_or(HandbackChoice::Auto, |options| options.handback);
        options.scopes = scopes.map(|table| ScopesOptions {
            table,
            handback,
            long_values: false,
        });
        member < members
    }

    fn adjust(settings: &mut Settings, options: &Options) {
        crate::cluster::Play::adjust(settings, options);
        scopes::Play::adjust(settings, options);
        if (options.scopes).is_some_and(|scopes| PAIRED_TABLES.contains(&scopes.table)) {
            settings.cluster.follow = None;
        }
    }

    fn configure(&self, config: &mut ShardConfig, run: &Run) {
        if let Some(bound) = (self.orchestrator.as_ref()).and_then(|it| it.reads.staleness_bound) {
            let replication = &mut Arc::make_mut(&mut config.settings).replication;
            replication.replica_max_staleness_ms = bound.as_millis() as u64;
        }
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
        if let Some(orchestrator) = &stage.play.orchestrator {
            orchestrator.adopt(&stage.nodes);
        }
    }

    fn see_event(&self, name: &str, event: NodeEvent<'_>) {
        if is_bug(event) {
            self.findings
                .accuse("what members say", &format!("{name}: {event:?}"));
        }
        let Some(member) = number_of(name) else {
            return;
        };
        if let NodeEvent::Election(Event::Opened(epoch)) = event {
            self.findings.note(member, What::Says(format!("{event:?}")));
            let other = *self.primaries.borrow_mut().entry(epoch).or_insert(member);
            // A group that had scopes in between may count anew.
            if other != member && !self.rollout.edits_scopes {
                let what = format!("n{other} and n{member} are primary of epoch {epoch}");
                self.findings.accuse("one_primary_per_epoch", &what);
            }
            let voters = self
                .votes
                .borrow()
                .range((epoch, 0)..(epoch + 1, 0))
                .count();
            if voters < self.rollout.fewest / 2 && !self.rollout.edits_scopes {
                let what =
                    format!("n{member} is primary of epoch {epoch} with {voters} other votes");
                self.findings.accuse("majority_of_the_table", &what);
            }
        } else if let NodeEvent::Election(Event::Voted(epoch, _)) = event {
            self.votes.borrow_mut().insert((epoch, member));
        } else if let (NodeEvent::Member(notice), Some(orchestrator)) = (event, &self.orchestrator)
        {
            orchestrator.see_notice(member, notice);
        } else if let NodeEvent::Scope(opened @ kevy_elect::scope::Event::Opened { .. }) = event {
            self.findings
                .note(member, What::Says(format!("{opened:?}")));
        }
    }

    async fn work(self: Rc<Self>, number: u32) {
        clients::work(self, number).await;
    }

    async fn administrate(self: Rc<Self>, number: u32) {
        spawn(clients::probe(Rc::clone(&self)));
        spawn(incidents::take_over(Rc::clone(&self)));
        members::spawn_witness(&self, false, |play| Some((play.writer_of(1)?, PREFIXES[1])));
        if self.orchestrator.is_some() {
            orchestrator::run(self, number).await;
        } else {
            rollout::change(self, number).await;
        }
    }

    async fn audit(self: &Rc<Self>) -> Result<(), Violation> {
        clients::audit(self).await?;
        incidents::audit(self).await
    }

    fn is_writable(&self) -> bool {
        self.writers.iter().all(|writer| writer.get().is_some())
    }

    /// Writers are known here by their acknowledgements, which a failing disk withholds. All prefixes are demanded after healing.
    fn has_opened(&self) -> bool {
        self.writers.iter().any(|writer| writer.get().is_some())
    }

    fn prefixes(&self) -> Vec<String> {
        PREFIXES.map(String::from).into()
    }

    fn writer_of(&self, prefix: usize) -> Option<usize> {
        self.writers[prefix].get()
    }

    fn recovery_limit(&self) -> Duration {
        WRITERS_WITHIN
    }

    fn state(&self) -> String {
        format!("writers {:?}", self.writers.each_ref().map(Cell::get))
    }

    fn crashed(&self, _: Duration, member: usize, _: bool) {
        for writer in &self.writers {
            writer.update(|writer| writer.filter(|writer| *writer != member));
        }
    }

    fn lost(&self, _: Duration, _: usize, _: Loss) {}

    fn started(&self, at: Duration, member: usize) {
        if let Some(orchestrator) = &self.orchestrator {
            orchestrator.note_start(self, at, member);
        }
    }

    fn disturb(troubles: &mut Troubles<Self>, sim: &mut World) {
        // A minority of all hosts may be half of the members.
        troubles.wipes_left = 0;
        let (any, prefix) = (troubles.any(), troubles.rng.below(PREFIXES.len() as u64));
        let writer = troubles.play.writer_of(prefix as usize).unwrap_or(any);
        match troubles.rng.below(12) {
            // A power loss could excuse what the orchestrator must not lose.
            kind @ 0..=4 if troubles.play.orchestrator.is_some() => {
                let (member, down_for) = (if kind < 2 { writer } else { any }, troubles.downtime());
                troubles.crash_for(sim, member, Crash::Process, false, down_for);
            }
            0 | 1 => troubles.crash(sim, writer),
            2 | 3 => troubles.crash(sim, any),
            4 => troubles.crash_all(sim),
            5 | 6 => troubles.cut(sim, writer, troubles.all_but(writer), 0),
            7 => troubles.break_one_link(sim, any),
            8 => troubles.stop_for_some_time(sim, writer),
            _ => split(troubles, sim),
        }
    }

    fn react(troubles: &mut Troubles<Self>, sim: &mut World) {
        if troubles.play.rollout.wants_split.take() && !troubles.play.shared.is_healed.get() {
            split(troubles, sim);
        }
        for (member, down_for) in troubles.play.rollout.orders.take() {
            troubles.terminate(sim, member, down_for);
        }
        incidents::react(troubles, sim);
        orchestrator::react(troubles, sim);
    }

    fn is_changing(&self) -> bool {
        !self.rollout.is_done.get()
    }
}

/// The members that run with the new configuration lose the others.
fn split(troubles: &mut Troubles<Play>, sim: &World) {
    let (changed, span) = (troubles.play.rollout.changed(), troubles.span(&[25_000]));
    for member in (0..troubles.nodes.len()).filter(|member| changed & 1 << member != 0) {
        let others = troubles.all_but(member) & !changed;
        if others != 0 {
            troubles.cut_links(sim, member, others, Cut::Both);
            let mend = members::Remedy::Mend(member, others, 0);
            troubles.remedies.push((sim.elapsed() + span, mend));
        }
    }
}
