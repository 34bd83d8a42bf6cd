//! `CLIENT PAUSE`: requests wait, all of them or those that write, until a moment that all shards know
//! (<https://redis.io/docs/latest/commands/client-pause/>).
//!
//! A request that must wait stays in its session's input, which is not executed further. Meanwhile no key expires and none
//! is evicted: readers do not see what is due, and nothing is removed.

use crate::command_table::{Found, Handler};
use crate::host::Slot;
use crate::session::{Session, State};
use crate::shard::Shard;
use kevy_engine::keyspace::ExpiryMode;
use kevy_proto::command::Flags;
use kevy_proto::resp::Args;
use kevy_proto::time::Instant;

/// What waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PauseMode {
    /// Requests that write, and those that others hear of (`PUBLISH`).
    Write,
    /// All.
    All,
}

/// A pause that is on.
#[derive(Clone, Copy, Debug)]
struct Pause {
    mode: PauseMode,
    until: Instant,
}

/// The pause, and the sessions that wait for its end: no more than there are sessions.
#[derive(Debug, Default)]
pub(crate) struct Pausing {
    pause: Option<Pause>,
    /// Writes wait for a shutdown, whatever `CLIENT UNPAUSE` says.
    is_for_shutdown: bool,
    waiting: Vec<Slot>,
}

impl Pausing {
    /// Whether a pause is on.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.pause.is_some() || self.is_for_shutdown
    }

    /// When it is over.
    pub(crate) fn until(&self) -> Option<Instant> {
        self.pause.map(|pause| pause.until)
    }
}

impl Shard {
    /// Begins a pause, or makes one that is on longer and stricter; never shorter or milder.
    pub(crate) fn pause(&mut self, mode: PauseMode, until: Instant) {
        let before = self.pausing.pause.unwrap_or(Pause { mode, until });
        self.pausing.pause = Some(Pause {
            mode: mode.max(before.mode),
            until: until.max(before.until),
        });
        self.publish_state();
    }

    /// Ends the pause: what waited is executed.
    pub(crate) fn unpause(&mut self) {
        self.pausing.pause = None;
        self.review_paused();
    }

    /// Begins or ends the pause of writes before a shutdown.
    pub(crate) fn pause_for_shutdown(&mut self, is_on: bool) {
        if std::mem::replace(&mut self.pausing.is_for_shutdown, is_on) != is_on {
            self.review_paused();
        }
    }

    /// Lets paused sessions try again.
    fn review_paused(&mut self) {
        self.publish_state();
        for slot in std::mem::take(&mut self.pausing.waiting) {
            if let Some(session) = self.session_mut(slot).filter(|session| session.is_paused()) {
                session.state = State::Open;
                self.resume(slot);
            }
        }
    }

    /// Ends the pause if its time is over.
    #[inline]
    pub(crate) fn end_pause_if_due(&mut self) {
        if self
            .pausing
            .until()
            .is_some_and(|until| self.now.monotonic >= until)
        {
            self.unpause();
        }
    }

    /// Lets this shard's store treat expired keys as [`Shard::expiry_mode`] says.
    pub(crate) fn restore_expiry_mode(&mut self) {
        let mode = self.expiry_mode();
        self.own_store().keyspace.set_expiry_mode(mode);
    }

    /// What happens to keys whose time has come, when nothing special is going on.
    pub(crate) fn expiry_mode(&self) -> ExpiryMode {
        // What is being loaded is not yet the state of anybody: on a replica it never expires by itself, and a primary's replicas
        // have to be told.
        if self.loading.is_some()
            || self.pausing.is_on()
            || self.writes_nothing()
            || self.log_fault().is_some()
        {
            ExpiryMode::Hide
        } else {
            ExpiryMode::Remove
        }
    }

    /// Lets the session wait if the pause holds up `found`, and returns true.
    pub(crate) fn wait_for_pause(
        &mut self,
        session: &mut Session,
        found: Found,
        args: Args<'_>,
    ) -> bool {
        let for_shutdown = self.pausing.is_for_shutdown.then_some(PauseMode::Write);
        let Some(mode) = self.pausing.pause.map(|pause| pause.mode).or(for_shutdown) else {
            return false;
        };
        self.sync_libraries();
        if mode == PauseMode::Write && !writes(self, session, found, args) {
            return false;
        }
        session.state = State::Paused;
        self.pausing.waiting.push(session.slot);
        true
    }
}

/// Whether a request changes something, or is heard of elsewhere.
fn writes(shard: &Shard, session: &Session, found: Found, args: Args<'_>) -> bool {
    match found.handler {
        Handler::Node(row) if row.name == "exec" => session
            .queue
            .as_ref()
            .is_some_and(|queue| queue.commands_write(shard)),
        Handler::Engine(row) if row.flags.contains(Flags::RUNS_SCRIPT) && !row.is_write() => {
            shard.may_script_write(args)
        }
        handler @ (Handler::Engine(_) | Handler::Node(_)) => {
            let flags = handler.flags();
            flags.contains(Flags::WRITE) || flags.contains(Flags::MAY_REPLICATE)
        }
    }
}
