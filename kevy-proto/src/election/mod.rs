//! The names, announcements and ballots of members, and the election's frames in earlier releases.
//!
//! The module `domain` has the current messages. A member decodes these frames only to report a peer of an earlier release.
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
//! know as [`Message::Unknown`]. A changed meaning needs a new version.
//!
//! A member's durable state is its [`Ballot`], which is stored in `elect.meta`.

mod announcement;
mod ballot;
mod decode;
mod discovery;
mod encode;
mod id;
mod message;
mod position;

pub use announcement::Announcement;
pub use ballot::{BALLOT_FILE, Ballot, BallotFault, MAX_BALLOT_BYTES, Vote};
pub(crate) use decode::take_field;
pub use decode::{FrameFault, decode_frame};
pub use discovery::Discovery;
pub use encode::encode_frame;
pub(crate) use encode::{field, flag, frame};
pub use id::{MAX_NODE_ID_BYTES, NodeId, NodeIdFault};
pub use message::{
    Accept, Echo, Envelope, Handover, Heartbeat, Message, Offer, Refusal, Refuse, Standing,
};
pub use position::{MAX_SHARDS, Positions, PositionsFault, Rank, ShardPosition};

/// The version of the protocol that is spoken, and the newest that is understood.
pub const VERSION: u8 = 1;
/// The longest frame, its length included: room for the positions of [`MAX_SHARDS`] shards and as much again.
pub const MAX_FRAME_BYTES: usize = 32 * 1024;
