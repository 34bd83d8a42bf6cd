//! The hand-over before a shutdown, and from a sick disk.

use super::Member;
use kevy_proto::election::NodeId;
use kevy_proto::time::Instant;

impl Member {
    /// Leaves each scope to its standbys, if they have synced all of its writes. The host must have stopped writes.
    /// Returns whether it has left any.
    pub fn resign(&mut self, now: Instant) -> bool {
        self.set_now(now);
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

    /// Says whether the host's disk is full, failing or hung. A sick member leaves its scopes to their standbys, and takes none.
    pub fn set_sick(&mut self, is_sick: bool) {
        let identity = self.cx.identity.as_ref();
        let has_failed_test = identity.is_some_and(|of| of.is_unhealthy(self.cx.now));
        self.cx.ownership.set_sick(is_sick || has_failed_test);
    }

    /// Whether another member has said that.
    pub(super) fn is_unhealthy(&self, id: &NodeId) -> bool {
        let index = self.cx.router.membership().index_of(id);
        index.is_some_and(|at| self.discovery.is_unhealthy(at))
    }

    pub(super) fn send_heartbeats(&mut self, now: Instant) {
        // One round tells the others, who then test their disks.
        let ownership = &self.cx.ownership;
        let is_yielding = std::mem::replace(&mut self.was_sick, ownership.is_sick())
            && ownership.should_yield(|at| !self.discovery.is_unhealthy(at));
        if let Some(shared) = self.heartbeats.keep_alives()
            && is_yielding != self.is_yielding
        {
            shared.set_yielding(is_yielding);
        }
        if is_yielding && !self.is_yielding {
            tracing::error!(
                "The disk is full, failing or hung, or a command is stuck: unless that ends, standbys take this member's scopes over"
            );
        }
        self.is_yielding = is_yielding;
        if !is_yielding {
            self.heartbeats
                .send(&mut self.cx, self.discovery.announcement(now));
        }
    }

    /// The shutdown is off.
    pub fn withdraw_resignations(&mut self, now: Instant) {
        self.set_now(now);
        self.cx.ownership.withdraw_resignations(now);
    }
}
