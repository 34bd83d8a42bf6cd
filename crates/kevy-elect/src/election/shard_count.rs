//! All members of a group have one shard count. Members of different counts ignore each other, and one without data changes over.

use super::Election;
use crate::peer::Precedence;
use crate::{Report, Role};
use kevy_proto::election::{Message, Positions};
use kevy_proto::time::Instant;

/// For how many heartbeats a member listens for others before it adopts a count.
const LISTENING_ROUNDS: u32 = 5;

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

    /// The shard count with which the owner should start this member again. Only a member without data is told one.
    pub fn shards_to_adopt(&self, now: Instant) -> Option<u16> {
        let timing = self.timing();
        let has_listened = now + timing.down_after
            >= self.heartbeats.startup_end() + timing.heartbeat * LISTENING_ROUNDS;
        if !has_listened || !matches!(self.role, Role::Starting | Role::Follower(None)) {
            return None;
        }
        let mismatched = self.peers.iter().filter_map(|peer| peer.mismatched);
        let (best, _) = mismatched
            .filter(|(_, heard_at)| now < *heard_at + timing.down_after)
            .max()?;
        let mut matching = self
            .peers
            .iter()
            .filter(|peer| !peer.is_down())
            .filter_map(|peer| Some(Precedence::of(peer.positions.as_ref()?, peer.blank)));
        let is_empty = self.positions == Positions::empty(self.config.0.shards) && !self.is_mixed();
        let yields = Precedence::of(&self.positions, self.ballot.is_none()) < best
            && matching.all(|other| other < best);
        (is_empty && yields).then_some(best.shards.0)
    }
}
