//! Client-side caching (<https://redis.io/docs/latest/develop/reference/client-side-caching/>).
//!
//! A store records the connections that have read its keys or listen for a prefix. A change of a key sends an [`Invalidation`] to their
//! shards, which apply each client's tracking options. Decision record 0007 explains why no invalidation is lost or sent early.

pub(super) mod broadcast;
pub(crate) mod client;
mod deliver;
pub(super) mod redirects;

use bytes::Bytes;
use kevy_proto::ids::ConnectionId;

/// The client on whose behalf a command runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Asker {
    /// The connection, or `None` for the server's own actions, such as expiry.
    pub connection: Option<ConnectionId>,
    /// Whether the keys that the command reads are recorded for `CLIENT TRACKING`.
    pub tracks: bool,
}

/// A notice that clients must drop keys from their caches.
#[derive(Clone, Debug)]
pub(crate) enum Invalidation {
    /// A key that connections of the receiving shard have read.
    Key {
        /// The key.
        key: Bytes,
        /// The connections that have read the key.
        readers: Vec<ConnectionId>,
        /// The connection that changed the key, if any. With `NOLOOP` it is not notified.
        cause: Option<ConnectionId>,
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
