//! Orders the mail of batches (messages, invalidations and the like) as a single thread would have produced it (decision 0007).
//!
//! While any client can observe that order, each batch takes a numbered *ticket* when it is queued at the stores. Each
//! part of the batch adds its mail to the ticket. The last part sorts the mail by request, and it is posted once all
//! earlier tickets are closed. Mail from unbatched commands is queued between the tickets.
//!
//! The reply to a subscriber or tracking client must follow the mail of earlier batches too. A *fence* holds the reply
//! until a `Mail::Fence` arrives.

use super::Clients;
use super::mail::{Address, Letter, Mail};
use super::session::Session;
use super::tracking::broadcast::Broadcasts;
use crate::base::{Env, Sharing};
use crate::store::{Dependencies, Stores};
use crossbeam_utils::CachePadded;
use kevy_proto::ids::ConnectionId;
use kevy_proto::mutant;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};

/// Publications and invalidations wait for earlier pipelined batches to finish. While more than this many bytes wait, no shard reads from
/// clients.
const HELD_BYTES: usize = 8 * 1024 * 1024;

/// The sort key that puts a batch's notifications and other messages in request order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// The byte offset, in the pipeline's input, of the request or key that caused the message. For the reply to a blocked client, it is
    /// the end of the command or transaction that unblocked it.
    pub(super) offset: u32,
    /// For a served blocked client: the offset of the write that made its key ready.
    pub(super) ready_at: Option<u32>,
}

/// Collects the messages that one batch produces for other sessions, and fixes their position in the delivery order.
#[derive(Debug)]
pub(crate) struct Ticket {
    pub(crate) number: u64,
    /// How many stores have not finished their part of the batch.
    missing: AtomicUsize,
    letters: Mutex<Vec<Letter>>,
}

/// The process-wide queue that delivers the messages of batches in submission order. Each batch has a numbered ticket in it.
#[derive(Debug, Default)]
pub(super) struct Tickets {
    line: CachePadded<Mutex<Line>>,
    /// Batches of requests are numbered in submission order. `next` is the number for the next batch, and `first` that of the oldest
    /// batch whose messages to other sessions are unsent. Both change under the lock.
    next: AtomicU64,
    first: AtomicU64,
}

#[derive(Debug, Default)]
struct Line {
    /// One entry for each batch whose messages are not posted yet, oldest first.
    places: VecDeque<Place>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Place {
    /// The messages that the batch has produced, once it has run on all of its stores.
    own: Option<Vec<Letter>>,
    /// The messages of the unbatched commands that ran between this batch and the next.
    behind: Vec<Letter>,
    bytes: usize,
}

/// A shard's own unsent messages for other sessions. They are saved while the shard runs queued requests of a batch, so that the two sets
/// of messages do not mix.
pub(crate) struct Aside(Vec<Letter>, Broadcasts);

impl Line {
    /// Counts messages towards the backpressure limit while they wait for an earlier batch. Returns the queue entry at index `at`.
    fn charge(&mut self, stores: &Stores, at: usize, letters: &[Letter]) -> &mut Place {
        let bytes = size_of::<Place>()
            + letters
                .iter()
                .map(|letter| letter.mail.len_bytes())
                .sum::<usize>();
        stores
            .backpressure()
            .note(self.bytes, self.bytes + bytes, HELD_BYTES);
        self.bytes += bytes;
        self.places[at].bytes += bytes;
        &mut self.places[at]
    }
}

impl Ticket {
    /// Takes the messages that the batch has produced on all stores, in the order of its requests.
    fn take_letters(&self, env: &Env) -> Vec<Letter> {
        let mut letters = take(&mut *self.letters.lock());
        mutant!(env, UnsortedMail => return letters);
        letters.sort_by_cached_key(|letter| letter.position);
        letters
    }
}

impl Clients {
    /// Whether some batch of requests is unfinished, or has yet to send its messages (such as invalidations) to other sessions.
    #[inline]
    pub(crate) fn has_open_tickets(&self) -> bool {
        let tickets = &self.shared.tickets;
        tickets.next.load(SeqCst) > tickets.first.load(SeqCst)
    }

    /// Reserves a batch's place in the order in which messages are delivered to other sessions. The caller must have locked the queues of
    /// the batch's stores. Each of `fences` names replies that wait for earlier messages: an offset in the batch's input, the connection,
    /// and the number under which it holds the replies.
    pub(crate) fn take_ticket(
        &self,
        stores: &Stores,
        parts: usize,
        fences: impl Iterator<Item = (u32, ConnectionId, u64)>,
    ) -> Arc<Ticket> {
        assert!(parts > 0, "the last part closes the ticket");
        let lift = |(offset, to, number)| Letter {
            position: Position {
                offset,
                ready_at: None,
            },
            ..self.letter(Address::Connection(to), Mail::Fence(to, number))
        };
        stores.count(Sharing::TicketLocks);
        let mut line = self.shared.tickets.line.lock();
        line.places.push_back(Place::default());
        let number = self.shared.tickets.next.fetch_add(1, SeqCst);
        drop(line);
        Arc::new(Ticket {
            number,
            missing: AtomicUsize::new(parts),
            letters: Mutex::new(fences.map(lift).collect()),
        })
    }

