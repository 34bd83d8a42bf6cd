//! The frames of protocol version 2 between members with scopes, and their encoder.
//!
//! ```text
//! connection   preamble  frame*                   who connects sends the preamble; little-endian throughout
//! preamble     length:u32 = 2  version:u8 = 2  0  release 0.1.0 reads this as an election frame of an unknown version
//! frame        kind:u8  length:u64  body
//! ```
//!
//! The first frame decides what a connection is for: heartbeats in one direction, or the stream of one scope from its writer to the
//! follower that has connected. *Entries* are effect entries of [`crate::log`], one after the other.

use super::beat::encode_announcing_beat;
use super::{BeatEnvelope, Generation, Prefix, StreamPosition, Term, encode_beat};
use crate::election::{Announcement, NodeId};
use alloc::string::String;
use alloc::vec::Vec;
use bytes::{BufMut, Bytes, BytesMut};

/// What a connection begins with.
pub const LINK_PREAMBLE: [u8; 6] = [2, 0, 0, 0, 2, 0];
/// The longest frame that carries no entries.
pub const MAX_CONTROL_FRAME_BYTES: usize = 64 * 1024;

/// The state that a member sends to each peer several times a second.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// Terms and leases.
    pub envelope: BeatEnvelope,
    /// The copy status of each scope in the heartbeat.
    pub copies: Vec<CopyStatus>,
}

/// The state of a member's local copy of one scope, as reported in heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent flags of a frame"
)]
pub struct CopyStatus {
    /// The scope's newest data version (generation) that the member knows of.
    pub newest: Generation,
    /// The data version of the member's copy, if that copy is complete.
    pub complete: Option<Generation>,
    /// How far the member has written the scope's stream, or applied it; 0 if it does not know.
    pub offset: u64,
    /// Set by the writer before a scope move: the target member, which should start replicating the scope.
    pub invited: Option<NodeId>,
    /// The member is the writer, and accepts followers.
    pub is_serving: bool,
    /// The member follows the scope, or would if the scope had a writer.
    pub is_follower: bool,
    /// The member is eligible to take the scope over.
    pub is_candidate: bool,
    /// The member would vote for a candidate now, because no lease binds it.
    pub is_free: bool,
    /// The member has an incomplete copy.
    pub is_loading: bool,
    /// The member is the configured writer, and asks to get the scope back from its fallback.
    pub wants_back: bool,
}

/// A follower asks for the stream of a scope.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subscription {
    /// The follower.
    pub from: NodeId,
    /// The writer.
    pub to: NodeId,
    /// A checksum of the follower's members and prefixes.
    pub tables: u32,
    /// The scope.
    pub prefix: Prefix,
    /// The term in which the follower grants the writer its lease.
    pub term: Term,
    /// The position of the follower's copy, if it is known.
    pub position: Option<StreamPosition>,
    /// The follower sends its own keys next, in [`LinkFrame::Keys`] frames up to an empty one. The writer adds the keys that it lacks.
    pub offers_keys: bool,
}

/// One frame of a connection between members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkFrame {
    /// The sender's periodic state.
    Heartbeat(Heartbeat),
    /// A follower's request for the stream of a scope.
    Subscribe(Subscription),
    /// The stream goes on from `position`.
    Start {
        /// The position at which the stream continues.
        position: StreamPosition,
        /// The writer's current data version.
        generation: Generation,
        /// A full sync comes first: all keys, interleaved with new writes to the keys already sent.
        is_full: bool,
    },
    /// One entry for each key, which rebuilds it. For a large collection the entry is only a `DEL`, and the contents follow in
    /// [`LinkFrame::Records`] frames at the current offset, terminated by an empty one.
    Keys(Bytes),
    /// The scope's replication offset after this frame, and one log entry for each atomic write in it.
    Records(u64, Bytes),
    /// All keys were sent: the copy is the state at this offset.
    Synced(u64),
    /// The writer now waits for this follower's acknowledgements, so the follower's copy has this data version (generation).
    Standby(Generation),
    /// The follower has a complete copy up to these offsets.
    Ack {
        /// The offset that is as durable as `appendfsync` promises.
        applied: u64,
        /// The offset that is synced to the follower's disk.
        durable: u64,
    },
    /// Flow control and keepalive: this many bytes of entries were processed since the last such
    /// frame.
    Credit(u64),
    /// An [`IngestFrame`](super::IngestFrame) of a scope move to the follower.
    Ingest(Bytes),
    /// The answer to an `Ingest` frame.
    IngestReply(Result<(), String>),
    /// Why the sender ends the stream.
    Refused(String),
}

pub(super) mod kind {
    pub(crate) const HEARTBEAT: u8 = 1;
    pub(crate) const SUBSCRIBE: u8 = 2;
    pub(crate) const START: u8 = 3;
    pub(crate) const KEYS: u8 = 4;
    pub(crate) const RECORDS: u8 = 5;
    pub(crate) const SYNCED: u8 = 6;
    pub(crate) const STANDBY: u8 = 7;
    pub(crate) const ACK: u8 = 8;
    pub(crate) const CREDIT: u8 = 9;
    pub(crate) const INGEST: u8 = 10;
    pub(crate) const INGEST_REPLY: u8 = 11;
    pub(crate) const REFUSED: u8 = 12;
}

