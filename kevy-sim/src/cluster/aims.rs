//! Troubles that belong together: each leads to one of the rare situations in which an election can go wrong.
//! kevy-sim/README.md has a table of them.

use super::ClusterOptions;
use super::troubles::{Cut, Remedy, Troubles};
use crate::members::Scene;
use crate::turmoil_host::Crash;
use crate::world::World;
use std::time::Duration;

/// What the troubles of one simulation aim at.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Aim {
    /// Nothing: they are drawn one by one.
    Anything,
    /// An elected member that has to catch up.
    Scattered,
    /// Members that forget what they promised.
    Restarted,
    /// A member that has lost its copy.
    Forgotten,
    /// Votes that come too late.
    SlowVotes,
    /// A primary that speaks after its time.
    LateWords,
    /// A primary that reads old answers.
    LateAnswers,
    /// Members that crash while they vote.
    MidVote,
    /// Crashes inside a cross-shard transaction.
    Torn,
    /// Crashes inside a full sync.
    MidSync,
    /// Crashes inside the catch-up of an elected member.
    MidCatchUp,
    /// Members with changed or unequal thread counts.
    Resized,
    /// Reads after the primary has given up on writes.
    Abandoned,
}

impl Aim {
    /// All of them; a third of the simulations aims at nothing.
    pub(crate) const ALL: [Self; 18] = [
        Self::Anything,
        Self::Anything,
        Self::Anything,
        Self::Anything,
        Self::Anything,
        Self::Anything,
        Self::Scattered,
        Self::Restarted,
        Self::Forgotten,
        Self::SlowVotes,
        Self::LateWords,
        Self::LateAnswers,
        Self::MidVote,
        Self::Torn,
        Self::MidSync,
        Self::MidCatchUp,
        Self::Resized,
        Self::Abandoned,
    ];

    /// Its name in the options of a seed.
    pub(crate) fn name(self) -> &'static str {
        self.into()
    }

    /// The aim of that name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|aim| aim.name() == name)
    }

    /// How many shards there must be.
    pub(crate) fn shards_min(self) -> u16 {
        if matches!(
            self,
            Self::Scattered | Self::Torn | Self::MidSync | Self::MidCatchUp
        ) {
            2
        } else {
            1
        }
    }

    /// Sets the load and the backlog without which the situation hardly arises.
    pub(super) fn prepare(self, options: &mut ClusterOptions) {
        if matches!(self, Self::MidSync | Self::MidCatchUp) {
            options.pause_max = Duration::from_millis(200);
        }
        if self == Self::MidSync {
            options.buffer_bytes = 500;
        }
        if self == Self::Abandoned {
            options.min_replicas = options.members as u32 / 2;
        }
    }

    /// How many troubles there must be.
    pub(super) fn troubles_min(self) -> u32 {
        if self == Self::Anything { 1 } else { 3 }
    }

    /// How many bytes wait for a member at most.
    pub(crate) fn socket_bytes_max(self) -> usize {
        // As much as comes in `down_after`: what is new is read only when what is old has been.
        if self == Self::LateAnswers {
            1 << 12
        } else {
            usize::MAX
        }
    }

    /// How many disks must be lost.
    pub(super) fn wipes_min(self) -> u32 {
        u32::from(self == Self::Forgotten)
    }
}

impl Troubles {
    /// Begins what this simulation aims at; false if it aims at nothing, or not now.
    pub(super) fn aim(&mut self, sim: &mut World) -> bool {
        let aim = self.play.options().aim;
        // The rest comes as it comes: also what is aimed at can be disturbed.
        if aim == Aim::Anything || self.rng.below(4) == 0 {
            return false;
        }
        let Some(primary) = self.play.observer.primary() else {
            return false;
        };
        match aim {
            Aim::Anything => return false,
            Aim::Scattered => self.scatter(sim, primary),
            Aim::Restarted => self.restart_others(sim, primary),
            Aim::Forgotten => self.forget_one(sim, primary),
            Aim::SlowVotes => self.slow_votes(sim, primary),
            Aim::LateWords => self.speak_late(sim, primary),
            Aim::LateAnswers => self.stop_for_long(sim, primary),
            Aim::MidVote => self.crash_voters(sim, primary),
            Aim::Torn => self.tear_transaction(primary),
            Aim::MidSync => self.interrupt_full_sync(sim, primary),
            Aim::MidCatchUp => self.interrupt_catch_up(sim, primary),
            Aim::Resized => {
                let first = self.any();
                self.restart(sim, first, true);
            }
            Aim::Abandoned => self.starve(sim, primary),
        }
        true
    }

