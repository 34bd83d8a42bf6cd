//! The backlog is the last `replication_buffer_size` bytes of the log. `Source` keeps the newest entries in memory, and
//! replicas that lag further get their entries from the log segments.

use super::Replication;
use super::config::backlog_bytes;
use crate::base::{Env, NodeEvent};
use crate::durability::Log;
use kevy_log::{BacklogRange, BacklogReader, DiskOperation, DiskResult};
use kevy_proto::time::UnixMillis;
use kevy_replicate::{LinkId, Logged};
use std::collections::BTreeMap;
use std::time::Duration;

/// The most bytes of entries that stay in memory, unless the newest alone is larger.
const TAIL_BYTES: usize = 4 * 1024 * 1024;
/// The in-memory tail is at most the backlog size divided by this number.
const TAIL_PART: usize = 8;
/// It shrinks to the memory limit divided by this number, but not below a quarter of its usual size.
const LIMIT_PART: usize = 64;
/// The minimum and maximum size of a backlog read. The next read for a replica starts once less than one read's worth is unsent.
const READ_BYTES: (usize, usize) = (256, 512 * 1024);

/// The backlog on disk, and the replicas that read it.
#[derive(Debug, Default)]
pub(super) struct DiskBacklog {
    /// A reader for each replica that needs entries which are no longer in memory.
    readers: BTreeMap<LinkId, BacklogReader>,
    /// The connection that got the last read. Connections are served round-robin.
    last_served: Option<LinkId>,
    /// No read can begin until a running disk operation has completed.
    awaits_disk: bool,
    limit_bytes: u64,
    range: Option<BacklogRange>,
    superseded_bytes: u64,
    /// Another node may have replicated entries since this process started, so a backlog is worth keeping for partial resyncs.
    is_shared: bool,
}

/// How much of the backlog is in memory.
pub(super) fn tail_bytes(env: &Env) -> usize {
    let affordable = env
        .memory_limit_bytes()
        .map_or(TAIL_BYTES, |limit| limit as usize / LIMIT_PART);
    affordable
        .clamp(TAIL_BYTES / 4, TAIL_BYTES)
        .min(backlog_bytes(env) / TAIL_PART)
}

fn read_bytes(env: &Env) -> usize {
    tail_bytes(env).clamp(READ_BYTES.0, READ_BYTES.1)
}

impl Replication {
    /// Whether a backlog is needed. A replica of a Redis needs none, since it can have no replicas until it is promoted.
    pub(super) fn keeps_backlog(&self) -> bool {
        !(self.follows_redis() && self.is_replica())
    }

    /// Trims the backlog to its limit, but keeps the entries that running full syncs need. Called once per event-loop iteration.
    pub(super) fn trim_backlog(&mut self, env: &Env, log: &mut Log) {
        self.disk.limit_bytes = if self.keeps_backlog() {
            backlog_bytes(env) as u64
        } else {
            0
        };
        let reserve = self.source.sync_reserve();
        let reserve = reserve.map(|(from, bytes)| (from, bytes as u64));
        log.trim_backlog(self.disk.limit_bytes, reserve);
        self.disk.is_shared = self.disk.is_shared
            || self.source.has_links()
            || self.is_replica()
            || env.elects()
            || env.has_scopes();
        // As in Redis, a primary keeps no backlog until its first replica has connected.
        if !self.disk.is_shared {
            log.drop_outrun_backlog();
        }
        self.disk.superseded_bytes = log.journal().superseded_bytes();
        self.note_logged(log);
        if !self.disk.readers.is_empty() {
            let source = &self.source;
            self.disk.readers.retain(|link, _| source.reads_log(*link));
        }
    }

    /// Drops the entries from memory that are too old. Returns whether a connected replica may need the old ones on disk.
    pub(crate) fn expire_backlog(&mut self, period: Duration, now: UnixMillis) -> bool {
        self.source.expire_backlog(period, now);
        self.source.needs_log()
    }

    /// Tells the primary-side state machine which entries can be read from disk. Must be called before new
    /// entries push older ones out of memory.
    #[inline]
    pub(super) fn note_logged(&mut self, log: &Log) {
        let last = self.source.last_offset() + log.unstreamed_entries();
        self.disk.range = log.journal().backlog().filter(|range| range.last == last);
        self.source.set_logged(self.disk.range.map(|range| Logged {
            first: range.first,
            uses_reserve: range.bytes > self.disk.limit_bytes,
        }));
    }

    /// Whether a replica waits for entries from the segments.
    #[inline]
    fn wants_backlog(&self, env: &Env) -> bool {
        self.source.wanted_entries(read_bytes(env)).next().is_some()
    }

    /// Whether a replica has consumed its buffered entries, so that another backlog read should be attempted.
    pub(super) fn is_backlog_read_due(&self, env: &Env) -> bool {
        !self.disk.awaits_disk && self.wants_backlog(env)
    }

    /// The next backlog read for a replica. `lock` returns the locked log, or `None` while another read is running.
    pub(crate) fn poll_backlog<L: std::ops::Deref<Target = Log>>(
        &mut self,
        env: &Env,
        lock: impl FnOnce() -> Option<L>,
    ) -> Option<DiskOperation> {
        self.disk.awaits_disk = self.wants_backlog(env);
        let log = self.disk.awaits_disk.then(lock)??;
        let (disk, read_bytes) = (&mut self.disk, read_bytes(env));
        let mut wanted: Vec<_> = self.source.wanted_entries(read_bytes).collect();
        // Round-robin: the connections after the last one served come first.
        wanted.sort_by_key(|(link, _)| Some(*link) <= disk.last_served);
        wanted.into_iter().find_map(|(link, offset)| {
            let reader = disk.readers.entry(link).or_default();
            let operation = reader.poll(log.journal(), offset, read_bytes)?;
            disk.last_served = Some(link);
            Some(operation)
        })
    }

    /// Handles the result of a backlog read. After a failure, returns the log position before which the backlog must be dropped.
    pub(crate) fn handle_backlog(&mut self, env: &Env, result: DiskResult) -> Option<u64> {
        let link = self.disk.last_served?;
        let reader = self.disk.readers.get_mut(&link)?;
        let read = reader.handle(result, |offset, payload| {
            self.source.supply(link, offset, payload);
        });
        env.emit(NodeEvent::BacklogRead {
            has_failed: read.is_err(),
        });
        let fault = read.err()?;
        tracing::warn!(
            "Cannot read the backlog in {fault}. Replicas that need this part get a full sync"
        );
        Some(self.disk.readers.remove(&link)?.end_of_file())
    }

    /// The `INFO` fields on the size of the backlog in memory and on disk.
    pub(super) fn backlog_fields(&self) -> [(&'static str, String); 5] {
        let in_memory = self.source.backlog().held_bytes() as u64;
        let (first, on_disk) = self
            .disk
            .range
            .map_or((0, 0), |range| (range.first, range.bytes));
        [
            ("repl_backlog_histlen", on_disk.max(in_memory)),
            ("repl_backlog_memory_bytes", in_memory),
            ("repl_backlog_disk_first_offset", first),
            ("repl_backlog_disk_bytes", on_disk),
            ("repl_backlog_superseded_bytes", self.disk.superseded_bytes),
        ]
        .map(|(name, value)| (name, value.to_string()))
    }
}
