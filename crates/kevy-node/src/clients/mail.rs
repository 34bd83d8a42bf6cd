//! Mail: output that a command produces for other sessions, such as messages, invalidations, `MONITOR` lines and
//! replies of blocked clients.
//!
//! A unit (a command, transaction or script) posts all of its mail at once, before it releases its locks. So every shard receives mail
//! in the order in which the units took effect. Queues between pairs of shards could not guarantee that.
//!
//! A batch of requests runs on several partitions of the keyspace in parallel, so its mail is sorted into request order
//! before it is posted ([`tickets`](super::tickets)).

use super::Clients;
use super::mailboxes::MAILBOX_BYTES;
use super::session::Session;
use super::subscriptions::Publication;
use super::tickets::Position;
use super::tracking::Invalidation;
use super::tracking::broadcast::Broadcast;
use crate::base::{Env, Slot};
use crate::metrics::Metrics;
use crate::store::{Dependencies, Stores};
use bytes::{Bytes, BytesMut};
use kevy_proto::ids::{ConnectionId, ShardId};
use smallvec::SmallVec;
use std::sync::Arc;
use std::time::Duration;

/// An item to deliver to the sessions of one shard.
#[derive(Debug)]
pub(crate) enum Mail {
    /// A message for the shard's subscribers, except for the given session.
    Publication(Publication, Option<Slot>),
    /// A publication for shard 0, which sends it to the replicas.
    Relay(Publication),
    /// Encoded messages for one connection.
    Push(ConnectionId, BytesMut),
    Invalidation(Invalidation),
    /// A `CLIENT TRACKING BCAST` invalidation: changed keys with a prefix that `listener` has registered. `to` is the listener, or its
    /// `REDIRECT` target.
    Broadcast {
        listener: ConnectionId,
        to: ConnectionId,
        keys: Arc<Broadcast>,
    },
    /// Tells a session that all earlier push messages have arrived, so that it can send the replies that had to follow them. The number
    /// identifies the wait (a fence).
    Fence(ConnectionId, u64),
    MonitorLine(Bytes),
    /// The reply of a blocked client, and how long its command took if that has run.
    Served(ConnectionId, BytesMut, Option<Duration>),
    /// A session that moves from another shard to the receiving one.
    Session(Box<Session>),
}

/// The receivers of a message for other sessions.
#[derive(Debug)]
pub(crate) enum Address {
    Shard(ShardId),
    /// The shard that has this connection when the mail is posted.
    Connection(ConnectionId),
    /// The shards of the clients that have cached the key of an [`Invalidation::Key`].
    Readers,
    /// The shards that had subscribers when a [`Mail::Publication`] was made.
    Subscribers(SmallVec<[ShardId; 8]>),
}

impl Mail {
    /// The estimated size of the mail.
    pub(super) fn len_bytes(&self) -> usize {
        let payload = match self {
            Self::Publication(publication, _) | Self::Relay(publication) => {
                publication.channel.len() + publication.message.len()
            }
            Self::Invalidation(_) | Self::Session(_) | Self::Fence(..) => 0,
            Self::Broadcast { keys, .. } => keys.len_bytes(),
            Self::MonitorLine(line) => line.len(),
            Self::Served(_, reply, _) | Self::Push(_, reply) => reply.len(),
        };
        payload + size_of::<(Self, Dependencies)>()
    }
}

/// A message for other sessions that has not been posted to a shard's mailbox yet.
#[derive(Debug)]
pub(super) struct Letter {
    pub(super) to: Address,
    pub(super) mail: Mail,
    pub(super) position: Position,
    /// How many sessions had moved between shards when this message was made. If the count has changed since, a receiver may be on
    /// another shard.
    pub(super) moves_seen: u64,
    /// The writes that must be durable and replicated before receivers may see this mail. Set when the sending command ends.
    pub(super) dependencies: Dependencies,
}

impl Post {
    pub(super) fn check(&self) {
        assert!(self.delivering.is_empty(), "mail is delivered in one go");
    }
}

