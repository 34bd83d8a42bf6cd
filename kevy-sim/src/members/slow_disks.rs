//! Disks on which every sync is slow.
//!
//! Some seeds mix them with all other faults. Some drills begin with them, on all members at once.
//!
//! | check | what must hold in a drill |
//! | --- | --- |
//! | `unchanged_keys_are_read` | the writer answers reads of a key that nobody writes without waiting for a sync |
//! | `slow_disks_depose_nobody` | the writer keeps its lease |
//! | `slow_disks_elect` | after the writer's crash, another member gets the lease |

use super::gray::{FOR_GOOD, dice};
use super::{PROGRESS, Scene, Stage, Troubles, Visitor};
use crate::checks::Violation;
use crate::reply::request;
use crate::swarm::{Options, pick};
use crate::turmoil_host::Crash;
use crate::world::{World, simulated_time, sleep};
use kevy_proto::rng::Rng;
use std::rc::Rc;
use std::time::Duration;

/// The longest sync with which groups are promised to work, under the timeouts of production.
const LONGEST_SYNC: Duration = Duration::from_secs(2);
const READER: u32 = 790;
const READ_EVERY: Duration = Duration::from_millis(150);

/// An episode of slow syncs beside the other faults of a seed.
pub(super) struct SlowDisks {
    rng: Rng,
    at: Duration,
}

impl SlowDisks {
    pub(super) fn of(options: &Options, from: Duration, lasts: Duration) -> Option<Self> {
        let mut rng = dice(options, 4)?;
        let at = from + lasts.mul_f64(rng.unit_f64());
        (rng.below(5) == 0).then_some(Self { rng, at })
    }

    pub(super) fn is_due(&self, sim: &World) -> bool {
        self.at <= sim.elapsed()
    }

    pub(super) fn inject<P: Scene>(mut self, troubles: &Troubles<P>, sim: &World) {
        let (rng, haste) = (&mut self.rng, troubles.play.options().haste);
        let sync = Duration::from_millis(pick(rng, &[200, 800, 2_000, 5_000])) / haste;
        let span = Duration::from_millis(1 + rng.below(30_000)) / haste;
        let (one, is_all) = (rng.below(troubles.nodes.len() as u64), rng.below(2) == 0);
        for member in (0..troubles.nodes.len()).filter(|member| is_all || *member as u64 == one) {
            troubles.slow_syncs(sim, member, sync, span);
        }
    }
}

impl<P: Scene> Troubles<P> {
    fn slow_syncs(&self, sim: &World, member: usize, sync: Duration, span: Duration) {
        if let Some(disk) = &self.nodes[member].disk {
            disk.slow_down(sync, sim.elapsed() + span);
            self.record_until(sim, "slow disk", member, &format!("{sync:?}"), span);
        }
    }

    fn slow_all_syncs(&self, sim: &World, sync: Duration) {
        for member in 0..self.nodes.len() {
            self.slow_syncs(sim, member, sync, FOR_GOOD);
        }
    }
}

/// The dice of a seed whose drill begins with slow disks.
fn drill_dice(options: &Options) -> Option<Rng> {
    let mut rng = dice(options, 5)?;
    (rng.below(3) == 0).then_some(rng)
}

impl<P: Scene> Stage<P> {
    /// Slows all disks down and crashes the writer of `prefix`. The group is whole again afterwards.
    pub(super) fn drill_slow_disks(
        &self,
        sim: &mut World,
        troubles: &mut Troubles<P>,
        prefix: usize,
    ) -> Result<(), Violation> {
        let (play, options) = (&self.play, self.play.options());
        let (Some(mut rng), Some(writer)) =
            (drill_dice(&play.context().options), play.writer_of(prefix))
        else {
            return Ok(());
        };
        let down_after = options.timing().down_after;
        self.step_for(sim, down_after, || Ok(()))?;
        // The 2 s of `everysec` are not scaled, so neither are these syncs.
        troubles.slow_all_syncs(sim, LONGEST_SYNC);
        play.shared().reads_on.set(Some((writer, prefix)));
        self.step_for(sim, 4 * LONGEST_SYNC, || {
            let what = || format!("n{writer} has lost its lease: {}", play.state());
            let is_kept = play.writer_of(prefix) == Some(writer);
            is_kept
                .then_some(())
                .ok_or_else(|| Violation::new("slow_disks_depose_nobody", what()))
        })?;
        play.shared().reads_on.set(None);
        troubles.end_gray_failures(sim);
        self.step_for(sim, 2 * LONGEST_SYNC + down_after, || Ok(()))?;
        if play.has_standby(prefix, writer) {
            let sync = LONGEST_SYNC.mul_f64(0.8 + 0.2 * rng.unit_f64()) / options.haste;
            troubles.slow_all_syncs(sim, sync);
            troubles.crash_for(sim, writer, Crash::Process, false, FOR_GOOD);
            let is_replaced = |_: &World| play.writer_of(prefix).is_some_and(|new| new != writer);
            let waited = self.step_until(sim, play.recovery_limit(), is_replaced);
            waited.map_err(|violation| match violation.check {
                PROGRESS => Violation::new("slow_disks_elect", violation.what),
                _ => violation,
            })?;
            troubles.end_gray_failures(sim);
            troubles.start_all(sim);
            self.step_for(sim, 3 * down_after, || Ok(()))?;
        }
        self.step_until(sim, play.recovery_limit(), |_| {
            play.writer_of(prefix).is_some()
        })
    }
}

/// Reads keys that nobody writes, while the drill names a member.
pub(super) async fn read_unchanged_keys<P: Scene>(play: Rc<P>) {
    if drill_dice(&play.context().options).is_none() {
        return;
    }
    let mut visitor = Visitor::new(&play, READER);
    visitor.patience = LONGEST_SYNC * 3 / 4;
    while play.shared().is_drilling.get() {
        sleep(READ_EVERY).await;
        let Some((member, prefix)) = play.shared().reads_on.get() else {
            continue;
        };
        let key = format!(
            "{}unchanged{}",
            play.prefixes()[prefix],
            visitor.rng.below(8)
        );
        visitor.go_to(member);
        let sent = simulated_time();
        if visitor.ask(vec![request(["GET", &key])]).await.is_none() {
            let what = format!("n{member} has not answered GET {key}, sent at {sent:?}");
            play.accuse(Violation::new("unchanged_keys_are_read", what));
        }
    }
}
