//! The scope state that a member finds at startup, and how it restarts once `scopes` is removed.

use kevy_proto::scope::{ScopeMemory, ScopeState, Term};

/// The scope state that a member finds on disk at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Memory {
    /// The ownership records in `scopes.meta`. They are empty if that file is missing but the election state is readable.
    Known(ScopeMemory),
    /// Both `scopes.meta` and the election state are missing, or `scopes.meta` is unreadable.
    Lost,
    /// The ownership records in `scopes.meta`, with the replication state of each scope.
    Stored(ScopeState),
}

/// How a member restarts as part of a group without scopes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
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
