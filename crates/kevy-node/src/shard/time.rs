//! The shard's readings of the clocks.

use super::Shard;
use crate::host::Clock;
use kevy_proto::time::{Now, UnixMillis};
use std::cell::RefCell;
use std::fmt;
use std::rc::Rc;

/// The host's clock, if the driver has lent it, and the last reading of the wall clock.
#[derive(Default)]
pub(super) struct Time {
    clock: Option<Rc<RefCell<dyn Clock>>>,
    last_unix: UnixMillis,
}

impl fmt::Debug for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Time")
            .field("last_unix", &self.last_unix)
            .finish_non_exhaustive()
    }
}

impl Shard {
    /// Lets the shard read the time within a turn.
    pub(crate) fn set_clock(&mut self, clock: Rc<RefCell<dyn Clock>>) {
        self.time.clock = Some(clock);
    }

    pub(super) fn set_time(&mut self, now: Now) {
        self.now = now;
        let before = std::mem::replace(&mut self.time.last_unix, now.unix);
        self.shared.clock.note(before, now.unix);
    }

    /// Between units: reads the clocks again, after a wait that may have been long.
    pub(crate) fn refresh_time(&mut self) {
        if let Some(now) = self.time.clock.as_ref().map(|clock| clock.borrow().now()) {
            self.set_time(now);
        }
    }

    /// The wall clock at this very moment, in microseconds since 1970.
    pub(crate) fn read_unix_micros(&self) -> i64 {
        let clock = self.time.clock.as_ref();
        clock.map_or(self.now.unix.0 * 1000, |clock| clock.borrow().unix_micros())
    }
}
