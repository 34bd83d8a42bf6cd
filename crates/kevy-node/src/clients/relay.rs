//! Relays published messages to replicas and other members. The messages go through shard 0's mailbox, so they arrive
//! in execution order, after the publishing transaction or script has committed its writes.

use super::Clients;
use super::mail::{Address, Mail};
use super::subscriptions::Publication;
use crate::store::{BACKLOG_BYTES, Stores};
use bytes::Bytes;
use kevy_proto::ids::ShardId;
use std::sync::atomic::Ordering;

/// The publications on shard 0 that replication has not taken yet. Backpressure bounds them.
#[derive(Debug, Default)]
pub(super) struct Relay {
    publications: Vec<Publication>,
    bytes: usize,
}

impl Relay {
    pub(super) fn add(&mut self, stores: &Stores, publication: Publication) {
        let before = self.bytes;
        self.bytes +=
            publication.channel.len() + publication.message.len() + size_of::<Publication>();
        stores
            .backpressure()
            .note(before, self.bytes, BACKLOG_BYTES);
        self.publications.push(publication);
    }
}

impl Clients {
    /// Queues a published message for relaying, if that is on. It goes to the replicas, and to the other members unless
    /// it came from a member.
    #[inline]
    pub(crate) fn relay(
        &mut self,
        channel: &[u8],
        message: &[u8],
        sharded: bool,
        is_from_member: bool,
    ) {
        if self.shared.is_relaying.load(Ordering::Acquire) {
            self.mail_to_relay(channel, message, sharded, is_from_member);
        }
    }

    #[inline(never)]
    fn mail_to_relay(
        &mut self,
        channel: &[u8],
        message: &[u8],
        sharded: bool,
        is_from_member: bool,
    ) {
        let publication = Publication {
            origin: None,
            is_from_member,
            channel: Bytes::copy_from_slice(channel),
            message: Bytes::copy_from_slice(message),
            sharded,
        };
        self.mail(Address::Shard(ShardId(0)), Mail::Relay(publication));
    }

    /// On shard 0: sets whether published messages are relayed to replicas.
    pub(crate) fn set_relaying(&self, is_relaying: bool) {
        // Written only when it changes: every publisher reads this cache line.
        if self.shared.is_relaying.load(Ordering::Relaxed) != is_relaying {
            self.shared
                .is_relaying
                .store(is_relaying, Ordering::Release);
        }
    }

    /// On shard 0: whether publications wait for replication.
    pub(crate) fn has_relayed(&self) -> bool {
        !self.relay.publications.is_empty()
    }

    /// On shard 0: the messages waiting to be relayed that this node's own clients published, as opposed to other members.
    pub(crate) fn own_relayed(&self) -> impl Iterator<Item = &Publication> {
        let all = self.relay.publications.iter();
        all.filter(|publication| !publication.is_from_member)
    }

    /// On shard 0: takes the waiting publications, for replication.
    pub(crate) fn take_relayed(&mut self, stores: &Stores) -> Vec<Publication> {
        let relay = std::mem::take(&mut self.relay);
        stores.backpressure().note(relay.bytes, 0, BACKLOG_BYTES);
        relay.publications
    }
}
