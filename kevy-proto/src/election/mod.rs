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
mod position;

pub use announcement::Announcement;
pub use ballot::{BALLOT_FILE, Ballot, BallotFault, MAX_BALLOT_BYTES, Vote};
pub use discovery::Discovery;
#[doc(hidden)]
pub use fields::sender_of_old_frame;
pub use id::{MAX_NODE_ID_BYTES, NodeId, NodeIdFault};
pub use position::LogPosition;
