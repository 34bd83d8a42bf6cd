//! Runs one simulation of members, in any [`Scene`].
//!
//! ```text
//! 0   all members start together, and must become writable
//! 1   clients write and read while faults are injected
//! 2   everything is healed: the members must become writable again soon
//! 3   clients end, and the members are audited
//! ```

use super::gray::{GrayFailures, has_drill};
use super::operator::{Holdings, Neighbours, has_operator, keep_writing};
use super::{
    NAMES, OUTSIDER, PROGRESS, Scene, Shared, Timeline, Troubles, name_of, settings,
    unix_offset_millis,
};
use crate::checks::Violation;
use crate::checks::durability::PowerLosses;
use crate::client::Context;
use crate::faults::Threads;
use crate::history::History;
use crate::marks::Mark;
use crate::simulation::{Report, Run};
use crate::swarm::Options;
use crate::trace::Trace;
use crate::turmoil_host::{Node, NodeClock, Seat};
use crate::world::{TaskSet, World, WorldConfig, sleep, spawn};
use crate::{events, node_log};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

/// Simulated time after which a run that is not over has failed.
const DURATION_MAX: Duration = Duration::from_mins(20);
/// Simulated time within which members are first writable: `down_after` and three candidacies.
const FIRST_WITHIN: Duration = Duration::from_secs(20);
/// Simulated time for which clients go on once the members have recovered.
const WORK_ON_FOR: Duration = Duration::from_secs(4);
/// Simulated time within which clients are done when they are asked to be.
const CLIENTS_DONE_WITHIN: Duration = Duration::from_secs(20);
/// How often the auditor looks whether it is time.
const AUDIT_EVERY: Duration = Duration::from_millis(100);

pub(crate) fn simulate<P: Scene>(options: Options, run: &Run) -> Report {
    let stage = Stage::<P>::new(options, run);
    let (play, context) = (Rc::clone(&stage.play), stage.play.context());
    let _events = events::subscribe(&context.marks, move |name, event| {
        play.see_event(name, event);
    });
    let _log = run.keep_text.then(|| node_log::capture(&context.trace));
    let mut sim = stage.network(run);
    let outcome = stage.perform(&mut sim);
    let violation = outcome.and_then(|()| stage.check()).err();
    let simulated = sim.elapsed();
    drop(sim);
    let timeline = (violation.is_some() || run.keep_text).then(|| {
        let title = match &violation {
            Some(violation) => format!("{}: {violation}", context.options),
            None => context.options.to_string(),
        };
        let moments = stage.play.findings().moments.borrow();
        Timeline::draw(&moments, stage.nodes.len(), simulated, &title)
    });
    Report {
        timeline,
        ..Report::new(context, violation, simulated)
    }
}

/// All members, and their scenario.
pub(crate) struct Stage<P> {
    pub(crate) play: Rc<P>,
    pub(crate) nodes: Vec<Node>,
    pub(crate) threads: Vec<Threads>,
    neighbours: Neighbours,
}

impl<P: Scene> Stage<P> {
    fn new(options: Options, run: &Run) -> Self {
        let members = options.cluster.map_or(0, |cluster| cluster.members);
        let shared = Shared {
            is_drilling: Cell::new(has_drill(&options)),
            reads_on: Cell::default(),
            clock_steps: RefCell::default(),
            context: Context {
                clock: NodeClock::new(0, 0),
                options: Rc::new(options),
                trace: Rc::new(Trace::new(run.keep_text)),
                marks: Rc::default(),
                history: Rc::new(History::of_unanswered()),
                node: NAMES[0],
            },
            power_losses: PowerLosses::default(),
            holdings: Holdings::default(),
            is_healed: Cell::new(false),
            is_misled: Cell::new(false),
            violations: RefCell::default(),
            over: Cell::new(false),
            finished: Cell::new(0),
            quiet: Cell::new(false),
        };
        let play = Rc::new(P::new(shared, members, run));
        let nodes: Vec<_> = (0..members)
            .map(|number| member(&play, number, run))
            .collect();
        if has_operator(&play.context().options)
            || crate::mishaps::is_chosen(&play.context().options)
        {
            let disks = nodes.iter().filter_map(|node| node.disk.clone());
            play.shared().holdings.watch(disks.collect());
        }
        let stage = Self {
            neighbours: Neighbours::of(&play, &nodes, run),
            threads: nodes.iter().map(Threads::of).collect(),
            play,
            nodes,
        };
        P::prepare(&stage);
        stage
    }

