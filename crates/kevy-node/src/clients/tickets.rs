//! Gives the mail of batches the order that one thread would have given it (decision 0007).
//!
//! While somebody observes that order, a batch takes a *ticket* with its place in the order of the stores. Its parts leave their
//! mail with the ticket. The last part sorts it by request, and it is posted once all earlier tickets are closed. The mail of other
//! units waits between the tickets.
//!
//! A listener's reply must follow the mail of earlier batches too. So it stands behind a *fence*, which a piece of mail lifts.

use super::Clients;
use super::mail::{Address, Letter, Mail};
use super::session::Session;
use super::tracking::broadcast::Broadcasts;
use crate::base::{Env, Mutation, Sharing};
use crate::store::{Dependencies, Stores};
use crossbeam_utils::CachePadded;
use kevy_proto::ids::ConnectionId;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicU64, AtomicUsize};

/// With so much mail behind an open ticket, no shard reads from clients.
const HELD_BYTES: usize = 8 * 1024 * 1024;

/// The sort key of a piece of mail within its batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    /// Where its request or key lies in the batch's input. For a blocked client that is served: where the serving unit ends.
    pub(super) offset: u32,
    /// For a served blocked client: the offset of the write that made its key ready.
    pub(super) ready_at: Option<u32>,
}

/// The place of one batch in the order of the mail.
#[derive(Debug)]
pub(crate) struct Ticket {
    pub(crate) number: u64,
    /// How many parts have not ended.
    missing: AtomicUsize,
    letters: Mutex<Vec<Letter>>,
}

/// The tickets of a process.
#[derive(Debug, Default)]
pub(super) struct Tickets {
    line: CachePadded<Mutex<Line>>,
    /// The number of the next ticket, and that of the first whose mail is not posted. Both change under the lock.
    next: AtomicU64,
    first: AtomicU64,
}

#[derive(Debug, Default)]
struct Line {
    /// One entry for each ticket whose mail is not posted yet, oldest first.
    places: VecDeque<Place>,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Place {
    /// The mail of the batch, once all of its parts have ended.
    own: Option<Vec<Letter>>,
    /// The mail of the units between this batch and the next.
    behind: Vec<Letter>,
    bytes: usize,
}

/// The unposted mail that a shard puts aside while it runs a part with a ticket.
pub(crate) struct Aside(Vec<Letter>, Broadcasts);

impl Line {
    /// Counts mail that is about to wait for an earlier batch towards the backpressure limit.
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

impl Clients {
    /// False if the mail of all batches so far is in the mailboxes.
    #[inline]
    pub(crate) fn has_open_tickets(&self) -> bool {
        let tickets = &self.shared.tickets;
        tickets.next.load(SeqCst) > tickets.first.load(SeqCst)
    }

    /// Takes a ticket for a batch whose queues are locked. Each of its `fences` is an offset, a session and a fence's number.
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

    /// Sets this shard's unposted mail aside before a batch part runs, since that mail belongs to later units.
    pub(crate) fn put_mail_aside(&mut self) -> Aside {
        self.post.position = Position::default();
        Aside(take(&mut self.post.outgoing), take(&mut self.broadcasts))
    }

    /// The next mail is that of the request or key at this offset of its batch. Offsets only rise within a part.
    #[inline]
    pub(crate) fn advance_position(&mut self, offset: u32) {
        self.post.position = self.post.position.max(Position {
            offset,
            ready_at: None,
        });
    }

    /// Leaves the mail of a part with its ticket. The part's store is still latched.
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

    /// A part has ended, or will never run. The last one closes the ticket.
    pub(crate) fn count_part(&self, env: &mut Env, stores: &Stores, ticket: &Ticket) {
        if ticket.missing.fetch_sub(1, SeqCst) > 1 {
            return;
        }
        let mut letters = take(&mut *ticket.letters.lock());
        if !env.is_mutant(Mutation::UnsortedMail) {
            letters.sort_by_cached_key(|letter| letter.position);
        }
        stores.count(Sharing::TicketLocks);
        let tickets = &self.shared.tickets;
        let mut line = tickets.line.lock();
        let at = (ticket.number - tickets.first.load(SeqCst)) as usize;
        let place = line.charge(stores, at, &letters);
        place.own = Some(letters);
        let before = line.bytes;
        while let Some(place) = line.places.pop_front_if(|place| place.own.is_some()) {
            line.bytes -= place.bytes;
            let letters = place.own.into_iter().flatten().chain(place.behind);
            self.shared.mailboxes.post(env, stores, letters);
            // The counter advances only after posting, because a unit that sees no open ticket posts without taking this lock.
            tickets.first.fetch_add(1, SeqCst);
        }
        stores.backpressure().note(before, line.bytes, HELD_BYTES);
        if before > HELD_BYTES && line.bytes <= HELD_BYTES {
            env.other_shards().for_each(|other| env.wake(other));
        }
    }

    /// Posts the mail of a unit. `first_queued` finds the first ticket in the queues of its latched stores: that batch follows the unit.
    pub(crate) fn post_before(
        &mut self,
        env: &mut Env,
        stores: &Stores,
        dependencies: &Dependencies,
        first_queued: impl FnOnce() -> Option<u64>,
    ) {
        self.set_dependencies(dependencies);
        if self.has_open_tickets() && !env.is_mutant(Mutation::OvertakingMail) {
            // The next ticket number is read before the queues, so a batch that is queued afterwards cannot have a lower one.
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

    /// Holds the session's next replies until all mail that precedes the running unit has arrived.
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
        // A session that is closing or moving was waiting only for its fences.
        if (session.is_input_closed || session.is_leaving) && !session.replies.has_fences() {
            self.resumed.push_back(slot);
        }
        self.note_delivery(env, slot);
    }
}
