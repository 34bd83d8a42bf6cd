//! One mailbox for each shard, and the shard of each session.
//!
//! A sender locks all mailboxes that it posts to before it fills any. So any two shards receive their common mail in one order, and
//! senders with different receivers share no lock.
//!
//! A session that moves to another shard travels through the mailbox too. A move locks out all senders, so each item reaches its session
//! exactly once: on the old shard before the move, or on the new shard after the session has arrived.

use super::Clients;
use super::mail::{Address, Letter, Mail};
use super::read_mostly::ReadMostly;
use super::session::Session;
use super::tracking::Invalidation;
use crate::base::Env;
use crate::store::{Dependencies, Stores};
use crossbeam_utils::CachePadded;
use foldhash::fast::FixedState;
use hashbrown::HashMap;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::mutant;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use smallvec::SmallVec;
use std::sync::atomic::{AtomicBool, Ordering};

/// While a shard's queue of undelivered messages exceeds this size, no shard reads from clients. Otherwise publishers would outrun
/// delivery, since one event-loop iteration can send a subscriber only as much as its socket accepts.
pub(super) const MAILBOX_BYTES: usize = 1024 * 1024;

/// Each shard's queue of messages for its sessions, such as publications and invalidations. Backpressure bounds the queues.
#[derive(Debug)]
pub(super) struct Mailboxes {
    routes: ReadMostly<Routes>,
    boxes: Box<[CachePadded<Flagged>]>,
}

/// A mailbox, and whether it has mail.
type Flagged = (Mutex<Mailbox>, AtomicBool);

#[derive(Debug, Default)]
struct Routes {
    /// The current shard of each session that has left the shard encoded in its connection id.
    homes: HashMap<ConnectionId, ShardId, FixedState>,
    /// The total number of session moves between shards.
    moves: u64,
    /// The number of unfinished operations that must visit every session, such as `CLIENT LIST`. No session moves while it is nonzero.
    sweeps: usize,
}

#[derive(Debug, Default)]
pub(super) struct Mailbox {
    pub(super) mail: Vec<(Mail, Dependencies)>,
    /// The size of the queued messages, plus those delivered in this event-loop iteration. It is used for backpressure.
    pub(super) bytes: usize,
}

/// Messages, each with its destination shard and the writes that must be durable and replicated before a client sees it.
type Addressed = SmallVec<[(ShardId, Mail, Dependencies); 2]>;

impl Mailboxes {
    pub(super) fn new(shards: u16) -> Self {
        Self {
            routes: ReadMostly::new(shards),
            boxes: (0..shards).map(|_| CachePadded::default()).collect(),
        }
    }

    /// Locks a shard's mailbox. Returns `None` before the shard has received the shared state.
    pub(super) fn lock(&self, shard: ShardId) -> Option<MutexGuard<'_, Mailbox>> {
        Some(self.boxes.get(shard.index())?.0.lock())
    }

    #[inline]
    pub(super) fn has_mail(&self, shard: ShardId) -> bool {
        self.boxes[shard.index()].1.load(Ordering::SeqCst)
    }

    /// Drains a shard's mailbox. The bytes count for backpressure until [`Clients::make_room_for_mail`].
    pub(super) fn take(&self, shard: ShardId) -> Mailbox {
        let (mailbox, has_mail) = &*self.boxes[shard.index()];
        let mut mailbox = mailbox.lock();
        has_mail.store(false, Ordering::SeqCst);
        Mailbox {
            mail: std::mem::take(&mut mailbox.mail),
            bytes: mailbox.bytes,
        }
    }

    /// Adds messages to their destination shards' mailboxes atomically. Returns the total number of session moves so far.
    pub(super) fn post(
        &self,
        env: &mut Env,
        stores: &Stores,
        letters: impl Iterator<Item = Letter>,
    ) -> u64 {
        let (routes, mut addressed) = (self.routes.read(env.id()), Addressed::new());
        letters.for_each(|letter| routes.route(env, letter, &mut addressed));
        self.put(env, stores, &mut addressed);
        routes.moves
    }

    fn put(&self, env: &mut Env, stores: &Stores, addressed: &mut Addressed) {
        let mut receivers: SmallVec<[ShardId; 8]> = addressed.iter().map(|(to, ..)| *to).collect();
        // Locking the mailboxes in shard order prevents deadlock between senders.
        receivers.sort_unstable();
        receivers.dedup();
        let mut locked = SmallVec::<[_; 8]>::new();
        for &to in &receivers {
            let (mailbox, has_mail) = &*self.boxes[to.index()];
            let mailbox = mailbox.lock();
            if mailbox.mail.is_empty() {
                has_mail.store(true, Ordering::SeqCst);
                if to != env.id() {
                    env.wake(to);
                }
            }
            locked.push(mailbox);
        }
        for (to, mail, dependencies) in addressed.drain(..) {
            let mailbox = &mut locked[receivers.partition_point(|other| *other < to)];
            let before = mailbox.bytes;
            mailbox.bytes += mail.len_bytes();
            stores
                .backpressure()
                .note(before, mailbox.bytes, MAILBOX_BYTES);
            mailbox.mail.push((mail, dependencies));
        }
    }

    /// Stops all shards from sending messages to sessions, so that one session can move to another shard. Returns `None` if moving now
    /// could make it miss a message, or a command that visits all sessions.
    pub(super) fn open_for_move(&self, env: &Env) -> Option<Move<'_>> {
        let routes = self.routes.write();
        let is_visiting_sessions = routes.sweeps != 0;
        mutant!(env, MoveDuringQuestion, is_visiting_sessions = false);
        let is_clear = self.lock(env.id())?.mail.is_empty() && !is_visiting_sessions;
        is_clear.then_some(Move {
            mailboxes: self,
            routes,
        })
    }
}