/// One shard's state for sending and delivering messages to other sessions, such as publications and invalidations.
#[derive(Debug, Default)]
pub(super) struct Post {
    pub(super) outgoing: Vec<Letter>,
    /// The position of the running request in its pipelined batch. The messages that the batch produces are sorted by it.
    pub(super) position: Position,
    /// The process-wide count of session moves between shards, as of the last time that this shard sent messages to other sessions.
    pub(super) moves_seen: u64,
    /// The writes that must be durable and replicated before clients may see the message that is being delivered.
    delivering: Dependencies,
    /// Sessions that push messages have pushed over their output limit. One of them may be running a command, so they are closed later.
    overflowing: Vec<Slot>,
    /// The bytes of messages that this shard has taken from its mailbox and delivered in this event-loop iteration.
    delivered_bytes: usize,
}

impl Clients {
    /// Shrinks the buffers that a burst of messages for other sessions has grown.
    pub(super) fn release_mail_buffers(&mut self, env: &Env) {
        self.post.outgoing.shrink_to_fit();
        self.post.overflowing.shrink_to_fit();
        if let Some(mut own) = self.shared.mailboxes.lock(env.id()) {
            own.mail.shrink_to_fit();
        }
    }

    /// Queues a message for other sessions, to be posted when the running command, transaction or script ends.
    pub(super) fn mail(&mut self, to: Address, mail: Mail) {
        self.post.outgoing.push(self.letter(to, mail));
    }

    pub(super) fn letter(&self, to: Address, mail: Mail) -> Letter {
        Letter {
            to,
            mail,
            position: self.post.position,
            moves_seen: self.post.moves_seen,
            dependencies: Dependencies::default(),
        }
    }

    /// Queues for the session the messages that its own transaction has published so far. Call it before the session changes its
    /// subscriptions within `EXEC`, since the old subscriptions apply to those messages.
    pub(crate) fn address_own_messages(&mut self, env: &Env, session: &mut Session) {
        session.has_own_mail = true;
        let mut messages = BytesMut::new();
        for Letter { mail, .. } in &mut self.post.outgoing {
            if let Mail::Publication(publication, except @ None) = mail {
                *except = Some(session.slot);
                self.subscriptions
                    .encode_for(session, publication, &mut messages);
            }
        }
        self.mail(Address::Shard(env.id()), Mail::Push(session.id, messages));
    }

    /// Sends the publications, invalidations and other messages that the last command queued to the receivers' shards, after those of all
    /// earlier requests. Like the sender's reply, they reach clients only once the command's writes are durable and replicated.
    pub(crate) fn post_mail(
        &mut self,
        env: &mut Env,
        stores: &Stores,
        dependencies: &Dependencies,
    ) {
        if self.has_outgoing_mail() {
            self.post_before(env, stores, dependencies, || None);
        }
    }

    #[inline]
    pub(crate) fn has_outgoing_mail(&self) -> bool {
        !self.post.outgoing.is_empty()
    }

    #[inline]
    pub(crate) fn has_unposted_mail(&self) -> bool {
        !self.broadcasts.is_empty() || !self.post.outgoing.is_empty()
    }

    /// The current end of the list of outgoing messages, so that [`Clients::insert_mail`] can insert a message there later.
    pub(crate) fn next_mail_place(&self) -> usize {
        self.post.outgoing.len()
    }

    /// Like [`Clients::mail`], but inserts the mail at index `place` of the outgoing list.
    pub(crate) fn insert_mail(&mut self, place: usize, to: ShardId, mail: Mail) {
        self.post
            .outgoing
            .insert(place, self.letter(Address::Shard(to), mail));
    }

    /// Drops the messages that an aborted command or script has queued, and forgets the keys for which it would unblock clients.
    pub(crate) fn discard_mail(&mut self) {
        self.post.outgoing.clear();
        self.blocking.forget_ready();
    }

    pub(crate) fn poll_overflowing(&mut self) -> Option<Slot> {
        self.post.overflowing.pop()
    }

