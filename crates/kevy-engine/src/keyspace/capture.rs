//! A snapshot of all databases: one [`Snapshot`](super::snapshot::Snapshot) for each table, all begun at the same moment and written one after
//! another.

use super::snapshot::Extras;
use super::tables::Table;
use super::{Keyspace, SnapshotProgress, TableId};
use crate::Effects;
use alloc::boxed::Box;
use alloc::vec::Vec;
use kevy_proto::time::UnixMillis;

/// The state of a snapshot that is common to all tables.
#[derive(Debug)]
pub(super) struct Capture {
    /// The number of entries that have been written completely.
    entries: u64,
    /// Commands that the snapshot's first step outputs. A `RENAME` of a large value first logs it under a temporary
    /// key, and a snapshot cancels such renames. These commands recreate the temporary keys, already expired, so that
    /// replicas still get a `DEL` for them after a restart.
    head: Effects,
    /// Tables that were flushed before the snapshot finished them. Their keys are kept here until they are written.
    pub(super) flushed: Vec<Table>,
}

impl Keyspace {
    /// Begins a point-in-time snapshot of all keys, cancelling any running snapshot.
    pub fn begin_snapshot(&mut self) {
        self.begin_snapshot_with(Extras::default());
    }

    /// Begins a snapshot for a file. It also includes the seen and active times of stream
    /// consumers, and the keys' [access data](super::Access::parse) if the eviction policy uses it.
    pub fn begin_file_snapshot(&mut self, now: UnixMillis) {
        self.begin_snapshot_with(Extras {
            access: self.access_reader(now),
            has_consumer_times: true,
        });
        self.set_saving_graphs(true);
    }

    fn begin_snapshot_with(&mut self, extras: Extras) {
        self.abandon_snapshot();
        self.set_saving_graphs(false);
        let mut head = Effects::on();
        let entries = self.cancel_incoming_stagings(&mut head);
        for id in self.tables().map(|table| table.id).collect::<Vec<_>>() {
            self.in_table(id, |keyspace| {
                keyspace.begin_table_snapshot(extras);
            });
        }
        self.capture = Some(Box::new(Capture {
            entries,
            head,
            flushed: Vec::new(),
        }));
    }

    /// Whether a snapshot is being taken.
    pub fn has_snapshot(&self) -> bool {
        self.capture.is_some()
    }

    /// The bytes buffered for keys that changed before the snapshot reached them.
    /// Compressed values count at their plain size.
    /// [`Keyspace::advance_snapshot`] drains this buffer, and those values step by step.
    pub fn snapshot_backlog_bytes(&self) -> usize {
        let snapshots = self.others.iter().map(|(_, table)| &table.snapshot);
        let snapshots = snapshots.chain([&self.snapshot]).flatten();
        snapshots.map(|snapshot| snapshot.backlog_bytes()).sum()
    }

    /// The memory of the large values and flushed tables that are gone from the keyspace, but kept until the snapshot has written them.
    pub fn snapshot_retained_bytes(&self) -> usize {
        let flushed = self.capture.iter().flat_map(|capture| &capture.flushed);
        let tables = self.others.iter().map(|(_, table)| table);
        let snapshots = tables.chain(flushed.clone()).map(|table| &table.snapshot);
        let snapshots = snapshots.chain([&self.snapshot]).flatten();
        let removed = snapshots.map(|snapshot| snapshot.removed_bytes());
        removed.chain(flushed.map(|table| table.used_bytes)).sum()
    }

    /// Cancels the running snapshot, if any.
    pub fn abandon_snapshot(&mut self) {
        let Some(capture) = self.capture.take() else {
            return;
        };
        for table in capture.flushed {
            self.throw_away_table(Box::new(table));
        }
        while let Some(id) = self.table_to_write() {
            self.in_table(id, Self::abandon_table_snapshot);
        }
    }

