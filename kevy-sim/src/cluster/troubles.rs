//! What goes wrong with members that elect their primary: mostly with the primary.

use super::Play;
use crate::marks::Mark;
use crate::members::Scene;
pub(super) use crate::members::{Cut, Remedy};
use crate::world::World;
use kevy_elect::Timing;

/// What goes wrong in one simulation.
pub(super) type Troubles = crate::members::Troubles<Play>;

impl Troubles {
    /// Lets the next thing go wrong.
    pub(super) fn begin(&mut self, sim: &mut World) {
        if self.aim(sim) {
            // Mostly it is left to take its course.
            if self.rng.below(4) > 0 {
                self.next_at += self.timing().down_after * 2;
            }
            return;
        }
        let (any, primary) = (self.any(), self.primary());
        match self.rng.below(24) {
            0 | 1 => self.crash(sim, primary),
            2 | 3 => self.scatter(sim, primary),
            4 => self.crash(sim, any),
            5 => {
                for member in 0..self.nodes.len() {
                    self.crash(sim, member);
                }
            }
            6..=10 => self.isolate(sim, primary, 0),
            11 => self.isolate(sim, any, 0),
            12 => self.isolate(sim, primary, 4),
            13..=15 => self.break_one_link(sim, any),
            16 => self.stop_for_some_time(sim, primary),
            17 => self.stop_for_some_time(sim, any),
            18 => self.crash_all(sim),
            19 => self.restart(sim, primary, false),
            20 => self.restart(sim, any, false),
            21 => self.tear_transaction(primary),
            _ => {
                self.play.handover.set(Some(any));
                self.play.administrator.ring();
                self.record(sim, "to be primary", any, "");
            }
        }
    }

    pub(super) fn timing(&self) -> Timing {
        self.play.options().timing()
    }

    /// The primary, if there is one, else any member.
    fn primary(&mut self) -> usize {
        let any = self.any();
        self.play.observer.newest().map_or(any, |(_, node)| node)
    }

    /// All links of a member with the others, but not those with clients.
    fn isolate(&mut self, sim: &World, member: usize, again: u32) {
        if self.play.observer.primary() == Some(member) {
            self.meet(Mark::PrimaryIsolated);
        }
        self.cut(sim, member, self.all_but(member), again);
    }
}
