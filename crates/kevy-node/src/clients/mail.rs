//! Output that a unit makes for other sessions: messages, invalidations, lines for monitors, replies of blocked clients.
//!
//! A unit posts all of its mail at once, before it releases its latches. So every shard receives mail in the order in which
//! the units took effect, which queues between pairs of shards cannot give.

use super::Clients;
use super::session::Session;
use super::subscriptions::Publication;
use super::tracking::Invalidation;
use crate::base::{Env, Slot};
use crate::metrics::Metrics;
use crate::store::{Dependencies, Stores};
use bytes::{Bytes, BytesMut};
use crossbeam_utils::CachePadded;
use kevy_proto::ids::{ConnectionId, ShardId};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// With so much mail for one turn of a shard, no shard reads from clients. A turn sends a subscriber no more than its socket takes.
const MAILBOX_BYTES: usize = 1024 * 1024;

/// Something for sessions of one shard.
#[derive(Debug)]
pub(crate) enum Mail {
    /// For the subscribers of the shard, perhaps but for one.
    Publication(Publication, Option<Slot>),
    /// For shard 0, which sends it to the replicas.
    Relay(Publication),
    /// Encoded messages for one connection.
    Push(ConnectionId, BytesMut),
    Invalidation(Invalidation),
    MonitorLine(Bytes),
    /// The reply of a blocked client, and how long it took to make.
    Served(ConnectionId, BytesMut, Duration),
}

impl Mail {
    /// By estimate.
    fn len_bytes(&self) -> usize {
        let payload = match self {
            Self::Publication(publication, _) | Self::Relay(publication) => {
                publication.channel.len() + publication.message.len()
            }
            Self::Invalidation(_) => 0,
            Self::MonitorLine(line) => line.len(),
            Self::Served(_, reply, _) | Self::Push(_, reply) => reply.len(),
        };
        payload + size_of::<(Self, Dependencies)>()
    }
}

/// The mail of all shards. Backpressure bounds it.
#[derive(Debug)]
pub(crate) struct Mailboxes {
    boxes: CachePadded<Mutex<Vec<Mailbox>>>,
    has_mail: Box<[CachePadded<AtomicBool>]>,
}

#[derive(Debug, Default)]
struct Mailbox {
    mail: Vec<(Mail, Dependencies)>,
    /// With what was delivered in the present turn.
    bytes: usize,
}

impl Mailboxes {
    pub(crate) fn new(shards: u16) -> Self {
        Self {
            boxes: Mutex::new((0..shards).map(|_| Mailbox::default()).collect::<Vec<_>>()).into(),
            has_mail: (0..shards).map(|_| CachePadded::default()).collect(),
        }
    }
}

impl Post {
    pub(super) fn check(&self) {
        assert!(self.delivering.is_empty(), "mail is delivered in one go");
    }
}

/// One shard's side of the mail.
#[derive(Debug, Default)]
pub(super) struct Post {
    outgoing: Vec<(ShardId, Mail)>,
    /// What the mail that is being delivered has to wait for.
    delivering: Dependencies,
    /// Sessions that mail has pushed over their output limit. One may be at work, so they are closed later.
    overflowing: Vec<Slot>,
    /// Of this turn.
    delivered_bytes: usize,
}

impl Clients {
    /// Adds to the mail of the unit at work.
    pub(super) fn mail(&mut self, to: ShardId, mail: Mail) {
        self.post.outgoing.push((to, mail));
    }

    /// The session is about to change its subscriptions within `EXEC`. Of what that has published so far it gets what it
    /// listens to now.
    pub(crate) fn address_own_messages(&mut self, env: &Env, session: &mut Session) {
        session.has_own_mail = true;
        let mut messages = BytesMut::new();
        for (to, mail) in &mut self.post.outgoing {
            if *to == env.id()
                && let Mail::Publication(publication, except @ None) = mail
            {
                *except = Some(session.slot);
                self.subscriptions
                    .encode_for(session, publication, &mut messages);
            }
        }
        self.mail(env.id(), Mail::Push(session.id, messages));
    }

    /// Posts the mail of the unit. Its receivers wait for what its sender waits for.
    #[inline]
    pub(crate) fn post_mail(
        &mut self,
        env: &mut Env,
        stores: &Stores,
        dependencies: &Dependencies,
    ) {
        if !self.post.outgoing.is_empty() {
            self.post_outgoing(env, stores, dependencies);
        }
    }

    #[inline]
    pub(crate) fn has_unposted_mail(&self) -> bool {
        !self.broadcasts.is_empty() || !self.post.outgoing.is_empty()
    }

