//! What a loader asks for, and what it finds at the end.

use bytes::Bytes;
use std::sync::Arc;

/// A piece of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The file.
    pub file: Arc<str>,
    /// Where in it.
    pub offset: u64,
    /// At most so many bytes.
    pub length: usize,
}

/// Where a crash has torn the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The last segment's file.
    pub file: Arc<str>,
    /// Up to where it is whole.
    pub offset: u64,
    /// What is behind that: to be kept aside.
    pub bytes: Bytes,
}

/// How far loading is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadProgress {
    /// There is more to be read.
    Reading,
    /// This pass is over.
    Done,
}
