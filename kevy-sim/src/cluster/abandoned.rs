//! A primary that keeps its lease but streams to nobody gives up on the writes under way. If it then shows one of them to a
//! reader and a failover drops it, the history is not linearizable.

use super::Play;
use super::clients::Visitor;
use super::troubles::{Remedy, Troubles};
use crate::members::Scene;
use crate::reply::request;
use crate::world::{World, simulated_time, sleep};
use std::rc::Rc;
use std::time::Duration;

/// `min_replicas_max_lag_ms` in the seeds that aim at this.
pub(super) const MAX_LAG: Duration = Duration::from_secs(2);
/// How long the probe writes. The streams close in the second half.
const WRITE_MILLIS: u64 = 600;
const READ_EVERY: Duration = Duration::from_millis(500);

impl Troubles {
    /// Starts a probe, closes all streams under its writes, and crashes the primary after it has given up.
    pub(super) fn starve(&mut self, sim: &World, primary: usize) {
        self.record(sim, "all streams closed, then crash", primary, "");
        self.play.wants_probe.set(true);
        self.play.administrator.ring();
        self.closed = self.others_of(primary);
        let from =
            sim.elapsed() + Duration::from_millis(WRITE_MILLIS / 2) + self.millis(WRITE_MILLIS / 2);
        let until = from + MAX_LAG * 2;
        self.next_at = self.next_at.max(until);
        self.remedies.push((from, Remedy::CloseStreams(until)));
        self.remedies
            .push((until, Remedy::Crash(primary, self.timing().down_after * 3)));
    }
}

/// Writes a new key without a pause, and from then on only reads it, so that no later write hides a lost one.
pub(super) async fn probe(play: Rc<Play>) {
    let mut visitor = Visitor::new(&play, play.options().clients + 2);
    let key = format!("probe{}", play.next_value());
    let writes_until = simulated_time() + Duration::from_millis(WRITE_MILLIS);
    while let (false, Some((_, primary))) = (play.is_over(), play.observer.newest()) {
        visitor.go_to(primary);
        if simulated_time() < writes_until {
            let value = play.next_value().to_string();
            visitor.share(request(["SET", &key, &value]), None).await;
        } else {
            visitor.share(request(["GET", &key]), None).await;
            sleep(READ_EVERY).await;
        }
    }
}
