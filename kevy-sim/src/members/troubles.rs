//! What goes wrong with members and links, one thing after another and several at once, until everything is healed.

use super::operator::Operator;
use super::restarts::Exit;
use super::{Scene, Stage, What, name_of, other_than};
use crate::checks::durability::PowerLoss;
use crate::faults::Threads;
use crate::marks::Mark;
use crate::swarm::pick;
use crate::trace::Event;
use crate::turmoil_host::{Crash, DiskFaults, Node};
use crate::world::World;
use kevy_proto::ids::ShardId;
use kevy_proto::rng::Rng;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// What ends a trouble, or is one that was put off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Remedy {
    /// The member starts again.
    Start(usize),
    /// A member crashes after all that came before, for so long.
    Crash(usize, Duration),
    /// It loses its disk, too.
    Lose(usize, Duration),
    /// The links of a member with some others are whole again; they may break again so many times.
    Mend(usize, Others, u32),
    /// The links of a member with some others break.
    Break(usize, Others),
    /// Nothing comes through between a member and some others until that is mended.
    Partition(usize, Others),
    /// A member stands still.
    Stop(usize),
    /// A member shuts down gracefully, and stays down for so long.
    Terminate(usize, Duration),
    /// A member has so many threads from its next start on.
    Resize(usize, u16),
    /// The streams in [`Troubles::closed`] are closed until then.
    CloseStreams(Duration),
}

/// Which other members: one bit each.
pub(crate) type Others = u32;

/// What is done to links.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cut {
    /// Nothing comes through.
    Both,
    /// Nothing from the member.
    From,
    /// Nothing to the member.
    To,
    /// Nothing is lost, but all of it is late.
    Held,
    /// Each message takes this many milliseconds.
    Slow(u64),
}

/// What goes wrong in one simulation.
pub(crate) struct Troubles<P> {
    pub(crate) play: Rc<P>,
    pub(crate) nodes: Vec<Node>,
    pub(super) threads: Vec<Threads>,
    /// Members that are shutting down.
    pub(super) exits: BTreeMap<usize, Exit>,
    pub(crate) rng: Rng,
    /// How many are still to come.
    left: u32,
    pub(crate) next_at: Duration,
    pub(crate) remedies: Vec<(Duration, Remedy)>,
    /// Members that do not run.
    pub(super) down: Vec<usize>,
    /// Those of them that shut down gracefully, with a disk that worked.
    pub(super) exited: Vec<usize>,
    pub(super) operator: Option<Operator>,
    pub(crate) wipes_left: u32,
    /// Which replicas do not reach the primary, and until when.
    pub(crate) closed: Vec<usize>,
    pub(crate) closed_until: Duration,
}

impl<P: Scene> Troubles<P> {
    pub(crate) fn new(stage: &Stage<P>, now: Duration) -> Self {
        let Stage {
            play,
            nodes,
            threads,
            ..
        } = stage;
        let mut troubles = Self {
            play: Rc::clone(play),
            nodes: nodes.clone(),
            threads: threads.clone(),
            exits: BTreeMap::new(),
            rng: Rng::from_seed(play.context().options.seed ^ 0x7205),
            left: play.options().troubles,
            next_at: now,
            remedies: Vec::new(),
            down: Vec::new(),
            exited: Vec::new(),
            operator: Operator::of(&play.context().options, now),
            wipes_left: play.options().wipes_max,
            closed: Vec::new(),
            closed_until: Duration::ZERO,
        };
        troubles.count_first_reset();
        for node in nodes {
            node.hooks
                .loss_permille
                .set(node.options.faults.loss_permille);
        }
        troubles.next_at = now + troubles.gap();
        troubles
    }

    fn gap(&mut self) -> Duration {
        let options = self.play.options();
        let average = options.lasts / (options.troubles + 1);
        self.millis(average.as_millis() as u64 * 2)
    }

    pub(crate) fn millis(&mut self, below: u64) -> Duration {
        Duration::from_millis(1 + self.rng.below(below.max(1)))
    }

    /// Some time in one of these spans, which are given as if the constants were those of the service.
    pub(crate) fn span(&mut self, below: &[u64]) -> Duration {
        let below = pick(&mut self.rng, below);
        self.millis(below / u64::from(self.play.options().haste))
    }

    pub(crate) fn record(&self, sim: &World, what: &'static str, member: usize, more: &str) {
        let node = member as u16;
        let text = format!("{what}{more}");
        self.note(sim, Event::Fault { what, node }, member, text);
    }

    pub(super) fn record_remedy(&self, sim: &World, what: &'static str, member: usize, more: &str) {
        let node = member as u16;
        let text = format!("{what}{more}");
        self.note(sim, Event::Remedy { what, node }, member, text);
    }

    fn note(&self, sim: &World, event: Event<'_>, member: usize, text: String) {
        self.play.context().trace.record(sim.elapsed(), event);
        self.play
            .findings()
            .note_at(sim.elapsed(), member, What::Trouble(text));
    }

