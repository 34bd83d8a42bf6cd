//! Spools a snapshot from a Redis to a file, and validates it as it arrives. No key is replaced until the snapshot is
//! complete and known to be loadable.

use bytes::{Bytes, BytesMut};
use kevy_engine::rdb::file::{FileReader, Item, KeyStep, Step};
use kevy_engine::rdb::is_newer;
use kevy_engine::value::EncodingLimits;
use kevy_log::{DiskAction, DiskFault, DiskOperation, DiskResult, DiskTask};
use kevy_replicate::psync::Work;

/// The name of the spool file in the data directory. A file left by a crash is never reused.
pub const SPOOL_FILE: &str = "kevy.syncing";
/// No more of the snapshot is accepted while this many bytes wait to be written.
const PIECE_BYTES: usize = 1 << 20;
/// Each disk read fetches as much of the snapshot as this many event-loop iterations load.
const TURNS_PER_READ: usize = 8;
/// The most bytes of a key or other text from the Redis that are quoted in an error message.
const QUOTED_BYTES: usize = 128;

#[derive(Debug, Default)]
enum Phase {
    #[default]
    Idle,
    Receiving(Box<FileReader>),
    Received,
    /// The spool is being loaded. Holds the number of bytes read back so far.
    Loading(u64),
}

/// Buffers one Redis snapshot at a time in a file.
#[derive(Debug, Default)]
pub(super) struct Spool {
    phase: Phase,
    unwritten: BytesMut,
    written_bytes: u64,
    /// Bytes read back from the file and not yet handed out.
    read: Bytes,
    /// How much is read back at a time.
    read_bytes: usize,
    /// An old spool file has to be removed before any other operation.
    is_stale: bool,
    /// `Some` while a disk operation is running. The flag is false if the operation is for a discarded snapshot, so its result is ignored.
    operation: Option<bool>,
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
                self.unwritten.extend_from_slice(chunk);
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
        self.unwritten.len() < PIECE_BYTES
    }

    pub(super) fn is_idle(&self) -> bool {
        matches!(self.phase, Phase::Idle)
    }

    /// Whether all of the snapshot is in the file, so that keys may be replaced.
    pub(super) fn is_whole(&self) -> bool {
        match self.phase {
            Phase::Idle | Phase::Receiving(_) => false,
            Phase::Received => self.unwritten.is_empty() && !self.is_busy(),
            Phase::Loading(_) => true,
        }
    }

    /// Whether [`Spool::poll_work`] can return more of the buffered snapshot now.
    pub(super) fn has_work(&self) -> bool {
        match self.phase {
            Phase::Loading(read_bytes) => !self.read.is_empty() || read_bytes == self.written_bytes,
            Phase::Idle | Phase::Receiving(_) | Phase::Received => self.is_whole(),
        }
    }

    /// Hands out the spooled snapshot, in chunks of at most `most_bytes`.
    pub(super) fn poll_work(&mut self, most_bytes: usize) -> Option<Work> {
        if !self.has_work() {
            None
        } else if matches!(self.phase, Phase::Received) {
            (self.phase, self.read_bytes) = (Phase::Loading(0), TURNS_PER_READ * most_bytes);
            Some(Work::SnapshotBegin)
        } else if self.read.is_empty() {
            self.clear();
            Some(Work::SnapshotEnd)
        } else {
            Some(Work::Chunk(
                self.read.split_to(most_bytes.min(self.read.len())),
            ))
        }
    }

    /// Drops the snapshot.
    pub(super) fn clear(&mut self) {
        *self = Self {
            is_stale: true,
            operation: self.operation.map(|_| false),
            ..Self::default()
        };
    }

    pub(super) fn is_busy(&self) -> bool {
        self.operation.is_some()
    }

    #[inline]
    pub(super) fn poll_disk(&mut self, task: DiskTask) -> Option<DiskOperation> {
        let action = match self.phase {
            _ if self.is_busy() => return None,
            _ if std::mem::take(&mut self.is_stale) => DiskAction::Remove,
            Phase::Receiving(_) | Phase::Received if !self.unwritten.is_empty() => {
                let (offset, bytes) = (self.written_bytes, self.unwritten.split().freeze());
                self.written_bytes += bytes.len() as u64;
                DiskAction::Write { offset, bytes }
            }
            Phase::Loading(offset) if !self.has_work() => {
                let length = (self.written_bytes - offset).min(self.read_bytes as u64) as usize;
                DiskAction::Read { offset, length }
            }
            Phase::Idle | Phase::Receiving(_) | Phase::Received | Phase::Loading(_) => return None,
        };
        self.operation = Some(!self.is_idle());
        let file = SPOOL_FILE.into();
        Some(DiskOperation { task, file, action })
    }

    /// Handles a completed disk operation. An error means that the current snapshot is lost.
    pub(super) fn handle_disk(&mut self, result: DiskResult) -> Result<(), String> {
        if self.operation.take() != Some(true) {
            return Ok(());
        }
        let lost =
            |fault: DiskFault| format!("its snapshot cannot be kept in {SPOOL_FILE}: {fault}");
        let bytes = result.map_err(lost)?;
        if let Phase::Loading(read_bytes) = &mut self.phase {
            if bytes.is_empty() {
                return Err(format!("{SPOOL_FILE} has lost a part of its snapshot"));
            }
            *read_bytes += bytes.len() as u64;
            self.read = bytes;
        }
        Ok(())
    }
}

fn check(reader: &mut FileReader, databases: u32) -> Result<(), String> {
    loop {
        let KeyStep::Other(step) = reader.next_of_any_type().map_err(unreadable)? else {
            continue;
        };
        match step {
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
