//! The hand-over before a shutdown.

use super::Member;
use kevy_proto::time::Instant;

impl Member {
    /// Leaves each scope to its standbys, if they have all of its writes. The host must have stopped writes.
    pub fn resign(&mut self, now: Instant) {
        let cx = &mut self.cx;
        for scope in &self.scopes {
            let Some(standbys) = scope
                .source
                .as_ref()
                .and_then(|of| of.caught_up_standbys(cx))
            else {
                continue;
            };
            if cx.ownership.resign(scope.index, &standbys, now) {
                tracing::info!("Leaving scope '{}' to a standby", cx.prefix(scope.index));
            }
        }
    }

    /// Whether a scope that this member has left has no new writer yet.
    pub fn awaits_successor(&self) -> bool {
        self.cx.ownership.awaits_successor()
    }

    /// The shutdown is off.
    pub fn withdraw_resignations(&mut self, now: Instant) {
        self.cx.ownership.withdraw_resignations(now);
    }
}
