//! Heartbeats: each member connects to each other one to send its own, and takes a member for down when it has not heard it.

use crate::compat::context::Context;
use crate::compat::links::Role;
use crate::{KeepAlives, LinkId};
use kevy_proto::election::Announcement;
use kevy_proto::lease::Liveness;
use kevy_proto::scope::{Heartbeat, RegionStatus};
use kevy_proto::time::Instant;
use std::sync::Arc;
use std::time::Duration;

/// How long a member is left alone after a connection to it could not be made, or ended.
const RECONNECT_AFTER: Duration = Duration::from_millis(200);
/// How long a connection to a silent member is kept: the network may have forgotten it.
const RENEW_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(crate) struct Heartbeats {
    /// By member; none for this one.
    peers: Vec<Option<Peer>>,
    /// If the host has them; and how many of their changes were taken.
    keep_alives: Option<(Arc<KeepAlives>, u64)>,
}

#[derive(Debug)]
struct Peer {
    link: Option<LinkId>,
    /// When the link was asked for; without one, when the next may be.
    since: Instant,
    liveness: Liveness,
}

impl Heartbeats {
    pub(crate) fn new(members: usize, own: usize, now: Instant) -> Self {
        let peer = || Peer {
            link: None,
            since: now,
            liveness: Liveness::new(now),
        };
        Self {
            peers: (0..members).map(|at| (at != own).then(peer)).collect(),
            keep_alives: None,
        }
    }

    pub(crate) fn set_keep_alives(&mut self, shared: Arc<KeepAlives>) {
        self.keep_alives = Some((shared, 0));
    }

    pub(crate) fn keep_alives(&self) -> Option<&KeepAlives> {
        self.keep_alives.as_ref().map(|(shared, _)| &**shared)
    }

    /// Comes before anything that acts on a new reading of the clock.
    pub(crate) fn take_contacts(&mut self, cx: &mut Context) {
        let Some((shared, seen)) = &mut self.keep_alives else {
            return;
        };
        for (member, contact) in shared.poll_contacts(seen) {
            cx.ownership.handle_contact(member, &contact);
            cx.links
                .excuse_silence(contact.heard_at().unwrap_or_default());
            if let Some(peer) = &mut self.peers[member] {
                peer.liveness.extend(&contact);
            }
        }
    }

    pub(crate) fn handle(
        &mut self,
        cx: &mut Context,
        link: LinkId,
        heartbeat: &Heartbeat,
        regions: &[RegionStatus],
    ) {
        let (envelope, membership) = (&heartbeat.envelope, cx.router.membership());
        let index = membership.index_of(&envelope.from);
        if let Some(index) = index.filter(|_| envelope.table == membership.checksum())
            && let Some(peer) = &mut self.peers[index]
        {
            cx.links.set_role(link, Role::From(index));
            // Its words come first: those from before it was down must not count as current.
            cx.ownership
                .handle_heartbeat_with(heartbeat, regions, cx.now);
            if peer.liveness.hear(cx.now) {
                tracing::info!("Member {} is up", envelope.from);
                cx.ownership.handle_up(&envelope.from, cx.now);
            }
        } else {
            cx.ownership
                .handle_heartbeat_with(heartbeat, regions, cx.now);
        }
    }

    /// Notices who is down, and keeps the connections. First in a turn.
    pub(crate) fn drive(&mut self, cx: &mut Context) {
        let (now, down_after) = (cx.now, cx.timing().down_after);
        for (index, peer) in self.peers.iter_mut().enumerate() {
            let Some(peer) = peer else { continue };
            let id = cx.member(index);
            if peer.liveness.expire(down_after, now) {
                tracing::warn!("Member {id} is down");
                cx.ownership.handle_down(&id, now);
            }
            let is_silent = peer.liveness.is_silent_for(down_after / 2, now)
                || !cx.ownership.is_heard_by(&id, now);
            let is_stale = is_silent && peer.since + RENEW_AFTER <= now;
            if let Some(link) = peer
                .link
                .take_if(|link| is_stale || cx.links.fault(*link).is_some())
            {
                cx.links.remove(link);
                peer.since = now + RECONNECT_AFTER;
            } else if peer.link.is_none() && peer.since <= now {
                let address = cx.router.peer_address(index);
                (peer.link, peer.since) = (Some(cx.links.connect(address, Role::To, now)), now);
            }
        }
        if cx.ownership.deadline() <= now {
            cx.ownership.handle_timeout(cx.rng.next_u64(), now);
        }
    }

    /// Sends what is due. A connection that does not take it loses it: the next heartbeat says it again.
    pub(crate) fn send(&self, cx: &mut Context, own: &Announcement) {
        while let Some(mut heartbeat) = cx.ownership.poll_heartbeat(cx.now) {
            let index = cx.router.membership().index_of(&heartbeat.envelope.to);
            let link = index.and_then(|index| self.peers[index].as_ref()?.link);
            let mut own = own.clone();
            own.regions = cx.ownership.regions();
            own.is_sick = cx.ownership.is_sick();
            let table = match cx.identity.as_ref().zip(index) {
                Some((identity, index)) => identity.announce(index, &mut own, cx.now),
                None => Some(heartbeat.envelope.table),
            };
            if let Some((link, table)) = link.zip(table) {
                heartbeat.envelope.table = table;
                cx.links.send_heartbeat(link, &heartbeat, &own);
            }
        }
    }

    pub(crate) fn deadline(&self, cx: &Context) -> Option<Instant> {
        let peers = || self.peers.iter().flatten();
        let connects = peers()
            .filter(|peer| peer.link.is_none())
            .map(|peer| peer.since);
        let downs = peers().filter_map(|peer| peer.liveness.deadline(cx.timing().down_after));
        connects.chain(downs).min()
    }
}
