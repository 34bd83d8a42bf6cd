//! A primary whose disk is sick, or that has a stuck shard, stops sending heartbeats, if the healthy members can elect another without it. The usual failover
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
    pub(super) fn drive_sickness(&mut self, cx: &Context<'_>, is_sick: bool) {
        let (election, table) = (&self.election, &self.election.config().membership);
        // Once silent, it also waits for members that restart: a single heartbeat would bind them to it again.
        let is_healthy = |at: &usize| {
            let is_down = election.is_down(&table.members()[*at].id);
            !self.discovery.is_sick(*at) && (self.is_yielding || !is_down)
        };
        let is_yielding = is_sick
            && election.role().leads()
            && election
                .quorum()
                .is_met_by(table.others().filter(is_healthy));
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
