//! A change of `[cluster] peers` in a group that elects (decision 0023).

use super::{Context, Elector};
use crate::replication::ShardMessage;
use kevy_proto::time::Instant;

impl Elector {
    /// Joins the list of members to the election and the shards.
    pub(super) fn drive_members(&mut self, cx: &mut Context<'_>, now: Instant) {
        let (members, election) = (self.identity.members(), &mut self.election);
        let has_caught_up = election.poll_caught_up(members.catch_up_since(), now);
        let (primary, table) = (election.primary(), &election.config().membership);
        if primary.is_some_and(|id| members.is_leaving(&id, now)) {
            self.discovery.request_failover(election.epoch(), now);
        }
        let is_ready = has_caught_up && primary.is_some_and(|id| table.configured().contains(&id));
        self.identity.drive(is_ready, now);
        election.set_quorum(self.identity.quorum(), now);
        let members = self.identity.members();
        if !members.staying().eq(self.told_voters.iter().copied()) {
            self.told_voters = members.staying().collect();
            cx.env.voters().clone_from(&self.told_voters);
            self.told_lease = election.lease_end();
            cx.replication
                .tell_shards(ShardMessage::Lease(self.told_lease));
        }
    }
}
