//! The open log of one shard.

use super::Event;
use super::prerequisites::Prerequisites;
use super::proxy_sync::ProxySyncs;
use super::reloading::Reloads;
use super::replicated::Replicated;
use super::settle::Unsettled;
use super::snapshots::SnapshotControl;
use crate::base::Env;
use bytes::{Bytes, BytesMut};
use kevy_config::AppendFsync;
use kevy_log::{
    Checkpoint, DiskFault, DiskResult, DiskTask, Journal, JournalNews, ShardImage, SyncPolicy,
};
use kevy_proto::ids::ShardId;
use kevy_proto::log::TransactionPart;
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// How many bytes the log may hold back before clients are no longer read.
const HELD_BYTES: u64 = 256 * 1024 * 1024;

/// How long a part is unsynced at most, whatever the policy says.
const SETTLE_INTERVAL: Duration = Duration::from_secs(1);

/// What an open shard keeps for its log.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub(crate) struct Log {
    pub(super) journal: Journal,
    pub(super) owner: ShardId,
    pub(super) prerequisites: Prerequisites,
    pub(super) proxy_syncs: ProxySyncs,
    pub(super) snapshots: SnapshotControl,
    pub(super) reloads: Reloads,
    pub(super) fsync: AppendFsync,
    /// What replies wait for of replicas, if they do.
    pub(super) replicated: Option<Replicated>,
    pub(super) unsettled: Unsettled,
    /// The epoch of the last commit group in the log.
    pub(super) commit_epoch: u64,
    /// The epoch at the start of the process.
    pub(super) first_epoch: u64,
    /// All shards are loaded.
    pub(super) is_serving: bool,
    /// The logs of all shards ended with a clean shutdown before this run.
    pub(crate) follows_clean_shutdown: bool,
    /// When a shutdown stops waiting for a disk that fails.
    pub(super) gives_up_at: Option<Instant>,
    /// What the other shards were last told of its disk.
    is_sick: bool,
    /// Its entries are replicated.
    pub(super) is_streamed: bool,
    /// Entries that replication has not taken yet.
    pub(super) appended: VecDeque<Appended>,

    /// When a sync is asked for if somebody waits for one, whatever the policy says.
    settle_at: Instant,
    pub(super) events: Vec<Event>,
}

/// Something for the replication stream.
#[derive(Debug)]
pub(crate) enum Appended {
    Entry {
        entry: Bytes,
        /// Where the log ends behind it.
        end: u64,
        part: Option<TransactionPart>,
    },
    Cut(u64),
}

impl Log {
    pub(super) fn new(journal: Journal, fsync: AppendFsync, first_epoch: u64, env: &Env) -> Self {
        let mut opened = Self {
            journal,
            snapshots: SnapshotControl::new(env.now()),
            owner: env.id(),
            prerequisites: Prerequisites::default(),
            proxy_syncs: ProxySyncs::default(),
            reloads: VecDeque::new(),
            fsync,
            replicated: None,
            unsettled: Unsettled::default(),
            commit_epoch: first_epoch,
            first_epoch,
            is_serving: false,
            follows_clean_shutdown: false,
            gives_up_at: None,
            is_sick: false,
            is_streamed: false,
            appended: VecDeque::new(),

            settle_at: Instant::default(),
            events: Vec::new(),
        };
        opened.set_policy(fsync);
        opened
    }

    /// `may_lack_writes`: what this shard's member of a group with scopes says, once it runs.
    pub(crate) fn note_member_at_shutdown(&mut self, env: &Env, may_lack_writes: Option<bool>) {
        let has_member = env.id() == ShardId(0) && env.settings().has_scopes();
        let at_start = has_member && !self.follows_clean_shutdown;
        self.journal
            .set_may_lack_writes(may_lack_writes.unwrap_or(at_start));
    }

    /// Changes when the log is synced.
    pub(crate) fn set_policy(&mut self, fsync: AppendFsync) {
        self.fsync = fsync;
        self.journal.set_policy(match fsync {
            AppendFsync::Always => SyncPolicy::Always,
            AppendFsync::Everysec => SyncPolicy::EverySecond,
            AppendFsync::No => SyncPolicy::Never,
        });
    }

    /// Whether everything is to be durable before it is told (`appendfsync always`).
    pub(super) fn is_always(&self) -> bool {
        self.fsync == AppendFsync::Always
    }

    /// Up to where replies may tell of the log.
    pub(super) fn settled(&self) -> u64 {
        let replicated = self
            .replicated
            .as_ref()
            .map_or(u64::MAX, Replicated::settled);
        self.safe().min(replicated)
    }

    /// Appends an entry that replication does not count, or counts by itself.
    pub(crate) fn append(&mut self, env: &Env, push: impl FnOnce(&mut BytesMut)) {
        self.journal
            .append(env.now().monotonic, self.commit_epoch, push);
    }

    pub(crate) fn end(&self) -> u64 {
        self.journal.end()
    }

    /// Asks for a sync of the log and its prerequisites.
    pub(crate) fn request_sync(&mut self) {
        self.prerequisites.want(self.journal.end());
        self.journal.request_sync();
    }

    /// Asks for a sync if a commit group has waited for one for a while, whatever the policy says.
    pub(crate) fn settle_if_due(&mut self, env: &Env) {
        let now = env.now().monotonic;
        if now >= self.settle_at {
            self.settle_at = now + SETTLE_INTERVAL;
            if self.unsettled.unsynced_parts() > 0 {
                self.request_sync();
            }
        }
    }

    /// Tells the election or the scopes when the disk falls sick, and when it recovers.
    pub(crate) fn watch_disk(&mut self, env: &Env) {
        let is_sick = self.journal.poll_sickness(env.now().monotonic);
        if std::mem::replace(&mut self.is_sick, is_sick) != is_sick {
            env.count_sick_disk(is_sick);
        }
    }

    /// An operation of the journal has ended.
    pub(crate) fn handle_done(
        &mut self,
        env: &Env,
        task: DiskTask,
        result: DiskResult,
    ) -> JournalNews {
        self.journal.handle_done(task, result, env.now().monotonic)
    }

    /// Why the log cannot be written, if it cannot.
    pub(crate) fn fault(&self) -> Option<&DiskFault> {
        self.journal.fault()
    }

    /// Whether the log or a snapshot holds so much back that clients must wait.
    pub(crate) fn is_congested(&self) -> bool {
        self.journal.held_bytes() > HELD_BYTES
            || (self.snapshots.backlog.is_full && self.journal.has_snapshot())
    }

    /// From now on [`Log::poll_appended`] hands out every entry.
    pub(crate) fn begin_streaming(&mut self) {
        self.is_streamed = true;
    }

    pub(crate) fn poll_appended(&mut self) -> Option<Appended> {
        self.appended.pop_front()
    }

    /// Keeps the files of the present state, for a checkpoint.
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

    /// Whether the result of a full sync can be written now.
    pub(crate) fn may_save_full_sync(&self, env: &Env) -> bool {
        self.journal.may_begin_snapshot()
            && self.journal.allows_full_sync_snapshot(env.now().monotonic)
    }

    pub(super) fn check(&self) {
        assert!(self.stable() <= self.written() && self.written() <= self.end());
        assert!(self.commit_epoch >= self.first_epoch);
        assert!(
            self.appended.is_empty() && self.events.is_empty(),
            "both are taken in the turn that made them"
        );
        self.unsettled.check(self.end());
    }
}
