//! Runs the requests of clients so that all shards together behave as one single-threaded server (decision 0004).
//!
//! A *unit* is what must be atomic: a command, an `EXEC` or a script, with the blocked clients that it serves. It takes the
//! latches of its stores, runs by plain calls, commits its effects, posts its messages and releases the latches. A connection's
//! units run one after the other.
//!
//! `request` leads a request through `parse`, `admit`, `route`, `run` and `reply`. Under load it runs in a `batch`, on
//! the core that owns its keys. `control` has the other messages and queries between shards.

mod admit;
mod batch;
pub(crate) mod commands;
mod control;
mod jobs;
mod measuring;
mod parse;
mod reply;
mod request;
mod route;
mod run;
mod scripting;

pub(crate) use admit::refusal::Intent;
pub(crate) use batch::{Sorter, Target};
pub use control::message::Message;
pub(crate) use control::outbox::Outbox;
pub(crate) use control::query;
pub(crate) use control::query::{Answer, Query};
pub use control::restart::Restart;
pub(crate) use control::shared::Shared;
pub(crate) use control::summary::Summary;
pub(crate) use control::{ControlMessage, ControlRequest, DirectoryPhase, DirectoryRequest};
pub use parse::command_table::{CommandTable, Handler};
#[cfg(test)]
pub(crate) use run::expiry::EXPIRED_PER_TURN;
pub(crate) use run::indexing::IndexBuilds;
pub(crate) use run::prefetch::BATCH_KEYS;
use run::unit::Unit;

use crate::base::Slot;
use crate::clients::{Leftover, State};
use crate::shard::Shard;
use bytes::BytesMut;
use kevy_proto::ids::ShardId;
use kevy_proto::resp::Attachment;

/// A shard's state for executing requests.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Exec {
    indexing: run::indexing::Indexing,
    /// The unit that the last pipeline has left, kept to reuse its allocations.
    spare_unit: Option<Box<Unit>>,
    /// Whether the host can send attachments: large values that a reply shares with the keyspace instead of copying.
    allows_attachments: bool,
    /// The large values that the current reply shares with the keyspace instead of copying.
    attachments: Vec<Attachment>,
    /// For replies of the node's own commands; kept to reuse the allocation.
    reply: Option<BytesMut>,
    parking: admit::parking::Parking,
    pacing: admit::pacing::Pacing,
    batches: batch::Batches,
    barrier: admit::barrier::Barrier,
    verdict: admit::readiness::Verdict,
    leased_reads: admit::leased_reads::LeasedReads,
    renames: run::renames::Renames,
    dry_runs: crate::scripting::SideVm,
    /// When the step of a job is tried again, after a slow command has held its store.
    job_step_at: Option<kevy_proto::time::Instant>,
    upstream: run::upstream::Applier,
    /// The time spent in this event-loop iteration on replicating scopes to and from other members.
    member_time: std::time::Duration,
    /// On shard 0: the state last broadcast to the shards: whether the node replicates, and whether expiry is suspended.
    node_state: (bool, bool),
    /// The least that memory has been above `maxmemory` since compression last made enough room.
    least_excess_bytes: Option<u64>,
    /// While eviction is unfinished: `maxmemory`, and the least that memory has been above that limit.
    eviction_backlog: Option<(u64, u64)>,
    /// On shard 0: the evictions of the start that are not in the log yet.
    unlogged_evictions: Option<Box<kevy_engine::spill::SpillQueue>>,
    mutants: run::mutants::Mutants,

    prefetcher: run::prefetch::Prefetcher,
    /// The buffer for requests that are decoded in advance, kept to reuse its allocations.
    window: Option<Box<parse::lookahead::Window>>,
    questions: control::questions::Questions,
    /// A further request to shard 0 that the current command needs before it can reply, with the callback that builds the reply.
    follow_up: Option<(ControlRequest, query::Finish)>,

    /// Sessions that have used up their time slice, and go on in the next event-loop iteration.
    yielded: Vec<Slot>,
    /// Set while active expiry has more keys to remove: the number of keys with a TTL after its last step.
    expiry_backlog: Option<usize>,
    /// No command on keys is admitted any more.
    is_stopped: bool,
    is_shutting_down: bool,
    /// Whether this shard's running script has exceeded `busy-reply-threshold`.
    is_busy: bool,
    /// The shard is serving clients from within a slow script, or while it waits for one.
    is_serving_while_busy: bool,
    busy_handler: scripting::busy::BusyHandler,
}

impl Exec {
    /// From now on long strings in replies are shared with the keyspace, not copied.
    pub(crate) fn allow_attachments(&mut self) {
        self.allows_attachments = true;
    }

