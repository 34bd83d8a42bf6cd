//! The names and terms of scopes.
//!
//! A *scope* is a key prefix with one writer. Ownership is divided into *terms*, each with at most one holder. Only the holder of the
//! newest term accepts writes, and only while a majority grants it a lease.
//!
//! The module `domain` has the current messages and state.

mod prefix;
mod writers;

pub use prefix::{Prefix, PrefixFault};
pub use writers::{WRITERS_FILE, encode_writers};

use core::fmt;

/// The name of the file that holds a member's terms and votes, in the data directory.
pub const SCOPE_MEMORY_FILE: &str = "scopes.meta";
/// The maximum number of configured scopes. Every heartbeat lists them all.
pub const MAX_SCOPES: usize = 64;

/// The number of a scope's period of ownership. Each term has at most one holder. Term 0 belongs to the configured writer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Term(pub u64);

impl Term {}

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
