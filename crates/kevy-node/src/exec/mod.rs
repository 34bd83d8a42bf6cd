//! Runs the requests of clients so that all shards together behave as one single-threaded server (decision 0004).
//!
//! A *unit* is what must be atomic: a command, an `EXEC` or a script, with the blocked clients that it serves. It takes the
//! latches of its stores, runs by plain calls, commits its effects, posts its messages and releases the latches. A connection's
//! units run one after the other.

mod admission;
mod blocking;
mod changes;
mod claims;
mod dispatch;
mod eviction;
mod join;
mod keys;
mod mail;
mod multi;
mod mutation;
mod prefetch;
mod prepare;
mod questions;
pub(crate) mod queue;
mod reply_limit;
mod request;
mod scan;
mod unit;

pub(crate) use blocking::Blocked;
pub(crate) use changes::key_of;
pub(crate) use claims::Waiting;
pub use dispatch::Pipelines;
pub(crate) use mail::{Mail, Mailboxes};
pub use mutation::{Injection, Mutation};

use crate::host::Slot;
use crate::session::State;
use crate::shard::Shard;
use crate::store::Admission;
use kevy_proto::ids::{ConnectionId, ShardId};
use std::collections::VecDeque;

/// What a shard keeps to run requests.
#[derive(Debug, Default)]
pub(crate) struct Exec {
    unit: unit::Unit,
    pub(crate) reply_limit: reply_limit::ReplyLimit,
    plan: keys::Plan,
    admission: admission::View,
    blocking: blocking::Blocking,
    broadcasts: changes::Broadcasts,
    claims: claims::Claims,
    dispatch: dispatch::Dispatch,
    post: mail::Post,
    prefetcher: prefetch::Prefetcher,
    questions: questions::Questions,
    /// Sessions that waited and may have more requests.
    resumed: VecDeque<Slot>,
    /// Sessions that have used up their time slice, and go on in the next turn.
    yielded: Vec<Slot>,
    /// What sessions left in stores. A session may end where no latch can be taken, so it is removed before the next unit.
    leftovers: Vec<(ShardId, Leftover)>,
    injection: Injection,
}

#[derive(Clone, Copy, Debug)]
enum Leftover {
    Watches(ConnectionId),
    Waiter(ConnectionId),
    Listener(ConnectionId),
}

impl Exec {
    pub(crate) fn new(admission: Admission) -> Self {
        Self {
            admission: admission::View::new(admission),
            ..Self::default()
        }
    }
}

impl Shard {
    /// Does one piece of what units have left to do; false if nothing is left.
    pub(crate) fn advance_execution(&mut self) -> bool {
        if !self.exec.leftovers.is_empty() {
            self.remove_leftovers();
        } else if self.has_mail() {
            self.deliver_mail();
        } else if let Some(slot) = self.exec.post.poll_overflowing() {
            self.close_if_overflowing(slot);
        } else if let Some(slot) = self.exec.resumed.pop_front() {
            self.resume(slot);
        } else {
            return self.serve_postponed();
        }
        true
    }

    /// A connection listens for prefixes no more.
    pub(crate) fn stop_listening(&mut self, connection: ConnectionId) {
        let stores = (0..self.shards()).map(ShardId);
        self.exec
            .leftovers
            .extend(stores.map(|id| (id, Leftover::Listener(connection))));
    }

    fn remove_leftovers(&mut self) {
        while let Some((id, leftover)) = self.exec.leftovers.pop() {
            let store = self.latch_alone(id);
            match leftover {
                Leftover::Watches(connection) => store.watches.remove(connection),
                Leftover::Listener(connection) => store.tracking.remove_listener(connection),
                Leftover::Waiter(connection) => store.waiters.remove(connection),
            }
        }
        self.latches.release();
    }

    pub(crate) fn has_yielded(&self) -> bool {
        !self.exec.yielded.is_empty()
    }

    /// A turn begins.
    pub(crate) fn resume_yielded(&mut self) {
        for slot in std::mem::take(&mut self.exec.yielded) {
            self.unpark(slot);
        }
    }

    fn unpark(&mut self, slot: Slot) {
        if let Some(session) = self
            .session_mut(slot)
            .filter(|session| session.state == State::Parked)
        {
            session.state = State::Open;
            self.resume(slot);
        }
    }

    /// Goes on with the requests of a session that waited.
    pub(crate) fn resume(&mut self, slot: Slot) {
        let Some(mut session) = self.take_session(slot) else {
            return;
        };
        if std::mem::take(&mut session.is_throttled) {
            self.readable.push_back(slot);
        }
        self.execute_buffered(&mut session);
        self.return_session(session);
    }
}