    /// A network with the members and their clients.
    fn network(&self, run: &Run) -> World {
        let config = WorldConfig {
            tick: self.play.options().tick,
            duration_max: DURATION_MAX,
            window_segments: 1024,
        };
        let mut sim = World::new(&self.play.context().options, config);
        for (number, (node, threads)) in self.nodes.iter().zip(&self.threads).enumerate() {
            let (play, node, threads) = (Rc::clone(&self.play), node.clone(), threads.clone());
            sim.host(name_of(number), move || {
                let mut node = threads.applied(&node);
                let is_member = play.reconfigure(number, Rc::make_mut(&mut node.options));
                async move {
                    if is_member {
                        return node.run_through_sickness().await;
                    }
                    node.stop.rung().await;
                    Ok(())
                }
            });
        }
        if let Some(node) = self.play.outsider(run) {
            sim.host(name_of(OUTSIDER), move || node.clone().run());
        }
        self.neighbours.host(&mut sim);
        let clients = run_clients(Rc::clone(&self.play), self.neighbours.clone());
        sim.client("clients", clients);
        sim
    }

    /// Checks the history and the disks of a run that had no other violation.
    fn check(&self) -> Result<(), Violation> {
        self.play.check_history()?;
        self.check_scrubbed()?;
        self.neighbours.check()?;
        self.play.shared().holdings.check()
    }

    /// Goes through all phases, up to the first violation.
    fn perform(&self, sim: &mut World) -> Result<(), Violation> {
        let (play, shared) = (&self.play, self.play.shared());
        let is_writable = |_: &World| play.is_writable();
        if let Some(member) = self.bring_data() {
            let until = FIRST_WITHIN / play.options().haste;
            self.step_until(sim, until * 2, |sim| {
                sim.elapsed() >= until || play.is_writable()
            })?;
            self.choose_data(sim, member)?;
        }
        self.step_until(sim, FIRST_WITHIN, |_| play.has_opened())?;
        self.drill(sim)?;
        self.disturb(sim)?;
        match self.step_until(sim, play.recovery_limit(), is_writable) {
            Err(violation) if violation.check == PROGRESS && play.needs_operator() => {
                shared.context.marks.meet(Mark::OperatorNeeded);
                return Ok(());
            }
            recovered => recovered?,
        }
        self.await_scrub(sim)?;
        let until = sim.elapsed() + WORK_ON_FOR;
        self.step_until(sim, WORK_ON_FOR * 2, |sim| sim.elapsed() >= until)?;
        shared.over.set(true);
        play.wake_clients();
        let clients = play.options().clients + 1;
        self.step_until(sim, CLIENTS_DONE_WITHIN, |_| {
            shared.finished.get() == clients
        })?;
        self.await_confirmation(sim)?;
        shared.quiet.set(true);
        while !self.step(sim)? {
            play.assist_audit(sim);
        }
        self.violation().map_or(Ok(()), Err)
    }

