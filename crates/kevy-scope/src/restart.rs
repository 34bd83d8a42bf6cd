//! What a member starts with, and how it restarts without scopes.

use kevy_proto::scope::{ScopeMemory, ScopeState, Term};

/// What a member remembers when it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Memory {
    /// What its file says; an empty memory if there is no file, but a readable ballot.
    Known(ScopeMemory),
    /// There is neither a state file nor a ballot, or the file cannot be read.
    Lost,
    /// What its file says, with what it knows of its copies.
    Stored(ScopeState),
}

/// How a member goes back to electing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Exit {
    /// Without data: it resyncs from the primary.
    Replica,
    /// With the group's data, as of this term.
    Primary(Term),
    /// With the copy that it had before: the first scope was taken back before it could open.
    Unchanged,
}
