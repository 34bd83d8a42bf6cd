//! Members ignore each other if they report different numbers of positions. Earlier releases report one for each shard.

use super::Election;
use crate::Report;
use crate::compat::peer::Precedence;
use kevy_proto::election::Message;
use kevy_proto::time::Instant;

impl Election {
    /// Whether the sender has this member's shard count. A change to another one is reported once.
    pub(super) fn is_compatible(&mut self, from: usize, message: &Message, now: Instant) -> bool {
        let (positions, blank) = match message {
            Message::Heartbeat(heartbeat) => (&heartbeat.positions, heartbeat.blank),
            Message::Offer(offer) => (&offer.positions, false),
            Message::Accept(accept) => (&accept.positions, false),
            Message::Refuse(_) | Message::Handover(_) | Message::Unknown => {
                return self.peers[from].mismatched.is_none();
            }
        };
        let (member, shards) = (self.id_of(from), positions.shards().len());
        let peer = &mut self.peers[from];
        if shards == usize::from(self.config.0.shards) {
            peer.mismatched = None;
            return true;
        }
        (peer.positions, peer.free) = (None, false);
        if peer
            .mismatched
            .replace((Precedence::of(positions, blank), now))
            .is_none()
        {
            self.report(Report::ShardsMismatch { member, shards });
        }
        false
    }
}
