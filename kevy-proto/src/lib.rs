//! The protocols and shared types of kevy: RESP, the log and peer formats, ids, hash slots and command metadata.
//!
//! **Internal to kevy:** any item may change in any release. To talk to a server, use `kevy-client`. The types in the signatures of
//! `kevy-client`, `kevy-embedded` and `kevy_replicate::ReplicaClient` stay usable.
//!
//! This crate only encodes, decodes and computes. It uses no sockets, clocks or sources of randomness.
//!
//! * [`resp`]: the Redis serialization protocol, versions 2 and 3: an incremental decoder for requests and replies,
//!   an encoder for replies, and the errors a client may see.
//! * [`command`]: command metadata, which routing, `COMMAND`, the documentation and the cluster client all read.
//! * [`changes`]: the cursors and replies of the change feed.
//! * [`log`]: the file format of the write log.
//! * [`replication`]: the protocol between a primary and a replica.
//! * [`slot`]: which of the 16384 slots a key is in, and which shard owns a slot.
//! * [`election`]: the names and announcements of members, and the ballot that each stores.
//! * [`scope`]: the prefixes and terms of scopes.
//! * [`lease`]: quorums, heartbeats, promises and leases, for both elections and scopes.
//! * [`ids`], [`number`], [`time`], [`rng`], [`rounds`]: ids, integer parsing, time types, random numbers and heartbeat rounds.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

pub mod block_queue;
pub mod changes;
pub mod command;
mod contact;
pub mod domain;
pub mod election;
pub mod group;
pub mod heap;
pub mod ids;
pub mod lease;
pub mod log;
mod mutants;
pub mod number;
pub mod pacing;
pub mod replication;
pub mod resp;
pub mod rng;
pub mod rounds;
pub mod scope;
pub mod sealed;
pub mod slot;
pub mod slotted;
pub mod time;

/// The reason and the advice in every refusal of a member, primary or replica that is too old, or is no kevy at all.
pub const UNKNOWN_PEER: &str = "does not speak the protocol of kevy 0.2.1 or later. \
    If it runs an earlier release, upgrade through 0.2.1, or stop all servers and upgrade them at once";

/// The version of Redis whose commands kevy speaks; clients read it to know what they may use.
pub const REDIS_VERSION: &str = "7.4.0";
