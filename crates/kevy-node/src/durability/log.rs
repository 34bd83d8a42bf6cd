//! The open log of the node. Every shard appends to it under one lock, and shard 0 does all other work on it.
//!
//! The lock is held only briefly, never during disk I/O or a command. Only shard 0 may take it while holding a store's latch.

use super::Event;
use super::disk_clock::DiskClock;
use super::frames::Unsettled;
use super::gathering::{Gathering, Waiters};
use super::reloading::Reloads;
use super::replicated::Replicated;
use super::snapshots::SnapshotControl;
use super::syncs::Syncs;
use crate::base::Env;
use bytes::{Bytes, BytesMut};
use kevy_config::{AppendFsync, Settings};
use kevy_log::clients::ClientTable;
use kevy_log::{
    Checkpoint, DiskFault, DiskResult, DiskTask, Journal, JournalEvent, ShardImage, SyncPolicy,
};
use kevy_proto::ids::ShardId;
use kevy_proto::mutant;
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::sync::Arc;

/// Writes wait once this many log bytes are waiting for the disk or for replication.
const HELD_BYTES: u64 = 256 * 1024 * 1024;

/// The open log, with the state that replies and replication need.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Log {
    pub(super) journal: Journal,
    pub(super) clients: ClientTable,
    pub(super) snapshots: SnapshotControl,
    pub(super) reloads: Reloads,
    pub(super) fsync: AppendFsync,
    /// Once `changes` has been on: the start of the last segment in which the replication position was logged.
    positioned_segment: Option<u64>,
    /// The acknowledgements of replicas that replies wait for, if any are required.
    pub(super) replicated: Option<Replicated>,
    pub(super) unsettled: Unsettled,
    /// The number of the journal's disk operations in flight.
    pub(super) operations: usize,
    /// The log is closing, so no further disk operation may start.
    pub(super) is_stopped: bool,
    /// The data is loaded.
    pub(super) is_serving: bool,
    /// The log ended with a clean shutdown before this run.
    pub(super) follows_clean_shutdown: bool,
    /// When a shutdown stops waiting for a disk that fails.
    pub(super) gives_up_at: Option<Instant>,
    /// How often `gives_up_at` has been postponed.
    pub(super) postponements: u8,
    /// When a disk operation last failed.
    pub(super) failed_at: Option<Instant>,
    /// Whether the disk was last reported to the election as unhealthy.
    is_unhealthy: bool,
    disk_clock: DiskClock,
    pub(super) syncs: Syncs,
    pub(super) gathering: Gathering,
    pub(super) waiters: Arc<Waiters>,
    /// Whether the log's entries are replicated.
    pub(super) is_streamed: bool,
    /// A replica is waiting for new entries, so shard 0 is woken for every frame.
    pub(super) has_readers: bool,
    /// Shard 0 has to be woken, so that it sends new writes to the members that replicate this node's scopes (key prefixes).
    pub(super) wakes_member: bool,
    /// The offset of the last entry in the stream.
    pub(super) stream_offset: u64,
    /// Entries that replication has not taken yet.
    pub(super) appended: VecDeque<Appended>,
    pub(super) appended_bytes: usize,
    pub(super) events: Vec<Event>,
}

/// An entry for the replication stream.
#[derive(Debug)]
pub(crate) struct Appended {
    pub(crate) entry: Bytes,
    /// The log position after this entry.
    pub(crate) end: u64,
}

impl Log {
    pub(super) fn new(mut journal: Journal, env: &Env) -> Self {
        journal.set_fewest_zeros(env.tuning().fewest_zeros);
        let fsync = env.settings().persistence.fsync();
        let mut opened = Self {
            // The clock is above the windows of an earlier log, each of which took more than a nanosecond.
            clients: ClientTable::new(journal.config().run as u32, env.now().monotonic.nanos),
            journal,
            snapshots: SnapshotControl::new(env.now()),
            reloads: VecDeque::new(),
            fsync,
            positioned_segment: None,
            replicated: None,
            unsettled: Unsettled::default(),
            operations: 0,
            is_stopped: false,
            is_serving: false,
            follows_clean_shutdown: false,
            gives_up_at: None,
            postponements: 0,
            failed_at: None,
            is_unhealthy: false,
            disk_clock: DiskClock::default(),
            syncs: Syncs::default(),
            gathering: Gathering::default(),
            waiters: Arc::default(),
            is_streamed: false,
            has_readers: false,
            wakes_member: false,
            stream_offset: 0,
            appended: VecDeque::new(),
            appended_bytes: 0,
            events: Vec::new(),
        };
        opened.apply_settings(env.settings());
        opened
    }