    /// Fills `effects`, which must be empty, with the commands that rebuild the next keys of the snapshot: about `count` keys or one
    /// chunk of a large value, plus any keys that were saved early because a write was about to change them.
    pub fn advance_snapshot(&mut self, count: usize, effects: &mut Effects) -> SnapshotProgress {
        let Some(mut capture) = self.capture.take() else {
            return SnapshotProgress::Gone;
        };
        let progress = self.advance_next_table(&mut capture, count, effects);
        effects.set_database(0);
        effects.append(&mut capture.head);
        let aside = self.others.iter_mut().chain(&mut capture.flushed);
        let snapshots = aside
            .map(|flushed| &mut flushed.snapshot)
            .chain([&mut self.snapshot]);
        for snapshot in snapshots.flatten() {
            snapshot.hand_out(effects);
        }
        if let SnapshotProgress::Complete(entries) = progress {
            capture.entries += entries;
            if capture.flushed.is_empty()
                && self.table_to_write().is_none()
                && !self.emit_graphs(effects)
            {
                return SnapshotProgress::Complete(capture.entries);
            }
        }
        self.capture = Some(capture);
        if progress == SnapshotProgress::Gone {
            self.abandon_snapshot();
            return progress;
        }
        SnapshotProgress::Running
    }

    /// Advances the snapshot of one table. Flushed tables are written first, so that their
    /// memory is freed soon.
    fn advance_next_table(
        &mut self,
        capture: &mut Capture,
        count: usize,
        effects: &mut Effects,
    ) -> SnapshotProgress {
        if let Some(mut flushed) = capture.flushed.pop() {
            self.exchange_selected(&mut flushed);
            let progress = self.advance_table_snapshot(count, effects);
            self.exchange_selected(&mut flushed);
            if progress == SnapshotProgress::Running {
                capture.flushed.push(flushed);
            } else {
                self.throw_away_table(Box::new(flushed));
            }
            return progress;
        }
        self.table_to_write()
            .map_or(SnapshotProgress::Complete(0), |id| {
                self.in_table(id, |keyspace| {
                    keyspace.advance_table_snapshot(count, effects)
                })
            })
    }

    /// The first table whose snapshot is unfinished.
    fn table_to_write(&self) -> Option<TableId> {
        let mut others = self.others.iter();
        let other = others.find(|(_, table)| table.snapshot.is_some());
        let selected = self.snapshot.as_ref().map(|_| self.table_id());
        selected.into_iter().chain(other.map(|found| found.0)).min()
    }

    /// Removes all keys of the selected database. If other tables have keys, a running snapshot keeps the removed
    /// keys and continues. Cancelling it instead would let frequent flushes of a small database keep a large one from
    /// ever being saved.
    pub(super) fn discard_database(&mut self) {
        if self.others.is_empty() && !self.is_staging_elsewhere() {
            return self.discard_all();
        }
        let selected = self.database;
        self.cancel_stagings_of_flushed(|database, _| database == selected);
        if selected == 0 {
            self.reset_indexes();
        }
        for prefix in self.foreign.positions() {
            self.discard_table(self.table_id().with_prefix(prefix));
        }
    }

    /// Removes a table's keys. The caller must update any large renames in progress and the search indexes.
    pub(super) fn discard_table(&mut self, id: TableId) {
        let mut table = self.take_table(id);
        self.note_flush_for_dumps(id, &mut table);
        match &mut self.capture {
            Some(capture) if table.snapshot.is_some() => capture.flushed.push(*table),
            Some(_) | None => self.throw_away_table(table),
        }
    }

    /// Removes all keys of all databases, and cancels any running snapshot.
    pub(super) fn discard_all(&mut self) {
        self.cancel_all_stagings();
        self.reset_indexes();
        for id in self.table_ids() {
            self.discard_table(id);
        }
        self.abandon_snapshot();
        self.tracker.tiny.iter_mut().for_each(|tiny| tiny.forget());
    }
}
