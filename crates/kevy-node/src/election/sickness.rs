//! A primary whose disk is sick stops sending heartbeats, if the healthy members can elect another without it. The usual failover
//! follows, and needs nothing of that disk. If the disk recovers before the lease ends, nobody notices.

use super::{Context, Elector};
use crate::peers::Peers;
use kevy_proto::election::NodeId;

impl Elector {
    /// Whether a member is connected, and has not said that its disk is sick.
    pub(super) fn is_healthy(&self, peers: &Peers, id: &NodeId) -> bool {
        let index = self.election.config().membership.index_of(id);
        self.is_reachable(peers, id) && !index.is_some_and(|at| self.discovery.is_sick(at))
    }

    /// Decides whether this member is to be silent.
    pub(super) fn drive_sickness(&mut self, cx: &Context<'_>) {
        let (election, table) = (&self.election, &self.election.config().membership);
        let is_healthy = |at: &usize| self.is_healthy(cx.peers, &table.members()[*at].id);
        let is_yielding = cx.env.is_sick()
            && election.role().leads()
            && election
                .quorum()
                .is_met_by(table.others().filter(is_healthy));
        if is_yielding && !self.is_yielding {
            tracing::error!(
                "The disk is full, failing or hung: unless it recovers, the other members elect a new primary. Check the disk"
            );
        }
        self.is_yielding = is_yielding;
    }
}
