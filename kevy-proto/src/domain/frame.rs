//! Connections to the election port. The side that connects sends [`PREAMBLE`], and then either heartbeats or one replication request (a
//! *subscription*).
//!
//! ```text
//! frame    length:u64  crc32c:u32  body     little-endian; the body is a `Frame` in its binary form
//! ```

use super::wire::{wire_enum, wire_struct};
use super::{Heartbeat, History, Position, Regions, Shape, Wire};
use crate::election::{Announcement, NodeId};
use crate::log::checksum;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::{Buf, Bytes, BytesMut};

/// The first bytes on a connection between members, which identify the protocol and its version.
pub const PREAMBLE: [u8; 8] = *b"\xffKG\xff v4\n";
/// The maximum frame length on a connection until its first heartbeat or its replication request is accepted.
pub const MAX_CONTROL_BYTES: u64 = 2 * 1024 * 1024;
const HEADER_BYTES: usize = 12;

/// A message between two members of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Frame {
    /// The sender's election state, and its announcement (group id, client addresses and so on).
    Heartbeat(Heartbeat, Box<Announcement>),
    /// The sender asks to replicate or fetch a scope.
    Subscribe(Subscription),
    /// The sender ends the stream, for this reason.
    Refused(String),
    /// Flow control: the sender has processed this many more bytes of entries.
    Credit(u64),
    /// A partial resync: log entries follow, from the subscriber's position on.
    Resume,
    /// A full sync follows. This is the sender's replication history, if it has one.
    FullSync(Option<History>),
    /// In a full sync: log entries, each of which rebuilds a key.
    Keys(Bytes),
    /// In a full sync: log entries that change keys already sent. An empty frame ends a large value that was sent in several chunks.
    Changes(Bytes),
    /// The full sync is complete, and the data now has this replication history. Log entries follow.
    Synced(Option<History>),
    /// Consecutive log entries of the scope, each with its replication position.
    Records(Vec<(Position, Bytes)>),
    /// Sent to a follower, it requests an fsync of the log. Sent by a follower, it reports that a full sync is still being installed.
    Sync,
    /// The offsets that the subscriber has applied, and made durable.
    Ack(u64, u64),
    /// A [`Frame::Keys`] whose entries are compressed with Zstandard.
    CompressedKeys(Bytes),
    /// The latest change to a search index, alias or dictionary. It is sent on heartbeat connections to or from an embedded
    /// store.
    Definition(NamedChange),
}

wire_enum!(Frame {
    0 => Heartbeat(heartbeat, announcement), 1 => Subscribe(subscription), 2 => Refused(reason), 3 => Credit(bytes),
    4 => Resume, 5 => FullSync(history), 6 => Keys(entries), 7 => Changes(entries), 8 => Synced(history),
    9 => Records(records), 10 => Sync, 11 => Ack(applied, durable), 12 => CompressedKeys(data),
    13 => Definition(change)
});

/// The last change of a function library or a search definition, which all members share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedChange {
    /// The name of the library, or the first two words of the definition's request.
    pub name: String,
    /// The time of the change in Unix microseconds, or 0 if it is unknown, as for one that came with imported data.
    pub at: u64,
    /// The library's source or the encoded request. `None` if it was deleted.
    pub code: Option<Bytes>,
}

wire_struct!(NamedChange { name, at, code });

impl NamedChange {
    /// Whether this changes a search definition and not a function library. No library's name starts with `FT.`, since it cannot
    /// contain a dot.
    pub fn is_definition(&self) -> bool {
        self.name.starts_with("FT.")
    }
}

/// A request to replicate or fetch a scope. It is the first frame of a replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// The subscriber.
    pub from: NodeId,
    /// The member that the subscriber intends to reach.
    pub to: NodeId,
    /// A checksum of the group's id.
    pub group: u32,
    /// The checksum of key prefixes that identifies the scope.
    pub shape: Shape,
    /// The subscriber's election term, which must match the receiver's.
    pub term: u64,
    /// The keys that the subscriber wants.
    pub region: Regions<bool>,
    /// The replication position from which the subscriber could resume without a full sync.
    pub position: Option<Position>,
    /// Why the subscriber wants the keys.
    pub purpose: Purpose,
}

