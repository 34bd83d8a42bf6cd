//! Replication of a node's log, as state machines that take bytes and the time, and return actions.
//!
//! **Offered to users:** only [`ReplicaClient`], which reads a server's stream of writes, and the types in its signatures. Every other
//! item is internal to kevy, and may change in any release.
//!
//! * [`Source`]: the primary's side of the stream, for all its replicas. It keeps the newest entries in a [`Backlog`],
//!   which is also the send buffer of every replica.
//! * [`Sink`]: the replica's side of the stream. It handles connecting, the handshake, the order of entries and full syncs.
//! * [`Finder`]: on a non-member replica of a group, asks the members for the new primary after a failover.
//! * `psync`: both sides of Redis's own protocol, for replicating from or to a Redis or a Valkey.
//! * [`client`]: a blocking reader of a stream for external programs; the only file here that does I/O.
//!
//! This crate's README.md describes the protocol and its guarantees, and [`kevy_proto::replication`] the wire format.

#![forbid(unsafe_code)]

mod ageing;
mod backlog;
mod backoff;
pub mod client;
mod finder;
mod freshness;
mod mutants;
pub mod names;
pub mod psync;
mod refusals;
mod share;
mod sink;
mod source;
pub mod wire;

pub use ageing::Ageing;
pub use backlog::Backlog;
pub use backoff::Backoff;
pub use client::{ConnectOptions, ReplicaClient, ReplicaError, ReplicaEvent};
pub use finder::{Finder, FinderEffect};
pub use freshness::Freshness;
pub use refusals::RateLimit;
pub use share::Share;
pub use sink::{
    Incoming, Position, Sink, SinkConfig, SinkEffect, SinkReport, SinkStatus, UpstreamFilter,
};
pub use source::Logged;
pub use source::{
    Acknowledgement, CloseReason, LinkId, MAX_SNAPSHOT_ATTEMPTS, NoSnapshot, ReplicaStatus,
    SNAPSHOT_PENDING_BYTES, SnapshotTransfer, Source, SourceConfig, SourceEvent,
};
pub use wire::DecodedFrame;

/// Hashes an address or an id with FNV-1a, which gives the same result in every release.
pub fn fingerprint(text: &str) -> u32 {
    let mix = |hash: u32, byte: u8| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
    text.bytes().fold(0x811c_9dc5, mix)
}

/// The limit on buffered pub/sub messages per replica: on the primary until they are sent, and on the replica until the
/// preceding writes are applied. Further messages are dropped, but an empty buffer accepts one larger message.
pub const PUBLICATION_BYTES: usize = 32 << 20;
