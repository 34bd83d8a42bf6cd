//! Decides which requests a pause holds, and resumes them afterwards.

use crate::clients::{PauseMode, Session, State};
use crate::exec::parse::command_table::Found;
use crate::shard::Shard;
use kevy_engine::keyspace::ExpiryMode;
use kevy_proto::command::{Flags, Kind};
use kevy_proto::resp::Args;
use kevy_proto::time::Instant;

/// How often a write is retried while there is backpressure.
const BACKPRESSURE_RETRY_INTERVAL: std::time::Duration = std::time::Duration::from_millis(2);

impl Shard {
    /// Begins a pause. If one is active already, the later deadline and the stricter mode apply.
    pub(crate) fn pause(&mut self, mode: PauseMode, until: Instant) {
        self.finish_batches();
        self.clients.begin_pause(mode, until);
        self.publish_state();
    }

    /// Ends the pause and runs the requests that it held.
    pub(crate) fn unpause(&mut self) {
        self.clients.end_pause();
        self.review_paused();
    }

    /// Begins or ends the pause of writes before a shutdown.
    pub(crate) fn pause_for_shutdown(&mut self, is_on: bool) {
        self.finish_batches();
        if self.clients.set_shutdown_pause(is_on) {
            self.review_paused();
        }
    }

    /// Begins or ends the pause of writes during a change of primary.
    #[inline]
    pub(crate) fn pause_for_failover(&mut self, is_on: bool) {
        if self.clients.has_failover_pause() != is_on {
            self.finish_batches();
            self.clients.set_failover_pause(is_on);
            self.review_paused();
        }
    }

    /// Lets paused sessions try again.
    fn review_paused(&mut self) {
        self.publish_state();
        for slot in self.clients.take_paused() {
            if let Some(session) = self
                .clients
                .session_mut(slot)
                .filter(|session| session.is_paused())
            {
                session.state = State::Open;
                self.resume(slot);
            }
        }
    }

    /// Ends the pause if its time is over.
    #[inline]
    pub(crate) fn end_pause_if_due(&mut self) {
        if self
            .clients
            .pause_deadline()
            .is_some_and(|until| self.env.now().monotonic >= until)
        {
            self.unpause();
        }
    }

    /// Applies [`Shard::expiry_mode`] to this shard's store.
    pub(in crate::exec) fn restore_expiry_mode(&mut self) {
        // Lock the store before reading the role. When the node becomes a replica, shard 0 stops the removal of expired keys under this
        // lock, and a mode computed from the old role must not undo that.
        self.own_store();
        let mode = self.expiry_mode();
        self.stores.own().keyspace.set_expiry_mode(mode);
    }

    /// How expired keys are treated in the node's current state.
    pub(in crate::exec) fn expiry_mode(&self) -> ExpiryMode {
        // No key is removed during loading: a replica never expires keys itself, and a primary must
        // replicate each removal.
        if self.durability.is_starting()
            || self.clients.has_pause()
            || self.writes_nothing()
            || self.durability.has_log_fault()
            // A forgotten `peers` alone must not cost a member its position.
            || self.env.has_unchanged_member_data()
        {
            ExpiryMode::Hide
        } else {
            ExpiryMode::Remove
        }
    }

    /// Suspends the session if the current pause applies to its request. Returns whether it was suspended.
    pub(in crate::exec) fn wait_for_pause(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        let Some(mode) = self.clients.pause_mode() else {
            return false;
        };
        self.scripts.sync_libraries();
        if mode == PauseMode::Write && !writes(self, session, found, args) {
            return false;
        }
        self.clients.hold_for_pause(session);
        true
    }

    /// Makes the session retry later if its request writes, because of backpressure. Returns whether it waits.
    #[cold]
    pub(in crate::exec) fn wait_for_backpressure(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        self.stores.refresh_admission();
        self.scripts.sync_libraries();
        let flags = found.handler.flags();
        // While the disk is full or fails, writes are refused instead.
        let is_affected = self.has_write_backpressure()
            && !self.durability.has_log_fault()
            && !flags.contains(Flags::PUBSUB)
            && (session.queue.is_none() || found.handler.kind() == Kind::Exec)
            && writes(self, session, found, args);
        if is_affected && (self.is_disk_behind() || self.awaits_overdue_writes()) {
            self.hold_for(session, BACKPRESSURE_RETRY_INTERVAL);
            return true;
        }
        let waits = is_affected
            && self.exec.pacing.is_active(self.env.now().monotonic)
            && !self.admit_at_pace(session, args);
        if waits {
            self.park_for(session, BACKPRESSURE_RETRY_INTERVAL);
        }
        waits
    }

    fn admit_at_pace(&mut self, session: &mut Session, args: Args<'_>) -> bool {
        let queued_bytes = session.queue.as_ref().map_or(0, |queue| queue.len_bytes());
        let bytes = queued_bytes + args.iter().map(<[u8]>::len).sum::<usize>();
        (self.exec.pacing).admit(session, bytes, self.env.now().monotonic)
    }
}

/// Whether a request writes or publishes, so that a write pause holds it.
fn writes(shard: &Shard, session: &Session, found: Found, args: Args<'_>) -> bool {
    let flags = found.handler.flags();
    if found.handler.kind() == Kind::Exec {
        let mut queued = session.queue.iter().flat_map(|queue| queue.iter());
        queued.any(|queued| {
            writes(
                shard,
                session,
                shard.commands.found(queued.index),
                queued.request.args(),
            )
        })
    } else if found.handler.kind().is_script() {
        shard.scripts.may_script_write(found.on_keys(), args)
    } else {
        flags.contains(Flags::WRITE) || flags.contains(Flags::MAY_REPLICATE)
    }
}
