//! The names, announcements and ballots of members, and the election's messages in earlier releases.
//!
//! The module `domain` has the current messages. A member only recognizes the frames of an earlier release, to report that peer.
//!
//! A member's durable state is its [`Ballot`], which is stored in `elect.meta`.

mod announcement;
mod ballot;
mod discovery;
pub(crate) mod fields;
mod id;
mod message;
mod position;

pub use announcement::Announcement;
pub use ballot::{BALLOT_FILE, Ballot, BallotFault, MAX_BALLOT_BYTES, Vote};
pub use discovery::Discovery;
#[doc(hidden)]
pub use fields::sender_of_old_frame;
pub use id::{MAX_NODE_ID_BYTES, NodeId, NodeIdFault};
pub use message::{
    Accept, Echo, Envelope, Handover, Heartbeat, Message, Offer, Refusal, Refuse, Standing,
};
pub use position::{MAX_SHARDS, Positions, PositionsFault, Rank, ShardPosition};
