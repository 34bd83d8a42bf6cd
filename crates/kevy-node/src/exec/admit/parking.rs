//! A session *parks* when it needs a store that is closed by a long-lived lock (a claim). Its shard then takes a shared claim on every
//! store, in ascending order as all claimants do, and runs the parked sessions once it holds them all. So neither side starves.
//!
//! A session retries after a short delay if it needs a store held by a slow command, or a scope whose writer is
//! changing. So does a session that asks for the primary during a hand-over.

use crate::base::Slot;
use crate::clients::{Session, State};
use crate::exec::control::message::Message;
use crate::exec::parse::command_table::{Found, Handler};
use crate::scopes::messages::ScopeMessage;
use crate::shard::Shard;
use crate::store::Access;
use kevy_proto::ids::{ShardId, TransactionId};
use kevy_proto::resp::Args;
use kevy_proto::time::Instant;
use std::time::Duration;

/// How often sessions retry a store that a slow command holds.
const RETRY_INTERVAL: Duration = Duration::from_millis(1);
/// How often a request is retried while its scope (key prefix) is moving to another member. It is also retried whenever a scope's owner
/// changes.
const SCOPE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How often a `SENTINEL` request for the primary's address is retried while the primary is being
/// replaced.
const SUCCESSOR_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The sessions of one shard that wait to retry a request, for example because a reload has locked a store.
#[derive(Debug, Default)]
pub(in crate::exec) struct Parking {
    parked: Vec<Slot>,
    /// The id of the shared store locks that are being acquired for the waiting sessions.
    opening: Option<TransactionId>,
    /// The sessions that wait for a retry after a short delay, for example because a slow command holds their store.
    stalled: Vec<Slot>,
    retry_at: Option<Instant>,
    is_retrying: bool,
}

impl Parking {
    pub(in crate::exec) fn is_retrying(&self) -> bool {
        self.is_retrying
    }

    pub(in crate::exec) fn awaits_opening(&self) -> bool {
        self.opening.is_some()
    }
}

impl Shard {
    /// Requests a lock on another shard's store. The shard answers with `Message::Granted`.
    pub(crate) fn ask_for_claim(
        &mut self,
        shard: ShardId,
        transaction: TransactionId,
        access: Access,
    ) {
        self.send(shard, Message::Claim(transaction, access));
    }

    /// Handles a store lock that shard `from` has granted: requests the next, or after the last resumes the
    /// waiting sessions. Returns false if the lock was not requested for them.
    pub(crate) fn take_grant(&mut self, from: ShardId, id: TransactionId) -> bool {
        if self.exec.parking.opening != Some(id) {
            return false;
        }
        if from.0 + 1 < self.shards() {
            self.ask_for_claim(ShardId(from.0 + 1), id, Access::Shared);
        } else {
            self.exec.parking.opening = None;
            self.serve_postponed();
            self.resume_parked();
            self.broadcast(|| Message::Release(id));
        }
        true
    }

    /// Suspends a session until no store is being loaded or reloaded.
    pub(in crate::exec) fn park(&mut self, session: &mut Session) {
        (session.state, session.is_held) = (State::Parked, false);
        session.may_batch = false;
        self.exec.parking.parked.push(session.slot);
        if self.stores.has_joined() {
            self.metrics.stats().lock_waits += 1;
            self.await_opening();
        }
    }

    pub(in crate::exec) fn await_opening(&mut self) {
        if self.exec.parking.opening.is_none() {
            let id = self.env.new_transaction_id();
            self.exec.parking.opening = Some(id);
            self.ask_for_claim(ShardId(0), id, Access::Shared);
        }
    }

    pub(super) fn park_stalled(&mut self, session: &mut Session) {
        self.park_for(session, RETRY_INTERVAL);
    }

    /// Parks a session for a reason that acts like a pause, so that its requests are dropped if its client gives up.
    pub(super) fn hold_for(&mut self, session: &mut Session, interval: Duration) {
        self.park_for(session, interval);
        session.is_held = true;
    }