    /// The timestamp for a frame header, in Unix milliseconds. The clock is read again if the event-loop iteration's reading is outdated,
    /// because a point-in-time restore must not include a write that was made after the requested time.
    #[inline]
    pub(super) fn time_of_frame(env: &Env) -> u64 {
        let time = if env.is_outdated_at(env.clock()) {
            env.read_unix_micros() / 1000
        } else {
            env.now().unix.0
        };
        mutant!(env, EarlyFrameTime, time = time - time % 1000);
        time.max(0).cast_unsigned()
    }

    /// Applies `appendfsync` and `changes`.
    pub(crate) fn apply_settings(&mut self, settings: &Settings) {
        let has_feed = settings.persistence.changes && !settings.has_scopes();
        self.fsync = settings.persistence.fsync();
        self.journal.set_policy(match self.fsync {
            AppendFsync::Always => SyncPolicy::Always,
            AppendFsync::Everysec | AppendFsync::No if has_feed => SyncPolicy::Frequently,
            AppendFsync::Everysec => SyncPolicy::EverySecond,
            AppendFsync::No => SyncPolicy::Never,
        });
        // Positions are logged on after the feed is turned off, so that its readers can go on if it comes back.
        self.positioned_segment = self.positioned_segment.or(has_feed.then_some(u64::MAX));
    }

    /// Logs the replication position if the next entry is the first of its segment, so that a reader of changes can begin there.
    #[inline]
    pub(super) fn mark_segment(&mut self, env: &Env) {
        if let Some(marked) = &mut self.positioned_segment
            && let start = self.journal.open_segment_start()
            && std::mem::replace(marked, start) != start
            && let Some(position) = self.journal.stream_position().cloned()
        {
            self.append_position(env, &position);
        }
    }

    /// Whether writes must be durable before their replies are sent (`appendfsync always`).
    pub(crate) fn is_always(&self) -> bool {
        self.fsync == AppendFsync::Always
    }

    /// Appends an entry without advancing the replication offset. The caller does that if the entry is replicated.
    pub(crate) fn append(&mut self, env: &Env, push: impl FnOnce(&mut BytesMut)) {
        self.journal
            .append(env.now().monotonic, Self::time_of_frame(env), push);
    }

    pub(crate) fn end(&self) -> u64 {
        self.journal.end()
    }

    /// Makes the next entries repeat the details of their clients, for a replica that lacks the earlier ones.
    pub(crate) fn repeat_clients(&mut self) {
        self.clients.end_window();
    }

    /// Asks for a sync, whatever the policy says.
    pub(crate) fn request_sync(&mut self) {
        self.journal.request_sync();
    }

    /// Reports when the disk becomes unhealthy, so that another member can take over the writes, and when it recovers.
    pub(crate) fn watch_disk(&mut self, env: &Env) {
        let now = env.now().monotonic;
        let polled_at = |shard: ShardId| env.keep_alives().polled_disk_at(shard.index(), now);
        let is_unhealthy = self
            .journal
            .poll_unhealthy(self.disk_clock.read(now, polled_at));
        if std::mem::replace(&mut self.is_unhealthy, is_unhealthy) != is_unhealthy {
            env.count_unhealthy_disk(is_unhealthy);
        }
    }

    /// Marks the last frame of an idle log as durable. Called by the cron.
    pub(crate) fn confirm_if_idle(&mut self, env: &Env) {
        mutant!(env, UnconfirmedFrame => return);
        if self.is_serving && !self.is_stopped {
            self.journal.confirm_if_idle(env.now().monotonic);
        }
    }

