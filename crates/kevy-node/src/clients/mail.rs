//! Output that a unit makes for other sessions: messages, invalidations, lines for monitors, replies of blocked clients.
//!
//! A unit posts all of its mail at once, before it releases its latches. So every shard receives mail in the order in which
//! the units took effect, which queues between pairs of shards cannot give.
//!
//! A session that moves to another shard is mail too. Addresses are resolved under the lock that a move takes, so each piece of
//! mail finds its session exactly once: on the old shard before the move, or on the new one behind the session.

use super::Clients;
use super::session::Session;
use super::subscriptions::Publication;
use super::tracking::Invalidation;
use crate::base::{Env, Mutation, Slot};
use crate::metrics::Metrics;
use crate::store::{Dependencies, Stores};
use bytes::{Bytes, BytesMut};
use crossbeam_utils::CachePadded;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use kevy_proto::ids::{ConnectionId, ShardId};
use parking_lot::Mutex;
use smallvec::SmallVec;
use std::collections::BTreeMap;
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
    /// A session of another shard, which is the receiver's from now on.
    Session(Box<Session>),
}

/// Where mail goes.
#[derive(Debug)]
pub(crate) enum Address {
    Shard(ShardId),
    /// The shard that has this connection when the mail is posted.
    Connection(ConnectionId),
    /// The shards of the readers that an [`Invalidation::Key`] names.
    Readers,
    /// The shards that had subscribers when a [`Mail::Publication`] was made.
    Subscribers(SmallVec<[ShardId; 8]>),
}

impl Mail {
    /// By estimate.
    fn len_bytes(&self) -> usize {
        let payload = match self {
            Self::Publication(publication, _) | Self::Relay(publication) => {
                publication.channel.len() + publication.message.len()
            }
            Self::Invalidation(_) | Self::Session(_) => 0,
            Self::MonitorLine(line) => line.len(),
            Self::Served(_, reply, _) | Self::Push(_, reply) => reply.len(),
        };
        payload + size_of::<(Self, Dependencies)>()
    }
}

/// The mail of all shards. Backpressure bounds it.
#[derive(Debug)]
pub(crate) struct Mailboxes {
    routes: CachePadded<Mutex<Routes>>,
    has_mail: Box<[CachePadded<AtomicBool>]>,
}

/// The mailboxes, and which of them each session has.
#[derive(Debug, Default)]
struct Routes {
    boxes: Vec<Mailbox>,
    /// The shards of the sessions that are not on the shard that their ids name.
    homes: HashMap<ConnectionId, ShardId, FixedState>,
    /// How often a session has moved.
    moves: u64,
    /// Messages between shards that concern all sessions, and are not handled yet.
    sweeps: usize,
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
            routes: Mutex::new(Routes {
                boxes: (0..shards).map(|_| Mailbox::default()).collect(),
                ..Routes::default()
            })
            .into(),
            has_mail: (0..shards).map(|_| CachePadded::default()).collect(),
        }
    }

    /// Locks the mailboxes. No receiver sees any of the new mail until all of it is in.
    fn open<'a>(&'a self, env: &'a mut Env, stores: &'a Stores) -> Posting<'a> {
        Posting {
            routes: self.routes.lock(),
            has_mail: &self.has_mail,
            env,
            stores,
        }
    }
}

/// The locked mailboxes.
pub(super) struct Posting<'a> {
    routes: parking_lot::MutexGuard<'a, Routes>,
    has_mail: &'a [CachePadded<AtomicBool>],
    env: &'a mut Env,
    stores: &'a Stores,
}

