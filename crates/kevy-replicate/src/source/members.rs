//! What a member of a cluster that elects tells replicas outside of it, so that they find the next primary.

use super::Source;
use super::link::LinkId;
use bytes::BytesMut;
use kevy_proto::group::Addressee;
use kevy_proto::replication::{Members, push_group};

impl Source {
    /// Says who this node is. A replica that expects somebody else is refused. Those that came before the group had an id hear of it.
    pub fn set_identity(&mut self, identity: Option<Addressee>) {
        if std::mem::replace(&mut self.identity, identity) != identity {
            let accepted = self.links.iter().filter(|(_, link)| link.is_accepted());
            for id in accepted.map(|(id, _)| *id).collect::<Vec<_>>() {
                self.tell_group(id);
            }
        }
    }

    /// Tells an outside replica whom to expect: any member if they elect, else this one, whose keys are not the others'.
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
