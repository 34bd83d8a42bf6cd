//! One member of a group with scopes, as a pure machine. The server and the embedded store are its two hosts.
//!
//! [`kevy_elect::group`] decides who writes each scope. This module replicates the scopes, and tells the host who answers what.
//!
//! A host hands in bytes, disk results and answers with `handle_*`, then calls [`Member::drive`]. While [`Member::has_work`] it lends
//! its keys to [`Member::work`], one short step at a time, and drives again. It carries out [`Member::poll_action`] and
//! [`Member::poll_disk`] in order, and returns by [`Member::deadline`]. It passes every log entry through [`Feeds::log`].
//!
//! These items are internal to kevy, and may change.

mod backlog;
mod context;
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
mod upgrade;
mod view;

pub use feeds::{Changed, Feeds, Written};
pub use heartbeats::Heartbeats;
pub use host::{Host, Recovered};
pub use kevy_scope::Exit;
pub use links::Links;
pub use member::Member;
