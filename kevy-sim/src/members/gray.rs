//! Gray failures: sick disks, slow commands, DNS outages and clock steps.
//!
//! Some seeds mix them with all other faults. Others begin with a drill: one such fault alone, of which the outcome is known.
//!
//! | check | what must hold in a drill |
//! | --- | --- |
//! | `healthy_majority_writes` | another member acknowledges writes after the writer's disk falls sick, a shard of it gets stuck, or it dies while DNS is down |
//! | `slow_command_deposes_nobody` | the writer keeps its lease while it, its followers or all run slow commands |

use super::operator::has_operator;
use super::slow_disks::SlowDisks;
use super::{Scene, Stage, Troubles, What};
use crate::checks::Violation;
use crate::swarm::{Options, pick};
use crate::turmoil_host::{Crash, DiskFaults, Sickness, Slow};
use crate::world::World;
use kevy_proto::rng::Rng;
use std::time::Duration;

/// How many times `down_after` a shard may take for one turn.
const STUCK_AFTER_DOWNS: u32 = 6;
/// Longer than any drill.
pub(super) const FOR_GOOD: Duration = Duration::from_mins(10);
/// How far a wall clock is set off its time at most, in milliseconds.
const STEP_MAX: i64 = 120_000;

const SICKNESSES: [Sickness; 3] = [Sickness::Full, Sickness::Failing, Sickness::Hung];
const SLOW: [Slow; 3] = [Slow::First, Slow::Last, Slow::All];

pub(super) fn dice(options: &Options, purpose: u64) -> Option<Rng> {
    let is_faulty = options.cluster.is_some_and(|cluster| cluster.troubles > 0);
    // Seeds that differ only in their high bits begin with similar numbers.
    let mut seeds = Rng::from_seed(options.seed ^ 0x64a7);
    let seed = (0..=purpose).fold(0, |_, _| seeds.next_u64());
    (is_faulty && !crate::mishaps::is_chosen(options)).then(|| Rng::from_seed(seed))
}

/// Whether this seed begins with a drill.
pub(super) fn has_drill(options: &Options) -> bool {
    !(has_operator(options) || super::has_orchestrator(options))
        && dice(options, 1).is_some_and(|mut rng| rng.below(5) == 0)
}

/// The gray failures that come beside the other faults of a seed.
pub(super) struct GrayFailures {
    rng: Rng,
    times: Vec<Duration>,
    slow_disks: Option<SlowDisks>,
}

impl GrayFailures {
    pub(super) fn of(options: &Options, from: Duration, lasts: Duration) -> Option<Self> {
        let mut rng = dice(options, 2)?;
        let count = pick(&mut rng, &[0, 0, 0, 0, 2, 5]);
        let times = (0..count).map(|_| from + lasts.mul_f64(rng.unit_f64()));
        let times = times.collect();
        let slow_disks = SlowDisks::of(options, from, lasts);
        Some(Self {
            rng,
            times,
            slow_disks,
        })
    }

    /// Begins those that are due. Each ends by itself.
    pub(super) fn inject<P: Scene>(&mut self, troubles: &Troubles<P>, sim: &World) {
        if let Some(slow_disks) = self.slow_disks.take_if(|slow| slow.is_due(sim)) {
            slow_disks.inject(troubles, sim);
        }
        let (play, rng) = (&troubles.play, &mut self.rng);
        for _ in self.times.extract_if(.., |at| *at <= sim.elapsed()) {
            let any = rng.below(troubles.nodes.len() as u64) as usize;
            let writer = play.writer_of(rng.below(play.prefixes().len() as u64) as usize);
            let member = writer.filter(|_| rng.below(3) > 0).unwrap_or(any);
            let members = match rng.below(5) {
                0 => 0..troubles.nodes.len(),
                _ => member..member + 1,
            };
            let longest = pick(rng, &[3_000, 12_000, 12_000, 45_000]);
            let span = Duration::from_millis(1 + rng.below(longest)) / play.options().haste;
            let (kind, sickness) = (rng.below(6), pick(rng, &SICKNESSES));
            for member in members {
                match kind {
                    0 | 1 => troubles.sicken(sim, member, sickness, span),
                    2 | 3 => troubles.slow_down(sim, member, pick(rng, &SLOW), span),
                    4 => troubles.break_dns(sim, member, span),
                    _ => {
                        let millis = rng.below(2 * STEP_MAX as u64) as i64 - STEP_MAX;
                        troubles.step_clock(sim, member, millis);
                    }
                }
            }
        }
    }
}

impl<P: Scene> Troubles<P> {
    fn sicken(&self, sim: &World, member: usize, sickness: Sickness, span: Duration) {
        if let Some(disk) = &self.nodes[member].disk {
            disk.sicken(sickness, sim.elapsed() + span);
            self.record_until(sim, "sick disk", member, &format!("{sickness:?}"), span);
        }
    }

    fn slow_down(&self, sim: &World, member: usize, shards: Slow, span: Duration) {
        let node = &self.nodes[member];
        node.gray().slow.set((shards, sim.elapsed() + span));
        self.record_until(sim, "slow command", member, &format!("{shards:?}"), span);
    }

    fn break_dns(&self, sim: &World, member: usize, span: Duration) {
        let node = &self.nodes[member];
        node.gray().no_dns_until.set(sim.elapsed() + span);
        node.upstream.sever(|| true);
        self.record_until(sim, "no DNS", member, "", span);
    }

