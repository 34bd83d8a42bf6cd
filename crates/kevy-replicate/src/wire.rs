//! Encodes and decodes single replication messages, for programs that do not use the state machines.
//!
//! [`kevy_proto::replication`] has the incremental forms, which work on a connection's buffers.

use bytes::{Bytes, BytesMut};
use kevy_proto::log::{Entries, Entry, EntryFault};
use kevy_proto::replication::{
    Epoch, SnapshotTotals, StreamFault, StreamLimits, StreamMessage, decode_message, push_entry,
    push_snapshot_begin, push_snapshot_chunk, push_snapshot_end,
};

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

/// A message of a snapshot transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SnapshotMarker {
    /// A snapshot of the state at this offset follows.
    Begin {
        /// The offset of the last entry that the snapshot includes.
        offset: u64,
    },
    /// The next bytes of the snapshot.
    Chunk(Bytes),
    /// The snapshot is complete.
    End {
        /// The offset of the last entry that the snapshot includes.
        offset: u64,
        /// The totals over all chunks, for verification.
        totals: SnapshotTotals,
    },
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

/// Encodes an entry for the stream.
pub fn encode_frame(offset: u64, epoch: Epoch, payload: &[u8]) -> Vec<u8> {
    written(|out| push_entry(out, offset, epoch, payload))
}

/// The beginning of a snapshot.
pub fn encode_snapshot_begin(offset: u64) -> Vec<u8> {
    written(|out| push_snapshot_begin(out, offset))
}

/// A chunk of a snapshot: 1 to [`kevy_proto::replication::MAX_CHUNK_BYTES`] bytes.
pub fn encode_snapshot_chunk(chunk: &[u8]) -> Vec<u8> {
    written(|out| push_snapshot_chunk(out, chunk))
}

/// The end of a snapshot.
pub fn encode_snapshot_end(offset: u64, totals: &SnapshotTotals) -> Vec<u8> {
    written(|out| push_snapshot_end(out, offset, totals))
}

fn written(write: impl FnOnce(&mut BytesMut)) -> Vec<u8> {
    let mut out = BytesMut::new();
    write(&mut out);
    out.into()
}

/// Decodes the entry at the start of `bytes`, and returns it with the number of bytes consumed.
///
/// # Errors
/// If the bytes are incomplete, malformed or another kind of message.
pub fn decode_frame(bytes: &[u8]) -> Result<(DecodedFrame, usize), WireError> {
    let (message, length) = message(bytes)?;
    let StreamMessage::Entry(frame) = message else {
        return Err(WireError::BadEnvelope);
    };
    let frame = DecodedFrame {
        offset: frame.offset,
        epoch: frame.epoch,
        payload: Bytes::copy_from_slice(&bytes[frame.payload]),
    };
    Ok((frame, length))
}

/// Decodes the snapshot message at the start of `bytes`, and returns it with the number of bytes consumed.
///
/// # Errors
/// If the bytes are incomplete, malformed or another kind of message.
pub fn decode_snapshot_marker(bytes: &[u8]) -> Result<(SnapshotMarker, usize), WireError> {
    let (message, length) = message(bytes)?;
    let marker = match message {
        StreamMessage::SnapshotBegin { offset } => SnapshotMarker::Begin { offset },
        StreamMessage::SnapshotChunk(at) => {
            SnapshotMarker::Chunk(Bytes::copy_from_slice(&bytes[at]))
        }
        StreamMessage::SnapshotEnd { offset, totals } => SnapshotMarker::End { offset, totals },
        StreamMessage::Answer(_)
        | StreamMessage::Entry(_)
        | StreamMessage::Ping { .. }
        | StreamMessage::Unknown => return Err(WireError::BadEnvelope),
    };
    Ok((marker, length))
}

fn message(bytes: &[u8]) -> Result<(StreamMessage, usize), WireError> {
    decode_message(bytes, &StreamLimits::default())?.ok_or(WireError::Truncated)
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

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::replication::SnapshotDigest;

    #[test]
    fn replication_entries_and_snapshot_markers_round_trip_and_are_not_mistaken_for_each_other() {
        let bytes = encode_frame(7, Epoch(2), b"payload");
        let (frame, length) = decode_frame(&bytes).expect("a frame");
        assert_eq!((frame.offset, frame.epoch), (7, Some(Epoch(2))));
        assert_eq!((&frame.payload[..], length), (&b"payload"[..], bytes.len()));
        assert_eq!(decode_snapshot_marker(&bytes), Err(WireError::BadEnvelope));
        let mut digest = SnapshotDigest::new();
        digest.add(b"chunk");
        let totals = digest.totals();
        let parts = [
            (
                encode_snapshot_begin(9),
                SnapshotMarker::Begin { offset: 9 },
            ),
            (
                encode_snapshot_chunk(b"chunk"),
                SnapshotMarker::Chunk(Bytes::from_static(b"chunk")),
            ),
            (
                encode_snapshot_end(9, &totals),
                SnapshotMarker::End { offset: 9, totals },
            ),
        ];
        for (bytes, marker) in parts {
            let length = bytes.len();
            assert_eq!(decode_snapshot_marker(&bytes), Ok((marker, length)));
            assert_eq!(decode_frame(&bytes), Err(WireError::BadEnvelope));
        }
    }

    #[test]
    fn each_kind_of_malformed_replication_frame_gets_its_own_error() {
        assert_eq!(decode_frame(b"*2\r\n:1\r\n"), Err(WireError::Truncated));
        assert_eq!(
            decode_frame(b"*2\r\n:-1\r\n"),
            Err(WireError::NegativeOffset)
        );
        assert_eq!(decode_frame(b"*2\r\n:x\r\n"), Err(WireError::BadOffset));
        assert_eq!(decode_frame(b"*9\x00"), Err(WireError::Truncated));
        assert_eq!(decode_frame(b"?"), Err(WireError::BadEnvelope));
        assert_eq!(
            decode_frame(b"*2\r\n:1\r\n$1\r\nxyz"),
            Err(WireError::BadPayload)
        );
    }
}
