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

/// What a crash has left after the last intact frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornTail {
    /// The last segment's file.
    pub file: Arc<str>,
    /// The file offset at which the intact frames end.
    pub offset: u64,
    /// The torn bytes after `offset`, to be saved in a `.torn-*` file. There are none if only preallocated zeros follow.
    pub bytes: Bytes,
}

impl TornTail {
    /// The operation that saves the torn bytes to a `.torn-*` file, if there are any.
    pub fn save(&self, unix_ms: i64) -> Option<DiskOperation> {
        (!self.bytes.is_empty()).then(|| DiskOperation {
            task: DiskTask::Load,
            file: format!("{}.torn-{unix_ms}", self.file).into(),
            action: DiskAction::Replace(self.bytes.clone()),
        })
    }

    /// The operation that truncates the segment. It must follow [`TornTail::save`].
    pub fn cut(&self) -> DiskOperation {
        DiskOperation {
            task: DiskTask::Load,
            file: Arc::clone(&self.file),
            action: DiskAction::Cut {
                length: self.offset,
            },
        }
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
