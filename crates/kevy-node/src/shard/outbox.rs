//! Messages that wait for the mesh. No operation looks at shards for which there is none.

use super::OUTBOX_MESSAGES;
use crate::message::Message;
use kevy_proto::ids::ShardId;
use std::collections::VecDeque;

/// One shard's messages for each shard, itself included.
#[derive(Debug)]
pub(crate) struct Outbox {
    own: ShardId,
    queues: Vec<VecDeque<Message>>,
    /// The other shards whose queues are not empty.
    receivers: Vec<ShardId>,
}

impl Outbox {
    pub(super) fn new(own: ShardId, shards: u16) -> Self {
        Self {
            own,
            queues: (0..shards).map(|_| VecDeque::new()).collect(),
            receivers: Vec::new(),
        }
    }

    pub(super) fn push(&mut self, to: ShardId, message: Message) {
        self.queue(to).push_back(message);
    }

    pub(super) fn push_front(&mut self, to: ShardId, message: Message) {
        self.queue(to).push_front(message);
    }

    fn queue(&mut self, to: ShardId) -> &mut VecDeque<Message> {
        let queue = &mut self.queues[to.index()];
        if queue.is_empty() && to != self.own {
            self.receivers.push(to);
        }
        queue
    }

    /// Makes another shard take a turn. Any message does that.
    pub(crate) fn wake(&mut self, shard: ShardId) {
        if shard != self.own && self.queues[shard.index()].is_empty() {
            self.push(shard, Message::Wake);
        }
    }

    pub(crate) fn last_mut(&mut self, to: ShardId) -> Option<&mut Message> {
        self.queues[to.index()].back_mut()
    }

    #[inline]
    pub(super) fn pop(&mut self, to: ShardId) -> Option<Message> {
        let queue = self.queues.get_mut(to.index())?;
        let message = queue.pop_front()?;
        if queue.is_empty()
            && let Some(at) = self.receivers.iter().rposition(|shard| *shard == to)
        {
            self.receivers.swap_remove(at);
        }
        Some(message)
    }

    /// The other shards for which messages wait. Emptying a queue leaves those before it in their places.
    pub(crate) fn receivers(&self) -> &[ShardId] {
        &self.receivers
    }

    /// Whether a queue is so long that clients must wait.
    pub(super) fn is_congested(&self) -> bool {
        self.receivers
            .iter()
            .any(|to| self.queues[to.index()].len() >= OUTBOX_MESSAGES)
    }
}
