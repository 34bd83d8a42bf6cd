//! The phases and errors of moving a scope to another writer (`MOVE-SCOPE`).

use alloc::string::String;
use core::fmt;

/// The phase of a scope move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MovePhase {
    /// Writes are refused, and those accepted before are being finished.
    Quiescing,
    /// Keys are being sent to the target.
    Sending,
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
            Self::Sending => "sending",
            Self::Sealing => "sealing",
            Self::Committing => "committing",
        })
    }
}
