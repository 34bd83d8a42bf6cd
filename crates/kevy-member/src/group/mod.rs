//! One member of a group with scopes, as a sans-I/O state machine. Its *host* is the server or the embedded store.
//!
//! [`kevy_elect::group`] elects each scope's writer. This module replicates the scopes, and tells the host which member serves each.
//!
//! The host passes in network bytes, disk results and completions with `handle_*`, and then calls [`Member::drive`].
//! While [`Member::has_work`], it calls [`Member::work`] with its keys, one short step at a time, and drives again. It
//! performs the results of [`Member::poll_action`] and [`Member::poll_disk`] in order, and drives again by
//! [`Member::deadline`]. Every log entry must pass through [`Feeds::log`].
//!
//! These items are internal to kevy, and may change.

mod backlog;
mod change_times;
mod context;
mod definitions;
mod feeds;
mod follower;
mod handover;
mod heartbeats;
mod host;
mod links;
mod member;
mod placement;
mod scope;
mod source;
mod storage;
mod table;
mod view;

pub use change_times::ChangeTimes;
pub use definitions::Definitions;
pub use feeds::{Changed, Feeds, Written};
pub use heartbeats::Heartbeats;
pub use host::{Host, Recovered};
pub use kevy_elect::scope::Exit;
pub use links::Links;
pub use member::Member;
pub(crate) use table::stem_of;
