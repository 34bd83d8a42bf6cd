//! The hand-over before a shutdown.

use super::Member;
use kevy_proto::time::Instant;

impl Member {
    /// Leaves each scope to its standbys, if they have synced all of its writes. The host must have stopped writes.
    /// Returns whether it has left any.
    pub fn resign(&mut self, now: Instant) -> bool {
        let (cx, mut has_resigned) = (&mut self.cx, false);
        for scope in &self.scopes {
            let Some(standbys) = scope.source.as_ref().and_then(|of| of.synced_standbys(cx)) else {
                continue;
            };
            if cx.ownership.resign(scope.index, &standbys, now) {
                tracing::info!("Leaving scope '{}' to a standby", cx.prefix(scope.index));
                has_resigned = true;
            }
        }
        has_resigned
    }

    /// Whether a scope that this member has left has no new writer yet, or it still writes one that another member could take over.
    /// That member need not be connected: one that has just started is first heard a heartbeat later.
    pub fn awaits_successor(&self) -> bool {
        let (ownership, table, own) = (&self.cx.ownership, self.cx.router.table(), self.cx.own());
        let has_peers = self.cx.router.membership().others().next().is_some();
        ownership.awaits_successor()
            || table.iter().any(|(scope, row)| {
                // No member is named as the writer of the keys under no scope.
                let has_candidate = row.fallback.is_some() || row.writer != own;
                has_peers && has_candidate && ownership.is_serving(scope)
            })
    }

    /// The shutdown is off.
    pub fn withdraw_resignations(&mut self, now: Instant) {
        self.cx.ownership.withdraw_resignations(now);
    }
}