    /// Posts what was mailed outside of units.
    pub(crate) fn post_all_mail(
        &mut self,
        env: &mut Env,
        stores: &Stores,
        dependencies: &Dependencies,
    ) {
        if !self.broadcasts.is_empty() {
            self.mail_broadcasts(env);
        }
        self.post_mail(env, stores, dependencies);
    }

    /// The place that the next mail of the unit will have.
    pub(crate) fn next_mail_place(&self) -> usize {
        self.post.outgoing.len()
    }

    /// As [`Clients::mail`], ahead of what was added since `place`.
    pub(crate) fn insert_mail(&mut self, place: usize, to: ShardId, mail: Mail) {
        self.post.outgoing.insert(place, (to, mail));
    }

    /// The unit is abandoned: nobody hears of it.
    pub(crate) fn discard_mail(&mut self) {
        self.post.outgoing.clear();
        self.blocking.forget_ready();
    }

    pub(crate) fn poll_overflowing(&mut self) -> Option<Slot> {
        self.post.overflowing.pop()
    }

    fn post_outgoing(&mut self, env: &mut Env, stores: &Stores, dependencies: &Dependencies) {
        let mailboxes = &self.shared.mailboxes;
        let mut boxes = mailboxes.boxes.lock();
        // All flags are set before the lock lets any receiver see any of the mail.
        for (to, mail) in self.post.outgoing.drain(..) {
            let mailbox = &mut boxes[to.index()];
            if mailbox.mail.is_empty() {
                mailboxes.has_mail[to.index()].store(true, Ordering::SeqCst);
                if to != env.id() {
                    env.wake(to);
                }
            }
            let before = mailbox.bytes;
            mailbox.bytes += mail.len_bytes();
            stores
                .backpressure()
                .note(before, mailbox.bytes, MAILBOX_BYTES);
            mailbox.mail.push((mail, dependencies.clone()));
        }
    }

    #[inline]
    pub(crate) fn has_mail(&self, env: &Env) -> bool {
        self.shared.mailboxes.has_mail[env.id().index()].load(Ordering::SeqCst)
    }

    /// Hands this shard's mail to its sessions. Takes no latch and closes no session.
    pub(crate) fn deliver_mail(&mut self, env: &mut Env, metrics: &Metrics, stores: &Stores) {
        let mailboxes = &self.shared.mailboxes;
        let mut boxes = mailboxes.boxes.lock();
        let mailbox = &mut boxes[env.id().index()];
        let all = std::mem::take(&mut mailbox.mail);
        self.post.delivered_bytes = mailbox.bytes;
        mailboxes.has_mail[env.id().index()].store(false, Ordering::SeqCst);
        drop(boxes);

        for (mail, dependencies) in all {
            self.post.delivering = dependencies;
            match mail {
                Mail::Publication(publication, except) => self.deliver(env, &publication, except),
                Mail::Relay(publication) => self.relay.add(stores, publication),
                Mail::Push(connection, messages) => {
                    self.push_message(env, connection, |_, out| *out = messages);
                }
                Mail::Invalidation(invalidation) => self.take_invalidation(env, invalidation),
                Mail::MonitorLine(line) => self.take_lines(env, &line),
                Mail::Served(connection, reply, took) => {
                    self.take_served(env, metrics, connection, reply, took);
                }
            }
        }
        self.post.delivering = Dependencies::default();
    }

    /// Whether senders may be waiting for [`Clients::make_room_for_mail`].
    #[inline]
    pub(crate) fn holds_up_senders(&self, stores: &Stores) -> bool {
        self.post.delivered_bytes > 0 && stores.backpressure().is_on()
    }

    /// A turn begins: what the last one has delivered was offered to the sockets.
    #[inline]
    pub(crate) fn make_room_for_mail(&mut self, env: &mut Env, stores: &Stores) {
        if self.post.delivered_bytes == 0 {
            return;
        }
        let mailbox = &mut self.shared.mailboxes.boxes.lock()[env.id().index()];
        let before = mailbox.bytes;
        mailbox.bytes -= std::mem::take(&mut self.post.delivered_bytes);
        stores
            .backpressure()
            .note(before, mailbox.bytes, MAILBOX_BYTES);
        if before > MAILBOX_BYTES {
            env.other_shards().for_each(|other| env.wake(other));
        }
    }

    /// As [`Clients::deliver_mail`], while `session` is at work and so out of the table.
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

    /// Something was added to the output of a session that is not at work.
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
