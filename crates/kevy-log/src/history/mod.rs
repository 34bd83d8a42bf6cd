//! The history: snapshots and segments that were superseded, and from which an earlier state can be rebuilt (docs/RECOVERY.md).
//!
//! Snapshot n is the state at the start of segment n, and every frame has a timestamp. The journal renames superseded files. The server
//! compresses and [trims](Archive::trim) them on a separate thread. Startup needs none of these files.
//!
//! These items are internal to kevy, and may change.

mod changes;
pub mod feed;
mod files;
mod reader;
mod restore;
mod retention;
mod selection;
mod tail;
#[cfg(test)]
mod tests;
mod timeline;
mod track;

pub use crate::replay::replay_selected;
pub(crate) use crate::stamp::Stamp;
pub use changes::{Cause, Changes};
pub(crate) use files::empty_snapshot;
pub use files::{Form, Listing, Name, adopt_superseded, is_kept};
pub use restore::{State, restore, verify_snapshots};
pub use retention::{Archive, CompressedCopy, Summary};
pub use selection::{ERASURE_PERIOD, Limits, Shortfall, Space};
pub use tail::{Logged, Step, Tail};
pub use timeline::{Cut, Moment, Records, Timeline, Visit};
pub use track::{Followed, Head, Track};
