//! The group membership and scope replication code that the server and the embedded store share.
//!
//! **Internal to kevy:** any item may change in any release. To join a group from your own process, use `kevy-embedded`.
//!
//! * [`Router`] says whether a command may run here, by the last [`kevy_elect::scope::View`].
//! * [`KeepAlives`] renew leases while a slow command holds up the heartbeats.
//! * `group` replicates the scopes of one member, and `old` reads the state files of earlier releases.
//!
//! The design is in docs/decisions/0015-scopes.md.

#![forbid(unsafe_code)]

mod action;
mod config;
pub mod group;
pub mod health;
mod identity;
mod keep_alive;
mod keys;
mod lapse;
mod mutants;
mod old;
mod pacing;
mod rounds;
mod router;
mod state_file;

pub use action::{Action, Durability, LinkId, Notice};
pub use config::{MemberConfig, Policy};
pub use identity::{Identity, read_former_peers};
pub use keep_alive::{KEEP_ALIVE_MAGIC, KeepAlive, KeepAlives};
pub use keys::Stores;
pub use lapse::{Lapse, is_read};
pub use router::{Refusal, Router, searched_index};
pub use state_file::{ScopesError, read_scopes};
