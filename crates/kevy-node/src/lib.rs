//! The whole kevy server without an operating system.
//!
//! **Internal to kevy:** any item may change in any release. To run a server, start `kevy`. For a store in your own process, use
//! `kevy-embedded`.
//!
//! A [`Shard`] is one core's data plane: sessions, routing, and its share of the keys and of transactions. It is
//! a state machine without I/O: bytes, messages and the time come in through `handle_*`, and replies and messages go
//! out through `poll_*`. [`drive`] connects it to a [`host`].
//!
//! The modules are layers, each with one state type; this crate's `README.md` has the map.
//!
//! The path of a request: `session` -> decoder -> `command_table` -> `exec`, on the latched `store`s of its keys ->
//! `reply_order` -> the client.

#![deny(unsafe_code)]

mod base;
mod changes;
mod clients;
pub mod compression;
pub mod durability;
pub mod election;
mod exec;
mod group;
mod jobs;
mod metrics;
mod peers;
pub mod replication;
pub mod scopes;
pub mod scripting;
mod shard;
mod store;

// The `mutant!` macro, which injects bugs for the simulator, expects the enum of those bugs at the
// crate root.
use base::mutants;

pub use base::process::{LoadingProgress, Process};
pub use base::{
    GroupMemory, Injection, Mutation, ShardConfig, Tuning, events, fitting_maxmemory, memory_limit,
};
pub use exec::commands::document;
pub use exec::{CommandTable, Handler, Message, Restart};
pub use jobs::{Task, Worker, worker_count};
pub use kevy_lua::SCRIPT_STACK_BYTES;
pub use metrics::histogram::Histogram;
pub use shard::drive::drive;
pub use shard::{Prepared, Shard, healing, host, reporting, switching};
