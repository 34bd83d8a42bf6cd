//! The messages that the members of a group exchange, and the state that they persist.
//!
//! A *domain* is a set of keys with one writer and one history: a scope, or the keys under no scope.
//!
//! These items are internal to kevy, and may change.

mod changes;
mod copies;
mod frame;
mod history;
mod regions;
mod state;
mod status;
mod wire;

pub use changes::{CHANGES_FILE, ChangeTime, MAX_CHANGES_BYTES};
pub use copies::{Contents, Copies, Note, Spool};
pub use frame::{
    Frame, FrameFault, MAX_CONTROL_BYTES, NamedChange, PREAMBLE, Purpose, Subscription,
};
pub use history::{History, Position};
pub use regions::{Regions, Shape, Stem, enclosing};
pub use state::{Ballot, MAX_STATE_BYTES, SavedKeys, State};
pub use status::{
    Copy, Heartbeat, InSync, Placement, Preferences, Resignation, RoleName, Status, Successor,
};
pub use wire::Wire;
