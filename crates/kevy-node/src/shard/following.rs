//! On a replica, shard 0 applies the primary's entries and snapshots to all stores.

use super::Shard;
use crate::durability::SaveKind;
use crate::exec::{Sorter, Target};
use crate::replication::{IncomingKeys, Replication, Taken};
use crate::store::Replacement;
use kevy_proto::replication::Position;

const INCOMING: Target = Target::Beside(Replacement::FullSync);

impl Shard {
    /// Applies the primary's stream, batch by batch, as far as the stores and the log allow.
    pub(super) fn take_sink_effects(&mut self) {
        if let Some(request) = self.take_replay_fault(Target::Stream(0)) {
            self.with_replication(|replication, cx| replication.note_rejected(cx, &request));
        }
        // `chunks` collects consecutive chunks of the primary's snapshot, so that they are queued for the stores together. Queueing
        // each at once would gain nothing, since the other shards are woken only at the end of this event-loop iteration.
        let mut chunks = None;
        while let Some(taken) = self.with_replication(Replication::take_effects) {
            if let Some(mut sorter) = chunks.take_if(|_| !matches!(taken, Taken::SnapshotChunk(_)))
            {
                self.queue_sorted(&mut sorter);
            }
            let has_applied = self.apply_pending();
            match taken {
                Taken::Batch if has_applied => {}
                Taken::Batch | Taken::Enough => return,
                Taken::SnapshotBegin => {
                    self.begin_replacements(Replacement::FullSync);
                    self.with_replication(Replication::begin_install);
                }
                Taken::SnapshotChunk(chunk) => {
                    self.sort_chunk(chunks.get_or_insert_with(|| Sorter::new(INCOMING)), &chunk);
                    self.stores.release();
                    continue;
                }
                Taken::SnapshotEnd(position) => self.end_install(position),
                Taken::SnapshotAbort => {
                    self.latch_all();
                    self.with_replication(Replication::abort_install);
                }
            }
            self.stores.release();
            self.with_replication(Replication::advance_node);
        }
    }

    /// Applies the pending entries of the primary. Returns whether none is left.
    fn apply_pending(&mut self) -> bool {
        loop {
            if let Some(is_done) = self.apply_next_pending() {
                return is_done;
            }
        }
    }

    /// Applies the pending entries up to the next that may need a job. Returns `None` if more can follow at once, and otherwise whether
    /// none is left.
    fn apply_next_pending(&mut self) -> Option<bool> {
        let Some(replication) = self.replication.as_deref_mut() else {
            return Some(true);
        };
        let mut entries = replication.lend_pending();
        if entries.is_empty() || self.durability.has_log_fault() {
            let is_empty = entries.is_empty();
            replication.return_pending(entries, None);
            self.end_replay();
            return Some(is_empty);
        }
        let (mut sorter, count) = (
            Sorter::new(Target::Stream(0)),
            self.count_ready_entries(&entries),
        );
        let is_ready = count > 0 && self.prepare_for_entries(&mut sorter, &entries[..count]);
        let is_last = count == entries.len();
        let logged = self.with_replication(|replication, cx| {
            let rest = entries.split_off(if is_ready { count } else { 0 });
            let commit_group = is_ready.then(|| replication.log_entries(cx, &entries));
            if !rest.is_empty() {
                replication.return_pending(rest, Some(cx.env));
            }
            commit_group
        });
        if let Some(Some(commit_group)) = logged {
            self.apply_entries(sorter, &entries, commit_group);
            self.end_replay();
        }
        self.stores.release();
        (is_last || !is_ready).then_some(is_ready)
    }

    fn sort_chunk(&mut self, sorter: &mut Sorter, chunk: &[u8]) {
        let mut incoming = IncomingKeys::default();
        if self
            .replication
            .as_deref_mut()
            .is_some_and(|replication| replication.swap_incoming(&mut incoming))
        {
            incoming.take(chunk, self.shards(), |requests| {
                self.sort_effects(sorter, requests);
            });
            self.with_replication(|replication, _| replication.swap_incoming(&mut incoming));
        }
    }

    fn end_install(&mut self, position: Position) {
        if self
            .replication
            .as_deref()
            .is_some_and(Replication::is_loading_snapshot)
        {
            let loaded = self.finish_replays(INCOMING);
            self.with_replication(|replication, cx| replication.end_install(cx, position, loaded));
        }
    }

    /// Frees the old keys if the primary's snapshot needs their memory, and gets them back if it then fails to arrive.
    fn keep_sync_within_memory(&mut self) {
        let Some(replication) = self.replication.as_deref() else {
            return;
        };
        if replication.is_unload_due(&self.env) {
            self.latch_all();
            self.with_replication(Replication::unload);
            self.stores.release();
        } else if replication.is_rollback_due(&self.env) && self.restart(self.settings_with_role())
        {
            tracing::warn!(
                "The full sync has failed: reloading the previous copy from disk. Clients must reconnect"
            );
        }
    }

    /// Puts a complete snapshot in place of the keys, and then writes it to disk.
    pub(super) fn go_on_installing(&mut self) {
        if !self.replication_uses_snapshot() || self.stores.is_store_claimed() {
            return;
        }
        self.keep_sync_within_memory();
        self.with_replication(Replication::write_received);
        if self
            .replication
            .as_deref()
            .is_some_and(Replication::is_install_due)
        {
            self.latch_all();
            let changes = self.changes_of_all_stores();
            self.with_replication(|replication, cx| replication.install(cx, changes));
        }
        if self.with_replication(Replication::poll_installed) == Some(true) {
            self.latch_all();
            self.with_own_log(|log, _, _| log.forget_copies());
            // Save the newly received keys to disk, with their replication position marked as unknown. The
            // real position is logged when the node serves reads again.
            self.begin_saving(SaveKind::Rewrite, Some(&Position::doubtful()));
        }
        self.stores.release();
    }
}
