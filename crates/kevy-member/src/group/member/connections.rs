//! Handles the frames that arrive from other members.

use super::Member;
use crate::LinkId;
use crate::group::heartbeats::Heartbeats;
use crate::group::links::{Links, Role};
use kevy_proto::domain::{Frame, Heartbeat, NamedChange, Subscription};
use kevy_proto::election::Announcement;
use kevy_proto::time::Instant;

impl Member {
    /// The connections to the other members.
    pub fn links(&self) -> &Links {
        &self.cx.links
    }

    /// The connections, for the host to report that one has opened or closed.
    pub fn links_mut(&mut self) -> &mut Links {
        self.cx.has_news = true;
        &mut self.cx.links
    }

    /// Handles the bytes that a connection has received.
    pub fn handle_bytes(&mut self, link: LinkId, bytes: &[u8], now: Instant) {
        self.set_now(now);
        self.cx.links.handle_bytes(link, bytes, now);
        while let Some(frame) = self.cx.links.poll_frame(link) {
            if let Frame::Heartbeat(heartbeat, announcement) = frame {
                self.take_heartbeat(link, &heartbeat, *announcement);
            } else if let Frame::Subscribe(request) = frame {
                if let Err(reason) = self.subscribe(link, request) {
                    self.cx.links.refuse(link, reason.into());
                }
            } else if let Frame::Definition(change) = frame
                && self.is_shared_by(link, &change)
            {
                self.sharing.receive(change);
            } else {
                self.cx.links.remove(link);
            }
        }
    }

    /// Whether a `change` that has arrived on `link` is to be applied. Members send each other only definitions here. A guest also gets
    /// the libraries, on the connection over which it has joined.
    fn is_shared_by(&self, link: LinkId, change: &NamedChange) -> bool {
        match self.cx.links.role(link) {
            Some(Role::From(_)) => change.is_definition(),
            Some(Role::To) => true,
            Some(Role::Unknown | Role::Stream | Role::Closing) | None => false,
        }
    }

    fn take_heartbeat(&mut self, link: LinkId, heartbeat: &Heartbeat, announcement: Announcement) {
        let (is_running, cx) = (self.is_running(), &mut self.cx);
        let parties = (heartbeat.from, heartbeat.to, heartbeat.table);
        if is_running && cx.identity.is_guest(parties, &announcement) {
            let own = self.discovery.announcement(cx.now).clone();
            let (group, theirs) = ((&cx.group, &cx.identity), (heartbeat, &announcement));
            Heartbeats::answer_guest((&mut cx.links, link), group, theirs, own);
            return self.share_with_guest(link);
        }
        let is_admitted = is_running && cx.identity.admit(parties, &announcement, cx.now);
        let Some(from) = cx.peers().index_of(&heartbeat.from).filter(|_| is_admitted) else {
            return;
        };
        self.heartbeats
            .note_heard(&mut cx.links, link, from, cx.now);
        if heartbeat.stream_port.is_some() && cx.peers().stream_port(from).is_none() {
            tracing::warn!(
                "Waiting for member {}, which has no [cluster] scopes. Give all members the same scopes",
                heartbeat.from
            );
        }
        cx.group.set_quorum(cx.identity.quorum());
        cx.group.handle_heartbeat(heartbeat, cx.now);
        cx.has_news = true;
        if let Some((shared, _)) = &self.keep_alives {
            shared.hear(from, announcement.keep_alive, cx.now);
        }
        if let Some(epoch) = self.discovery.hear(from, announcement) {
            self.take_failover_request(epoch.0);
        }
    }

    fn subscribe(&mut self, link: LinkId, request: Subscription) -> Result<(), &'static str> {
        let (is_running, cx) = (self.is_running(), &mut self.cx);
        let is_meant = request.to == cx.own()
            && request.from != cx.own()
            && request.group == cx.group_checksum();
        // A server that knows the group's id and is not in the table is a guest.
        let member = cx.peers().index_of(&request.from);
        let is_meant = is_meant && (member.is_some() || cx.identity.group().is_some());
        let mut scopes = self.scopes.iter_mut();
        let scope = scopes.find(|scope| {
            cx.domain(scope.index).shape() == request.shape
                && cx.stem(scope.index) == request.region.stem()
        });
        let scope = scope.filter(|_| is_meant).ok_or("it is in another group, or has other [cluster] peers or scopes. Give all members the same")?;
        if !(is_running && cx.links.set_role(link, Role::Stream)) {
            return Err("it is starting");
        }
        scope.subscribe(cx, member, link, request)
    }

    /// Records that `count` bytes of a connection's output were sent. Returns whether [`Member::drive`] must be called as a result.
    pub fn handle_sent(&mut self, link: LinkId, count: usize) -> bool {
        let was_draining = self.cx.links.is_draining(link);
        self.cx.links.handle_sent(link, count);
        self.cx.links.is_draining(link) != was_draining
    }
}
