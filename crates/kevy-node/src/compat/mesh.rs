//! The released interface for messages between shards. It converts each message to or from the type that shards use.

use super::message::Message;
use crate::base::{ClientFitter, Injection};
use crate::internal;
use crate::shard::Shard;
use crate::shard::host::{Clock, Storage, Transport};
use kevy_proto::ids::ShardId;

/// Everything one shard's driver needs.
pub trait Host: Transport + Mesh + Clock + Storage {}

impl<H: Transport + Mesh + Clock + Storage> Host for H {}

/// Messages between the shards of one process: bounded queues, first in first out per ordered pair of shards, never lost.
pub trait Mesh {
    /// Queues `message` for `to` and wakes that shard if it sleeps.
    ///
    /// # Errors
    /// Gives the message back if the queue is full; the caller keeps it and stops reading from its clients meanwhile.
    fn send_message(&mut self, to: ShardId, message: Message) -> Result<(), Message>;

    /// The next message for this shard, if there is one.
    fn receive_message(&mut self) -> Option<(ShardId, Message)>;

    /// Whether there are fewer cores than shards. Asked once.
    fn shares_cores(&self) -> bool {
        false
    }

    /// Keeps only the `shards` that may have unread input. Does not wake any shard.
    #[doc(hidden)]
    fn retain_busy(&self, _shards: &mut Vec<ShardId>) {}

    /// What a simulation injects into the shard. Asked once.
    #[doc(hidden)]
    fn injection(&mut self) -> Injection {
        Injection::default()
    }
}

impl<H: Host> internal::Host for H {
    fn fitter(&self) -> Option<ClientFitter> {
        let fit = self.client_fitter()?;
        Some(ClientFitter::new(move |settings| fit(&settings.into())))
    }
}

impl<M: Mesh> internal::Mesh for M {
    fn send_message(
        &mut self,
        to: ShardId,
        message: internal::Message,
    ) -> Result<(), internal::Message> {
        Mesh::send_message(self, to, message.into()).map_err(Into::into)
    }

    fn receive_message(&mut self) -> Option<(ShardId, internal::Message)> {
        Mesh::receive_message(self).map(|(from, message)| (from, message.into()))
    }

    fn shares_cores(&self) -> bool {
        Mesh::shares_cores(self)
    }

    fn retain_busy(&self, shards: &mut Vec<ShardId>) {
        Mesh::retain_busy(self, shards);
    }

    fn injection(&mut self) -> Injection {
        Mesh::injection(self)
    }
}

impl Shard {
    /// Handles a message from another shard.
    pub fn handle_message(&mut self, from: ShardId, message: Message) {
        self.deliver(from, message.into());
    }

    /// The next message for the shard `to`.
    pub fn poll_message(&mut self, to: ShardId) -> Option<Message> {
        self.next_message(to).map(Into::into)
    }

    /// Keeps a message that the queue to `to` had no room for; it is the first to be polled again.
    pub fn take_back(&mut self, to: ShardId, message: Message) {
        self.outbox.push_front(to, message.into());
    }
}
