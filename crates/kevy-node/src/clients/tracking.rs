//! Client-side caching (<https://redis.io/docs/latest/develop/reference/client-side-caching/>).
//!
//! A store keeps the connections that have read its keys or listen for a prefix. Whatever changes a key mails an [`Invalidation`]
//! to their shards, which know how each client wants to be told. Decision record 0007 says why none is lost or early.

pub(super) mod broadcast;
pub(crate) mod client;
mod deliver;
pub(super) mod redirects;

use bytes::Bytes;
use kevy_proto::ids::ConnectionId;

/// On whose behalf a command runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Asker {
    /// The connection; none if nobody asked, as for what expires.
    pub connection: Option<ConnectionId>,
    /// Whether the keys it reads are to be remembered.
    pub tracks: bool,
}

/// Keys that clients have to forget.
#[derive(Clone, Debug)]
pub enum Invalidation {
    /// A key that connections of the receiver have read.
    Key {
        /// The key.
        key: Bytes,
        /// Who has read it.
        readers: Vec<ConnectionId>,
        /// Who changed it, if a connection did: it need not be told if it does not want to.
        cause: Option<ConnectionId>,
    },
    /// Keys whose names begin with what a connection listens for, sorted, each with who changed it.
    Broadcast {
        /// Who listens.
        listener: ConnectionId,
        /// The keys.
        keys: Vec<(Bytes, Option<ConnectionId>)>,
    },
    /// An invalidation that is redirected to a connection of the receiving shard.
    Redirected {
        /// The connection that tracks the keys.
        from: ConnectionId,
        /// The connection that gets the message.
        to: ConnectionId,
        /// The keys; `None`: all.
        keys: Option<Vec<Bytes>>,
    },
    /// The target of this connection's `REDIRECT` is gone.
    RedirectionBroken(ConnectionId),
    /// All keys are gone.
    Everything,
}