wire_struct!(Subscription {
    from,
    to,
    group,
    shape,
    term,
    region,
    position,
    purpose
});

/// Why a member requests another member's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// The member follows the writer.
    Follow,
    /// The member has won the election, and catches up from the most up-to-date member.
    CatchUp,
    /// The member has won an election in which no member's data has a replication position, and merges the
    /// other member's keys into its own.
    Merge,
}

wire_enum!(Purpose { 0 => Follow, 1 => CatchUp, 2 => Merge });

impl Wire for Announcement {
    fn put(&self, out: &mut BytesMut) {
        let mut fields = BytesMut::new();
        self.put_fields(&mut fields);
        fields.freeze().put(out);
    }

    fn take(input: &mut Bytes) -> Option<Self> {
        Self::of_fields(&<Bytes as Wire>::take(input)?)
    }
}

/// Why a connection has to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameFault {
    /// The connection does not begin with [`PREAMBLE`].
    #[error("the peer {}", crate::UNKNOWN_PEER)]
    Preamble,
    /// A frame is longer than its receiver allows.
    #[error("a frame of {0} bytes is too long")]
    Length(u64),
    /// A frame has a wrong checksum, or cannot be read.
    #[error("a frame is damaged")]
    Damaged,
}

impl Frame {
    /// Takes the preamble off the front of `input`. Returns false while it is incomplete.
    ///
    /// # Errors
    /// If the input begins with anything else.
    pub fn decode_preamble(input: &mut BytesMut) -> Result<bool, FrameFault> {
        if input.starts_with(&PREAMBLE) {
            input.advance(PREAMBLE.len());
            return Ok(true);
        }
        PREAMBLE
            .starts_with(input)
            .then_some(false)
            .ok_or(FrameFault::Preamble)
    }

    /// Appends the frame.
    pub fn encode(&self, out: &mut BytesMut) {
        /// A heartbeat for a few scopes fits, so the buffer need not grow field by field.
        const USUAL_BYTES: usize = 512;
        let start = out.len();
        out.reserve(USUAL_BYTES);
        out.extend_from_slice(&[0; HEADER_BYTES]);
        self.put(out);
        let (header, body) = out[start..].split_at_mut(HEADER_BYTES);
        header[..8].copy_from_slice(&(body.len() as u64).to_le_bytes());
        header[8..].copy_from_slice(&checksum(body).to_le_bytes());
    }

    /// Takes a frame off the front of `input`, if all of it is there.
    ///
    /// # Errors
    /// If it is damaged, or its body is longer than `most_bytes`.
    pub fn decode(input: &mut BytesMut, most_bytes: u64) -> Result<Option<Self>, FrameFault> {
        let Some(mut header) = input.get(..HEADER_BYTES) else {
            return Ok(None);
        };
        let (length, sum) = (header.get_u64_le(), header.get_u32_le());
        if length > most_bytes {
            return Err(FrameFault::Length(length));
        }
        if length > (input.len() - HEADER_BYTES) as u64 {
            return Ok(None);
        }
        input.advance(HEADER_BYTES);
        let body =
            Some(input.split_to(length as usize).freeze()).filter(|body| checksum(body) == sum);
        body.and_then(Self::from_bytes)
            .map(Some)
            .ok_or(FrameFault::Damaged)
    }

    /// The size of the log entries in the frame, or `None` for a kind of frame that carries no entries.
    pub fn entry_bytes(&self) -> Option<usize> {
        if let Self::Keys(entries) | Self::Changes(entries) = self {
            Some(entries.len())
        } else if let Self::Records(records) = self {
            Some(
                records
                    .iter()
                    .map(|(_, entry)| entry.len() + size_of::<(Position, Bytes)>())
                    .sum(),
            )
        } else {
            None
        }
    }
}