impl Posting<'_> {
    fn put(&mut self, to: ShardId, mail: Mail, dependencies: &Dependencies) {
        let mailbox = &mut self.routes.boxes[to.index()];
        if mailbox.mail.is_empty() {
            self.has_mail[to.index()].store(true, Ordering::SeqCst);
            if to != self.env.id() {
                self.env.wake(to);
            }
        }
        let before = mailbox.bytes;
        mailbox.bytes += mail.len_bytes();
        (self.stores.backpressure()).note(before, mailbox.bytes, MAILBOX_BYTES);
        mailbox.mail.push((mail, dependencies.clone()));
    }

    fn home(&self, connection: ConnectionId) -> ShardId {
        let moved = self.routes.homes.get(&connection).copied();
        moved
            .filter(|_| !self.env.is_mutant(Mutation::StaleAddress))
            .unwrap_or_else(|| connection.shard(self.env.shards()))
    }

    /// `moves_seen` is a count of moves from before the mail was made.
    fn route(&mut self, (to, mail): (Address, Mail), moves_seen: u64, after: &Dependencies) {
        match (to, mail) {
            (Address::Shard(shard), mail) => self.put(shard, mail, after),
            (Address::Connection(connection), mail) => self.put(self.home(connection), mail, after),
            (Address::Subscribers(mut shards), Mail::Publication(publication, except)) => {
                // A subscriber may have moved to any shard since the directory was read.
                if moves_seen != self.routes.moves {
                    shards = self.env.all_shards().collect();
                }
                for shard in shards {
                    let except = except.filter(|_| shard == self.env.id());
                    self.put(shard, Mail::Publication(publication.clone(), except), after);
                }
            }
            (
                Address::Readers,
                Mail::Invalidation(Invalidation::Key {
                    key,
                    readers,
                    cause,
                }),
            ) => {
                let mut by_shard: BTreeMap<ShardId, Vec<ConnectionId>> = BTreeMap::new();
                for reader in readers {
                    by_shard.entry(self.home(reader)).or_default().push(reader);
                }
                for (shard, readers) in by_shard {
                    let key = key.clone();
                    let invalidation = Invalidation::Key {
                        key,
                        readers,
                        cause,
                    };
                    self.put(shard, Mail::Invalidation(invalidation), after);
                }
            }
            (to, mail) => unreachable!("{to:?} is no address for {mail:?}"),
        }
    }

    /// Mails a session to the shard that has it from now on.
    pub(super) fn put_session(&mut self, to: ShardId, session: Box<Session>) {
        if to == session.id.shard(self.env.shards()) {
            self.routes.homes.remove(&session.id);
        } else {
            self.routes.homes.insert(session.id, to);
        }
        self.routes.moves += 1;
        self.put(to, Mail::Session(session), &Dependencies::default());
    }

    pub(super) fn env(&self) -> &Env {
        self.env
    }
}

impl Mailboxes {
    /// Locks the mailboxes for a move. `None` if a session that left now could miss mail or a sweep.
    pub(super) fn open_for_move<'a>(
        &'a self,
        env: &'a mut Env,
        stores: &'a Stores,
    ) -> Option<Posting<'a>> {
        let posting = self.open(env, stores);
        let (routes, env) = (&posting.routes, &posting.env);
        let is_clear = routes.boxes[env.id().index()].mail.is_empty()
            && (routes.sweeps == 0 || env.is_mutant(Mutation::MoveDuringQuestion));
        is_clear.then_some(posting)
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
    outgoing: Vec<(Address, Mail)>,
    /// The count of moves when this shard last posted.
    moves_seen: u64,
    /// What the mail that is being delivered has to wait for.
    delivering: Dependencies,
    /// Sessions that mail has pushed over their output limit. One may be at work, so they are closed later.
    overflowing: Vec<Slot>,
    /// Of this turn.
    delivered_bytes: usize,
}

impl Clients {
    /// Frees the room that a unit with much mail has taken.
    pub(super) fn release_mail_buffers(&mut self, env: &Env) {
        self.post.outgoing.shrink_to_fit();
        self.post.overflowing.shrink_to_fit();
        if let Some(own) = self
            .shared
            .mailboxes
            .routes
            .lock()
            .boxes
            .get_mut(env.id().index())
        {
            own.mail.shrink_to_fit();
        }
    }

    /// Adds to the mail of the unit at work.
    pub(super) fn mail(&mut self, to: Address, mail: Mail) {
        self.post.outgoing.push((to, mail));
    }