/// The size of a frame's header: its kind and its length.
pub(super) const HEADER_BYTES: usize = 9;

impl LinkFrame {
    /// How many bytes of entries the frame carries: what flow control counts.
    pub fn entries_len(&self) -> usize {
        if let Self::Keys(entries) | Self::Records(_, entries) = self {
            entries.len()
        } else {
            0
        }
    }

    /// Appends the frame.
    pub fn encode(&self, out: &mut BytesMut) {
        put_frame(out, |out| self.put_body(out));
    }

    /// Appends the frame's body, and returns its kind.
    fn put_body(&self, out: &mut BytesMut) -> u8 {
        let (kind, numbers, rest): (u8, &[u64], &[u8]) = match self {
            Self::Heartbeat(heartbeat) => {
                encode_beat(&heartbeat.envelope, out);
                heartbeat.copies.iter().for_each(|copy| copy.put(out));
                return kind::HEARTBEAT;
            }
            Self::Subscribe(subscription) => {
                subscription.put(out);
                return kind::SUBSCRIBE;
            }
            Self::Start {
                position,
                generation: Generation { term, number },
                is_full,
            } => (
                kind::START,
                &[position.stream, position.offset, term.0, *number],
                &[u8::from(*is_full)],
            ),
            Self::Keys(entries) => (kind::KEYS, &[], entries),
            Self::Records(offset, entries) => (kind::RECORDS, &[*offset], entries),
            Self::Synced(offset) => (kind::SYNCED, &[*offset], &[]),
            Self::Standby(Generation { term, number }) => (kind::STANDBY, &[term.0, *number], &[]),
            Self::Ack { applied, durable } => (kind::ACK, &[*applied, *durable], &[]),
            Self::Credit(bytes) => (kind::CREDIT, &[*bytes], &[]),
            Self::Ingest(frame) => (kind::INGEST, &[], frame),
            Self::IngestReply(Ok(())) => (kind::INGEST_REPLY, &[0], &[]),
            Self::IngestReply(Err(text)) => (kind::INGEST_REPLY, &[1], text.as_bytes()),
            Self::Refused(text) => (kind::REFUSED, &[], text.as_bytes()),
        };
        numbers.iter().for_each(|number| out.put_u64_le(*number));
        out.put_slice(rest);
        kind
    }
}

impl Heartbeat {
    /// Appends its frame, with the sender's announcement.
    pub fn encode_with(&self, own: &Announcement, out: &mut BytesMut) {
        put_frame(out, |out| {
            encode_announcing_beat(&self.envelope, own, out);
            self.copies.iter().for_each(|copy| copy.put(out));
            kind::HEARTBEAT
        });
    }
}

/// Appends a frame whose body `put_body` writes. That function returns the frame's kind.
fn put_frame(out: &mut BytesMut, put_body: impl FnOnce(&mut BytesMut) -> u8) {
    let start = out.len();
    out.put_bytes(0, HEADER_BYTES);
    out[start] = put_body(out);
    let length = (out.len() - start - HEADER_BYTES) as u64;
    out[start + 1..start + HEADER_BYTES].copy_from_slice(&length.to_le_bytes());
}

impl CopyStatus {
    fn put(&self, out: &mut BytesMut) {
        let flags = [
            self.complete.is_some(),
            self.is_serving,
            self.is_follower,
            self.is_candidate,
            self.is_free,
            self.is_loading,
            self.wants_back,
        ];
        put_flags(out, &flags);
        for generation in [self.newest, self.complete.unwrap_or_default()] {
            out.put_u64_le(generation.term.0);
            out.put_u64_le(generation.number);
        }
        out.put_u64_le(self.offset);
        put_short(out, self.invited.as_ref().map_or(&[], NodeId::as_bytes));
    }
}

impl Subscription {
    fn put(&self, out: &mut BytesMut) {
        put_flags(out, &[self.position.is_some(), self.offers_keys]);
        put_short(out, self.from.as_bytes());
        put_short(out, self.to.as_bytes());
        out.put_u32_le(self.tables);
        put_short(out, self.prefix.as_bytes());
        out.put_u64_le(self.term.0);
        if let Some(position) = self.position {
            out.put_u64_le(position.stream);
            out.put_u64_le(position.offset);
        }
    }
}

/// Packs `flags` into one byte, with the first flag in the lowest bit.
fn put_flags(out: &mut BytesMut, flags: &[bool]) {
    let set = flags.iter().enumerate();
    out.put_u8(set.map(|(bit, is_set)| u8::from(*is_set) << bit).sum());
}

fn put_short(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u8(bytes.len() as u8);
    out.put_slice(bytes);
}