    /// Records that this shard starts a disk operation of the journal.
    pub(super) fn note_started(&mut self, env: &Env, task: DiskTask) {
        self.operations += 1;
        self.disk_clock.set_waiter(task, Some(env.id()));
        if task == DiskTask::LogSync {
            self.syncs.begin(env.clock());
            self.gathering.handle_sync(&self.waiters);
        }
    }

    /// Lets the next sync begin if the clients that it has waited for are back.
    #[inline]
    pub(super) fn end_gathering_if_complete(&mut self) {
        if self.gathering.poll_complete(&self.waiters) {
            self.journal.end_gathering();
        }
    }

    /// Handles a completed disk operation of the journal.
    pub(crate) fn handle_done(
        &mut self,
        env: &Env,
        task: DiskTask,
        result: DiskResult,
    ) -> JournalEvent {
        self.operations -= 1;
        self.disk_clock.set_waiter(task, None);
        if task == DiskTask::LogSync {
            let took = self.syncs.end(env.clock());
            let now = env.now().monotonic;
            if self.is_always()
                && let Some(until) = self.gathering.handle_synced(&self.waiters, took, now)
            {
                self.journal.gather_until(until);
            }
        }
        if result.is_err() {
            self.failed_at = Some(env.now().monotonic);
        }
        self.journal.handle_done(task, result, env.now().monotonic)
    }

    /// Why the log cannot be written, if it cannot.
    pub(crate) fn fault(&self) -> Option<&DiskFault> {
        self.journal.fault()
    }

    /// Whether so many bytes are waiting for the disk or for replication that writes must wait.
    pub(super) fn is_congested(&self) -> bool {
        self.journal.held_bytes().max(self.appended_bytes as u64) > HELD_BYTES
    }

    /// Starts to queue every new entry for [`Log::poll_appended`].
    pub(crate) fn begin_streaming(&mut self) {
        self.is_streamed = true;
    }

    pub(crate) fn poll_appended(&mut self) -> Option<Appended> {
        let appended = self.appended.pop_front()?;
        self.appended_bytes -= appended.entry.len();
        Some(appended)
    }

    /// Sets the replication offset of the last entry. All queued entries must have been polled.
    pub(crate) fn set_stream_offset(&mut self, offset: u64) {
        assert!(self.appended.is_empty(), "the stream has all entries");
        self.stream_offset = offset;
    }

    /// Records whether any replica is waiting for new entries.
    pub(crate) fn set_has_readers(&mut self, has_readers: bool) {
        self.has_readers = has_readers;
    }

    /// Notes that the caller has a file which can give way to the log. Returns whether the caller must now remove it.
    pub(crate) fn note_expendable_file(&mut self, env: &Env) -> bool {
        self.journal.note_expendable_file(env.now().monotonic)
    }

    /// Deletes the files that a full disk would have deleted.
    pub(crate) fn make_room(&mut self) {
        let full = std::io::Error::from(std::io::ErrorKind::StorageFull);
        self.journal.make_room(&full.into());
    }

    /// Protects the current snapshot and segments from deletion, so that a full sync can be rolled back to them.
    pub(crate) fn pin(&mut self) -> ShardImage {
        self.journal.pin()
    }

    pub(crate) fn unpin(&mut self) {
        self.journal.unpin();
    }

    pub(crate) fn uses_pinned_files(&self) -> bool {
        self.journal.uses_pinned_files()
    }

    pub(crate) fn layout(&self) -> kevy_log::Layout {
        self.journal.layout()
    }

    pub(crate) fn write_checkpoint(&mut self, checkpoint: &Checkpoint) {
        self.journal.write_checkpoint(checkpoint);
    }

    pub(crate) fn is_writing_checkpoint(&self) -> bool {
        self.journal.is_writing_checkpoint()
    }

    /// Whether a replica can now begin the snapshot that saves the keys from a full sync.
    pub(crate) fn may_save_full_sync(&self, env: &Env) -> bool {
        self.journal.may_begin_snapshot()
            && self.journal.allows_full_sync_snapshot(env.now().monotonic)
    }

    pub(super) fn check(&self) {
        assert!(self.stable() <= self.written() && self.written() <= self.end());
        assert!(self.events.is_empty(), "they are taken with the lock");
        self.unsettled.check(self.end());
    }
}
