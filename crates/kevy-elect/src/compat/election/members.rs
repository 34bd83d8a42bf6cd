//! What a change of members needs of the election: other quorums, and members that have caught up.

use super::Election;
use crate::{Mutation, Role};
use kevy_proto::election::NodeId;
use kevy_proto::lease::Quorum;
use kevy_proto::time::Instant;

/// This member has to have all that a primary had after a moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct Resync {
    pub(super) since: Instant,
    pub(super) is_done: bool,
}

impl Election {
    /// Sets whose votes and promises count. At first it is a majority of the table. Other members only follow.
    pub fn set_quorum(&mut self, quorum: Quorum, now: Instant) {
        if core::mem::replace(&mut self.quorum, quorum) == quorum {
            return;
        }
        if self.role.leads() && !self.is_voter() {
            self.resign(self.epoch(), now);
        } else if self.role.leads() {
            self.renew_lease();
        }
        self.advance(now);
    }

    /// Whose votes and promises count.
    pub fn quorum(&self) -> Quorum {
        if self.mutated(Mutation::QuorumOfLive) {
            let live = (0..self.peers.len()).filter(|index| !self.peers[*index].is_down());
            return Quorum::new(self.config.0.membership.own_index(), live.map(Some));
        }
        self.quorum
    }

    pub(super) fn is_voter(&self) -> bool {
        self.quorum.is_voter(self.config.0.membership.own_index())
    }

    /// Whether a member may be elected.
    pub fn is_eligible(&self, id: &NodeId) -> bool {
        let index = self.config.0.membership.index_of(id);
        index.is_some_and(|index| self.quorum.is_voter(index))
    }

    /// Whether this member has all that a primary had at some time after `since`. It begins to find that out when it is first asked.
    pub fn poll_caught_up(&mut self, since: Option<Instant>, now: Instant) -> bool {
        if self.resync.map(|resync| resync.since) != since {
            let is_done = false;
            self.resync = since.map(|since| Resync { since, is_done });
            self.resync_goal = None;
        }
        self.resync.is_some_and(|resync| {
            let follows = matches!(self.role, Role::Follower(Some(_)));
            self.may_acknowledge(now) || (resync.is_done && follows)
        })
    }
}
