//! Why a shard's files cannot be loaded: which file, where, and what is wrong there.

use kevy_proto::log::{EntryFault, FrameFault, SegmentFault};
use std::fmt;
use std::sync::Arc;

/// Why a shard's files cannot be loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadFault {
    /// The file.
    pub file: Arc<str>,
    /// The byte offset in the file.
    pub offset: u64,
    /// What is wrong there.
    pub reason: LoadReason,
}

/// What is wrong with a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadReason {
    /// The file's header is invalid.
    Header(SegmentFault),
    /// The file's header does not match its name or the manifest.
    Misplaced(String),
    /// Data that was durable is damaged.
    Damaged(FrameFault),
    /// A frame contains an entry that this version cannot decode.
    Entry(EntryFault),
    /// A snapshot ends before its last entry, or a log before entries that were durable.
    Incomplete,
    /// The number of keys loaded from a snapshot differs from the count that it declares.
    Keys {
        /// The count that the file states.
        said: u64,
        /// The count that was found.
        found: u64,
    },
}

impl LoadFault {
    /// Whether the file is intact, and this version does not understand it.
    pub(crate) fn is_of_newer_version(&self) -> bool {
        matches!(
            self.reason,
            LoadReason::Header(SegmentFault::Format(_)) | LoadReason::Entry(EntryFault::Kind(_))
        )
    }
}

impl fmt::Display for LoadFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            file,
            offset,
            reason,
        } = self;
        match reason {
            LoadReason::Header(fault) => write!(f, "{file}, byte {offset}: {fault}"),
            LoadReason::Misplaced(text) => {
                write!(
                    f,
                    "{file}, byte {offset}: the file does not match the manifest: {text}"
                )
            }
            LoadReason::Damaged(fault) => write!(f, "{file} is damaged at byte {offset}: {fault}"),
            LoadReason::Entry(fault) => write!(f, "{file}, frame at byte {offset}: {fault}"),
            LoadReason::Incomplete => {
                write!(f, "{file} ends at byte {offset}, before its last entry")
            }
            LoadReason::Keys { said, found } => write!(
                f,
                "{file} is damaged: its key count at byte {offset} is {said}, but it has {found} keys"
            ),
        }
    }
}

impl std::error::Error for LoadFault {}
