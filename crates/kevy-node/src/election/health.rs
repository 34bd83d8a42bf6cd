//! A primary whose disk is sick, or that has a stuck shard, stops sending heartbeats, if the healthy members can elect another without it. The usual failover
//! follows, and needs nothing of that disk. If the disk recovers before the lease ends, nobody notices.

use super::{Context, Elector};

impl Elector {
    /// Decides whether this member is to be silent.
    pub(super) fn drive_health(&mut self, cx: &Context<'_>, is_unhealthy: bool) {
        // One more round of heartbeats announces the fault, so that the others test their own
        // disks.
        let was_unhealthy = self.members().is_unhealthy(self.members().own());
        self.group.set_unhealthy(is_unhealthy);
        let members = self.members();
        // Once silent, the primary also waits for members that restart: a single heartbeat would
        // bind them to it again.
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
