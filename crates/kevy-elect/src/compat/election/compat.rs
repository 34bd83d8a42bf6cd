//! Released items that kevy no longer uses, because each member has one position whatever its shard count.

use super::Election;
use crate::Role;
use crate::compat::peer::Precedence;
use kevy_proto::election::Positions;
use kevy_proto::time::Instant;

/// For how many heartbeats a member listens for others before it adopts a count.
const LISTENING_ROUNDS: u32 = 5;

impl Election {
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
