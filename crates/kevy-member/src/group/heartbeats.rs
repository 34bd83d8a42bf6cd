//! Each member connects to each other one to send its heartbeats.

use super::context::Context;
use super::links::Role;
use crate::LinkId;
use kevy_proto::domain::Frame;
use kevy_proto::election::Announcement;
use kevy_proto::time::Instant;
use std::time::Duration;

/// How long a member is left alone after a connection to it could not be made, or ended.
const RECONNECT_AFTER: Duration = Duration::from_millis(200);
/// How long a connection to a silent member is kept: the network may have forgotten it.
const RENEW_AFTER: Duration = Duration::from_secs(2);

/// By member.
#[derive(Debug)]
pub(super) struct Heartbeats(Vec<Peer>);

#[derive(Clone, Debug, Default)]
struct Peer {
    link: Option<LinkId>,
    /// When the link was asked for; without one, when the next may be.
    since: Instant,
    was_down: bool,
}

impl Heartbeats {
    pub(super) fn new(members: usize) -> Self {
        Self(vec![Peer::default(); members])
    }

    /// A member has connected to this one, so it is worth calling back at once.
    pub(super) fn note_connected(&mut self, member: usize, now: Instant) {
        if self.0[member].link.is_none() {
            self.0[member].since = now;
        }
    }

    /// Keeps the connections.
    pub(super) fn drive(&mut self, cx: &mut Context) {
        for index in cx.peers().others() {
            let (peer, id, is_down) = (
                &mut self.0[index],
                cx.peers().id(index),
                cx.peers().is_down(index),
            );
            match (std::mem::replace(&mut peer.was_down, is_down), is_down) {
                (false, true) => tracing::warn!("Member {id} is down"),
                (true, false) => tracing::info!("Member {id} is up"),
                _ => {}
            }
            let is_stale = !cx.peers().is_connected(index) && peer.since + RENEW_AFTER <= cx.now;
            if let Some(link) = peer
                .link
                .take_if(|link| is_stale || cx.links.fault(*link).is_some())
            {
                cx.links.remove(link);
                peer.since = cx.now + RECONNECT_AFTER;
            } else if peer.link.is_none() && peer.since <= cx.now {
                (peer.link, peer.since) = (
                    Some(
                        cx.links
                            .connect(cx.router.peer_address(index), Role::To, cx.now),
                    ),
                    cx.now,
                );
            }
        }
    }

    /// Sends what is due. A connection that does not take it loses it: the next heartbeat says it again.
    pub(super) fn send(&self, cx: &mut Context, own: &Announcement) {
        while let Some((to, mut heartbeat)) = cx.group.poll_heartbeat() {
            let mut announcement = Box::new(own.clone());
            announcement.is_sick = heartbeat.is_sick;
            if let Some(link) = self.0[to].link.filter(|link| cx.links.is_draining(*link))
                && let Some(table) = cx.identity.announce(to, &mut announcement, cx.now)
            {
                heartbeat.table = table;
                cx.links
                    .send(link, &Frame::Heartbeat(heartbeat, announcement));
            }
        }
    }

    pub(super) fn deadlines(&self, cx: &Context) -> impl Iterator<Item = Instant> {
        cx.peers()
            .others()
            .map(|index| &self.0[index])
            .filter(|peer| peer.link.is_none())
            .map(|peer| peer.since)
    }
}
