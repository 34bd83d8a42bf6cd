//! Preserves a replica's old data files (*sets them aside*) if a full sync would discard writes that the primary never had.
//!
//! A checkpoint protects the old files until the new data is complete (`visibility`). If they contain such writes, the node takes a
//! snapshot so that it no longer needs them, and moves them to a separate directory instead of deleting them.

use super::{Context, Replication};
use crate::base::{Env, NodeEvent};
use crate::durability::{Log, SaveKind};
use kevy_log::{AsideJob, AsideReason, Checkpoint, DiskOperation, DiskResult, DiskTask};
use kevy_proto::mutant;
use kevy_proto::replication::{History, HistoryId, Position};
use kevy_replicate::psync::Psync;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

/// The high bits of a history id that marks data as replicated from a Redis.
const REDIS_BRANCH: u128 = 0x5245_4449;
const REDIS_BRANCH_SHIFT: u32 = 96;

/// The shared state for preserving the old data files after a full sync.
#[derive(Debug, Default)]
pub(crate) struct SharedDiscards {
    /// Why the data files from before the running full sync must be kept instead of deleted, if they must.
    reason: Mutex<Option<AsideReason>>,
    /// When the synced data last became durable, the log still needed some files from before the full sync, so they cannot be moved away
    /// yet.
    is_copy_in_use: AtomicBool,
    /// How many times old data was preserved since the shards started, and the latest directory that it was moved to.
    done: Mutex<(u64, String)>,
}

impl SharedDiscards {
    pub(crate) fn report(&self) -> (u64, String) {
        self.done.lock().clone()
    }

    /// Called when the node begins to make a full sync durable. It then checks anew whether the log still needs files from before the
    /// sync.
    pub(super) fn begin_settling(&self) {
        self.is_copy_in_use.store(false, SeqCst);
    }

    fn note(&self, reason: AsideReason) {
        let mut known = self.reason.lock();
        *known = known.max(Some(reason));
    }
}

/// A branch id for a snapshot from a Redis. Its high bits identify it as such after a restart.
pub(super) fn redis_branch(random: u128) -> HistoryId {
    HistoryId(REDIS_BRANCH << REDIS_BRANCH_SHIFT | random >> (u128::BITS - REDIS_BRANCH_SHIFT))
}

/// Why the data at `offset` of `history` must be preserved before `new` replaces it. `None` if `new` contains all of its writes.
fn judge(history: &History, offset: u64, new: &Position) -> Option<AsideReason> {
    let branches = history.branches();
    let mut theirs = new.history.branches().iter();
    if new.history.contains(new.offset, history, offset) {
        None
    } else if theirs.any(|theirs| branches.iter().any(|ours| ours.id == theirs.id)) {
        Some(AsideReason::Diverged)
    } else {
        Some(AsideReason::Unrelated)
    }
}

impl Replication {
    /// Decides whether the local data must be preserved, before the primary's snapshot at `new` replaces it.
    pub(super) fn note_replacement(&self, cx: &mut Context<'_>, new: &Position) {
        match judge(self.history(), self.last_offset(), new) {
            // The local data is unrelated to the primary's but has no keys, so there is nothing to keep.
            Some(AsideReason::Unrelated) if is_empty(cx) && !self.integrity.is_unloaded() => {}
            Some(reason) => self.shared.discards.note(reason),
            None => {}
        }
    }

    /// Decides whether the local data must be preserved, before a Redis snapshot replaces it. Data that itself came
    /// from a Redis is preserved only if that Redis has restarted, and cannot show that it has loaded all of it.
    pub(super) fn note_replacement_by_redis(&self, cx: &mut Context<'_>) {
        let last = self.history().branch_of_entry(self.last_offset());
        let last = last.or(self.history().branches().first());
        let is_of_redis =
            last.is_some_and(|branch| branch.id.0 >> REDIS_BRANCH_SHIFT == REDIS_BRANCH);
        if !self.follows_redis() || is_empty(cx) {
            return;
        }
        if !is_of_redis {
            self.shared.discards.note(AsideReason::Unrelated);
        } else if self.psync().is_some_and(Psync::is_unproven) {
            self.shared.discards.note(AsideReason::Diverged);
        }
    }

