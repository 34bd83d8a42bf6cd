//! What two parties of kevy say to each other: clients and servers (RESP), shards and nodes (ids, slots, command rows).
//!
//! **Offered to users:** only what earlier releases made public, which keeps working. To talk to a server, use
//! `kevy-client`. Items that this documentation hides are for kevy's own crates, and may change in any release.
//!
//! This crate knows no socket, no clock and no source of randomness: bytes come in, values go out, and back.
//!
//! * [`resp`]: the Redis serialization protocol, versions 2 and 3: an incremental decoder for requests and replies,
//!   an encoder for replies, and the errors a client may see.
//! * [`command`]: the columns of a command row. Routing, `COMMAND`, the documentation and the cluster client all read them.
//! * [`log`]: the write log as bytes.
//! * [`replication`]: what a primary and a replica say to each other.
//! * [`slot`]: which of the 16384 slots a key is in, and which shard owns a slot.
//! * [`election`]: what the members of a cluster say to each other, and the ballot that each keeps.
//! * [`scope`]: what they say about who writes which prefix of keys, and a prefix's keys on their way to another writer.
//! * [`lease`]: quorums, heartbeats, promises and leases, for both elections and scopes.
//! * [`ids`], [`number`], [`time`], [`rng`], [`rounds`]: numbers with a meaning.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

#[doc(hidden)]
pub mod block_queue;
pub mod command;
mod compat;
mod contact;
#[doc(hidden)]
pub mod domain;
pub mod election;
pub mod group;
pub mod ids;
pub mod lease;
pub mod log;
pub mod number;
#[doc(hidden)]
pub mod pacing;
pub mod replication;
pub mod resp;
pub mod rng;
pub mod rounds;
pub mod scope;
mod sealed;
pub mod slot;
pub mod time;

/// The version of Redis whose commands kevy speaks; clients read it to know what they may use.
pub const REDIS_VERSION: &str = "7.4.0";
