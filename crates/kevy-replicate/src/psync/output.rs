//! The outputs of the state machine that follows a Redis.

#[cfg(doc)]
use super::Psync;
use crate::LinkId;
use bytes::Bytes;
use kevy_proto::resp::RequestBuffer;

/// A connection action for the caller to perform, or an event for it to log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Make a connection.
    Connect(LinkId),
    /// Close the connection.
    Disconnect(LinkId),
    /// The other server is a kevy, with this first replication port. The state machine has stopped.
    IsKevy(u16),
    /// The primary sends all of its keys.
    FullSync,
    /// The primary continues from this replica's offset.
    PartialSync,
    /// The link has failed and will be retried. Repeats of the same reason are not reported.
    Failed(String),
    /// The link has stopped for good.
    Halted(String),
}

/// Data for the caller to apply. The caller confirms with [`Psync::applied`], or calls [`Psync::halt`].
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
