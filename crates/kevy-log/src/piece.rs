//! The loader's read requests and results.

use crate::{DiskAction, DiskOperation, DiskTask};
use bytes::Bytes;
use std::fmt;
use std::sync::Arc;

/// A byte range of a file that the loader needs next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Piece {
    /// The file.
    pub file: Arc<str>,
    /// The byte offset in the file.
    pub offset: u64,
    /// At most this many bytes.
    pub length: usize,
}

/// Where a crash has torn the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The last segment's file.
    pub file: Arc<str>,
    /// The file offset at which the intact frames end.
    pub offset: u64,
    /// The torn bytes after `offset`, to be saved in a `.torn-*` file.
    pub bytes: Bytes,
}

impl TornTail {
    /// The operations that save the torn bytes to a `.torn-*` file, and then truncate the segment.
    pub fn repairs(&self, unix_ms: i64) -> [DiskOperation; 2] {
        let copy = format!("{}.torn-{unix_ms}", self.file).into();
        let (task, length) = (DiskTask::Load, self.offset);
        let steps = [
            (copy, DiskAction::Replace(self.bytes.clone())),
            (Arc::clone(&self.file), DiskAction::Cut { length }),
        ];
        steps.map(|(file, action)| DiskOperation { task, file, action })
    }
}

impl fmt::Display for TornTail {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (file, offset, bytes) = (&self.file, self.offset, self.bytes.len());
        write!(
            f,
            "{file} ends with {bytes} bytes of a torn write after byte {offset}; they are moved to {file}.torn-*"
        )
    }
}

/// Whether the loader's current pass has finished.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadProgress {
    /// There is more to be read.
    Reading,
    /// This pass is over.
    Done,
}
