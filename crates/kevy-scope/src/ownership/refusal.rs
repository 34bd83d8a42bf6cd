//! Why a move is not begun, in words for whoever asked for it.

use crate::ScopeIndex;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use kevy_proto::election::NodeId;

/// Why a move is not begun.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveRefusal {
    /// No scope has this prefix.
    UnknownScope(Vec<u8>),
    /// No scope has this prefix, but its keys overlap with those of that scope: only whole scopes move.
    Overlaps(Vec<u8>, ScopeIndex, String),
    /// There is no such member.
    UnknownNode(NodeId),
    /// Moves are begun on the source.
    NotHere(NodeId),
    /// The scope is there already.
    SameNode,
    /// Somebody else writes the scope.
    NotWriter(NodeId),
    /// This member has no majority.
    Fenced,
    /// It took over, and nobody has written since: what is to be moved is what the former writer has.
    Unwritten,
    /// Another move from this member is under way.
    Busy,
    /// The target is down.
    TargetDown(NodeId),
}

impl fmt::Display for MoveRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::UnknownScope(prefix) => {
                write!(f, "ERR there is no scope '{}'", prefix.escape_ascii())
            }
            Self::Overlaps(prefix, _, scope) => write!(
                f,
                "ERR '{}' overlaps the scope '{scope}', and only whole scopes move",
                prefix.escape_ascii()
            ),
            Self::UnknownNode(id) => write!(f, "ERR '{id}' is not in peers"),
            Self::NotHere(id) => write!(f, "ERR MOVE-SCOPE runs on the current writer: ask '{id}'"),
            Self::SameNode => f.write_str("ERR source and target are the same"),
            Self::NotWriter(id) => write!(f, "ERR the scope's writer is '{id}'"),
            Self::Fenced => f.write_str("NOREPLICAS primary lost quorum; writes fenced"),
            Self::Unwritten => f.write_str(
                "ERR this server took the scope over as its fallback and has accepted no write: the former writer has the keys and gets the scope back when it returns",
            ),
            Self::Busy => f.write_str("ERR another move from this server is in progress; retry when it has ended"),
            Self::TargetDown(id) => write!(f, "ERR '{id}' is down"),
        }
    }
}

impl core::error::Error for MoveRefusal {}
