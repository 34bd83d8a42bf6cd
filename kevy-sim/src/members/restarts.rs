//! Graceful restarts, changed thread counts, and crashes of all members.

use super::{Remedy, Scene, Troubles, name_of};
use crate::checks::Violation;
use crate::marks::Mark;
use crate::world::World;
use std::time::Duration;

/// How long a member may run after SIGTERM, not counting the time for which it is stopped.
const EXIT_WITHIN: Duration = Duration::from_secs(20);
/// While the only other copy makes progress, that time counts from the last progress, but from no later than this after SIGTERM. The
/// wait then ends after the 60 s that the manual promises.
const EXTENDED_FOR: Duration = Duration::from_secs(50);

/// A shutdown under way.
#[derive(Clone, Copy, Debug)]
pub(super) struct Exit {
    running_since: Duration,
    /// Until when a slow command or a hung disk has held it up.
    held_until: Duration,
    /// When a follower last received something that only this member had.
    progress_at: Duration,
    down_for: Duration,
}

impl<P: Scene> Troubles<P> {
    /// All members crash at one moment and in the same way. Their disks stay.
    pub(crate) fn crash_all(&mut self, sim: &mut World) {
        let crash = self.draw_crash(0);
        for member in 0..self.nodes.len() {
            let down_for = self.downtime();
            self.crash_for(sim, member, crash, false, down_for);
        }
    }

    pub(crate) fn downtime(&mut self) -> Duration {
        self.span(&[50, 2_000, 8_000])
    }

    /// Restarts `first` alone or all members, rolling or at once. With `resizes` they get another thread count, and may
    /// crash in place of shutting down.
    pub(crate) fn restart(&mut self, sim: &World, first: usize, resizes: bool) {
        let members = self.nodes.len();
        let (count, gap) = match self.rng.below(3) {
            0 => (1, Duration::ZERO),
            1 => (members, Duration::ZERO),
            _ => (members, self.span(&[3_000, 10_000])),
        };
        let threads = self.threads[first].draw_other(&mut self.rng);
        for index in 0..count {
            let (member, at) = (
                (first + index) % members,
                sim.elapsed() + gap * index as u32,
            );
            let down_for = self.span(&[50, 2_000]);
            if resizes {
                self.remedies.push((at, Remedy::Resize(member, threads)));
            }
            let end = if resizes && self.rng.below(3) == 0 {
                Remedy::Crash
            } else {
                Remedy::Terminate
            };
            self.remedies.push((at, end(member, down_for)));
        }
    }

    pub(super) fn resize(&self, sim: &World, member: usize, threads: u16) {
        self.threads[member].set(threads);
        self.meet(Mark::ThreadsChanged);
        self.record(sim, "threads", member, &format!(" = {threads}"));
    }

    pub(crate) fn terminate(&mut self, sim: &World, member: usize, down_for: Duration) {
        if self.down.contains(&member) || self.exits.contains_key(&member) {
            return;
        }
        self.nodes[member].stop.ring();
        let running_since = sim
            .elapsed()
            .max(self.nodes[member].hooks.stopped_until.get());
        self.exits.insert(
            member,
            Exit {
                running_since,
                held_until: Duration::ZERO,
                progress_at: Duration::ZERO,
                down_for,
            },
        );
        self.record(sim, "SIGTERM", member, "");
    }

    /// Schedules the start of the members that have exited. One that takes too long is a violation.
    pub(super) fn reap(&mut self, sim: &mut World) -> Result<(), Violation> {
        for (member, mut exit) in std::mem::take(&mut self.exits) {
            exit.running_since = exit
                .running_since
                .max(self.nodes[member].hooks.stopped_until.get());
            let held_until = self.nodes[member].held_up_until().min(sim.elapsed());
            exit.held_until = exit.held_until.max(held_until);
            let since = exit.running_since.max(exit.held_until);
            if (self.play.context().marks).take_extended_shutdown(name_of(member)) {
                exit.progress_at = sim.elapsed().min(since + EXTENDED_FOR);
            }
            if !sim.is_host_running(name_of(member)) {
                self.take_down(sim, member, false, exit.down_for);
                // A failing disk may keep a member from closing its logs. One that exits while it loads leaves them as they were.
                let disk = self.nodes[member].disk.as_ref();
                if disk.is_some_and(|disk| disk.stalls.is_healthy_since(exit.running_since))
                    && self.play.context().marks.take_loaded(name_of(member))
                {
                    self.exited.push(member);
                }
                self.meet(Mark::Terminated);
                self.record_remedy(sim, "exit", member, "");
            } else if sim.elapsed() > since.max(exit.progress_at) + EXIT_WITHIN {
                let what = format!("n{member} still runs {EXIT_WITHIN:?} after SIGTERM");
                return Err(Violation::new("shutdown", what));
            } else {
                self.exits.insert(member, exit);
            }
        }
        Ok(())
    }
}
