//! The error replies of `MOVE-SCOPE` and `SCOPE TAKEOVER`.

use crate::scope::ScopeIndex;
use alloc::string::String;
use alloc::vec::Vec;
use kevy_proto::election::NodeId;

/// Why `MOVE-SCOPE` is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MoveRefusal {
    /// No scope has this prefix.
    #[error("ERR there is no scope '{}'", .0.escape_ascii())]
    UnknownScope(Vec<u8>),
    /// No scope has this prefix, but its keys overlap with those of that scope: only whole scopes move.
    #[error("ERR '{}' overlaps the scope '{}', and only whole scopes move", .0.escape_ascii(), .2)]
    Overlaps(Vec<u8>, ScopeIndex, String),
    /// There is no such member.
    #[error("ERR '{0}' is not in peers")]
    UnknownNode(NodeId),
    /// The command was not sent to the source of the move.
    #[error("ERR MOVE-SCOPE runs on the current writer: ask '{0}'")]
    NotHere(NodeId),
    /// The source and the target are the same member.
    #[error("ERR source and target are the same")]
    SameNode,
    /// Somebody else writes the scope.
    #[error("ERR the scope's writer is '{0}'")]
    NotWriter(NodeId),
    /// This member has no majority.
    #[error("NOREPLICAS primary lost quorum; writes fenced")]
    Fenced,
    /// This member took over as a fallback and has accepted no write, so the keys to move are still the former writer's.
    #[error(
        "ERR this server took the scope over as its fallback and has accepted no write: the former writer has the keys and gets the scope back when it returns"
    )]
    Unwritten,
    /// Another move from this member is under way.
    #[error("ERR another move from this server is in progress; retry when it has ended")]
    Busy,
    /// The target is down.
    #[error("ERR '{0}' is down")]
    TargetDown(NodeId),
}

/// Why an operator cannot make this member the writer of a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TakeoverRefusal {
    /// This member does not know the current writers yet.
    #[error("ERR this server has not learned the scopes' writers yet; retry later")]
    Blank,
    /// The named member is up, and has all keys.
    #[error("ERR '{0}' is up and has all keys of the scope; use MOVE-SCOPE on its writer")]
    NotNeeded(NodeId),
    /// This member is already the writer.
    #[error("ERR this server already writes the scope")]
    AlreadyWriter,
    /// The named member is up and has newer data, which the takeover would overwrite.
    #[error(
        "ERR '{0}' has a more recent copy of the scope, which would be lost; run SCOPE TAKEOVER there, or stop it first"
    )]
    BetterCopy(NodeId),
}
