//! Each member connects to each other one to send its heartbeats, and only reads the connections of the others. A
//! [guest](Identity::is_guest) is the exception: the members do not know its address, so they answer on its own connections.

use super::links::{Links, Role};
use crate::{Identity, LinkId};
use kevy_elect::Membership;
use kevy_elect::group::Group;
use kevy_proto::domain::{Frame, Heartbeat};
use kevy_proto::election::Announcement;
use kevy_proto::time::Instant;
use std::time::Duration;

/// The delay before reconnecting to a member after a connection failed or ended.
const RECONNECT_AFTER: Duration = Duration::from_millis(200);
/// How long a connection to a silent member is kept before reconnecting, in case the network has dropped it without notice.
const RENEW_AFTER: Duration = Duration::from_secs(2);

/// The connections for heartbeats, by member.
#[derive(Debug)]
pub struct Heartbeats(Vec<Peer>);

#[derive(Debug, Default)]
struct Peer {
    address: String,
    link: Option<LinkId>,
    is_open: bool,
    /// When the connection was established or, if there is none, when to connect again.
    since: Instant,
    was_down: bool,
    /// The last attempt to connect has failed.
    is_refusing: bool,
    /// The connection on which a heartbeat was sent since the last `poll_sent`.
    sent_on: Option<LinkId>,
}

impl Heartbeats {
    /// Creates the state with no member connected.
    pub fn new(membership: &Membership) -> Self {
        let peers = membership.members().iter().map(|member| Peer {
            address: format!("{}:{}", member.host, member.elect_port),
            ..Peer::default()
        });
        Self(peers.collect())
    }

    /// Records that a heartbeat from `member` arrived on `link`. If the link is new, this member connects back at once.
    pub fn note_heard(&mut self, links: &mut Links, link: LinkId, member: usize, now: Instant) {
        if links.set_role(link, Role::From(member)) && self.0[member].link.is_none() {
            self.0[member].since = now;
        }
    }

    /// Whether the connection to a member is open. It closes as soon as that member's process ends.
    pub fn is_open(&self, member: usize) -> bool {
        self.0[member].is_open
    }

    /// A bit for each member to which the last attempt to connect has failed.
    pub(super) fn refusing(&self) -> u32 {
        let bits = self.0.iter().enumerate();
        bits.map(|(index, peer)| u32::from(peer.is_refusing) << index)
            .sum()
    }

    /// Answers the `heartbeat` of a guest on its connection `link`. `theirs` is the guest's announcement, and `own` this member's.
    pub fn answer_guest(
        (links, link): (&mut Links, LinkId),
        (group, identity): (&Group, &Identity),
        (heartbeat, theirs): (&Heartbeat, &Announcement),
        mut own: Announcement,
    ) {
        if links.role(link) == Some(Role::Unknown) && links.is_draining(link) {
            let mut answer = group.answer_guest(heartbeat);
            identity.introduce(&mut own, theirs.hello.map_or(0, |hello| hello.nonce));
            (answer.table, own.is_sick) = (identity.members().checksum(), answer.is_unhealthy);
            links.send(link, &Frame::Heartbeat(answer, Box::new(own)));
        }
    }

    /// The next member that has gone down or come up, and whether it is down.
    pub fn poll_change(&mut self, group: &Group) -> Option<(usize, bool)> {
        let mut states = group
            .peers()
            .others()
            .map(|index| (index, group.peers().is_down(index)));
        states.find(|(index, is_down)| {
            std::mem::replace(&mut self.0[*index].was_down, *is_down) != *is_down
        })
    }

    /// Opens the heartbeat connections that are due, and closes those to silent members.
    pub fn drive(&mut self, links: &mut Links, group: &mut Group, now: Instant) {
        for index in group.peers().others() {
            let peer = &mut self.0[index];
            let is_stale = peer.is_open
                && !group.peers().is_connected(index)
                && peer.since + RENEW_AFTER <= now;
            match peer.link {
                Some(link) if is_stale || links.fault(link).is_some() => {
                    links.remove(link);
                    // After a connection that has lasted, the first attempt is made at once. It shows whether the member has crashed.
                    let has_lasted = peer.is_open && !is_stale && peer.since + RENEW_AFTER <= now;
                    let rest = RECONNECT_AFTER * u32::from(!has_lasted);
                    peer.is_refusing = !peer.is_open;
                    (peer.link, peer.is_open, peer.since) = (None, false, now + rest);
                }
                Some(link) if !peer.is_open && links.is_connected(link) => {
                    (peer.is_open, peer.is_refusing, peer.since) = (true, false, now);
                    group.notify_all();
                }
                None if peer.since <= now => {
                    peer.link = Some(links.connect(peer.address.clone(), Role::To, now));
                }
                Some(_) | None => {}
            }
        }
    }

    /// Sends the heartbeats that are due. A congested connection is skipped, because the next
    /// heartbeat repeats the state.
    pub fn send(
        &mut self,
        links: &mut Links,
        (group, identity): (&mut Group, &mut Identity),
        mut own: impl FnMut() -> Announcement,
        now: Instant,
    ) {
        while let Some((to, mut heartbeat)) = group.poll_heartbeat() {
            let mut announcement = Box::new(own());
            announcement.is_sick = heartbeat.is_unhealthy;
            if let Some(link) = self.0[to].link.filter(|link| links.is_draining(*link))
                && let Some(table) = identity.announce(to, &mut announcement, now)
            {
                heartbeat.table = table;
                links.send(link, &Frame::Heartbeat(heartbeat, announcement));
                self.0[to].sent_on = Some(link);
            }
        }
    }

    /// The next member to which a heartbeat was sent since the last call, and the connection that carried it.
    pub(super) fn poll_sent(&mut self) -> Option<(usize, LinkId)> {
        self.0
            .iter_mut()
            .enumerate()
            .find_map(|(index, peer)| Some((index, peer.sent_on.take()?)))
    }

    /// The next time at which a timer of the election `group` or of these connections is due.
    pub fn deadline(&self, group: &Group) -> Instant {
        let resting = group
            .peers()
            .others()
            .map(|index| &self.0[index])
            .filter(|peer| peer.link.is_none());
        resting
            .map(|peer| peer.since)
            .fold(group.deadline(), Instant::min)
    }
}
