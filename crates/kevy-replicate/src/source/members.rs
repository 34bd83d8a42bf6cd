//! What a member of a cluster that elects tells replicas outside of it, so that they find the next primary.

use super::Source;
use super::link::LinkId;
use bytes::BytesMut;
use kevy_proto::replication::Members;

impl Source {
    /// Takes what this member knows now. Replicas that have asked for it hear of a change.
    pub fn set_members(&mut self, members: Members) {
        if self.members.as_ref() != Some(&members) {
            self.members = Some(members);
            for link in self.links.values_mut() {
                link.members_due |= link.capabilities.members && link.is_accepted();
            }
        }
    }

    /// Hands a connection the members, if this node is one.
    pub(super) fn tell_members(&mut self, id: LinkId) {
        let Some(link) = self.links.get_mut(&id) else {
            return;
        };
        link.members_due = false;
        if let Some(members) = &self.members {
            let mut out = BytesMut::new();
            members.encode(&mut out);
            link.queue(out.freeze());
        }
    }
}
