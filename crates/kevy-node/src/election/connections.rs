//! Receives the heartbeats of other members.

use super::{Context, Elector};
use kevy_member::LinkId;
use kevy_member::group::{Heartbeats, Links};
use kevy_proto::domain::{Frame, Heartbeat};
use kevy_proto::election::Announcement;
use kevy_proto::mutant;
use kevy_proto::time::Instant;

impl Elector {
    pub(crate) fn links(&self) -> &Links {
        &self.links
    }

    /// The links to other members, so that the caller can report a connect or a disconnect.
    pub(crate) fn links_mut(&mut self) -> &mut Links {
        self.has_news = true;
        &mut self.links
    }

    pub(crate) fn sent(&mut self, link: LinkId, count: usize) {
        self.links.handle_sent(link, count);
    }

    pub(super) fn send_heartbeats(&mut self, cx: &mut Context<'_>, now: Instant) {
        if !self.is_yielding {
            let own = || {
                let mut own = self.discovery.announcement(now).clone();
                own.branches = self.bootstrap.branches();
                own
            };
            self.heartbeats.send(
                &mut self.links,
                (&mut self.group, &mut self.identity),
                own,
                now,
            );
        }
        self.links
            .drive(self.members().config().timing.down_after, now);
        while let Some(action) = self.links.poll_action() {
            cx.peers.carry_out(cx.env, action);
        }
    }

    /// Handles bytes from another member. Any message other than a heartbeat closes the connection.
    pub(crate) fn take_bytes(&mut self, cx: &mut Context<'_>, link: LinkId, bytes: &[u8]) {
        self.links_mut().handle_bytes(link, bytes, cx.env.clock());
        while let Some(frame) = self.links.poll_frame(link) {
            let Frame::Heartbeat(heartbeat, announcement) = frame else {
                return self.links.remove(link);
            };
            self.take_heartbeat(cx, link, &heartbeat, *announcement);
        }
    }

    fn take_heartbeat(
        &mut self,
        cx: &mut Context<'_>,
        link: LinkId,
        heartbeat: &Heartbeat,
        announcement: Announcement,
    ) {
        let (parties, now) = (
            (heartbeat.from, heartbeat.to, heartbeat.table),
            self.now(cx.env),
        );
        if self.identity.is_guest(parties, &announcement) {
            let mut own = self.discovery.announcement(now).clone();
            own.branches = self.bootstrap.branches();
            let (group, theirs) = ((&self.group, &self.identity), (heartbeat, &announcement));
            return Heartbeats::answer_guest((&mut self.links, link), group, theirs, own);
        }
        let is_admitted = self.identity.admit(parties, &announcement, now);
        mutant!(cx.env, AdmittedStranger, is_admitted = true);
        let Some(from) = self
            .membership
            .index_of(&heartbeat.from)
            .filter(|_| is_admitted)
        else {
            return;
        };
        self.heartbeats.note_heard(&mut self.links, link, from, now);
        self.group.set_quorum(self.identity.quorum());
        self.group.handle_heartbeat(heartbeat, now);
        if heartbeat.stream_port.is_some() {
            self.take_announcement(cx, from, announcement);
        } else {
            self.bootstrap.note_member_with_scopes(heartbeat.from, now);
        }
    }
}
