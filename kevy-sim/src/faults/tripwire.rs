//! Halts a disk between two chosen operations. Hosts crash only between steps, which would miss most of these points.

use kevy_log::DiskAction;
use kevy_proto::log::{Entries, Entry, FRAME_HEADER_BYTES};
use std::cell::Cell;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Off,
    AtTransaction,
    After(u64),
}

/// Once it has tripped no further operation ends, so the node has to be crashed.
#[derive(Debug, Default)]
pub(crate) struct Tripwire(Cell<State>);

impl Tripwire {
    pub(crate) fn trip_after(&self, operations: u64) {
        self.0.set(State::After(operations));
    }

    /// Trips once an entry with several effects is written, and before it is synced.
    pub(crate) fn trip_at_transaction(&self) {
        self.0.set(State::AtTransaction);
    }

    pub(crate) fn disarm(&self) {
        self.0.set(State::Off);
    }

    pub(crate) fn has_tripped(&self) -> bool {
        self.0.get() == State::After(0)
    }

    /// Counts an operation that begins, and says whether it hangs.
    pub(crate) fn blocks(&self, action: &DiskAction) -> bool {
        match self.0.get() {
            State::After(0) => return true,
            State::After(left) => self.trip_after(left - 1),
            State::AtTransaction if writes_transaction(action) => self.trip_after(0),
            State::AtTransaction | State::Off => {}
        }
        false
    }
}

fn writes_transaction(action: &DiskAction) -> bool {
    let DiskAction::Write { bytes, .. } = action else {
        return false;
    };
    let entries = Entries::of(bytes.get(FRAME_HEADER_BYTES..).unwrap_or_default());
    entries
        .map_while(Result::ok)
        .any(|entry| matches!(entry, Entry::Effects(effects) if effects.len() > 1))
}
