//! What goes wrong with members that share out who writes what: mostly in the midst of a move.

use super::Play;
use super::administrator::Order;
use crate::members::{Cut, Remedy, Scene};
use crate::members::{number_of, other_than};
use crate::world::World;
use std::time::Duration;

/// What goes wrong in one simulation.
pub(super) type Troubles = crate::members::Troubles<Play>;

impl Troubles {
    /// Lets the next thing go wrong.
    pub(super) fn begin(&mut self, sim: &mut World) {
        let any = self.any();
        let scope = self.rng.below(self.play.prefixes.len() as u64) as usize;
        let writer = self.play.observer.writer(scope).unwrap_or(any);
        if self.rng.below(2) == 0 {
            self.disturb_followers(sim, scope, writer);
        }
        match self.rng.below(26) {
            0..=11 => self.disturb_move(sim, scope, writer),
            12..=14 => self.crash(sim, writer),
            15 | 16 => self.cut(sim, writer, self.all_but(writer), 0),
            17 => self.break_one_link(sim, any),
            18 => self.stop_for_some_time(sim, writer),
            19 => self.crash_all(sim),
            20 => self.restart(sim, writer, false),
            21 | 22 => self.restart(sim, writer, true),
            23 | 24 => self.isolate_in_stages(sim, writer),
            _ => {
                for member in 0..self.nodes.len() {
                    self.crash(sim, member);
                }
            }
        }
    }

    /// Beside whatever else goes wrong, a follower falls behind, and then the writer is lost for long enough to be replaced.
    fn disturb_followers(&mut self, sim: &World, scope: usize, writer: usize) {
        let row = self.play.table.iter().nth(scope);
        let fallback = row.and_then(|(_, row)| number_of(row.fallback?.as_str()));
        let any = other_than(writer, self.nodes.len(), &mut self.rng);
        let aimed = fallback.filter(|fallback| *fallback != writer && self.rng.below(4) > 0);
        let follower = 1 << aimed.unwrap_or(any);
        let down_after = super::options::timing(&self.play.options()).down_after;
        let behind_for = down_after.mul_f64(self.rng.unit_f64() * 1.5);
        self.cut_links(sim, writer, follower, Cut::Both);
        let down_for = down_after * 2 + self.span(&[2_000, 8_000]);
        let at = sim.elapsed() + behind_for;
        if self.rng.below(3) == 0 {
            return self.isolate(writer, at, down_for);
        }
        self.remedies.push((at, Remedy::Crash(writer, down_for)));
        self.remedies
            .push((at + down_after / 2, Remedy::Mend(writer, follower, 0)));
    }

    /// Nobody hears the writer any more. It still hears the others for a while.
    fn isolate_in_stages(&mut self, sim: &World, writer: usize) {
        let down_after = super::options::timing(&self.play.options()).down_after;
        self.cut_links(sim, writer, self.all_but(writer), Cut::From);
        let at = sim.elapsed() + down_after.mul_f64(self.rng.unit_f64());
        self.isolate(writer, at, down_after * 2);
    }

    fn isolate(&mut self, member: usize, at: Duration, span: Duration) {
        let others = self.all_but(member);
        self.remedies.push((at, Remedy::Partition(member, others)));
        self.remedies
            .push((at + span, Remedy::Mend(member, others, 0)));
    }

    /// A scope is moved, and at some step of it something happens to its source, its target, another member, or a link.
    fn disturb_move(&mut self, sim: &World, scope: usize, source: usize) {
        let target = other_than(source, self.nodes.len(), &mut self.rng);
        self.record(sim, "to be given a scope", target, "");
        self.play.order.set(Some(Order {
            scope,
            to: target,
            abort_after: None,
        }));
        let tick = self.play.options().tick.as_millis() as u64;
        // As long as a move takes, and a bit more.
        let when = sim.elapsed() + Duration::from_millis(50) + self.millis(100 + 25 * tick);
        let down_for = self.span(&[50, 50, 2_000, 8_000, 16_000]);
        let any = self.any();
        let remedy = match self.rng.below(11) {
            0 | 1 => Remedy::Crash(source, down_for),
            2 | 3 => Remedy::Crash(target, down_for),
            4 => Remedy::Crash(any, down_for),
            5 => Remedy::Break(source, 1 << target),
            6 => Remedy::Break(source, self.all_but(source)),
            7 => Remedy::Break(target, self.all_but(target)),
            8 => Remedy::Terminate(source, down_for),
            9 => Remedy::Terminate(target, down_for),
            _ => Remedy::Stop(if down_for.as_millis().is_multiple_of(2) {
                source
            } else {
                target
            }),
        };
        self.remedies.push((when, remedy));
    }
}
