//! The phases and errors of moving a scope to another writer (`MOVE-SCOPE`).

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use kevy_proto::election::NodeId;
use kevy_proto::scope::IngestFault;

/// The phase of a scope move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MovePhase {
    /// Writes are refused, and those accepted before are being finished.
    Quiescing,
    /// The target is asked whether it takes the scope.
    Beginning,
    /// The next keys are being read.
    Reading,
    /// Keys are being sent to the target.
    Sending {
        /// Whether these are the last keys.
        last: bool,
    },
    /// The target syncs the received keys to its disk.
    Sealing,
    /// The source is persisting its decision to give the scope to the target.
    Committing,
}

/// Why a move was aborted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MoveFault {
    /// The target refused the move or was unreachable. Holds the error text.
    Target(String),
    /// The target has stopped sending heartbeats.
    TargetDown,
    /// The move was aborted on request.
    Called,
    /// Writes were blocked for too long.
    TooLong,
    /// The source has lost its majority, or the scope.
    NotWriter,
}

/// The outcome of a scope move.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The target is the writer.
    Committed,
    /// The move was aborted, and the source remains the writer.
    Aborted(MoveFault),
}

impl fmt::Display for MoveFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Target(text) => write!(f, "the transfer failed: {text}"),
            Self::TargetDown => f.write_str("the target is unreachable"),
            Self::Called => f.write_str("it was aborted"),
            Self::TooLong => f.write_str("writes were quiesced for too long"),
            Self::NotWriter => f.write_str("the source is no longer the writer"),
        }
    }
}

impl fmt::Display for MovePhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Quiescing => "quiescing",
            Self::Beginning => "beginning",
            Self::Reading | Self::Sending { .. } => "sending",
            Self::Sealing => "sealing",
            Self::Committing => "committing",
        })
    }
}

/// Why the target rejects a `MOVE-SCOPE-INGEST` frame, and with it the move.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TargetRefusal {
    /// The frame cannot be decoded.
    #[error("ERR {0}")]
    Frame(IngestFault),
    /// This server has no scopes.
    #[error("ERR this server has no scopes")]
    NoScopes,
    /// There is no scope with this prefix.
    #[error("ERR there is no scope '{}' here", .0.escape_ascii())]
    UnknownScope(Vec<u8>),
    /// The move is meant for this other member.
    #[error("ERR the move is meant for '{0}'")]
    NotTarget(NodeId),
    /// The source is not in `peers`.
    #[error("ERR '{0}' is not in peers here")]
    NotMember(NodeId),
    /// The target knows a newer term than the source's. Holds the writer of that term.
    #[error("ERR the scope has another writer, '{0}'")]
    NewerTerm(NodeId),
    /// Another scope move to this target is unfinished.
    #[error("ERR another move to this server is in progress; retry when it has ended")]
    Busy,
    /// The keys of an earlier move away from this member are still being deleted.
    #[error("ERR the scope's former keys are still being deleted here; retry later")]
    Leftover,
    /// The target has lost its stored state, and does not know the writers yet.
    #[error("ERR this server has not learned the scopes' writers yet; retry later")]
    Blank,
    /// No such move was begun here, or it is over.
    #[error("ERR no such move is in progress here")]
    UnknownMove,
    /// A frame is missing, or arrived before the previous frame was answered.
    #[error("ERR a frame of the move arrived out of order")]
    OutOfTurn,
    /// The numbers of frames, keys or bytes differ from those announced.
    #[error("ERR the received data is incomplete")]
    Count,
    /// A key was refused.
    #[error("ERR key '{}' was refused: {reason}", .key.escape_ascii())]
    Item {
        /// The refused key.
        key: Vec<u8>,
        /// The error text, starting with its code: `WRONGTYPE ...`, `OOM ...`.
        reason: String,
    },
    /// The received keys could not be made durable.
    #[error("ERR cannot store the received data: {0}")]
    Storage(String),
}
