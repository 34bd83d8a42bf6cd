//! What is to be done with the files of the data directory, as data: the host does it beside the shard's turns.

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

/// Something to be done with one file. Of each task at most one operation is under way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskOperation {
    /// What the operation is for; its end is reported under this name.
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
    /// Frames for the log's last segment.
    LogWrite,
    /// The log's last segment is to become durable.
    LogSync,
    /// A step of the work on the set of files: a new segment, the manifest, what a crash has left.
    Files,
    /// Frames for a snapshot, or its sync.
    Snapshot,
    /// A file that is not needed any more.
    Remove,
    /// A piece of a file that is being loaded.
    Load,
    /// What this node must not forget of elections: its ballot, or outside of the cluster the members' addresses.
    Ballot,
    /// The stored state of scopes, or the keys of an incoming scope. Without scopes: an RDB file
    /// that is saved, or a step in switching the log.
    Scopes,
}

/// What to do with a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiskAction {
    /// Write these bytes there; a missing file is created.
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
    /// Cut it to this length, durably.
    Cut {
        /// In bytes.
        length: u64,
    },
    /// Remove it; a missing file is fine.
    Remove,
    /// Give it another name, durably.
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

/// How an operation ended: what was read, else nothing.
pub type DiskResult = Result<Bytes, DiskFault>;

/// Why an operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct DiskFault {
    /// Its kind.
    pub kind: io::ErrorKind,
    /// What the system says.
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

    /// Whether the disk, a quota or a limit on the size of files is exhausted.
    pub fn is_lack_of_room(&self) -> bool {
        matches!(
            self.kind,
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
        )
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