    /// So many times `down_after`.
    fn down_afters(&self, spans: f64) -> Duration {
        self.timing().down_after.mul_f64(spans)
    }

    fn in_percent(&mut self, from: u64, to: u64) -> f64 {
        (from + self.rng.below(to - from)) as f64 / 100.0
    }

    /// The stream reaches only as many replicas as are needed to acknowledge, until the primary crashes.
    pub(super) fn scatter(&mut self, sim: &mut World, primary: usize) {
        self.record(sim, "streams closed, then crash", primary, "");
        let needed = (self.play.options().min_replicas as usize).max(1);
        self.closed.clear();
        let mut replicas = self.others_of(primary);
        let first = self.rng.below(replicas.len() as u64) as usize;
        replicas.rotate_left(first);
        self.closed.extend(replicas.iter().skip(needed));
        self.closed_until = sim.elapsed() + Duration::from_millis(300 + self.rng.below(2_500));
        let down_for = self.down_afters(3.0);
        let crash = Remedy::Crash(primary, down_for);
        self.remedies.push((self.closed_until, crash));
    }

    /// The primary writes on for those of its clients that it still has, while the others are back before its lease is over.
    fn restart_others(&mut self, sim: &mut World, primary: usize) {
        let for_long = self.down_afters(1.5);
        self.cut_off(sim, primary, Cut::Both, for_long);
        let most = self.timing().lease.as_millis() as u64 / 4;
        for other in self.others_of(primary) {
            let down_for = self.millis(most);
            self.crash_for(sim, other, Crash::Process, false, down_for);
        }
    }

    /// As many as can be are cut off and fall behind. Of the rest one is back without its disk, the others are not back for long.
    fn forget_one(&mut self, sim: &mut World, primary: usize) {
        if self.wipes_left == 0 {
            return self.crash(sim, primary);
        }
        self.wipes_left -= 1;
        let mut others = self.others_of(primary);
        let behind = (self.nodes.len() - 1) / 2;
        // Not so long that anybody stands, long enough for clients to write.
        let when = sim.elapsed() + self.down_afters(0.3);
        for _ in 0..behind {
            let which = self.rng.below(others.len() as u64) as usize;
            let member = others.remove(which);
            let span = self.down_afters(0.3);
            self.cut_off(sim, member, Cut::Both, span);
        }
        let for_long = self.down_afters(4.0);
        self.remedies.push((when, Remedy::Crash(primary, for_long)));
        let back_soon = self.millis(200);
        if let Some(loser) = others.pop() {
            self.remedies.push((when, Remedy::Lose(loser, back_soon)));
        }
        for member in others {
            self.remedies.push((when, Remedy::Crash(member, for_long)));
        }
    }

    fn slow_votes(&mut self, sim: &mut World, primary: usize) {
        let share = self.in_percent(35, 65);
        let late = self.timing().election_timeout.mul_f64(share);
        let for_long = self.down_afters(5.0);
        for member in self.others_of(primary) {
            self.cut_off(sim, member, Cut::Slow(late.as_millis() as u64), for_long);
        }
        self.crash_for(sim, primary, Crash::Process, false, for_long);
    }

    fn speak_late(&mut self, sim: &mut World, primary: usize) {
        let spans = self.in_percent(110, 300);
        let until = self.down_afters(spans);
        if self.rng.below(3) == 0 {
            self.stop(sim, primary, until);
        } else {
            self.cut_off(sim, primary, Cut::Held, until);
        }
    }

    fn stop_for_long(&mut self, sim: &mut World, primary: usize) {
        let spans = self.in_percent(115, 220);
        let until = self.down_afters(spans);
        self.stop(sim, primary, until);
        // With a partition, the old replies are all that the primary reads when it resumes.
        if self.rng.below(3) > 0 {
            let (now, others) = (sim.elapsed(), self.all_but(primary));
            self.remedies.extend([
                (
                    now + self.down_afters(0.5),
                    Remedy::Partition(primary, others),
                ),
                (
                    now + self.down_afters(spans + 1.0),
                    Remedy::Mend(primary, others, 0),
                ),
            ]);
        }
    }

    fn crash_voters(&mut self, sim: &mut World, primary: usize) {
        let for_long = self.down_afters(4.0);
        self.crash_for(sim, primary, Crash::Process, false, for_long);
        for member in self.others_of(primary) {
            let spans = self.in_percent(90, 150);
            let when = sim.elapsed() + self.down_afters(spans);
            let back_soon = self.millis(300);
            self.remedies.push((when, Remedy::Crash(member, back_soon)));
        }
    }

    pub(super) fn others_of(&self, member: usize) -> Vec<usize> {
        let all = 0..self.nodes.len();
        all.filter(|other| *other != member).collect()
    }
}
