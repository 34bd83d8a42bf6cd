//! Spools a snapshot from a Redis to a file, and validates it as it arrives. No key is replaced until the snapshot is
//! complete and known to be loadable.

use super::spool_file::SpoolFile;
use kevy_engine::rdb::file::{FileReader, Item, Step};
use kevy_engine::rdb::is_newer;
use kevy_engine::value::EncodingLimits;
use kevy_log::{DiskOperation, DiskResult, DiskTask};
use kevy_replicate::psync::Work;

/// The name of the spool file in the data directory. A file left by a crash is never reused.
pub const SPOOL_FILE: &str = "kevy.syncing";
/// Each disk read fetches as much of the snapshot as this many event-loop iterations load.
const TURNS_PER_READ: usize = 8;
/// The most bytes of a key or other text from the Redis that are quoted in an error message.
const QUOTED_BYTES: usize = 128;

#[derive(Debug)]
enum Phase {
    Idle,
    Receiving(Box<FileReader>),
    Received,
    /// The spool is being loaded. Holds the number of bytes that are read back at a time.
    Loading(usize),
}

/// Buffers one Redis snapshot at a time in a file.
#[derive(Debug)]
pub(super) struct Spool {
    phase: Phase,
    file: SpoolFile,
}

impl Default for Spool {
    fn default() -> Self {
        Self {
            phase: Phase::Idle,
            file: SpoolFile::new(SPOOL_FILE),
        }
    }
}

impl Spool {
    /// Validates and buffers the next part of the incoming snapshot.
    ///
    /// # Errors
    /// Why the snapshot cannot be loaded into the given number of databases.
    pub(super) fn receive(&mut self, work: &Work, databases: u32) -> Result<(), String> {
        match (work, &mut self.phase) {
            (Work::SnapshotBegin, _) => {
                self.clear();
                let reader = FileReader::new(EncodingLimits::default());
                self.phase = Phase::Receiving(Box::new(reader));
            }
            (Work::Chunk(chunk), Phase::Receiving(reader)) => {
                reader.push(chunk);
                check(reader, databases)?;
                self.file.push(chunk);
            }
            (Work::SnapshotEnd, Phase::Receiving(reader)) => {
                reader.end().map_err(unreadable)?;
                self.phase = Phase::Received;
            }
            _ => return Err("its snapshot has no beginning".into()),
        }
        Ok(())
    }

    pub(super) fn has_room(&self) -> bool {
        self.file.has_room()
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    /// Whether all of the snapshot is in the file, so that keys may be replaced.
    pub(super) fn is_whole(&self) -> bool {
        match self.phase {
            Phase::Idle | Phase::Receiving(_) => false,
            Phase::Received => self.file.is_written(),
            Phase::Loading(_) => true,
        }
    }

    /// Whether [`Spool::poll_work`] can return more of the buffered snapshot now.
    pub(super) fn has_work(&self) -> bool {
        match self.phase {
            Phase::Loading(_) => !self.file.awaits_read(),
            Phase::Idle | Phase::Receiving(_) | Phase::Received => self.is_whole(),
        }
    }

    /// Hands out the spooled snapshot, in chunks of at most `most_bytes`.
    pub(super) fn poll_work(&mut self, most_bytes: usize) -> Option<Work> {
        if !self.has_work() {
            None
        } else if matches!(self.phase, Phase::Received) {
            self.phase = Phase::Loading(TURNS_PER_READ * most_bytes);
            Some(Work::SnapshotBegin)
        } else if let Some(chunk) = self.file.pop(most_bytes) {
            Some(Work::Chunk(chunk))
        } else {
            self.clear();
            Some(Work::SnapshotEnd)
        }
    }

    /// Drops the snapshot.
    pub(super) fn clear(&mut self) {
        self.phase = Phase::Idle;
        self.file.clear();
    }

    pub(super) fn is_busy(&self) -> bool {
        self.file.is_busy()
    }

    #[inline]
    pub(super) fn poll_disk(&mut self, task: DiskTask) -> Option<DiskOperation> {
        let read_bytes = match self.phase {
            Phase::Loading(read_bytes) => Some(read_bytes),
            Phase::Idle | Phase::Receiving(_) | Phase::Received => None,
        };
        self.file.poll_disk(task, (read_bytes, 1), || true)
    }

    /// Handles a completed disk operation. An error means that the current snapshot is lost.
    pub(super) fn handle_disk(&mut self, result: DiskResult) -> Result<(), String> {
        let handled = self.file.handle_disk(result);
        handled.map_err(|reason| format!("its snapshot cannot be kept in {reason}"))
    }
}

fn check(reader: &mut FileReader, databases: u32) -> Result<(), String> {
    loop {
        match reader.next().map_err(unreadable)? {
            Step::Item(Item::Version(version)) if is_newer(version) => tracing::warn!(
                "The snapshot has RDB version {version}, which is newer than this kevy: it is loaded if all of its records are known"
            ),
            Step::Item(Item::Database(number)) => _ = known_database(number, databases)?,
            Step::Item(Item::Unsupported(found)) => {
                return Err(unsupported(&found.key, &found.kind.to_string()));
            }
            Step::Item(_) => {}
            Step::NeedsMore => return Ok(()),
            Step::Ended => break,
        }
    }
    let is_all = reader.rest().is_empty();
    is_all
        .then_some(())
        .ok_or_else(|| "its snapshot goes on behind its end".into())
}

pub(crate) fn unreadable(fault: impl std::fmt::Display) -> String {
    format!("its snapshot cannot be read: {fault}")
}

pub(crate) fn unsupported(key: &[u8], kind: &str) -> String {
    let (key, kind) = (quoted(key), quoted(kind.as_bytes()));
    format!("the key \"{key}\" has the type {kind}, which kevy does not have")
}

pub(crate) fn known_database(number: u64, count: u32) -> Result<u32, String> {
    let known = u32::try_from(number).ok().filter(|number| *number < count);
    known.ok_or_else(|| format!("it uses database {number}, and databases is {count} here"))
}

pub(crate) fn quoted(bytes: &[u8]) -> String {
    let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(QUOTED_BYTES)]);
    shown.replace(char::is_control, "?")
}
