//! Describes file operations as data. The caller performs them without blocking the shard's event loop.

use bytes::Bytes;
use std::io;
use std::sync::Arc;

/// The suffix of a file until it is complete and replaces the old one.
pub const TEMPORARY_SUFFIX: &str = ".tmp";

/// The name of the data directory itself.
///
/// A name that ends in `/` is a directory. Reading it gives the name of each entry and a `/`, whatever the offset and the
/// length; removing it fails unless it is empty. `directory/file` is a file in a subdirectory, which
/// [`DiskAction::Replace`] and [`DiskAction::Rename`] create if need be.
pub const ALL_ENTRIES: &str = "./";

/// An operation on one file. At most one operation per [`DiskTask`] is in flight.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskOperation {
    /// The purpose of the operation, which also identifies it on completion.
    pub task: DiskTask,
    /// The file's name in the data directory; see [`ALL_ENTRIES`] for subdirectories.
    pub file: Arc<str>,
    /// What to do.
    pub action: DiskAction,
}

impl DiskOperation {
    /// Whether the operation concerns a directory, or a file in a subdirectory.
    pub fn uses_directories(&self) -> bool {
        self.file.contains('/')
            || matches!(&self.action, DiskAction::Rename { to } if to.contains('/'))
    }
}

/// What an operation is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DiskTask {
    /// Writing frames to the log's last segment.
    LogWrite,
    /// Syncing the log's last segment, or truncating it to its frames when it is closed.
    LogSync,
    /// Changing the set of files: creating a segment, replacing the manifest, or cleaning up after a crash.
    Files,
    /// Writing or syncing a snapshot.
    Snapshot,
    /// Removing an obsolete file.
    Remove,
    /// Reading a chunk of a file that is being loaded.
    Load,
    /// Persisting election state: this node's epoch and vote, or the members' addresses if the node is not a member itself.
    Ballot,
    /// Storing the state or the incoming keys of scopes (key prefixes with their own writer). A node that syncs from a primary uses this
    /// task for the files of that sync.
    Scopes,
    /// Saving an RDB file, or switching `appendonly`.
    Directory,
}

/// What to do with a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskAction {
    /// Write `bytes` at `offset`. A missing file is created.
    Write {
        /// Where in the file.
        offset: u64,
        /// The bytes to write.
        bytes: Bytes,
    },
    /// Make the file's content and its directory entry durable.
    Sync,
    /// Replace the file's content atomically and durably.
    Replace(Bytes),
    /// Truncate the file durably.
    Cut {
        /// The new length in bytes.
        length: u64,
    },
    /// Remove the file. A missing file is not an error.
    Remove,
    /// Rename the file durably.
    Rename {
        /// The new name; a file of that name is replaced.
        to: String,
    },
    /// Read up to this many bytes. Fewer mean that the file ends there.
    Read {
        /// Where in the file.
        offset: u64,
        /// At most this many bytes.
        length: usize,
    },
}

/// The result of a file operation: the bytes read, or no bytes if it was not a read.
pub type DiskResult = Result<Bytes, DiskFault>;

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct DiskFault {
    /// The kind of I/O error.
    pub kind: io::ErrorKind,
    /// The operating system's error message.
    pub message: String,
}

impl DiskFault {
    /// Whether a read has failed because the file or its data is gone.
    pub(crate) fn is_loss(&self) -> bool {
        matches!(
            self.kind,
            io::ErrorKind::NotFound | io::ErrorKind::InvalidData
        )
    }

    /// Whether the disk or a quota is exhausted, so that removing other files helps.
    pub(crate) fn is_full(&self) -> bool {
        matches!(
            self.kind,
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
        )
    }

    /// Whether the disk, a quota or a limit on the size of files is exhausted.
    pub fn is_lack_of_room(&self) -> bool {
        self.is_full() || self.kind == io::ErrorKind::FileTooLarge
    }

    /// What the operator should do about a failed write, as a sentence without its full stop.
    pub fn remedy(&self) -> &'static str {
        if self.kind == io::ErrorKind::FileTooLarge {
            "Raise the limit on the size of files (ulimit -f, or LimitFSIZE in the systemd unit)"
        } else {
            "Check the disk and its free space"
        }
    }
}

impl From<io::Error> for DiskFault {
    fn from(error: io::Error) -> Self {
        let kind = error.kind();
        // Strip the OS error number from the message, as Redis does.
        let text = error.to_string();
        let message = match text.find(" (os error") {
            Some(end) => text[..end].to_owned(),
            None => text,
        };
        Self { kind, message }
    }
}
