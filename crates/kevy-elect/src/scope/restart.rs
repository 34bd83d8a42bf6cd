//! How a member restarts once `scopes` is removed.

use kevy_proto::scope::Term;

/// How a member restarts as part of a group without scopes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// As an empty replica, which resyncs from the primary.
    Replica,
    /// As the primary, with the group's data as of this term.
    Primary(Term),
    /// With its previous data, because the first scope was removed again before it accepted any write.
    Unchanged,
    /// As [`Exit::Replica`], but knowing that the group's terms have reached this one.
    Follower(Term),
}