    pub(in crate::exec) fn park_for(&mut self, session: &mut Session, interval: Duration) {
        (session.state, session.is_held) = (State::Parked, false);
        let (parking, at) = (&mut self.exec.parking, self.env.clock() + interval);
        parking.stalled.push(session.slot);
        parking.retry_at = Instant::earliest(&[parking.retry_at, Some(at)]);
    }

    /// Makes the session wait if the request uses a scope (key prefix) that is moving to another member. Returns whether it waits.
    #[inline(never)]
    pub(super) fn wait_for_scope(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        let now = self.env.now().monotonic;
        let Some(scoping) = self
            .scopes
            .as_ref()
            .filter(|scoping| scoping.has_waits(now))
        else {
            return false;
        };
        let (mut keys, writes) = self.keys_of_request(session, found, args);
        if keys.is_empty()
            && matches!(found.handler, Handler::Engine(command) if command.is_write())
        {
            // A flush or swap is a write to every scope that this member has taken over.
            keys.extend(scoping.taken_over());
        }
        let is_forwarding = session.forwarded.is_link || self.may_forward(session);
        let Some((scope, is_first)) = scoping.awaited_scope(&keys, (writes, is_forwarding), now)
        else {
            return false;
        };
        if is_first {
            if !self
                .scopes
                .as_mut()
                .is_some_and(|scoping| scoping.holds_first_write(scope, now))
            {
                return false;
            }
            let message = ScopeMessage::FirstWrite(scope);
            self.send(ShardId(0), Message::Scope(Box::new(message)));
        }
        self.hold_for(session, SCOPE_RETRY_INTERVAL);
        true
    }

    /// Parks the session if it asks `SENTINEL` for a primary that is being replaced. Returns whether it was parked.
    #[cold]
    pub(super) fn wait_for_successor(&mut self, session: &mut Session, found: Found) -> bool {
        let name = self.commands.all()[found.index].full_name;
        let (group, now) = (self.shared.group.as_ref(), self.env.now().monotonic);
        let must_wait = matches!(
            name,
            "sentinel|get-master-addr-by-name" | "sentinel|master" | "sentinel|masters"
        ) && session.queue.is_none()
            && group.is_some_and(|group| group.view().awaits_successor(now));
        if must_wait {
            // Record the command already: the role change will close every connection whose last command was not `SENTINEL`.
            session.client.last_command = name;
            self.park_for(session, SUCCESSOR_RETRY_INTERVAL);
        }
        must_wait
    }

    /// Stops retrying the session's request if that is [held](Shard::hold_for). Returns whether it was.
    pub(crate) fn abandon_held(&mut self, session: &Session) -> bool {
        let stalled = &mut self.exec.parking.stalled;
        let before = stalled.len();
        if session.is_held && session.state == State::Parked {
            stalled.retain(|slot| *slot != session.slot);
        }
        stalled.len() < before
    }

    pub(crate) fn retry_stalled_soon(&mut self) {
        if let Some(at) = &mut self.exec.parking.retry_at {
            *at = self.env.now().monotonic;
        }
    }

    /// When [`Shard::retry_stalled`] must next retry the requests of waiting sessions.
    pub(crate) fn stalled_deadline(&self) -> Option<Instant> {
        self.exec.parking.retry_at
    }

    #[inline]
    pub(crate) fn retry_stalled(&mut self) {
        let (parking, now) = (&mut self.exec.parking, self.env.now().monotonic);
        if parking.retry_at.take_if(|at| *at <= now).is_some() {
            parking.is_retrying = true;
            for slot in std::mem::take(&mut parking.stalled) {
                self.unpark(slot);
            }
            self.exec.parking.is_retrying = false;
        }
    }

    pub(crate) fn resume_parked(&mut self) {
        for slot in std::mem::take(&mut self.exec.parking.parked) {
            self.unpark(slot);
        }
    }
}
