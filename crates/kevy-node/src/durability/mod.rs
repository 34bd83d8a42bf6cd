//! Nothing acknowledged is lost: what commands did goes to the log, and replies wait for it where they must.
//!
//! * The effects of a unit become an entry of the log, or a *part* of a commit group if it used several stores (`settle`).
//! * A reply waits until what it tells of survives a kill of the process, and under `appendfsync always` a power loss (`gate`).
//!   Reads wait, too.
//! * While a log cannot be written, writes are refused.
//!
//! `loading` reads it all back at the start, `reloading` while the shard serves, and `snapshots` keeps the log short.

mod full_disk;
mod gate;
mod lending;
mod loading;
mod reloading;
mod replicated;
mod settle;
mod snapshots;

pub(crate) use full_disk::Startup;
pub(crate) use gate::Gate;
pub(crate) use lending::LentLog;
pub(crate) use loading::Loading;
use replicated::Replicated;
pub use settle::Commit;
pub(crate) use snapshots::SnapshotControl;
pub use snapshots::{SaveKind, SaveReport};

use crate::log::{
    DiskFault, DiskOperation, DiskResult, DiskTask, Journal, JournalNews, SyncPolicy,
};
use crate::settings::AppendFsync;
use crate::shard::Shard;
use kevy_proto::time::Instant;
use std::collections::VecDeque;
use std::time::Duration;

/// How many bytes the log may hold back before clients are no longer read.
const HELD_BYTES: u64 = 256 * 1024 * 1024;
/// How many parts may be unsynced before a sync is asked for, whatever the policy says.
const UNSYNCED_PARTS: usize = 4096;
/// How long a part is unsynced at most, whatever the policy says.
const SETTLE_INTERVAL: Duration = Duration::from_secs(1);

/// What an open shard keeps for its log.
#[derive(Debug)]
pub(crate) struct Durability {
    pub(crate) journal: Journal,
    pub(crate) snapshots: SnapshotControl,
    reloads: reloading::Reloads,
    fsync: AppendFsync,
    /// What replies wait for of replicas, if they do.
    replicated: Option<Replicated>,
    unsettled: settle::Unsettled,
    /// The log was ended for a clean stop.
    is_closed: bool,
    /// When a sync is asked for if somebody waits for one, whatever the policy says.
    settle_at: Instant,
}

impl Durability {
    pub(crate) fn new(journal: Journal, fsync: AppendFsync, snapshots: SnapshotControl) -> Self {
        let mut durability = Self {
            journal,
            snapshots,
            reloads: VecDeque::new(),
            fsync,
            replicated: None,
            unsettled: settle::Unsettled::default(),
            is_closed: false,
            settle_at: Instant::default(),
        };
        durability.set_policy(fsync);
        durability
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
    pub(crate) fn is_always(&self) -> bool {
        self.fsync == AppendFsync::Always
    }

    /// Up to where replies may tell of the log.
    fn settled(&self) -> u64 {
        let replicated = self
            .replicated
            .as_ref()
            .map_or(u64::MAX, Replicated::settled);
        self.safe().min(replicated)
    }
}

impl Shard {
    /// Asks for a sync if a commit group has waited for one for a while, whatever the policy says.
    pub(crate) fn settle_if_due(&mut self) {
        let now = self.now.monotonic;
        if let Some(durability) = &mut self.durability
            && now >= durability.settle_at
        {
            durability.settle_at = now + SETTLE_INTERVAL;
            if durability.unsettled.unsynced_parts() > 0 {
                durability.journal.request_sync();
            }
        }
    }

    /// The next thing to be done with a file, if there is one now.
    pub fn poll_disk(&mut self) -> Option<DiskOperation> {
        if let Some(operation) = self.poll_loading().or_else(|| self.poll_reload()) {
            return Some(operation);
        }
        if let Some(operation) = self.poll_ballot().or_else(|| self.poll_scope_storage()) {
            return Some(operation);
        }
        if self.loading.as_deref().is_some_and(Loading::has_torn_tail) {
            return None;
        }
        let now = self.now.monotonic;
        self.durability.as_mut()?.journal.poll_operation(now)
    }

    /// An operation on a file has ended.
    pub fn handle_disk(&mut self, task: DiskTask, result: DiskResult) {
        if let Err(fault) = &result {
            self.note_startup_fault(fault);
        }
        if self.handle_reload(task, &result)
            || self.handle_loading(task, &result)
            || self.handle_ballot(task, &result)
            || self.handle_scope_storage(task, &result)
        {
            return self.handle_local();
        }
        let now = self.now.monotonic;
        let Some(durability) = &mut self.durability else {
            return;
        };
        let was_faulty = durability.journal.fault().is_some();
        let news = durability.journal.handle_done(task, result, now);
        let is_faulty = durability.journal.fault().is_some();
        if was_faulty != is_faulty {
            self.publish_state();
        }
        match news {
            JournalNews::Nothing => {}
            JournalNews::Synced => self.advance_stable(),
            JournalNews::Opened => self.log_has_opened(),
            JournalNews::SnapshotAdopted => {
                self.end_snapshot(None);
                self.install_written(true);
            }
            JournalNews::SnapshotFailed(fault) => {
                self.end_snapshot(Some(&fault));
                self.install_written(false);
            }
        }
        self.go_on_opening();
        self.drive_reload();
        self.handle_local();
    }

    /// What is wrong with the disk, if something is.
    pub(crate) fn log_fault(&self) -> Option<&DiskFault> {
        let own = self.durability.as_ref()?.journal.fault();
        own.or_else(|| self.startup_fault())
    }

    /// Whether the log holds so much back that clients must wait.
    pub(crate) fn is_log_congested(&self) -> bool {
        let durability = self.durability.as_ref();
        durability.is_some_and(|durability| durability.journal.held_bytes() > HELD_BYTES)
    }
}
