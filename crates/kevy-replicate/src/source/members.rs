//! Sends the group's identity and member list to non-member replicas, so that they can find the next primary.

use super::Source;
use super::link::LinkId;
use bytes::BytesMut;
use kevy_proto::group::Addressee;
use kevy_proto::replication::{Members, push_group};

impl Source {
    /// Sets this node's identity, and announces a change to connected replicas. A replica that expects another identity is refused.
    pub fn set_identity(&mut self, identity: Option<Addressee>) {
        if std::mem::replace(&mut self.identity, identity) != identity {
            let accepted = self.links.iter().filter(|(_, link)| link.is_accepted());
            for id in accepted.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.tell_group(id);
            }
        }
    }

    /// Tells a non-member replica which identity to expect from now on. With elections any member of the group will do.
    /// With scopes it must be this member, because the others have different keys.
    pub(super) fn tell_group(&mut self, id: LinkId) {
        let link = self
            .links
            .get_mut(&id)
            .filter(|link| link.capabilities.group);
        if let Some((link, own)) = link.zip(self.identity) {
            let member = own
                .member()
                .filter(|_| self.voters.is_none() && self.members.is_none());
            let mut out = BytesMut::new();
            push_group(&mut out, Addressee::new(own.group(), member));
            link.queue(out.freeze());
        }
    }

    /// Updates the member list. A change is sent to the replicas that have requested the list.
    pub fn set_members(&mut self, members: Members) {
        if self.members.as_ref() != Some(&members) {
            self.members = Some(members);
            for link in self.links.values_mut() {
                link.members_due |= link.capabilities.members && link.is_accepted();
            }
        }
    }

    /// Queues the member list for a connection, if this node is a member.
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
