//! The entries and decoding errors that [`ReplicaClient`](crate::ReplicaClient) returns.

use bytes::Bytes;
use kevy_proto::log::{Entries, Entry, EntryFault};
use kevy_proto::replication::{Epoch, StreamFault};

/// An entry of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodedFrame {
    /// The entry's offset in the stream.
    pub offset: u64,
    /// The election epoch in which the entry was written, if the frame includes it.
    pub epoch: Option<Epoch>,
    /// The entry, encoded as in the primary's log.
    pub payload: Bytes,
}

/// Why bytes could not be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The message is incomplete; more bytes may complete it.
    #[error("the frame is truncated")]
    Truncated,
    /// The bytes are not the expected kind of message.
    #[error("the bytes are not a replication frame")]
    BadEnvelope,
    /// A number is malformed.
    #[error("a number is malformed")]
    BadOffset,
    /// An offset is negative.
    #[error("an offset is negative")]
    NegativeOffset,
    /// The payload is too long, empty or wrongly terminated.
    #[error("the payload is too long, empty, or lacks its terminator")]
    BadPayload,
}

impl DecodedFrame {
    /// Decodes the payload as a log entry.
    ///
    /// # Errors
    /// If it is malformed, or of a newer version.
    pub fn entry(&self) -> Result<Entry<'_>, EntryFault> {
        let first = Entries::of(&self.payload).next();
        first.unwrap_or(Err(EntryFault::Malformed))
    }
}

impl From<StreamFault> for WireError {
    fn from(fault: StreamFault) -> Self {
        match fault {
            StreamFault::LineTooLong | StreamFault::Envelope => Self::BadEnvelope,
            StreamFault::Number => Self::BadOffset,
            StreamFault::NegativeOffset => Self::NegativeOffset,
            StreamFault::Payload => Self::BadPayload,
        }
    }
}
