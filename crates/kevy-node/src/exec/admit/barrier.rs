//! Keeps a `PUBLISH` from overtaking a `SUBSCRIBE` that has arrived, but that its shard has not read yet.
//!
//! Some clients send `SUBSCRIBE`, do not wait for the confirmation, and start the work whose result is published. In one thread the
//! subscription is always read first. So a message that would reach nobody waits until every shard has read its connections once
//! more. Sessions share a barrier, and one covers all the input that a session has at its start. A shard that the host
//! knows to be idle has nothing to read, and is not woken.

use crate::base::Slot;
use crate::clients::{Session, State};
use crate::exec::control::ControlMessage;
use crate::exec::parse::command_table::{Found, Handler};
use crate::shard::Shard;
use kevy_proto::command::Kind;
use kevy_proto::ids::{ConnectionId, ShardId};
use kevy_proto::resp::Args;

/// A barrier delays a `PUBLISH` without subscribers until every shard has read its connections, which may
/// hold a `SUBSCRIBE`. A session is in a list at most once, and a shard has one barrier under way at most.
#[derive(Debug, Default)]
pub(in crate::exec) struct Barrier {
    /// Whether a `PUBLISH` may be delayed at all. False with a single shard, and until the event loop first
    /// reports that it has polled the connections.
    is_enabled: bool,
    /// Sessions whose `PUBLISH` waits until all shards have read their connections: in the next round, and in the current one.
    next: Vec<(ConnectionId, Slot)>,
    current: Vec<(ConnectionId, Slot)>,
    /// How many shards have not yet confirmed that they have read their connections.
    awaited: u16,
    /// How many sessions had moved between shards when the shards were asked to read their connections. If it changes, an unread
    /// `SUBSCRIBE` may have been missed.
    moves: u64,
    /// The shards are reading their connections a second time, because a session moved during the first. No session may move until they
    /// are done.
    is_repeated: bool,
    /// The shards that wait for this one to read its connections: those that asked before its last poll, and those that asked since.
    due: Vec<ShardId>,
    asked: Vec<ShardId>,
}

impl Barrier {
    /// Whether this shard must ask the others to read their connections for a `PUBLISH`, or answer such a request. The event loop must
    /// not sleep then.
    pub(in crate::exec) fn is_due(&self) -> bool {
        !self.asked.is_empty() || (self.awaited == 0 && !self.next.is_empty())
    }
}

impl Shard {
    /// Parks a session whose `PUBLISH` has no subscribers until all shards have read their connections. Returns whether it waits.
    #[inline]
    pub(in crate::exec) fn wait_for_barrier(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        if !self.exec.barrier.is_enabled
            || session.has_passed_barrier
            || self.durability.is_starting()
        {
            return false;
        }
        let is_unheard = |found: Found, args: Args<'_>| match found.handler {
            Handler::Node(row) if row.kind.publishes() => !self.clients.directory().has_receivers(
                self.env.id(),
                args.at(1),
                row.kind == Kind::ShardPublish,
            ),
            Handler::Node(_) | Handler::Engine(_) => false,
        };
        let must_wait = match (&session.queue, found.handler) {
            (None, _) => is_unheard(found, args),
            (Some(queue), Handler::Node(row)) if row.kind == Kind::Exec => queue
                .iter()
                .any(|queued| is_unheard(self.commands.found(queued.index), queued.request.args())),
            (Some(_), _) => false,
        };
        if must_wait {
            session.state = State::Parked;
            self.exec.barrier.next.push((session.id, session.slot));
        }
        must_wait
    }

    /// Records that the host has polled the connections. Once they are read, this shard can tell the shards
    /// that have asked so far that it has no unread `SUBSCRIBE`.
    pub(crate) fn note_polled(&mut self) {
        let is_shared = self.shards() > 1;
        let barrier = &mut self.exec.barrier;
        barrier.is_enabled = is_shared;
        barrier.due.append(&mut barrier.asked);
    }

    /// Tells the waiting shards that this one has read its connections, and asks all shards to do the same if
    /// a `PUBLISH` waits here. `retain_busy` removes the shards that have no unread input.
    pub(crate) fn note_read(&mut self, retain_busy: impl FnOnce(&mut Vec<ShardId>)) {
        while let Some(shard) = self.exec.barrier.due.pop() {
            self.send_control(shard, ControlMessage::BarrierPassed);
        }
        let barrier = &mut self.exec.barrier;
        if barrier.awaited == 0 && !barrier.next.is_empty() {
            std::mem::swap(&mut barrier.current, &mut barrier.next);
            barrier.moves = self.clients.moves();
            let mut asked = self.env.other_shards().collect();
            retain_busy(&mut asked);
            barrier.awaited = asked.len() as u16 + 1;
            barrier.asked.push(self.env.id());
            for shard in asked {
                self.send_control(shard, ControlMessage::Barrier);
            }
        }
    }

    pub(crate) fn has_due_barrier(&self) -> bool {
        self.exec.barrier.is_due()
    }

    pub(crate) fn take_barrier(&mut self, from: ShardId) {
        self.exec.barrier.asked.push(from);
    }

    pub(crate) fn count_barrier_passed(&mut self) {
        self.exec.barrier.awaited -= 1;
        if self.exec.barrier.awaited > 0 {
            return;
        }
        let barrier = &mut self.exec.barrier;
        if std::mem::take(&mut barrier.is_repeated) {
            self.clients.end_sweep();
        } else if barrier.moves != self.clients.moves() {
            // Ask all shards to read their connections again: one with an unread `SUBSCRIBE` may have moved to a shard that had already
            // answered.
            self.clients.begin_sweep();
            barrier.is_repeated = true;
            return barrier.next.append(&mut barrier.current);
        }
        for (connection, slot) in std::mem::take(&mut self.exec.barrier.current) {
            if let Some(session) = self.clients.session_of(connection) {
                session.has_passed_barrier = true;
                self.unpark(slot);
            }
        }
    }
}
