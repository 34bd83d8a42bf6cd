//! Recognizes a server that is about to join the group.

use super::Identity;
use kevy_proto::election::{Announcement, NodeId};
use kevy_proto::group::Hello;

impl Identity {
    /// Whether a message comes from a *guest*: a server whose `peers` is the group's list plus itself, and which this member's `peers`
    /// does not name yet. A guest may follow, so that a rollout which starts it first can go on. It does not vote.
    pub fn is_guest(
        &self,
        (from, to, table): (NodeId, NodeId, u32),
        theirs: &Announcement,
    ) -> bool {
        let configured = theirs
            .list
            .as_ref()
            .map_or(table, |status| status.configured);
        let is_ours = |hello: Hello| hello.group.is_none() || hello.group == self.group();
        // A removed member stays in the table until the next restart. If it returns empty, it must learn the group's id as a guest,
        // because nothing is sent to its address before it has shown that id.
        let has_returned = self.members.is_removed(&from)
            && theirs.hello.is_some_and(|hello| hello.group.is_none());
        (self.membership.index_of(&from).is_none() || has_returned)
            && to == self.membership.own().id
            && self.group().is_some()
            && theirs.hello.is_some_and(is_ours)
            && self.members.is_added_by(from, configured)
    }
}
