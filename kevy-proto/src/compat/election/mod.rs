//! The election's frames in releases before 0.2.0.
//!
//! ```text
//! frame      length:u32  version:u8  kind:u8  field*          length counts what follows it; little-endian throughout
//! field      tag:u8  length:u16  bytes
//!
//! HEARTBEAT  member -> all         every 200 ms: epoch, standing, positions, a round number, the last round of the receiver
//! OFFER      candidate -> all      vote for me in this epoch: my positions
//! ACCEPT     voter -> candidate    you have my vote of this epoch, which is durable: my positions
//! REFUSE     voter -> candidate    no, and why; with the voter's epoch
//! HANDOVER   primary -> heir       I have given up my epoch for good: stand now
//! ANNOUNCE   member -> all         before each of those: its group, and where its clients connect
//! ```
//!
//! Every frame carries its sender, its receiver and a checksum of the member table, so that a member can reject frames that were meant for
//! another member, or that come from a cluster of another size.
//!
//! **Versions.** A frame of a newer version than [`VERSION`] is refused. Within a version only fields are added that may be
//! ignored, with new tags, and kinds that may be ignored: readers skip the fields they do not know, and read a kind they do not
//! know as [`Message::Unknown`](crate::election::Message::Unknown). A changed meaning needs a new version.

mod decode;
mod encode;

pub use decode::{FrameFault, decode_frame};
pub use encode::encode_frame;
pub(super) use encode::{flag, frame};

use crate::election::{Announcement, Envelope};
use bytes::BytesMut;
use encode::kind;

/// The version of the protocol that is spoken, and the newest that is understood.
pub const VERSION: u8 = 1;
/// The longest frame, its length included: room for the positions of [`MAX_SHARDS`](crate::election::MAX_SHARDS) shards and as much again.
pub const MAX_FRAME_BYTES: usize = 32 * 1024;
/// The size of a frame's header: its length, version and kind.
const HEADER_BYTES: usize = 6;
/// The length of an encoded position.
const POSITION_BYTES: usize = 16;

impl Announcement {
    /// Appends the announcement as a frame, with the same sender, receiver and member-table checksum as `beside`.
    pub fn encode(&self, beside: &Envelope, out: &mut BytesMut) {
        let parties = (&beside.from, &beside.to, beside.table);
        frame(out, kind::ANNOUNCE, parties, |out| self.put_fields(out));
    }

    /// Reads one whole frame, as [`decode_frame`] has measured it. None if it is of another kind, or has a
    /// value that cannot be used.
    pub fn decode(frame: &[u8]) -> Option<Self> {
        let (header, rest) = frame.split_at_checked(HEADER_BYTES)?;
        if header.last() != Some(&kind::ANNOUNCE) {
            return None;
        }
        Self::of_fields(rest)
    }
}