    pub(crate) fn meet(&self, mark: Mark) {
        self.play.context().marks.meet(mark);
    }

    /// Lets what is due begin and end.
    pub(crate) fn come_and_go(&mut self, sim: &mut World) {
        let now = sim.elapsed();
        let due = |(at, _): &mut (Duration, Remedy)| *at <= now;
        let over: Vec<_> = self.remedies.extract_if(.., due).collect();
        for (_, remedy) in over {
            self.end(sim, remedy);
        }
        if now < self.closed_until {
            for member in &self.closed {
                self.nodes[*member].upstream.sever_stream(ShardId(0));
            }
        }
        if self.left > 0 && self.next_at <= now {
            self.left -= 1;
            self.next_at = now + self.gap();
            P::disturb(self, sim);
        }
    }

    pub(crate) fn any(&mut self) -> usize {
        self.rng.below(self.nodes.len() as u64) as usize
    }

    fn end(&mut self, sim: &mut World, remedy: Remedy) {
        match remedy {
            Remedy::Start(node) => self.start(sim, node),
            Remedy::Crash(node, down_for) => {
                let crash = self.draw_crash(node);
                self.crash_for(sim, node, crash, false, down_for);
            }
            Remedy::Lose(node, down_for) => {
                self.crash_for(sim, node, Crash::Power, true, down_for);
            }
            Remedy::Mend(member, others, 0) => self.mend(sim, member, others),
            Remedy::Mend(member, others, again) => {
                self.mend(sim, member, others);
                self.cut(sim, member, others, again - 1);
            }
            Remedy::Break(member, others) => self.cut(sim, member, others, 0),
            Remedy::Partition(member, others) => self.cut_links(sim, member, others, Cut::Both),
            Remedy::Terminate(member, down_for) => self.terminate(sim, member, down_for),
            Remedy::Resize(member, threads) => self.resize(sim, member, threads),
            Remedy::CloseStreams(until) => self.closed_until = until,
            Remedy::Stop(member) => self.stop_for_some_time(sim, member),
        }
    }

    // ---- members -----------------------------------------------------------------------------------------------------

    pub(crate) fn crash(&mut self, sim: &mut World, member: usize) {
        if self.down.contains(&member) {
            return;
        }
        let crash = self.draw_crash(member);
        let is_wiped = self.wipes_left > 0 && self.rng.below(3) == 0;
        self.wipes_left -= u32::from(is_wiped);
        let down_for = self.span(&[50, 2_000, 8_000, 16_000]);
        self.crash_for(sim, member, crash, is_wiped, down_for);
    }

    pub(crate) fn draw_crash(&mut self, member: usize) -> Crash {
        let power = self.play.options().disks[member].power_permille;
        if self.rng.below(1000) < power {
            Crash::Power
        } else {
            Crash::Process
        }
    }

    pub(crate) fn crash_for(
        &mut self,
        sim: &mut World,
        member: usize,
        crash: Crash,
        is_wiped: bool,
        down_for: Duration,
    ) {
        if self.down.contains(&member) {
            return;
        }
        self.take_down(sim, member, is_wiped, down_for);
        let node = &self.nodes[member];
        if let Some(disk) = &node.disk {
            self.play.shared().holdings.destroy(member, || {
                disk.crash(crash);
                if is_wiped {
                    disk.wipe();
                }
            });
            match crash {
                _ if is_wiped => {}
                Crash::Power => {
                    if let Some(loss) = PowerLoss::of(member, node, sim.elapsed()) {
                        self.play.lost_power(loss);
                    }
                }
                // The simulated kernel never writes back by itself.
                Crash::Process => disk.stalls.note(sim.elapsed(), down_for),
            }
        }
        let more = match (crash, is_wiped) {
            (_, true) => ", disk lost",
            (Crash::Power, false) => " (power)",
            (Crash::Process, false) => "",
        };
        self.record(sim, "crash", member, more);
    }

    /// Ends a member's process and schedules its next start.
    pub(super) fn take_down(
        &mut self,
        sim: &mut World,
        member: usize,
        is_wiped: bool,
        down_for: Duration,
    ) {
        sim.crash(name_of(member));
        self.down.push(member);
        if self.down.len() == self.nodes.len() {
            self.meet(Mark::AllCrashed);
        }
        self.exits.remove(&member);
        self.nodes[member].stop.silence();
        self.nodes[member].hooks.stopped_until.set(Duration::ZERO);
        self.nodes[member].gray().slow.take();
        self.play.crashed(sim.elapsed(), member, is_wiped);
        let back_at = sim.elapsed() + down_for;
        self.remedies.push((back_at, Remedy::Start(member)));
    }

    pub(super) fn start_all(&mut self, sim: &mut World) {
        for member in std::mem::take(&mut self.down) {
            self.start(sim, member);
        }
    }

