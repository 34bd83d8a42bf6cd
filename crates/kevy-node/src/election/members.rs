//! Applies a change of `[cluster] peers` in a group that elects its primary (decision 0023).

use super::{Context, Elector};
use crate::replication::messages::ShardMessage;
use kevy_proto::time::Instant;

impl Elector {
    /// Passes changes of the member list to the election and the shards.
    pub(super) fn drive_members(&mut self, cx: &mut Context<'_>, now: Instant) {
        let (members, primary) = (self.identity.members(), self.primary_id());
        let has_caught_up = self.domain().may_acknowledge(now)
            || self.domain().caught_up_at() >= members.catch_up_since();
        if primary.is_some_and(|id| members.is_leaving(&id, now)) {
            self.discovery.request_failover(self.epoch(), now);
        }
        let is_ready =
            has_caught_up && primary.is_some_and(|id| self.membership.configured().contains(&id));
        self.identity
            .drive(is_ready || self.has_forced_newcomer(), now);
        self.has_news = true;
        if !self.identity.quorum().is_voter(self.members().own()) {
            self.domain_mut().resign();
        }
        let members = self.identity.members();
        if !members.staying().eq(self.reported_voters.iter().copied()) {
            self.reported_voters = members.staying().collect();
            cx.env.set_voters(&self.reported_voters);
            self.reported_lease = self.lease_end();
            cx.replication
                .tell_shards(ShardMessage::Lease(self.reported_lease));
        }
    }
}
