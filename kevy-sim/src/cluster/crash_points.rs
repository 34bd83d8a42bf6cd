//! Crashes at a drawn disk operation inside a cross-shard transaction, a full sync or a catch-up.

use super::troubles::{Remedy, Troubles};
use crate::faults::Tripwire;
use crate::marks::Mark;
use crate::members::{Role, Scene};
use crate::swarm::pick;
use crate::turmoil_host::Crash;
use crate::world::World;
use kevy_node::events::NodeEvent;
use kevy_replicate::SinkEffect;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Point {
    SnapshotBegins,
    SnapshotInstalled,
    CatchUp,
}

/// The crash that waits for an event.
#[derive(Debug, Default)]
pub(super) struct CrashPoints {
    /// By member: the tripwire of its disk, and what it was last armed for.
    tripwires: RefCell<Vec<(Rc<Tripwire>, Mark)>>,
    /// The first member that gets there crashes so many disk operations later.
    awaited: Cell<Option<(Point, u64)>>,
}

impl CrashPoints {
    pub(super) fn add_member(&self, tripwire: &Rc<Tripwire>) {
        self.tripwires
            .borrow_mut()
            .push((Rc::clone(tripwire), Mark::Crashed));
    }

    pub(super) fn cancel(&self) {
        self.awaited.set(None);
    }

    pub(super) fn see_event(&self, member: usize, role: Role, event: NodeEvent<'_>) {
        let Some((point, operations)) = self.awaited.get() else {
            return;
        };
        let mark = match (point, event) {
            (Point::SnapshotBegins, NodeEvent::Sink(SinkEffect::SnapshotBegin { .. }))
            | (Point::SnapshotInstalled, NodeEvent::SnapshotInstalled) => Mark::CrashedInFullSync,
            (Point::CatchUp, NodeEvent::Sink(SinkEffect::Attached { .. }))
                if role == Role::Elected =>
            {
                Mark::CrashedInCatchUp
            }
            _ => return,
        };
        self.cancel();
        self.arm(member, mark, |tripwire| tripwire.trip_after(operations));
    }

    fn arm(&self, member: usize, mark: Mark, how: impl FnOnce(&Tripwire)) {
        let (tripwire, purpose) = &mut self.tripwires.borrow_mut()[member];
        if !tripwire.has_tripped() {
            *purpose = mark;
            how(tripwire);
        }
    }

    fn take_tripped(&self, member: usize) -> Option<Mark> {
        let (tripwire, mark) = &self.tripwires.borrow()[member];
        tripwire.has_tripped().then(|| {
            tripwire.disarm();
            *mark
        })
    }
}

impl Troubles {
    /// The primary, its followers or all of them crash between the write and the sync of their next transaction.
    pub(super) fn tear_transaction(&mut self, primary: usize) {
        let members = match self.rng.below(3) {
            0 => vec![primary],
            1 => self.others_of(primary),
            _ => (0..self.nodes.len()).collect(),
        };
        for member in members {
            self.play.crash_points.arm(
                member,
                Mark::CrashedInTransaction,
                Tripwire::trip_at_transaction,
            );
        }
    }

    /// A follower is down until the backlog has moved on, and crashes again inside its full sync.
    pub(super) fn interrupt_full_sync(&mut self, sim: &mut World, primary: usize) {
        let followers = self.others_of(primary);
        let follower = pick(&mut self.rng, &followers);
        let down_for = Duration::from_millis(500) + self.millis(2_000);
        self.crash_for(sim, follower, Crash::Process, false, down_for);
        let point = pick(
            &mut self.rng,
            &[Point::SnapshotBegins, Point::SnapshotInstalled],
        );
        self.await_point(point, 16);
    }

    pub(super) fn interrupt_catch_up(&mut self, sim: &mut World, primary: usize) {
        self.scatter(sim, primary);
        self.await_point(Point::CatchUp, 3);
    }

    fn await_point(&mut self, point: Point, most_operations: u64) {
        let operations = self.rng.below(most_operations);
        self.play
            .crash_points
            .awaited
            .set(Some((point, operations)));
    }

    /// Crashes the members whose disk has halted. The primary or all others may follow, so that their copies are needed.
    pub(super) fn crash_tripped(&mut self, sim: &mut World) {
        for member in 0..self.nodes.len() {
            let Some(mark) = self.play.crash_points.take_tripped(member) else {
                continue;
            };
            self.meet(mark);
            self.record(sim, mark.name(), member, "");
            let (crash, down_for) = (self.draw_crash(member), self.downtime());
            self.crash_for(sim, member, crash, false, down_for);
            if self.rng.below(3) == 0 {
                let operations = 1 + self.rng.below(16);
                self.play
                    .crash_points
                    .arm(member, Mark::CrashedInRecovery, |tripwire| {
                        tripwire.trip_after(operations);
                    });
            }
            let others = match self.rng.below(3) {
                0 => Vec::new(),
                1 => self.play.observer.primary().into_iter().collect(),
                _ => self.others_of(member),
            };
            for other in others {
                let at = sim.elapsed() + self.play.options().tick * self.rng.below(3) as u32;
                let crash = Remedy::Crash(other, self.downtime());
                self.remedies.push((at, crash));
            }
        }
    }
}
