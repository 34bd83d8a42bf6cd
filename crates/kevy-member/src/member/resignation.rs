//! The hand-over before a shutdown.

use super::Member;
use kevy_proto::time::Instant;

impl Member {
    /// Leaves each scope to its standbys, if they have all of its writes. The host must have stopped writes.
    /// Returns whether it has left any.
    pub fn resign(&mut self, now: Instant) -> bool {
        let (cx, mut has_resigned) = (&mut self.cx, false);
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
                has_resigned = true;
            }
        }
        has_resigned
    }

    /// Whether a scope that this member has left has no new writer yet, or a connected member may become the standby of another.
    pub fn awaits_successor(&self) -> bool {
        let (cx, ownership) = (&self.cx, &self.cx.ownership);
        let has_candidate = |scope| {
            let mut connected = cx
                .router
                .membership()
                .others()
                .filter(|at| cx.links.hears(*at));
            connected.any(|at| {
                ownership
                    .copy_of(scope, &cx.member(at))
                    .is_some_and(|copy| copy.is_candidate)
            })
        };
        ownership.awaits_successor()
            || self
                .scopes
                .iter()
                .any(|scope| ownership.is_serving(scope.index) && has_candidate(scope.index))
    }

    /// The shutdown is off.
    pub fn withdraw_resignations(&mut self, now: Instant) {
        self.cx.ownership.withdraw_resignations(now);
    }
}