    /// Removes and returns this shard's unsent messages for other sessions, before it runs queued requests of a batch. Those messages
    /// come from later commands, so they must not be sent with the batch's.
    pub(crate) fn put_mail_aside(&mut self) -> Aside {
        self.post.position = Position::default();
        Aside(take(&mut self.post.outgoing), take(&mut self.broadcasts))
    }

    /// Attributes subsequent notifications to the request or key at `offset` in the batch's input. Offsets
    /// only rise within one store's part of a batch.
    #[inline]
    pub(crate) fn advance_position(&mut self, offset: u32) {
        self.post.position = self.post.position.max(Position {
            offset,
            ready_at: None,
        });
    }

    /// Call this after a batch's requests have run on one store, while still holding its latch. Moves the messages that they produced for
    /// other sessions to the batch's `ticket`, and restores the shard's own messages from `aside`.
    pub(crate) fn end_part(
        &mut self,
        (env, stores): (&mut Env, &Stores),
        ticket: &Ticket,
        aside: Aside,
        dependencies: &Dependencies,
    ) {
        self.advance_position(u32::MAX);
        self.mail_broadcasts();
        if self.has_outgoing_mail() {
            self.set_dependencies(dependencies);
            self.post.moves_seen = self.moves();
            ticket.letters.lock().append(&mut self.post.outgoing);
        }
        Aside(self.post.outgoing, self.broadcasts) = aside;
        self.count_part(env, stores, ticket);
    }

    /// Records that one store has finished or cancelled its share of a batch. After the last store, the batch's messages for other
    /// sessions are sent, as soon as all earlier messages have been.
    pub(crate) fn count_part(&self, env: &mut Env, stores: &Stores, ticket: &Ticket) {
        if ticket.missing.fetch_sub(1, SeqCst) > 1 {
            return;
        }
        let letters = ticket.take_letters(env);
        stores.count(Sharing::TicketLocks);
        let tickets = &self.shared.tickets;
        let mut line = tickets.line.lock();
        let at = (ticket.number - tickets.first.load(SeqCst)) as usize;
        let place = line.charge(stores, at, &letters);
        debug_assert!(place.own.is_none(), "only the last part closes a ticket");
        place.own = Some(letters);
        let before = line.bytes;
        while let Some(place) = line.places.pop_front_if(|place| place.own.is_some()) {
            line.bytes -= place.bytes;
            let letters = place.own.into_iter().flatten().chain(place.behind);
            self.shared.mailboxes.post(env, stores, letters);
            // Advance the counter only after the messages are sent. A command that sees no unfinished batch sends its own without this
            // lock, and could overtake them.
            tickets.first.fetch_add(1, SeqCst);
        }
        stores.backpressure().note(before, line.bytes, HELD_BYTES);
        if before > HELD_BYTES && line.bytes <= HELD_BYTES {
            env.other_shards().for_each(|other| env.wake(other));
        }
    }

    /// Sends a single command's messages to other sessions, or queues them behind the unfinished batches that ran before the command.
    /// `first_queued` returns the number of the first batch that still waits for the stores that the command has locked, and so runs
    /// after it.
    pub(crate) fn post_before(
        &mut self,
        env: &mut Env,
        stores: &Stores,
        dependencies: &Dependencies,
        first_queued: impl FnOnce() -> Option<u64>,
    ) {
        self.set_dependencies(dependencies);
        let may_have_to_wait = self.has_open_tickets();
        mutant!(env, OvertakingMail, may_have_to_wait = false);
        if may_have_to_wait {
            // Read the next batch's number before the stores' queues, so that a batch that is queued afterwards cannot have a lower one.
            let tickets = &self.shared.tickets;
            let next = tickets.next.load(SeqCst);
            let follower = first_queued().map_or(next, |queued| queued.min(next));
            self.post.moves_seen = self.moves();
            stores.count(Sharing::TicketLocks);
            let mut line = tickets.line.lock();
            if let Some(at) = follower.checked_sub(tickets.first.load(SeqCst) + 1) {
                let place = line.charge(stores, at as usize, &self.post.outgoing);
                return place.behind.append(&mut self.post.outgoing);
            }
        }
        self.post.moves_seen =
            self.shared
                .mailboxes
                .post(env, stores, self.post.outgoing.drain(..));
    }

    fn set_dependencies(&mut self, dependencies: &Dependencies) {
        for letter in &mut self.post.outgoing {
            letter.dependencies.clone_from(dependencies);
        }
    }

    /// Holds the session's next replies until all push messages caused by earlier commands have reached it.
    pub(crate) fn fence_replies(&mut self, session: &mut Session) {
        let fence = Mail::Fence(session.id, session.replies.begin_fence());
        self.mail(Address::Connection(session.id), fence);
    }

    pub(super) fn lift_fence(&mut self, env: &mut Env, connection: ConnectionId, number: u64) {
        let Some(session) = self.session_of(connection) else {
            return;
        };
        session.replies.lift_fence(number);
        let slot = session.slot;
        // A session that is closing or moving to another shard can proceed once none of its replies waits for push messages.
        if (session.is_input_closed || session.is_leaving) && !session.replies.has_fences() {
            self.resumed.push_back(slot);
        }
        self.note_delivery(env, slot);
    }
}
