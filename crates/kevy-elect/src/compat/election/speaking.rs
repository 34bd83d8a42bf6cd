//! What is said: made when it is sent, so that it is true then.

use super::Election;
use crate::compat::peer::Answer;
use crate::{Mutation, Role};
use kevy_proto::election::{
    Accept, Envelope, Handover, Heartbeat, Message, NodeId, Offer, Positions, Refuse,
};
use kevy_proto::replication::Epoch;
use kevy_proto::time::Instant;

impl Election {
    /// The next message, if the ballot that it may depend on is durable. It may be lost, doubled, or come late.
    pub fn poll_message(&mut self, now: Instant) -> Option<Envelope> {
        if self.ballot != self.durable && !self.mutated(Mutation::PersistAfterAnswer) {
            return None;
        }
        let mut others = self.others();
        others.find_map(|index| self.message_to(index, now))
    }

    fn message_to(&mut self, index: usize, now: Instant) -> Option<Envelope> {
        let message = self.next_message(index, now)?;
        let membership = &self.config.0.membership;
        Some(Envelope {
            from: membership.own().id,
            to: self.id_of(index),
            table: membership.checksum(),
            message,
        })
    }

    fn next_message(&mut self, index: usize, now: Instant) -> Option<Message> {
        let due = &mut self.peers[index].due;
        if let Some(answer) = due.answer.take() {
            return Some(self.answer(&answer));
        }
        if let Some(epoch) = due.handover.take() {
            return Some(Message::Handover(Handover { epoch }));
        }
        if core::mem::take(&mut due.offer) && self.is_asked_still(index) {
            return Some(Message::Offer(Offer {
                epoch: self.epoch(),
                resigned: self.announced(),
                positions: self.counted_positions().clone(),
            }));
        }
        let due = core::mem::take(&mut self.peers[index].due.heartbeat);
        due.then(|| Message::Heartbeat(self.heartbeat(index, now)))
    }

    fn answer(&self, answer: &Answer) -> Message {
        debug_assert!(
            self.ballot == self.durable || self.mutated(Mutation::PersistAfterAnswer),
            "a vote is durable before it is sent"
        );
        match *answer {
            Answer::Accept { epoch, .. } => Message::Accept(Accept {
                epoch,
                positions: self.counted_positions().clone(),
            }),
            Answer::Refuse { offered, reason } => Message::Refuse(Refuse {
                epoch: self.epoch(),
                offered,
                reason,
            }),
        }
    }

    fn heartbeat(&self, index: usize, now: Instant) -> Heartbeat {
        Heartbeat {
            epoch: self.epoch(),
            standing: self.role.standing(),
            primary: self.believed_primary(),
            round: self.heartbeats.rounds().last(),
            echo: self.peers[index].echo,
            resigned: self.announced(),
            free: self.is_free(now),
            blank: self.ballot.is_none(),
            positions: self.announced_positions(),
            stream_port: self.config.0.stream_port,
        }
    }

    /// A member that needs a resync cannot be elected, and data to which no primary has written is not the group's. With both it
    /// announces nothing, or members that are still empty would wait for it for ever.
    fn announced_positions(&self) -> Positions {
        let positions = self.counted_positions();
        let is_foreign = || positions.shards().iter().all(|of| of.epoch == Epoch(0));
        if self.is_hollow() && self.epoch() > Epoch(0) && is_foreign() {
            Positions::empty(self.config.0.shards)
        } else {
            positions.clone()
        }
    }

    /// What everybody may know to be given up.
    fn announced(&self) -> Epoch {
        let held_back = self.handed.map(|handed| handed.announced);
        held_back.unwrap_or(self.resigned)
    }

    fn believed_primary(&self) -> Option<NodeId> {
        match &self.role {
            Role::Follower(leader) => leader.map(|leader| leader.id),
            Role::Elected(_) | Role::Primary(_) => Some(self.config.0.membership.own().id),
            Role::Starting | Role::Candidate(_) => None,
        }
    }
}
