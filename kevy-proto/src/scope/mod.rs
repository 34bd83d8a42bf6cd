//! The names and terms of scopes, and the files of earlier releases.
//!
//! A *scope* is a key prefix with one writer. Ownership is divided into *terms*, each with at most one holder. Only the holder of the
//! newest term accepts writes, and only while a majority grants it a lease.
//!
//! * [`ScopeState`] and [`ScopeMemory`]: formats 2 and 1 of the file `scopes.meta`, which are converted at the start.
//!
//! The module `domain` has the current messages and state.

mod copies;
mod memory;
mod prefix;
mod writers;

pub use copies::{CopyState, Generation, MAX_SCOPE_STATE_BYTES, ScopeState};
pub use memory::{
    MAX_SCOPE_MEMORY_BYTES, SCOPE_MEMORY_FILE, ScopeMemory, ScopeMemoryFault, ScopeRecord, Staged,
};
pub use prefix::{MAX_PREFIX_BYTES, Prefix, PrefixFault};
pub use writers::{MAX_WRITERS_BYTES, WRITERS_FILE, decode_writers, encode_writers};

use crate::election::NodeId;
use core::fmt;

/// The maximum number of configured scopes. Every heartbeat lists them all.
pub const MAX_SCOPES: usize = 64;

/// The number of a scope's period of ownership. Each term has at most one holder. Term 0 belongs to the configured writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

impl Term {
    /// The next term.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A position in a scope's replication stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamPosition {
    /// The random id of the stream. It changes whenever a member becomes the scope's writer.
    pub stream: u64,
    /// The number of records in the stream up to this point.
    pub offset: u64,
}

/// The random id of one attempt to move a scope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MoveId(pub u64);

impl fmt::Display for MoveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Records that a scope's writer has permanently resigned its term.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Given {
    /// The member that should hold the next term.
    pub to: NodeId,
    /// The move that transferred the keys, or `None` if the successor already has them.
    pub by_move: Option<MoveId>,
}
