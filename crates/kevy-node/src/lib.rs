//! The whole kevy server without an operating system.
//!
//! **Internal to kevy:** any item may change in any release. To run a server, start `kevy`. For a store in your own process, use
//! `kevy-embedded`.
//!
//! A [`shard::Shard`] is one core's data plane: sessions, routing, and its share of the keys and of transactions. It is
//! a state machine without I/O: bytes, messages and the time come in through `handle_*`, and replies and messages go
//! out through `poll_*`. [`drive::drive`] connects it to a [`host`].
//!
//! The modules are layers, each with one state type; this crate's `README.md` has the map. Public modules have the paths of
//! release 0.1.0.
//!
//! The path of a request: [`session`] -> decoder -> [`command_table`] -> `exec`, on the latched `store`s of its keys ->
//! [`reply_order`] -> the client.

#![deny(unsafe_code)]

mod base;
mod clients;
#[doc(hidden)]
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
pub mod shard;
mod store;

// The `mutant!` macro, which injects bugs for the simulator, expects the enum of those bugs at the
// crate root.
use base::mutants;

#[doc(hidden)]
pub use base::events;
pub use base::process;
pub use clients::{pause, reply_order, session, subscriptions, tracking};
pub use exec::{command_table, commands, query, restart};
pub use metrics::{histogram, latency, slow_log};
pub use shard::{drive, healing, host, switching};

/// Types that kevy's own hosts use instead of the stable public ones. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::base::{
        ClientFitter, HangUpProbe, ShardConfig, Tuning, fitting_maxmemory, memory_limit,
    };
    pub use crate::exec::Message;
    pub use crate::jobs::{Task, Worker, worker_count};
    pub use crate::shard::host::{Host, Mesh};
    pub use kevy_lua::SCRIPT_STACK_BYTES;
}

/// Counters of one shard. `INFO` adds those of all shards up.
pub mod stats {
    pub use crate::exec::Summary;
    pub use crate::metrics::stats::*;
}

/// The data that shards report to a host that serves metrics and health probes.
#[doc(hidden)]
pub mod reporting {
    pub use crate::shard::reporting::{Durations, Health, Receiver};
}

/// Limits of clients that wait for keys.
pub mod blocking {
    pub use crate::exec::AWAITED_KEYS_PER_CONNECTION;
}