    /// Things go wrong for as long as the seed says, and are healed.
    fn disturb(&self, sim: &mut World) -> Result<(), Violation> {
        let mut troubles = Troubles::new(self, sim.elapsed());
        let until = sim.elapsed() + self.play.options().lasts;
        let options = &self.play.context().options;
        let mut gray = GrayFailures::of(options, sim.elapsed(), self.play.options().lasts);
        while self.play.is_disturbed(sim.elapsed() < until) {
            self.step(sim)?;
            gray.iter_mut()
                .for_each(|fault| fault.inject(&troubles, sim));
            P::react(&mut troubles, sim);
            troubles.reap(sim)?;
            troubles.come_and_go(sim);
            troubles.operate(sim);
        }
        troubles.heal(sim);
        self.play.healed();
        self.play.shared().is_healed.set(true);
        while !troubles.exits.is_empty() || self.play.is_changing() {
            self.step(sim)?;
            if self.play.is_changing() {
                P::react(&mut troubles, sim);
            }
            troubles.reap(sim)?;
            troubles.start_all(sim);
        }
        Ok(())
    }

    /// One step of time, after which nothing may be broken; whether everything is over.
    pub(super) fn step(&self, sim: &mut World) -> Result<bool, Violation> {
        let stepped = sim.step();
        if let Some(violation) = self.violation() {
            return Err(violation);
        }
        stepped.map_err(|error| Violation::new("node", error.to_string()))
    }

    pub(super) fn step_until(
        &self,
        sim: &mut World,
        within: Duration,
        is_done: impl Fn(&World) -> bool,
    ) -> Result<(), Violation> {
        let mut until = sim.elapsed() + within;
        while !is_done(sim) {
            let before = sim.elapsed();
            self.step(sim)?;
            // A new group needs all of its members, and so their right addresses.
            if self.play.shared().is_misled.get() {
                until += sim.elapsed().saturating_sub(before);
            }
            if sim.elapsed() > until {
                let (state, clients) = (self.play.state(), self.play.shared().finished.get());
                let what = format!("after {within:?}: {state}, {clients} clients ended");
                return Err(Violation::new(PROGRESS, what));
            }
        }
        Ok(())
    }

    fn violation(&self) -> Option<Violation> {
        let seen = self.play.findings().violation();
        seen.or_else(|| self.play.shared().violations.borrow().first().cloned())
    }
}

/// A member, with a seed, clocks and a disk of its own.
fn member<P: Scene>(play: &Rc<P>, number: usize, run: &Run) -> Node {
    let (context, cluster) = (play.context(), play.options());
    let mut options = (*context.options).clone();
    options.become_node(number);
    options.drift_ppm = cluster.drifts_ppm[number];
    options.unix_offset_millis = unix_offset_millis(&**play, number);
    options.disk = Some(cluster.disks[number]);
    let (scene, how) = (Rc::clone(play), run.clone());
    let make_shard = Rc::new(move |seat: Seat| {
        let settings = settings::<P>(number, &seat.options);
        seat.run(settings, |config| {
            config.replication.replica_id = name_of(number).into();
            scene.configure(config, &how);
        })
    });
    let trace = Rc::new(context.trace.of_node(number as u8 + 1));
    Node {
        hooks: play.hooks(number),
        ..Node::new(context, Rc::new(options), trace, run.mutant, make_shard)
    }
}

/// The clients, the administrator, and at last the audit.
async fn run_clients<P: Scene>(play: Rc<P>, neighbours: Neighbours) {
    if has_operator(&play.context().options) {
        spawn(keep_writing(Rc::clone(&play)));
        spawn(neighbours.mislead(Rc::clone(&play)));
    }
    if play.shared().is_drilling.get() {
        spawn(super::slow_disks::read_unchanged_keys(Rc::clone(&play)));
    }
    let mut all = TaskSet::default();
    let clients = play.options().clients;
    for number in 0..=clients {
        let play = Rc::clone(&play);
        all.spawn(async move {
            if number < clients {
                Rc::clone(&play).work(number).await;
            } else {
                Rc::clone(&play).administrate(number).await;
            }
            play.shared().finished.update(|count| count + 1);
        });
    }
    all.join_all().await;
    while !play.shared().quiet.get() {
        sleep(AUDIT_EVERY).await;
    }
    if let Err(violation) = play.audit().await {
        play.accuse(violation);
    }
}
