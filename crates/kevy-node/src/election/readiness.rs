//! What the election contributes to a member's [health](kevy_member::health) and to a planned stop.

use super::Elector;
use crate::base::Env;
use crate::replication::Replication;
use kevy_member::health::{CopyState, Replica, Unreplicated, Writer};
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;

impl Elector {
    /// Adds what the election knows to replication's view of this member's copy.
    pub(crate) fn complete_replica(&self, mut replica: Replica, now: Instant) -> Replica {
        let (domain, peers) = (self.domain(), self.members());
        if replica.state == CopyState::Intact && !domain.is_intact() {
            replica.state = CopyState::Missing;
        }
        // An orchestrator must not replace one of the few voters before this member can stand in for it.
        replica.has_caught_up &= !self.identity.members().is_needed_as_voter(now);
        // Before a group's first election nobody knows whose data it will keep.
        let is_forming = self.epoch() == Epoch(0) && !domain.is_edited(peers);
        replica.writer = match self.primary() {
            _ if domain.is_outvoted(peers) => Writer::Absent,
            _ if replica.writer == Writer::Own => Writer::Own,
            Some(_) => Writer::Other,
            None if is_forming || domain.leads() || domain.expects_writer(peers) => {
                Writer::Expected
            }
            None => Writer::Absent,
        };
        replica
    }

    pub(crate) fn hears_majority(&self) -> bool {
        self.members().hears_majority()
    }

    /// Sets whether the other members are told that this one is ready for clients.
    pub(crate) fn set_ready(&mut self, is_ready: bool) {
        if std::mem::replace(&mut self.discovery.own_mut().is_unready, !is_ready) == is_ready {
            self.group.notify_all();
        }
    }

    /// The offset in the last heartbeat of the primary, if that is another member.
    pub(crate) fn offset_of_primary(&self) -> Option<u64> {
        let primary = self.primary().filter(|_| !self.leads())?;
        Some(self.position_at(primary)?.offset)
    }

    /// What would exist only in this member's directory if it stopped now.
    pub(crate) fn unreplicated(
        &self,
        env: &Env,
        replication: &Replication,
    ) -> Option<Unreplicated> {
        let domain = self.domain();
        if replication.is_replica() || self.members().others().next().is_none() {
            return domain.has_only_copy().then_some(Unreplicated::Everything);
        }
        let reported = domain.best_other_copy().map(|position| position.offset);
        // What a member has acknowledged before it disconnected says nothing if it has come back empty.
        let mut statuses = self
            .members()
            .others()
            .filter_map(|index| self.status(index));
        let are_intact = statuses.all(|status| status.ballot.is_trusted);
        let best = replication.best_acknowledged(env, are_intact).max(reported);
        Unreplicated::after(best, replication.last_offset())
    }
}
