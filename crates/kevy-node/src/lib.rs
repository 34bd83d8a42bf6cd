//! The whole kevy server without an operating system.
//!
//! One [`shard::Shard`] is one core's data plane: sessions, routing, its part of the keys, its part in transactions. It is a
//! pure machine: bytes, messages and the time come in through `handle_*`, replies and messages go out through `poll_*`.
//! [`drive::drive`] joins it to a [`host`].
//!
//! The way of a request: [`session`] -> decoder -> [`command_table`] -> `exec`, on the latched `store`s of its keys ->
//! [`reply_order`] -> the client.

#![forbid(unsafe_code)]

pub mod command_table;
pub mod commands;
pub mod drive;
pub mod durability;
pub mod election;
#[doc(hidden)]
pub mod events;
mod exec;
pub mod histogram;
pub mod host;
pub mod latency;
pub mod lock_table;
pub mod log;
mod memory;
pub mod message;
mod monitor;
mod notifications;
pub mod observation;
pub mod pause;
pub mod process;
pub mod query;
pub mod replication;
pub mod reply_order;
pub mod restart;
mod retired;
pub mod route;
pub mod scopes;
pub mod scripting;
pub mod session;
pub mod shard;
mod shared;
pub mod slow_log;
pub mod stats;
mod stopwatch;
mod store;
pub mod subscriptions;
pub mod tracking;

pub use kevy_config as settings;

/// Limits of clients that wait for keys.
pub mod blocking {
    #[doc(hidden)]
    pub use crate::retired::{OFFERS_PER_HOLD, Offer, Registration, Served, Waiter};

    /// How many keys one connection may wait for at once.
    pub const AWAITED_KEYS_PER_CONNECTION: usize = 65_536;
}

#[doc(hidden)]
pub mod scan {
    pub use crate::retired::ScanOn;
}