    /// Sets whether the clients that write much are slowed down, so that compaction can catch up.
    pub(crate) fn limit_write_rate(&mut self, is_limited: bool, now: kevy_proto::time::Instant) {
        self.pacing.set_rate_limited(is_limited, now);
    }

    /// Frees the buffers that a request with many keys has grown.
    pub(crate) fn release_buffers(&mut self) {
        if !self.is_busy && !self.is_serving_while_busy {
            self.spare_unit = None;
            self.attachments.shrink_to_fit();
            self.prefetcher.release_buffers();
            self.batches.release_buffers();
        }
    }

    /// Whether a session has used up its time slice in this event-loop iteration.
    pub(crate) fn has_yielded(&self, slot: Slot) -> bool {
        self.yielded.contains(&slot)
    }

    /// Panics if an invariant is broken.
    pub(crate) fn check(&self) {
        assert!(
            !self.is_busy && !self.is_serving_while_busy,
            "a script runs within one turn"
        );
        assert!(
            self.spare_unit.as_deref().is_none_or(Unit::is_ended),
            "no unit is at work"
        );
        assert!(self.attachments.is_empty(), "they go with their reply");
        self.renames.check();
        self.batches.check();
    }
}

impl Shard {
    /// Which shard this is.
    #[inline]
    pub(crate) fn id(&self) -> ShardId {
        self.env.id()
    }

    /// How many shards the process has.
    #[inline]
    pub(crate) fn shards(&self) -> u16 {
        self.env.shards()
    }

    /// Does one piece of deferred work, such as delivering messages or resuming a session. Returns false if there is none.
    pub(crate) fn advance_execution(&mut self) -> bool {
        if self.clients.has_leftovers() {
            self.remove_leftovers();
        } else if self.clients.has_mail(&self.env) {
            self.clients
                .deliver_mail(&mut self.env, &self.metrics, &self.stores);
        } else if let Some(slot) = self.clients.poll_overflowing() {
            self.close_if_overflowing(slot);
        } else if let Some(slot) = self.clients.poll_resumed() {
            self.resume_unblocked(slot);
        } else {
            return (self.has_due_batches() && self.advance_batches())
                || self.relay_reply()
                || self.serve_postponed();
        }
        true
    }

    fn remove_leftovers(&mut self) {
        while let Some((id, leftover)) = self.clients.poll_leftover() {
            let store = self.latch_alone(id);
            match leftover {
                Leftover::Watches(connection) => store.watches.remove(connection),
                Leftover::Listener(connection) => store.tracking.remove_listener(connection),
                Leftover::Waiter(connection) => store.waiters.remove(connection),
            }
        }
        self.stores.release();
    }

    /// Records that a shutdown has begun, which cannot be undone.
    pub(crate) fn note_shutdown(&mut self) {
        self.exec.is_shutting_down = true;
    }

    /// Whether a shutdown is under way: no connection is to be accepted any more.
    pub(crate) fn is_shutting_down(&self) -> bool {
        self.exec.is_shutting_down
    }

    /// Whether other shards owe us answers.
    pub(crate) fn expects_messages(&self) -> bool {
        self.awaits_parts() || self.open_questions() > 0 || self.exec.parking.awaits_opening()
    }

    pub(crate) fn has_yielded(&self) -> bool {
        !self.exec.yielded.is_empty()
    }

    /// Resumes the sessions that used up their time slice in the last event-loop iteration.
    pub(crate) fn resume_yielded(&mut self) {
        if !self.has_yielded() {
            return;
        }
        for slot in std::mem::take(&mut self.exec.yielded) {
            self.unpark(slot);
        }
    }

    pub(crate) fn unpark(&mut self, slot: Slot) {
        if let Some(session) = self
            .clients
            .session_mut(slot)
            .filter(|session| session.state == State::Parked)
        {
            session.state = State::Open;
            self.resume(slot);
        }
    }

    /// Resumes an unblocked session. One that is due to move to another shard yields first, since its next request may block it again.
    fn resume_unblocked(&mut self, slot: Slot) {
        if let Some(mut session) = self.clients.take_session(slot) {
            if session.is_leaving && session.state == State::Open {
                self.end_slice(&mut session);
            }
            self.clients.put_session(session);
        }
        self.resume(slot);
    }

    /// Continues the requests of a session that waited.
    fn resume(&mut self, slot: Slot) {
        let Some(mut session) = self.clients.take_session(slot) else {
            return;
        };
        if std::mem::take(&mut session.is_throttled) {
            session.heard_at = self.env.now().monotonic;
            self.env.sockets().read_again(slot);
        }
        self.execute_buffered(&mut session);
        self.return_session(session);
    }
}
