//! `CLIENT PAUSE`: holds all requests, or only writes, until a deadline common to all shards
//! (<https://redis.io/docs/latest/commands/client-pause/>).
//!
//! A paused request stays in its session's input, and holds up the later ones. During a pause no key is evicted, and
//! expired keys are hidden from readers but not removed.

use super::Clients;
use super::session::{Session, State};
use crate::base::Slot;
use kevy_proto::time::Instant;

/// Which requests a pause holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PauseMode {
    /// Requests that write or publish.
    Write,
    /// All requests.
    All,
}

/// An active pause.
#[derive(Clone, Copy, Debug)]
struct Pause {
    mode: PauseMode,
    until: Instant,
}

/// The active pauses and the sessions that wait for them to end. The number of sessions bounds the list.
#[derive(Debug, Default)]
pub(crate) struct Pausing {
    pause: Option<Pause>,
    /// Whether writes are paused for a shutdown. `CLIENT UNPAUSE` does not end this pause.
    is_for_shutdown: bool,
    /// Whether writes are paused for a failover. `CLIENT UNPAUSE` does not end this pause.
    is_for_failover: bool,
    waiting: Vec<Slot>,
}

impl Clients {
    #[inline]
    pub(crate) fn has_pause(&self) -> bool {
        self.pausing.pause.is_some() || self.pausing.is_for_shutdown || self.pausing.is_for_failover
    }

    /// The mode of the current pause, if there is one.
    pub(crate) fn pause_mode(&self) -> Option<PauseMode> {
        self.pausing
            .pause
            .map(|pause| pause.mode)
            .or(self.has_pause().then_some(PauseMode::Write))
    }

    pub(crate) fn pause_deadline(&self) -> Option<Instant> {
        self.pausing.pause.map(|pause| pause.until)
    }

    /// Begins a pause. If one is active already, the later deadline and the stricter mode apply.
    pub(crate) fn begin_pause(&mut self, mode: PauseMode, until: Instant) {
        let before = self.pausing.pause.unwrap_or(Pause { mode, until });
        self.pausing.pause = Some(Pause {
            mode: mode.max(before.mode),
            until: until.max(before.until),
        });
    }

    pub(crate) fn end_pause(&mut self) {
        self.pausing.pause = None;
    }

    /// Begins or ends the pause of writes before a shutdown. Returns whether that is a change.
    pub(crate) fn set_shutdown_pause(&mut self, is_on: bool) -> bool {
        std::mem::replace(&mut self.pausing.is_for_shutdown, is_on) != is_on
    }

    pub(crate) fn has_failover_pause(&self) -> bool {
        self.pausing.is_for_failover
    }

    pub(crate) fn set_failover_pause(&mut self, is_on: bool) {
        self.pausing.is_for_failover = is_on;
    }

    pub(crate) fn hold_for_pause(&mut self, session: &mut Session) {
        session.state = State::Paused;
        self.pausing.waiting.push(session.slot);
    }

    /// Forgets that a closing session waits for the pause. Returns whether it did.
    pub(crate) fn abandon_paused(&mut self, session: &Session) -> bool {
        if session.is_paused() {
            self.pausing.waiting.retain(|slot| *slot != session.slot);
        }
        session.is_paused()
    }

    /// The sessions that have waited for the pause.
    pub(crate) fn take_paused(&mut self) -> Vec<Slot> {
        std::mem::take(&mut self.pausing.waiting)
    }
}
