//! One member of a cluster with scopes, as a pure machine. The server and the embedded store are its two hosts.
//!
//! * [`Member`] runs on one thread. It exchanges heartbeats, hosts [`kevy_scope::Ownership`], sends the scopes that it writes to
//!   their followers, applies those that it follows, and moves scopes.
//! * [`Feeds`] is shared with every thread that writes: each records its writes there with a [`Recorder`].
//! * [`Router`] says whether a command may run here, by the last [`kevy_scope::View`].
//!
//! # What a host does
//! It hands in bytes, disk results and answers with `handle_*`, then calls [`Member::drive`]. While [`Member::has_work`] it lends
//! its keys to [`Member::work`], one short step at a time, and drives again. It carries out [`Member::poll_action`] and
//! [`Member::poll_disk`] in order, and returns by [`Member::deadline`]. It starts with [`Router::foreign_keys`] of no scope.
//!
//! The design is in docs/decisions/0015-scopes.md, the bytes in [`kevy_proto::scope`].

#![forbid(unsafe_code)]

mod action;
mod context;
mod electors;
mod feeds;
mod follower;
mod heartbeats;
mod identity;
mod keep_alive;
mod keys;
mod links;
mod log;
mod member;
mod moves;
mod report;
mod rounds;
mod router;
mod source;
mod storage;
mod survey;
mod writers;

pub use action::{Action, Durability, Notice};
pub use context::{MemberConfig, Policy};
pub use feeds::{Feeds, Recorder, Written};
#[doc(hidden)]
pub use identity::{Identity, read_former_peers};
pub use keep_alive::{KEEP_ALIVE_MAGIC, KeepAlive, KeepAlives};
pub use keys::Stores;
pub use links::LinkId;
pub use member::Member;
pub use router::{Refusal, Router};
pub use storage::{ScopesError, read_scopes};
