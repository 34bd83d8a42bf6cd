//! The names, announcements and ballots of members. The module `domain` has the messages of the election.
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
pub use id::{MAX_NODE_ID_BYTES, NodeId, NodeIdFault};
pub use position::LogPosition;
