//! Outgoing messages that wait to enter the channels between shards. No operation iterates over shards without pending messages.

use super::message::Message;
use super::query::Answer;
use crate::base::Caller;
use crate::clients::ClientEvent;
use crate::shard::Shard;
use kevy_proto::ids::ShardId;
use std::collections::VecDeque;

/// How many messages may wait for one full queue before clients are no longer read.
pub(crate) const OUTBOX_MESSAGES: usize = 1024;

/// One shard's messages for each shard, itself included.
#[derive(Debug)]
pub(crate) struct Outbox {
    own: ShardId,
    queues: Vec<VecDeque<Message>>,
    /// The other shards whose queues are not empty.
    receivers: Vec<ShardId>,
}

impl Outbox {
    pub(crate) fn new(own: ShardId, shards: u16) -> Self {
        Self {
            own,
            queues: (0..shards).map(|_| VecDeque::new()).collect(),
            receivers: Vec::new(),
        }
    }

    pub(crate) fn push(&mut self, to: ShardId, message: Message) {
        self.queue(to).push_back(message);
    }

    pub(crate) fn push_front(&mut self, to: ShardId, message: Message) {
        self.queue(to).push_front(message);
    }

    fn queue(&mut self, to: ShardId) -> &mut VecDeque<Message> {
        let queue = &mut self.queues[to.index()];
        if queue.is_empty() && to != self.own {
            debug_assert!(
                !self.receivers.contains(&to),
                "a shard with an empty queue is not listed"
            );
            self.receivers.push(to);
        }
        queue
    }

    /// Wakes another shard, unless a pending message will do that anyway.
    fn push_wake(&mut self, shard: ShardId) {
        if self.queues[shard.index()].is_empty() {
            self.push(shard, Message::Wake);
        }
    }

    #[inline]
    pub(crate) fn pop(&mut self, to: ShardId) -> Option<Message> {
        let queue = self.queues.get_mut(to.index())?;
        let message = queue.pop_front()?;
        if queue.is_empty()
            && let Some(at) = self.receivers.iter().rposition(|shard| *shard == to)
        {
            self.receivers.swap_remove(at);
        }
        Some(message)
    }

    /// Whether this shard has sent itself a message.
    #[inline]
    pub(crate) fn has_own(&self) -> bool {
        !self.queues[self.own.index()].is_empty()
    }

    /// The other shards that have messages waiting. Emptying one queue does not move the earlier entries of this list.
    pub(crate) fn receivers(&self) -> &[ShardId] {
        &self.receivers
    }

    /// Whether a queue is so long that clients must wait.
    pub(crate) fn is_congested(&self) -> bool {
        self.receivers
            .iter()
            .any(|to| self.queues[to.index()].len() >= OUTBOX_MESSAGES)
    }
}

impl Shard {
    /// Sends `message` to `to`, which may be this shard.
    pub(crate) fn send(&mut self, to: ShardId, message: Message) {
        self.collect_messages();
        if message.is_sweep() {
            self.clients.begin_sweep();
        }
        self.outbox.push(to, message);
    }

    /// Sends a message to every shard, this one included.
    pub(crate) fn broadcast(&mut self, message: impl Fn() -> Message) {
        self.env
            .all_shards()
            .for_each(|to| self.send(to, message()));
    }

    /// Sends the answer to a query back to the shard that asked.
    pub(crate) fn reply(&mut self, (to, id): Caller, answer: impl Into<Answer>) {
        self.send(to, Message::Answer(id, Box::new(answer.into())));
    }

    /// Moves pending notifications into the outbox: wake-ups for other shards, and notices that a `MONITOR` session has ended.
    #[inline]
    pub(crate) fn collect_messages(&mut self) {
        if self.env.has_wakes() || self.clients.has_events() {
            self.queue_requested();
        }
    }

    fn queue_requested(&mut self) {
        let own = self.env.id();
        for to in self.env.take_wakes() {
            if to == own {
                self.durability.look_again();
            } else {
                self.outbox.push_wake(to);
            }
        }
        for event in self.clients.take_events() {
            match event {
                ClientEvent::MonitorLeft => self
                    .env
                    .all_shards()
                    .for_each(|to| self.outbox.push(to, Message::MonitorLeft)),
            }
        }
    }
}