    /// Returns whether a full sync may be finalized. If the files from before the sync must be moved away as a backup, but the log still
    /// needs them, requests a snapshot that supersedes them, and returns false.
    pub(super) fn leave_old_files(&self, env: &Env, log: &mut Log) -> bool {
        let discards = &self.shared.discards;
        if !log.uses_pinned_files() {
            return true;
        }
        // Do not wait if the old files need not be kept, or if another snapshot is arriving from the primary. Waiting would block that
        // snapshot, and this check runs again once it is installed.
        if self.install.is_some() || discards.reason.lock().is_none() {
            discards.is_copy_in_use.store(true, SeqCst);
            return true;
        }
        if !log.is_saving() && log.may_save_full_sync(env) {
            log.want_snapshot(SaveKind::Rewrite, None);
        }
        false
    }

    /// Makes a full sync final: drops the old files that it could have rolled back to, or moves them to `kevy.replaced.*` if they must be
    /// kept. The new data must be complete and durable.
    pub(super) fn drop_checkpoint(&mut self, cx: &mut Context<'_>) {
        let reason = self.shared.discards.reason.lock().take();
        mutant!(cx.env, DiscardedCopy, reason = None);
        match reason {
            Some(reason) => {
                let is_in_use = self.shared.discards.is_copy_in_use.load(SeqCst);
                assert!(!is_in_use, "the log needs none of the files that are moved");
                let job = AsideJob::new(cx.log.layout(), reason, cx.env.now().unix.0);
                self.aside = Some(Box::new(job));
            }
            None => cx.log.write_checkpoint(&Checkpoint::default()),
        }
    }

    /// The next disk operation that moves away the files from before a full sync, or buffers a snapshot from a Redis. It uses
    /// `DiskTask::Scopes`, which a syncing node needs for nothing else.
    #[inline]
    pub(crate) fn poll_sync_files(&mut self, env: &Env) -> Option<DiskOperation> {
        match &mut self.aside {
            Some(job) if !self.spool.is_busy() => job.poll(DiskTask::Scopes, env.now().monotonic),
            Some(_) | None => self.spool.poll_disk(DiskTask::Scopes),
        }
    }

    /// Whether a disk operation on the old data files or on the spooled Redis snapshot is running.
    pub(crate) fn uses_sync_files(&self) -> bool {
        self.spool.is_busy() || self.aside.as_deref().is_some_and(AsideJob::is_busy)
    }

    /// Handles the result of a disk operation on the old data files or on the spooled Redis snapshot.
    pub(crate) fn handle_sync_files(&mut self, cx: &mut Context<'_>, result: DiskResult) {
        if self.spool.is_busy() {
            return self.handle_spool(cx.env, result);
        }
        let now = cx.env.now().monotonic;
        match self.aside.as_mut().and_then(|job| job.handle(result, now)) {
            None => {}
            Some(Ok(directory)) => {
                self.aside = None;
                cx.env.emit(NodeEvent::SetAside);
                let mut done = self.shared.discards.done.lock();
                *done = (done.0 + 1, directory);
                drop(done);
                self.advance_node(cx);
            }
            // The failure is fatal, because continuing would delete the old files.
            Some(Err(fault)) => cx
                .env
                .fail(format!("cannot set the old copy aside: {fault}")),
        }
    }
}

fn is_empty(cx: &mut Context<'_>) -> bool {
    cx.stores.are_empty() && cx.scripts.library_effects().is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;
    use kevy_proto::replication::Epoch;

    fn history(branches: &[(u128, u64)]) -> History {
        let mut history = History::unknown();
        for &(id, start) in branches {
            history.fork(HistoryId(id), Epoch(0), start);
        }
        history
    }

    #[test]
    fn a_full_sync_backs_up_the_old_data_only_if_it_has_writes_that_the_primary_lacks() {
        use AsideReason::{Diverged, Unrelated};
        let new = Position {
            history: history(&[(1, 0), (2, 10)]),
            offset: 20,
        };
        for (branches, offset, expected) in [
            (&[][..], 0, None),
            (&[(1, 0)], 10, None),
            (&[(1, 0), (2, 10)], 20, None),
            (&[(1, 0), (3, 7)], 7, None),
            (&[(1, 0)], 11, Some(Diverged)),
            (&[(1, 0), (3, 7)], 8, Some(Diverged)),
            (&[(1, 0), (2, 10)], 21, Some(Diverged)),
            (&[(4, 0)], 5, Some(Unrelated)),
            (&[], 1, Some(Unrelated)),
        ] {
            let found = judge(&history(branches), offset, &new);
            assert_eq!(found, expected, "{branches:?} at {offset}");
        }
    }
}