    fn start(&mut self, sim: &mut World, member: usize) {
        self.work_on(sim, member);
        self.exited.retain(|exited| *exited != member);
        self.play.context().marks.take_loaded(name_of(member));
        self.record_remedy(sim, "start", member, "");
        self.down.retain(|down| *down != member);
        self.play.started(sim.elapsed(), member);
        sim.restart(name_of(member));
    }

    pub(crate) fn stop_for_some_time(&mut self, sim: &World, member: usize) {
        let span = self.span(&[300, 3_000, 9_000, 20_000]);
        self.stop(sim, member, span);
    }

    /// The process stands still; its connections stay.
    pub(crate) fn stop(&mut self, sim: &World, member: usize, span: Duration) {
        let until = sim.elapsed() + span;
        self.nodes[member].hooks.stopped_until.set(until);
        if let Some(disk) = &self.nodes[member].disk {
            disk.stalls.note(sim.elapsed(), span);
        }
        self.meet(Mark::MemberStopped);
        let more = format!(" until {:.1}", until.as_secs_f64());
        self.record(sim, "stopped", member, &more);
    }

    // ---- links -------------------------------------------------------------------------------------------------------

    /// All links of a member with the others, for so long.
    pub(crate) fn cut_off(&mut self, sim: &World, member: usize, cut: Cut, span: Duration) {
        let others = self.all_but(member);
        self.cut_links(sim, member, others, cut);
        let remedy = Remedy::Mend(member, others, 0);
        self.remedies.push((sim.elapsed() + span, remedy));
    }

    pub(crate) fn all_but(&self, member: usize) -> Others {
        ((1 << self.nodes.len()) - 1) & !(1 << member)
    }

    pub(crate) fn break_one_link(&mut self, sim: &World, member: usize) {
        let other = other_than(member, self.nodes.len(), &mut self.rng);
        let again = pick(&mut self.rng, &[0, 0, 4]);
        self.cut(sim, member, 1 << other, again);
    }

    pub(crate) fn cut(&mut self, sim: &World, member: usize, others: Others, again: u32) {
        let haste = u64::from(self.play.options().haste);
        let slow = Cut::Slow((300 + self.rng.below(1500)) / haste);
        let cuts = [
            Cut::Both,
            Cut::Both,
            Cut::Both,
            Cut::From,
            Cut::To,
            Cut::Held,
            slow,
        ];
        let cut = pick(&mut self.rng, &cuts);
        self.cut_links(sim, member, others, cut);
        // The shortest are over before anybody notices, the longest are long enough for an election.
        let span = match again {
            0 => self.span(&[300, 5_000, 15_000, 25_000]),
            _ => self.span(&[1_500]),
        };
        let remedy = Remedy::Mend(member, others, again);
        self.remedies.push((sim.elapsed() + span, remedy));
    }

    pub(crate) fn cut_links(&self, sim: &World, member: usize, others: Others, cut: Cut) {
        let name = name_of(member);
        for other in self.those(others) {
            match cut {
                Cut::Both => sim.network().partition(name, other),
                Cut::From => sim.network().partition_oneway(name, other),
                Cut::To => sim.network().partition_oneway(other, name),
                Cut::Held => sim.network().hold(name, other),
                Cut::Slow(millis) => {
                    sim.network()
                        .set_link_latency(name, other, Duration::from_millis(millis));
                }
            }
        }
        let (what, more) = match cut {
            Cut::Both => ("cut off from", String::new()),
            Cut::From => ("not heard by", String::new()),
            Cut::To => ("does not hear", String::new()),
            Cut::Held => ("held from", String::new()),
            Cut::Slow(millis) => ("slow with", format!(", {millis} ms")),
        };
        let names = self.those(others).join(" ");
        self.record(sim, what, member, &format!(" {names}{more}"));
    }

    fn those(&self, others: Others) -> Vec<&'static str> {
        let numbers = (0..self.nodes.len()).filter(|number| others & 1 << number != 0);
        numbers.map(name_of).collect()
    }

    fn mend(&self, sim: &World, member: usize, others: Others) {
        let name = name_of(member);
        let latency = *self.play.context().options.latency.end();
        for other in self.those(others) {
            sim.network().release(name, other);
            sim.network().repair(name, other);
            sim.network().set_link_latency(name, other, latency);
        }
        let names = self.those(others).join(" ");
        self.record_remedy(sim, "link mended", member, &format!(" with {names}"));
    }

    /// Nothing goes wrong any more.
    pub(crate) fn heal(&mut self, sim: &mut World) {
        self.start_all(sim);
        for member in 0..self.nodes.len() {
            self.mend(sim, member, self.all_but(member));
        }
        for node in &self.nodes {
            node.hooks.stopped_until.set(Duration::ZERO);
            node.hooks.loss_permille.set(0);
            if let Some(disk) = &node.disk {
                disk.set_faults(DiskFaults::default());
                disk.tripwire.disarm();
            }
        }
        self.end_gray_failures(sim);
        self.remedies.clear();
        self.closed_until = Duration::ZERO;
        self.record_remedy(sim, "healed", self.nodes.len(), "");
    }
}
