//! What the replica's side asks of its owner.

#[cfg(doc)]
use super::Psync;
use crate::LinkId;
use bytes::Bytes;
use kevy_proto::resp::RequestBuffer;

/// What the owner has to do with connections, or to tell its operator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Make a connection.
    Connect(LinkId),
    /// Close it.
    Disconnect(LinkId),
    /// The other server is a kevy, whose replicas connect from this port on. This machine has stopped.
    IsKevy(u16),
    /// The primary sends all of its keys.
    FullSync,
    /// The primary goes on where this replica is.
    PartialSync,
    /// The link has failed for another reason than the last time. It is made again.
    Failed(String),
    /// The link has stopped for good.
    Halted(String),
}

/// What the owner has to apply. It confirms with [`Psync::applied`], or calls [`Psync::halt`].
#[derive(Clone, Debug)]
pub enum Work {
    /// An RDB file begins, which replaces everything.
    SnapshotBegin,
    /// The next bytes of the RDB file.
    Chunk(Bytes),
    /// The RDB file is complete. Nothing follows before [`Psync::installed`].
    SnapshotEnd,
    /// One request, or those of a transaction.
    Requests(Vec<RequestBuffer>),
}
