//! Connects the journal to the host's archive of superseded log files, and reads files for `kevy backup --follow`.

use super::{Durability, Event, Log};
use crate::base::{Caller, Env, Reply};
use kevy_config::AppendFsync;
use kevy_log::history::{Archive, Name, Summary};
use kevy_log::{DiskAction, DiskOperation, DiskResult, DiskTask};
use kevy_proto::resp::ErrorReply;
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::io::ErrorKind;
use std::sync::Arc;

/// How many `BACKUP.READ` requests may be queued. Each connection has one at a time.
const MOST_READS: usize = 64;
const NO_FILES: ErrorReply = ErrorReply::text("TRYAGAIN this server's files are being replaced");

/// Closed segments are not compressed while the log grows by more than this in a second. Most of them would be deleted soon, and
/// compressing them reads and writes them again.
const BUSY_BYTES: u64 = 48 * 1024 * 1024;

/// A byte range of a snapshot or a log segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileRead {
    pub(crate) name: Name,
    pub(crate) offset: u64,
    pub(crate) length: usize,
}

#[derive(Debug, Default)]
pub(super) struct History {
    archive: Option<Arc<Archive>>,
    /// On shard 0: the queued file reads, each with its caller.
    reads: VecDeque<(Caller, FileRead)>,
    reader: Option<Caller>,
    /// When the growth of the log was last measured, and where the log ended then.
    measured: (Instant, u64),
}

impl History {
    /// Makes a new log keep the files that snapshots replace, for point-in-time recovery.
    pub(super) fn attach(&self, log: &mut Log) {
        log.journal.set_archive(self.archive.clone());
    }
}

impl Durability {
    pub(crate) fn set_archive(&mut self, archive: Arc<Archive>) {
        self.history.archive = Some(archive);
    }

    pub(crate) fn history_summary(&self) -> Summary {
        self.history
            .archive
            .as_ref()
            .map(|archive| archive.summary())
            .unwrap_or_default()
    }

    /// Records that `DEBUG POPULATE` has created keys without logging them. As in Redis, they reach the disk only with the next snapshot.
    pub(crate) fn note_unlogged_keys(&self) {
        if let Some(mut log) = self.log() {
            log.journal.note_unlogged_keys();
        }
    }

    /// Whether the log's files are complete. They are not while the log is being switched on or off.
    pub(crate) fn has_files(&self) -> bool {
        self.has_log && !self.saves_dumps() && !self.is_closing()
    }

    /// On shard 0: tells the archive whether the log grows fast. Called by the cron.
    pub(crate) fn measure_growth(&mut self, env: &Env) {
        let ((since, before), now) = (self.history.measured, env.now().monotonic);
        let elapsed = now.saturating_since(since).as_secs_f64();
        if elapsed >= 1.0 && self.is_owner {
            let end = self.own_log().map_or(0, |log| log.end());
            self.history.measured = (now, end);
            if let Some(archive) = &self.history.archive {
                let grown = end.saturating_sub(before) as f64;
                archive.set_log_busy(before > 0 && grown > BUSY_BYTES as f64 * elapsed);
            }
        }
    }

    /// Passes the retention settings to the archive. Called by the cron.
    pub(crate) fn limit_history(&self, env: &Env) {
        if let Some(archive) = self.history.archive.as_ref().filter(|_| self.is_owner) {
            archive.set_limits(self.has_files().then(|| env.history_limits()));
            // The retention thread computes the earliest restorable time, but cannot until a new log has its first frame. While that time
            // is unknown, wake the thread to try again.
            if self.has_files() && !self.is_starting() && archive.summary().oldest_time == 0 {
                archive.wake();
            }
        }
    }

    /// The answer to `BACKUP.HEAD`.
    pub(crate) fn head(&self, env: &Env) -> Reply {
        let head = self
            .has_files()
            .then(|| self.own_log())
            .flatten()
            .and_then(|mut log| {
                // Request a sync: a backup copies only durable frames, and under `appendfsync no` the next sync may be far off.
                if log.fsync == AppendFsync::No {
                    log.request_sync();
                }
                log.journal.head(Log::time_of_frame(env))
            });
        head.map_or(Reply::Failed(NO_FILES), |head| {
            Reply::Words(vec![head.encode().into_bytes()])
        })
    }

    /// The answer to `BACKUP.SYNC`.
    pub(crate) fn sync_to_end(&self) -> Reply {
        let log = self.own_log().filter(|_| self.has_files());
        log.map_or(Reply::Failed(NO_FILES), |mut log| {
            log.request_sync();
            Reply::Words(vec![log.end().to_string().into_bytes()])
        })
    }

    pub(crate) fn request_read(&mut self, caller: Caller, read: FileRead) {
        if self.history.reads.len() < MOST_READS {
            self.history.reads.push_back((caller, read));
        } else {
            self.events.push(Event::Reply(
                caller,
                Reply::Failed(ErrorReply::text(
                    "TRYAGAIN too many reads of files are waiting",
                )),
            ));
        }
    }

    /// Whether a read for a backup or the change feed may begin. Only one read runs at a time, and those for replicas, the background
    /// file check and `DEBUG RELOAD` have priority.
    pub(crate) fn may_read_history(&self) -> bool {
        !(self.is_reading_backlog || self.is_scrubbing() || self.is_starting())
            && self.own_log().is_none_or(|log| !log.is_reloading())
    }

    /// The next file read for a backup.
    pub(crate) fn poll_file_read(&mut self) -> Option<DiskOperation> {
        let (
            caller,
            FileRead {
                name,
                offset,
                length,
            },
        ) = *self.history.reads.front()?;
        if !self.may_read_history() {
            return None;
        }
        self.history.reads.pop_front();
        (self.history.reader, self.is_reading_backlog) = (Some(caller), true);
        Some(DiskOperation {
            task: DiskTask::Load,
            file: name.to_string().into(),
            action: DiskAction::Read { offset, length },
        })
    }

    /// Handles a completed disk read. Returns whether it was a read for a backup.
    pub(crate) fn end_file_read(&mut self, result: &DiskResult) -> bool {
        let Some(caller) = self.history.reader.take() else {
            return false;
        };
        self.is_reading_backlog = false;
        let reply = match result {
            Ok(bytes) => Reply::Words(vec![bytes.to_vec()]),
            Err(fault) if fault.kind == ErrorKind::NotFound => Reply::Done,
            Err(fault) => Reply::Failed(ErrorReply::Other(
                format!("ERR cannot read the file: {fault}").into(),
            )),
        };
        self.events.push(Event::Reply(caller, reply));
        true
    }
}
