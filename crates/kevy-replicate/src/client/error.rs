//! Why a stream ended.

use crate::wire::WireError;
use std::io::{self, ErrorKind};

/// Why a stream ended.
#[derive(Debug, thiserror::Error)]
pub enum ReplicaError {
    /// The primary refused the handshake.
    #[error("the primary refused: {0}")]
    HandshakeRejected(String),
    /// The primary's handshake reply is invalid.
    #[error("invalid handshake reply; check that the address is a replication port")]
    AckMalformed,
    /// The connection ended.
    #[error("the connection ended")]
    Truncated,
    /// The primary said nothing for too long.
    #[error("the primary timed out")]
    Silent,
    /// Entries are missing.
    #[error("expected offset {expected}, got {got}; reconnect")]
    OffsetGap {
        /// The expected offset.
        expected: u64,
        /// The received offset.
        got: u64,
    },
    /// The bytes received are not a valid replication message.
    #[error("the stream cannot be read: {0}")]
    Frame(#[source] WireError),
    /// A message arrived that the protocol does not allow in this state.
    #[error("the primary sent an unexpected message; reconnect")]
    OutOfPlace,
    /// The snapshot's bytes are not those that were sent.
    #[error("the snapshot failed its checksum; reconnect")]
    SnapshotDamaged,
    /// A snapshot arrived, but the iterator yields only frames. Use [`super::ReplicaClient::next_event`] to receive both.
    #[error("the primary requires a full sync; use next_event to receive its snapshot")]
    SnapshotNeeded,
    /// The connection failed.
    #[error("the connection failed: {0}")]
    Io(#[source] io::Error),
}

/// Whether the other side is gone.
pub(super) fn is_end(error: &io::Error) -> bool {
    [
        ErrorKind::BrokenPipe,
        ErrorKind::ConnectionReset,
        ErrorKind::ConnectionAborted,
    ]
    .contains(&error.kind())
}

/// Whether a read only timed out or was interrupted, and can be retried.
pub(super) fn is_pause(error: &io::Error) -> bool {
    [
        ErrorKind::WouldBlock,
        ErrorKind::TimedOut,
        ErrorKind::Interrupted,
    ]
    .contains(&error.kind())
}

impl From<io::Error> for ReplicaError {
    fn from(error: io::Error) -> Self {
        if is_end(&error) {
            Self::Truncated
        } else {
            Self::Io(error)
        }
    }
}
