//! Reads the change feed from a running server's files (decision 0036).
//!
//! A [`Reader`] goes through the newest snapshot (`snapshot`) and then the log (`log`), and turns their effects into the events of one
//! reply (`batch`). It keeps no file open, and everything in it can be found again from its cursor.

mod batch;
mod log;
mod snapshot;
mod values;

pub use batch::{Batch, Selection};
pub use values::SharedValues;

use super::Head;
use crate::clients::KnownClients;
use crate::{DirectoryFault, Disk};
use kevy_proto::changes::Cursor;
use kevy_proto::log::Requests;
use kevy_proto::replication::History;
use log::LogFiles;
use snapshot::SnapshotFile;
use std::fmt;

/// How many clients a reader remembers at least.
const REMEMBERED_CLIENTS: usize = 8192;

/// What a server may show at one moment.
#[derive(Clone, Debug)]
pub struct Horizon {
    /// The extent of its durable files.
    pub head: Head,
    /// The branches that have led to its keys.
    pub history: History,
    /// The offset of its last entry.
    pub last: u64,
    /// The offset of the last entry that cannot be undone. It lies within `head`.
    pub committed: u64,
    /// The number of the oldest snapshot that a reader may begin with.
    pub oldest_snapshot: u64,
}

/// Why a reader has got no further.
#[derive(Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The reader is at [`Cursor::Start`], and needs a snapshot with this number or a later one.
    NeedsSnapshot(u64),
    /// The snapshot has the writes up to this offset, which is not committed yet.
    Uncommitted(u64),
    /// The files do not have the entry after the cursor.
    Gone,
    /// An effect in the segment of this number depends on other keys, because its primary did not have `changes yes`.
    Dependent(u64),
    /// A file could not be read.
    Fault(DirectoryFault),
}

impl From<DirectoryFault> for Obstacle {
    fn from(fault: DirectoryFault) -> Self {
        match fault {
            DirectoryFault::Missing(_) => Self::Gone,
            DirectoryFault::Disk(..)
            | DirectoryFault::Text(..)
            | DirectoryFault::Load(_)
            | DirectoryFault::Request(..) => Self::Fault(fault),
        }
    }
}

impl Obstacle {
    /// Whether the files lack what is needed, so that reading them again cannot help.
    pub fn is_lasting(&self) -> bool {
        match self {
            Self::Gone | Self::Dependent(_) => true,
            Self::Fault(fault) => fault.is_damage(),
            Self::NeedsSnapshot(_) | Self::Uncommitted(_) => false,
        }
    }
}

/// A place in the change feed, with what has been read ahead of it.
pub struct Reader {
    cursor: Cursor,
    snapshot: Option<SnapshotFile>,
    log: Option<LogFiles>,
    clients: KnownClients,
    /// The offset up to which the reader has, or is getting, all writes, and when the last of them was logged.
    reached: Option<(u64, u64)>,
}

/// An entry that has been decoded, and waits for its turn.
struct Pending {
    count: u64,
    bytes: Vec<u8>,
}

impl Pending {
    fn of(requests: &Requests<'_>) -> Self {
        Self {
            count: requests.len(),
            bytes: requests.bytes().to_vec(),
        }
    }

    fn requests(&self) -> Requests<'_> {
        Requests::encoded(self.count, &self.bytes)
    }
}

impl Reader {
    /// A reader at `cursor`.
    pub fn new(cursor: Cursor) -> Self {
        Self {
            cursor,
            snapshot: None,
            log: None,
            clients: KnownClients::new(REMEMBERED_CLIENTS),
            reached: None,
        }
    }

    /// The place after the last event.
    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// The offset of the last entry or of the snapshot that was read, and its time in Unix milliseconds.
    pub fn reached(&self) -> Option<(u64, u64)> {
        self.reached
    }

    /// Adds events to `batch`, until that is full or the reader is at the commit point. A cursor in the log must lie on the history of
    /// the `horizon`.
    ///
    /// # Errors
    /// If the reader can go no further. The cursor then follows the events that were added before.
    pub async fn read(
        &mut self,
        disk: &mut impl Disk,
        horizon: &Horizon,
        batch: &mut Batch,
    ) -> Result<(), Obstacle> {
        if matches!(self.cursor, Cursor::Start | Cursor::Snapshot(_)) {
            self.read_snapshot(disk, horizon, batch).await?;
        }
        // A snapshot or a full sync may have replaced the files since the last call, and the entry may be in the new ones.
        let is_resumed = self.log.is_some();
        match self.read_log(disk, horizon, batch).await {
            Err(Obstacle::Gone) if is_resumed => self.read_log(disk, horizon, batch).await,
            read => read,
        }
    }
}

impl fmt::Debug for Reader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Reader at {}", self.cursor)
    }
}