    pub(crate) fn step_clock(&self, sim: &World, member: usize, millis: i64) {
        self.nodes[member].gray().clock_step_millis.set(millis);
        let (least, most) = &mut self.play.shared().clock_steps.borrow_mut()[member];
        (*least, *most) = (millis.min(*least), millis.max(*most));
        self.record(sim, "clock step", member, &format!(" to {millis:+} ms"));
    }

    pub(super) fn record_until(
        &self,
        sim: &World,
        what: &'static str,
        member: usize,
        how: &str,
        span: Duration,
    ) {
        let until = (sim.elapsed() + span).as_secs_f64();
        self.record(sim, what, member, &format!(" {how} until {until:.1}"));
    }

    pub(super) fn end_gray_failures(&self, sim: &World) {
        for node in &self.nodes {
            node.gray().end();
            node.disk.iter().for_each(|disk| disk.cure(sim.elapsed()));
        }
    }
}

impl<P: Scene> Stage<P> {
    /// Comes before all other faults.
    pub(super) fn drill(&self, sim: &mut World) -> Result<(), Violation> {
        let (play, options) = (&self.play, self.play.options());
        let dice = dice(&play.context().options, 3);
        let Some(mut rng) = dice.filter(|_| play.shared().is_drilling.get()) else {
            return Ok(());
        };
        let mut troubles = Troubles::new(self, sim.elapsed());
        self.set_background_faults(false);
        let down_after = options.timing().down_after;
        self.step_for(sim, down_after + Duration::from_secs(3), || Ok(()))?;
        // That of the keys under no scope, for which every member stands by.
        let prefixes = play.prefixes();
        let prefix = prefixes
            .iter()
            .position(|prefix| prefix == crate::scopes::OTHER_KEYS);
        let writer_now = || play.writer_of(prefix.unwrap_or(0));
        self.step_until(sim, play.recovery_limit(), |_| writer_now().is_some())?;
        self.drill_slow_disks(sim, &mut troubles, prefix.unwrap_or(0))?;
        let (mut writer, members) = (writer_now().unwrap_or(0), 0..self.nodes.len());
        let mut limit = play.recovery_limit();
        match rng.below(8) {
            0..=2 => troubles.sicken(sim, writer, pick(&mut rng, &SICKNESSES), FOR_GOOD),
            3 => {
                troubles.slow_down(sim, writer, pick(&mut rng, &SLOW), FOR_GOOD);
                limit += down_after * STUCK_AFTER_DOWNS;
            }
            4 => {
                members.for_each(|member| troubles.break_dns(sim, member, FOR_GOOD));
                self.step_for(sim, down_after / 2, || Ok(()))?;
                writer = writer_now().unwrap_or(writer);
                troubles.crash_for(sim, writer, Crash::Process, false, FOR_GOOD);
            }
            who => {
                let span = down_after.mul_f64(1.2 + 3.0 * rng.unit_f64());
                let is_slow = |member: &usize| who == 5 || (who == 6) == (*member == writer);
                for member in members.filter(is_slow) {
                    troubles.slow_down(sim, member, pick(&mut rng, &SLOW), span);
                }
                self.step_for(sim, span + down_after, || {
                    let what = || format!("n{writer} has lost its lease: {}", play.state());
                    let is_kept = writer_now() == Some(writer);
                    let check = "slow_command_deposes_nobody";
                    is_kept
                        .then_some(())
                        .ok_or_else(|| Violation::new(check, what()))
                })?;
                limit = Duration::ZERO;
            }
        }
        // The writer may have been in the middle of a full sync of all others.
        self.step_for(sim, down_after / 5, || Ok(()))?;
        if !limit.is_zero() && play.has_standby(prefix.unwrap_or(0), writer) {
            self.await_successor(sim, limit, || {
                writer_now().filter(|member| *member != writer)
            })?;
        }
        troubles.end_gray_failures(sim);
        troubles.start_all(sim);
        self.set_background_faults(true);
        play.shared().is_drilling.set(false);
        Ok(())
    }

    fn await_successor(
        &self,
        sim: &mut World,
        limit: Duration,
        successor: impl Fn() -> Option<usize>,
    ) -> Result<(), Violation> {
        let moments = &self.play.findings().moments;
        let seen = std::cell::Cell::new(moments.borrow().len());
        let has_written = |_: &World| {
            let moments = moments.borrow();
            let mut new = moments[seen.replace(moments.len())..].iter();
            new.any(|event| event.what == What::Acknowledged && Some(event.member) == successor())
        };
        self.step_until(sim, limit, has_written)
            .map_err(|violation| {
                if violation.check == super::PROGRESS {
                    Violation::new("healthy_majority_writes", violation.what)
                } else {
                    violation
                }
            })
    }

    pub(super) fn step_for(
        &self,
        sim: &mut World,
        span: Duration,
        check: impl Fn() -> Result<(), Violation>,
    ) -> Result<(), Violation> {
        let until = sim.elapsed() + span;
        while sim.elapsed() < until {
            self.step(sim)?;
            check()?;
        }
        Ok(())
    }

    /// Lost segments and single disk errors, which the next [`Troubles`] brings back or keeps.
    fn set_background_faults(&self, are_on: bool) {
        for node in &self.nodes {
            node.hooks.loss_permille.set(0);
            if let Some((disk, options)) = node.disk.as_ref().zip(node.options.disk) {
                disk.set_faults(DiskFaults {
                    error_permille: options.faults.error_permille * u64::from(are_on),
                    ..options.faults
                });
            }
        }
    }
}
