//! Replication of a node's log, as machines that are given bytes and the time and hand back what to do.
//!
//! **Offered to users:** [`ReplicaClient`], which reads a server's stream of writes. What else earlier releases made public
//! keeps working. Items that this documentation hides are for kevy's own crates, and may change in any release.
//!
//! * [`Source`]: the primary's side of the stream, for all its replicas. It keeps the newest entries in a [`Backlog`],
//!   which is also the send buffer of every replica.
//! * [`Sink`]: the replica's side of the stream: when to connect, what to say, what to apply, and when to begin anew.
//! * [`Finder`]: on a replica outside of a cluster that elects, asks the members for the primary when its own is gone.
//! * `psync`: the replica's side of Redis's own protocol, for following a Redis or a Valkey.
//! * [`client`]: a blocking reader of a stream for other people's programs; the only file here that does I/O.
//!
//! Who calls what, and what is promised, is drawn in this crate's README.md; the bytes in [`kevy_proto::replication`].

#![forbid(unsafe_code)]

mod backlog;
mod backoff;
pub mod client;
mod compat;
mod finder;
mod freshness;
#[doc(hidden)]
pub mod names;
#[doc(hidden)]
pub mod psync;
mod refusals;
mod share;
mod sink;
mod source;
pub mod wire;

pub use backlog::{Backlog, ENTRY_OVERHEAD_BYTES, Missing, StoredEntry};
#[doc(hidden)]
pub use backoff::Backoff;
pub use client::{ConnectOptions, ReplicaClient, ReplicaError, ReplicaEvent};
pub use compat::names::Aim;
#[expect(deprecated, reason = "released items keep their paths")]
pub use compat::{Contained, Release, ReleasedPart, Together};
pub use finder::{Finder, FinderEffect};
#[doc(hidden)]
pub use freshness::Freshness;
#[doc(hidden)]
pub use refusals::RateLimit;
pub use share::{OwnRequests, Share};
pub use sink::{
    ACK_INTERVAL, Incoming, MAX_HELD_PARTS, PartNotice, Position, Sink, SinkConfig, SinkEffect,
    SinkReport, SinkStatus, TransactionKey, UpstreamFilter,
};
#[doc(hidden)]
pub use source::Logged;
pub use source::{
    CloseReason, HANDSHAKE_TIMEOUT, HEARTBEAT, LinkId, MAX_SNAPSHOT_ATTEMPTS, NoSnapshot,
    ReplicaStatus, SNAPSHOT_PENDING_BYTES, SnapshotTransfer, Source, SourceConfig, SourceEvent,
};
pub use wire::DecodedFrame;

/// How many bytes of publications wait for one replica: on the primary to be sent, on the replica for the writes before them.
/// Further ones are dropped; a single larger one is not, if nothing else waits.
pub const PUBLICATION_BYTES: usize = 32 << 20;