    /// Takes the sessions that have moved to this shard out of its mailbox, and registers them. Other mail
    /// stays there, because it cannot be delivered in the middle of a script.
    #[cold]
    pub(crate) fn adopt_mailed_sessions(&mut self, env: &mut Env) {
        let Some(mut mailbox) = self.shared.mailboxes.lock(env.id()) else {
            return;
        };
        let mut is_first = true;
        let is_taken = |(mail, _): &mut (Mail, Dependencies)| {
            let Mail::Session(session) = mail else {
                is_first = false;
                return false;
            };
            // A subscriber must stay behind the earlier messages in this mailbox. It got them on its old shard, and would get them again
            // if it were registered here before they are delivered.
            is_first || !session.is_listening()
        };
        let taken: Vec<_> = mailbox.mail.extract_if(.., is_taken).collect();
        drop(mailbox);
        for (mail, _) in taken {
            if let Mail::Session(session) = mail {
                self.adopt(env, session);
            }
        }
    }

    #[inline]
    pub(crate) fn has_mail(&self, env: &Env) -> bool {
        self.shared.mailboxes.has_mail(env.id())
    }

    /// Delivers the messages in this shard's mailbox to its sessions. Takes no latch and closes no session.
    pub(crate) fn deliver_mail(&mut self, env: &mut Env, metrics: &Metrics, stores: &Stores) {
        let mailbox = self.shared.mailboxes.take(env.id());
        self.post.delivered_bytes = mailbox.bytes;
        for (mail, dependencies) in mailbox.mail {
            self.post.delivering = dependencies;
            match mail {
                Mail::Publication(publication, except) => self.deliver(env, &publication, except),
                Mail::Relay(publication) => self.relay.add(stores, publication),
                Mail::Push(connection, messages) => {
                    self.push_message(env, connection, |_, out| *out = messages);
                }
                Mail::Invalidation(invalidation) => self.take_invalidation(env, invalidation),
                Mail::Broadcast { listener, to, keys } => {
                    self.take_broadcast(env, (listener, to), &keys);
                }
                Mail::Fence(connection, number) => self.lift_fence(env, connection, number),
                Mail::MonitorLine(line) => self.take_lines(env, &line),
                Mail::Served(connection, reply, took) => {
                    self.take_served(env, metrics, connection, reply, took);
                }
                Mail::Session(session) => self.adopt(env, session),
            }
        }
        self.post.delivering = Dependencies::default();
    }

    /// Whether reading from clients is paused because a mailbox is full, while messages that this shard has already delivered still count
    /// towards the limit. [`Clients::make_room_for_mail`] subtracts them.
    #[inline]
    pub(crate) fn holds_up_senders(&self, stores: &Stores) -> bool {
        self.post.delivered_bytes > 0 && stores.backpressure().is_on()
    }

    /// Subtracts the delivered messages from the size of this shard's mailbox, so that paused senders can resume. Call it after the shard
    /// has tried to write them to the sockets.
    #[inline]
    pub(crate) fn make_room_for_mail(&mut self, env: &mut Env, stores: &Stores) {
        if self.post.delivered_bytes == 0 {
            return;
        }
        let Some(mut mailbox) = self.shared.mailboxes.lock(env.id()) else {
            return;
        };
        let before = mailbox.bytes;
        mailbox.bytes -= std::mem::take(&mut self.post.delivered_bytes);
        stores
            .backpressure()
            .note(before, mailbox.bytes, MAILBOX_BYTES);
        if before > MAILBOX_BYTES {
            env.other_shards().for_each(|other| env.wake(other));
        }
    }

    /// As [`Clients::deliver_mail`], while `session` is running and therefore not in the session table.
    #[cold]
    pub(crate) fn deliver_mail_beside(
        &mut self,
        env: &mut Env,
        metrics: &Metrics,
        stores: &Stores,
        session: &mut Session,
    ) {
        let slot = session.slot;
        let placeholder = Session::anonymous(env, session.client.version);
        self.sessions[slot.index()] = Some(Box::new(std::mem::replace(session, placeholder)));
        self.deliver_mail(env, metrics, stores);
        if let Some(taken) = self.take_session(slot) {
            *session = *taken;
        }
    }

    /// Schedules the output of a session that has just received a message, and checks its memory and output limits.
    pub(super) fn note_delivery(&mut self, env: &mut Env, slot: Slot) {
        if let Some(Some(session)) = self.sessions.get_mut(slot.index()) {
            session.dependencies.merge(&self.post.delivering);
        }
        self.announce_output(env, slot);
        if self.count_memory(env, slot) || self.is_overflowing(env, slot) {
            self.post.overflowing.push(slot);
        }
    }
}
