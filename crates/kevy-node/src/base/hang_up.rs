//! Tells whether a client has closed its connection before its shard has read that far, as after a slow command.

use super::{Env, Slot};
use std::fmt;

/// Tells, on any thread, whether the client of one connection has closed its side, even if some of its input is still unread.
pub struct HangUpProbe(Box<dyn Fn() -> bool + Send + Sync>);

impl HangUpProbe {
    /// Wraps the host's test.
    pub fn new(has_hung_up: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self(Box::new(has_hung_up))
    }

    pub(crate) fn has_hung_up(&self) -> bool {
        (self.0)()
    }
}

impl fmt::Debug for HangUpProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("HangUpProbe")
    }
}

/// The host's function that makes a probe for a connection.
pub(super) struct Prober(Box<dyn Fn(Slot) -> Option<HangUpProbe>>);

impl fmt::Debug for Prober {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Prober")
    }
}

impl Env {
    pub(crate) fn set_prober(&mut self, make: impl Fn(Slot) -> Option<HangUpProbe> + 'static) {
        self.prober = Some(Prober(Box::new(make)));
    }

    /// A probe for the connection at `slot`, if the host has them.
    pub(crate) fn hang_up_probe(&self, slot: Slot) -> Option<HangUpProbe> {
        self.prober.as_ref()?.0(slot)
    }
}