    /// The session is about to change its subscriptions within `EXEC`. Of what that has published so far it gets what it
    /// listens to now.
    pub(crate) fn address_own_messages(&mut self, env: &Env, session: &mut Session) {
        session.has_own_mail = true;
        let mut messages = BytesMut::new();
        for (_, mail) in &mut self.post.outgoing {
            if let Mail::Publication(publication, except @ None) = mail {
                *except = Some(session.slot);
                self.subscriptions
                    .encode_for(session, publication, &mut messages);
            }
        }
        self.mail(Address::Shard(env.id()), Mail::Push(session.id, messages));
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
            self.mail_broadcasts();
        }
        self.post_mail(env, stores, dependencies);
    }

    /// The place that the next mail of the unit will have.
    pub(crate) fn next_mail_place(&self) -> usize {
        self.post.outgoing.len()
    }

    /// As [`Clients::mail`], ahead of what was added since `place`.
    pub(crate) fn insert_mail(&mut self, place: usize, to: ShardId, mail: Mail) {
        self.post.outgoing.insert(place, (Address::Shard(to), mail));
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
        let mut posting = self.shared.mailboxes.open(env, stores);
        let moves_seen = std::mem::replace(&mut self.post.moves_seen, posting.routes.moves);
        for letter in self.post.outgoing.drain(..) {
            posting.route(letter, moves_seen, dependencies);
        }
    }

    /// How often a session of any shard has moved.
    pub(crate) fn moves(&self) -> u64 {
        self.shared.mailboxes.routes.lock().moves
    }

    /// A message that concerns all sessions of its receiver is sent. No session moves until [`Clients::end_sweep`], so that the
    /// shards together see each session exactly once.
    pub(crate) fn begin_sweep(&self) {
        self.shared.mailboxes.routes.lock().sweeps += 1;
    }

    pub(crate) fn end_sweep(&self) {
        let sweeps = &mut self.shared.mailboxes.routes.lock().sweeps;
        // A host may hand in a message that no shard has sent.
        *sweeps = sweeps.saturating_sub(1);
    }

    /// Forgets where a session was that has ended.
    pub(super) fn forget_home(&self, env: &Env, connection: ConnectionId) {
        if connection.shard(env.shards()) != env.id() {
            let mut routes = self.shared.mailboxes.routes.lock();
            routes.homes.remove(&connection);
        }
    }

    /// Takes the sessions out of this shard's mail and leaves the rest, which cannot be delivered in the middle of a script.
    #[cold]
    pub(crate) fn adopt_mailed_sessions(&mut self, env: &mut Env) {
        let mut routes = self.shared.mailboxes.routes.lock();
        let mut is_first = true;
        let is_taken = |(mail, _): &mut (Mail, Dependencies)| {
            let Mail::Session(session) = mail else {
                is_first = false;
                return false;
            };
            // A listener has got the earlier mail on its old shard, and would get it again.
            is_first || !session.is_listening()
        };
        let mail = &mut routes.boxes[env.id().index()].mail;
        let taken: Vec<_> = mail.extract_if(.., is_taken).collect();
        drop(routes);
        for (mail, _) in taken {
            if let Mail::Session(session) = mail {
                self.adopt(env, session);
            }
        }
    }

    #[inline]
    pub(crate) fn has_mail(&self, env: &Env) -> bool {
        self.shared.mailboxes.has_mail[env.id().index()].load(Ordering::SeqCst)
    }

    /// Hands this shard's mail to its sessions. Takes no latch and closes no session.
    pub(crate) fn deliver_mail(&mut self, env: &mut Env, metrics: &Metrics, stores: &Stores) {
        let mailboxes = &self.shared.mailboxes;
        let mut routes = mailboxes.routes.lock();
        let mailbox = &mut routes.boxes[env.id().index()];
        let all = std::mem::take(&mut mailbox.mail);
        self.post.delivered_bytes = mailbox.bytes;
        mailboxes.has_mail[env.id().index()].store(false, Ordering::SeqCst);
        drop(routes);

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
                Mail::Session(session) => self.adopt(env, session),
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
        let mailbox = &mut self.shared.mailboxes.routes.lock().boxes[env.id().index()];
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
