//! Sessions that move to another shard between two requests (decision 0028).
//!
//! A session takes its state along: unread input, unsent output, `MULTI` queue, watches, subscriptions and tracking. The stores refer to
//! it by connection id, which does not change. Only the shards' slot-indexed tables have to be updated.

use super::Clients;
use super::session::{Session, State};
use crate::base::{ConnectionKind, Env, Slot};
use crate::store::{Dependencies, Stores};
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The sessions that are leaving or joining one shard. A slot is in each collection at most once.
#[derive(Debug, Default)]
pub(super) struct Moving {
    /// Sessions that should move to another shard, and may be between two requests now.
    leaving: BTreeSet<Slot>,
    /// Sessions that have arrived from another shard. They resume in the next event-loop iteration.
    arrived: Vec<Slot>,
}

/// What became of an attempt to move a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Attempt {
    Moved,
    /// The host no longer wants the session to move.
    Cancelled,
    /// No session of this shard can move at the moment.
    Postponed,
}

impl Session {
    /// Whether the session can move to another shard. It cannot if it uses a per-shard port, is a monitor, receives a dump or a
    /// replication stream, has forwarded requests to another member, or is closing.
    fn is_movable(&self) -> bool {
        matches!(self.peer.door, ConnectionKind::Main | ConnectionKind::Unix)
            && !(self.is_monitor || self.sync.is_sending || self.sync.is_replica)
            && !(self.forwarded.has_sent || self.is_input_closed || self.is_output_closed)
    }
}

impl Clients {
    /// Marks the session to move to another shard as soon as it is between two requests.
    pub(crate) fn ask_to_leave(&mut self, slot: Slot) {
        if let Some(session) = self.session_mut(slot) {
            session.is_leaving = true;
            self.moving.leaving.insert(slot);
        }
    }

    #[inline]
    pub(crate) fn has_leaving(&self) -> bool {
        !self.moving.leaving.is_empty()
    }

    /// Returns the next session that can move now. A waiting session is skipped, and queued again when it resumes.
    /// `has_yielded` returns whether a parked session only waits for its next time slice.
    pub(crate) fn poll_leaving(&mut self, has_yielded: impl Fn(Slot) -> bool) -> Option<Slot> {
        while let Some(slot) = self.moving.leaving.pop_first() {
            let Some(session) = self.session_mut(slot) else {
                continue;
            };
            session.is_leaving &= session.is_movable();
            let is_between_requests = session.replies.outstanding() == 0
                && !session.has_job
                && (session.state == State::Open
                    || (session.state == State::Parked && has_yielded(slot)));
            if session.is_leaving && is_between_requests {
                return Some(slot);
            }
        }
        None
    }

    /// Moves a session returned by [`Clients::poll_leaving`]. `hand_over` transfers its connection to another shard,
    /// and returns that shard with the new slot. `gated` holds the commits that the session's unsent output waits for.
    pub(crate) fn move_session(
        &mut self,
        (env, stores): (&mut Env, &Stores),
        slot: Slot,
        gated: &Dependencies,
        hand_over: impl FnOnce(Slot) -> Option<(ShardId, Slot)>,
    ) -> Attempt {
        let shared = Arc::clone(&self.shared);
        let Some(posting) = shared.mailboxes.open_for_move(env) else {
            self.moving.leaving.insert(slot);
            return Attempt::Postponed;
        };
        let mut session = self.take_session(slot).expect("it is not at work");
        session.is_leaving = false;
        let Some((to, new_slot)) = hand_over(slot) else {
            self.put_session(session);
            return Attempt::Cancelled;
        };
        assert_ne!(to, env.id());
        self.connections.remove(&session.id);
        self.subscriptions.remove_session(&session);
        if session.subscribed.any() {
            shared.directory.relocate(&session.subscribed, env.id(), to);
        }
        self.tracking -= usize::from(session.tracking.is_some());
        self.replace_count(env, slot, std::mem::take(&mut session.counted), (0, false));

        // The unsent output may be waiting for writes to become durable. The new shard sets up that wait again.
        session.replies.forget_holds();
        session.dependencies.merge(gated);
        (session.in_output_list, session.awaits_writable) = (false, false);
        (session.slot, session.state) = (new_slot, State::Parked);
        mutant!(env, UngatedInMove => session.dependencies = Dependencies::default());
        mutant!(env, LostInMove => session.replies = super::ReplyOrder::default());
        mutant!(env, ReorderedInMove => super::mutants::send_first_line_last(&mut session));
        posting.put_session(env, stores, to, session);
        Attempt::Moved
    }

    /// Adopts a session that has moved here from another shard. It receives messages at once, and runs requests from
    /// the next event-loop iteration on.
    pub(super) fn adopt(&mut self, env: &mut Env, session: Box<Session>) {
        let slot = session.slot;
        assert!(
            self.session(slot).is_none(),
            "the host has chosen a free slot"
        );
        self.subscriptions.add_session(&session);
        self.tracking += usize::from(session.tracking.is_some());
        self.insert_session(session);
        self.moving.arrived.push(slot);
        self.note_delivery(env, slot);
    }

    #[inline]
    pub(crate) fn has_arrivals(&self) -> bool {
        !self.moving.arrived.is_empty()
    }

    pub(crate) fn take_arrivals(&mut self) -> Vec<Slot> {
        std::mem::take(&mut self.moving.arrived)
    }
}
