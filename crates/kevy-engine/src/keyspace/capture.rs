//! A snapshot of all databases: one [`Snapshot`](super::snapshot::Snapshot) each, all begun at the same moment and walked in turn.

use super::databases::Database;
use super::snapshot::Extras;
use super::{Keyspace, SnapshotProgress};
use crate::Effects;
use alloc::boxed::Box;
use alloc::vec::Vec;
use kevy_proto::time::UnixMillis;

/// The state of a snapshot that is common to all databases.
#[derive(Debug)]
pub(super) struct Capture {
    /// How many entries are written to their end.
    entries: u64,
    /// What comes before all keys.
    head: Effects,
    /// Databases that were flushed before they were written.
    pub(super) flushed: Vec<Database>,
}

impl Keyspace {
    /// Begins a snapshot of all keys as they are now, in the place of one that is under way.
    pub fn begin_snapshot(&mut self) {
        self.begin_snapshot_with(Extras::default());
    }

    /// Begins a snapshot for a file, which also keeps the times of consumers, and how the keys were
    /// [used](super::Access::parse) if eviction depends on that.
    pub fn begin_file_snapshot(&mut self, now: UnixMillis) {
        self.begin_snapshot_with(Extras {
            access: self.access_reader(now),
            has_consumer_times: true,
        });
    }

    fn begin_snapshot_with(&mut self, extras: Extras) {
        self.abandon_snapshot();
        let mut head = Effects::on();
        let entries = self.cancel_incoming_stagings(&mut head);
        for database in self.databases() {
            self.in_database(database, |keyspace| {
                keyspace.begin_database_snapshot(extras);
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

    /// How many bytes a snapshot has written ahead of its walk that [`Keyspace::advance_snapshot`] has not handed out.
    #[doc(hidden)]
    pub fn snapshot_backlog_bytes(&self) -> usize {
        let snapshots = self.others.iter().map(|(_, database)| &database.snapshot);
        let snapshots = snapshots.chain([&self.snapshot]).flatten();
        snapshots.map(|snapshot| snapshot.backlog_bytes()).sum()
    }

    /// Gives a snapshot up.
    pub fn abandon_snapshot(&mut self) {
        let Some(capture) = self.capture.take() else {
            return;
        };
        for database in capture.flushed {
            self.throw_away_database(Box::new(database));
        }
        while let Some(database) = self.database_to_write() {
            self.in_database(database, Self::abandon_database_snapshot);
        }
    }

    /// Fills the empty `effects` with the next part of the snapshot: about `count` entries or a piece of a large one,
    /// plus entries that were saved before a change.
    pub fn advance_snapshot(&mut self, count: usize, effects: &mut Effects) -> SnapshotProgress {
        let Some(mut capture) = self.capture.take() else {
            return SnapshotProgress::Gone;
        };
        let progress = self.advance_next_database(&mut capture, count, effects);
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
            if capture.flushed.is_empty() && self.database_to_write().is_none() {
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

    /// Flushed databases go first, so that their memory is freed soon.
    fn advance_next_database(
        &mut self,
        capture: &mut Capture,
        count: usize,
        effects: &mut Effects,
    ) -> SnapshotProgress {
        if let Some(mut flushed) = capture.flushed.pop() {
            self.exchange_selected(&mut flushed);
            let progress = self.advance_database_snapshot(count, effects);
            self.exchange_selected(&mut flushed);
            if progress == SnapshotProgress::Running {
                capture.flushed.push(flushed);
            } else {
                self.throw_away_database(Box::new(flushed));
            }
            return progress;
        }
        self.database_to_write()
            .map_or(SnapshotProgress::Complete(0), |database| {
                self.in_database(database, |keyspace| {
                    keyspace.advance_database_snapshot(count, effects)
                })
            })
    }

    /// The first database that is not written to its end.
    fn database_to_write(&self) -> Option<u32> {
        let mut others = self.others.iter();
        let other = others.find(|(_, database)| database.snapshot.is_some());
        let selected = self.snapshot.as_ref().map(|_| self.database);
        selected.into_iter().chain(other.map(|found| found.0)).min()
    }

    /// Removes all keys of the selected database. A snapshot keeps them: were it given up, a small database that is flushed often
    /// would keep a large one from being saved.
    pub(super) fn discard_database(&mut self) {
        if self.others.is_empty() && !self.is_staging_elsewhere() {
            return self.discard_all();
        }
        let selected = self.database;
        self.cancel_stagings_of_flushed(|database, _| database == selected);
        self.discard_table();
        self.count_shares();
    }

    /// Removes the selected database's keys. The caller must update the stagings and the usage by
    /// prefix.
    pub(super) fn discard_table(&mut self) {
        let mut database = self.take_database();
        self.note_flush_for_dumps(self.database, &mut database);
        match &mut self.capture {
            Some(capture) if database.snapshot.is_some() => capture.flushed.push(*database),
            Some(_) | None => self.throw_away_database(database),
        }
    }

    /// Removes all keys, and gives up a snapshot of them.
    pub(super) fn discard_all(&mut self) {
        self.cancel_all_stagings();
        let mut selected = self.take_database();
        self.note_flush_for_dumps(self.database, &mut selected);
        self.throw_away_database(selected);
        while let Some((number, mut database)) = self.others.pop() {
            self.note_flush_for_dumps(number, &mut database);
            self.throw_away_database(database);
        }
        self.abandon_snapshot();
        self.count_shares();
        self.tracker.tiny.iter_mut().for_each(|tiny| tiny.forget());
    }
}