/// A guard that locks out all senders while a session moves to another shard.
pub(super) struct Move<'a> {
    mailboxes: &'a Mailboxes,
    routes: MappedMutexGuard<'a, Routes>,
}

impl Move<'_> {
    /// Sends a session to shard `to`, and routes its future mail there.
    pub(super) fn put_session(
        mut self,
        env: &mut Env,
        stores: &Stores,
        to: ShardId,
        session: Box<Session>,
    ) {
        if to == session.id.shard(env.shards()) {
            self.routes.homes.remove(&session.id);
        } else {
            self.routes.homes.insert(session.id, to);
        }
        self.routes.moves += 1;
        let mut addressed = Addressed::new();
        addressed.push((to, Mail::Session(session), Dependencies::default()));
        self.mailboxes.put(env, stores, &mut addressed);
    }
}

impl Routes {
    fn home(&self, env: &Env, connection: ConnectionId) -> ShardId {
        let moved = self.homes.get(&connection).copied();
        mutant!(env, StaleAddress, moved = None);
        moved.unwrap_or_else(|| connection.shard(env.shards()))
    }

    fn route(&self, env: &Env, letter: Letter, addressed: &mut Addressed) {
        let mut put = |to, mail| addressed.push((to, mail, letter.dependencies.clone()));
        match (letter.to, letter.mail) {
            (Address::Shard(shard), mail) => put(shard, mail),
            (Address::Connection(connection), mail) => put(self.home(env, connection), mail),
            (Address::Subscribers(mut shards), Mail::Publication(publication, except)) => {
                // A subscriber may have moved to any shard since the publisher looked up the subscribers' shards.
                if letter.moves_seen != self.moves {
                    shards = env.all_shards().collect();
                }
                // `except` is a subscriber to skip, identified by a slot that is valid only on its own shard. That is always this shard:
                // only a transaction that has locked all stores sets `except`, and its messages are never left for another shard to send.
                for shard in shards {
                    let except = except.filter(|_| shard == env.id());
                    put(shard, Mail::Publication(publication.clone(), except));
                }
            }
            (
                Address::Readers,
                Mail::Invalidation(Invalidation::Key {
                    key,
                    mut readers,
                    cause,
                }),
            ) => {
                let home = |reader: &ConnectionId| self.home(env, *reader);
                readers.sort_by_cached_key(home);
                for neighbours in readers.chunk_by(|one, other| home(one) == home(other)) {
                    let invalidation = Invalidation::Key {
                        key: key.clone(),
                        readers: neighbours.to_vec(),
                        cause,
                    };
                    put(home(&neighbours[0]), Mail::Invalidation(invalidation));
                }
            }
            (to, mail) => unreachable!("{to:?} is no address for {mail:?}"),
        }
    }
}

impl Clients {
    /// The total number of session moves between shards.
    pub(crate) fn moves(&self) -> u64 {
        self.shared.mailboxes.routes.read(self.shard).moves
    }

    /// Stops sessions from moving between shards until [`Clients::end_sweep`]. An operation that visits the sessions of
    /// every shard then sees each session exactly once.
    pub(crate) fn begin_sweep(&self) {
        self.shared.mailboxes.routes.write().sweeps += 1;
    }

    pub(crate) fn end_sweep(&self) {
        let sweeps = &mut self.shared.mailboxes.routes.write().sweeps;
        // Saturate, because a host may deliver a query about all sessions without a matching call to `begin_sweep`.
        *sweeps = sweeps.saturating_sub(1);
    }

    /// Removes the routing entry of a closed session.
    pub(super) fn forget_home(&self, env: &Env, connection: ConnectionId) {
        if connection.shard(env.shards()) != env.id() {
            self.shared
                .mailboxes
                .routes
                .write()
                .homes
                .remove(&connection);
        }
    }
}
