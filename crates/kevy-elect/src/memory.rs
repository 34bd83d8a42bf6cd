//! What a member remembers of earlier elections.

use kevy_proto::election::Ballot;

/// The election state that a member finds on disk at startup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memory {
    /// The stored epoch and vote.
    Ballot(Ballot),
    /// There is no file, or it cannot be read.
    Lost,
}
