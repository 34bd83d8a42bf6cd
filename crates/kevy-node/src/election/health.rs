//! A primary with an unhealthy disk or a stuck shard stops sending heartbeats, if the healthy members can elect a new primary without it.
//! A normal failover follows, which does not need the faulty disk. If the disk recovers before the lease ends, there is no failover.

use super::{Context, Elector};

impl Elector {
    /// Decides whether this primary stops sending heartbeats, so that the others replace it.
    pub(super) fn drive_health(&mut self, cx: &Context<'_>, is_unhealthy: bool) {
        // The primary goes silent only on the second unhealthy call. So one more round of heartbeats reports the fault, which makes the
        // others test their own disks.
        let was_unhealthy = self.members().is_unhealthy(self.members().own());
        self.group.set_unhealthy(is_unhealthy);
        let members = self.members();
        // Once the primary has stopped its heartbeats, members that are down still count as healthy. Otherwise it would resume while they
        // restart, and one heartbeat would make them keep it as primary.
        let is_healthy = |index: &usize| {
            !members.is_unhealthy(*index) && (self.is_yielding || !members.is_down(*index))
        };
        let is_yielding = was_unhealthy
            && is_unhealthy
            && self.leads()
            && members
                .quorum()
                .is_met_by(members.others().filter(is_healthy));
        if is_yielding != self.is_yielding {
            cx.env.keep_alives().set_yielding(is_yielding);
        }
        if is_yielding && !self.is_yielding {
            tracing::error!(
                "The disk is full, failing or hung, or a command is stuck: unless that ends, the other members elect a new primary"
            );
        }
        self.is_yielding = is_yielding;
    }
}
