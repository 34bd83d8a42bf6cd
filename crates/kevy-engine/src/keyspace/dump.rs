//! All keys as they were at one moment, as records of an RDB file, while they go on changing.
//!
//! Entries are written when the [`Frontier`] says so, and a [`large`] value in pieces. A database that is flushed stays in memory
//! while a dump needs it.

mod large;

use super::databases::Database;
use super::frontier::Frontier;
use super::{AccessReader, Entry, Keyspace};
use crate::rdb::file::{FileVersion, Records};
use crate::segmented::{Place, SegmentedTable};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use core::ops::ControlFlow;
use kevy_proto::time::UnixMillis;
use large::Large;

/// How many entries a step looks at.
const ENTRIES_PER_STEP: usize = 128;
/// After how many bytes a step writes no further entry.
const BYTES_PER_STEP: usize = 256 * 1024;

/// Names one dump in any number of keyspaces. Dropping it gives the dump up.
#[derive(Debug)]
pub struct DumpReader(Arc<Terms>);

#[derive(Clone, Copy, Debug)]
struct Terms {
    version: FileVersion,
    now: UnixMillis,
    backlog_bytes: usize,
}

impl DumpReader {
    /// A dump of what is alive at `now`. It is [outrun](DumpProgress::Outrun) if more than `backlog_bytes` wait for it in one
    /// keyspace, not counting the largest record.
    pub fn new(version: FileVersion, now: UnixMillis, backlog_bytes: usize) -> Self {
        Self(Arc::new(Terms {
            version,
            now,
            backlog_bytes,
        }))
    }
}

/// How far a dump is in one keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DumpProgress {
    /// There is more to come.
    Running,
    /// The last record is not complete. Its rest must come before the records of any other keyspace.
    InRecord,
    /// All records were handed out.
    Complete,
    /// The dump was given up, because keys changed faster than their records were taken.
    Outrun,
}

/// A dump being taken.
#[derive(Debug)]
pub(super) struct Dump {
    reader: Weak<Terms>,
    /// One walk for each database that is not completely written. The last is processed first.
    walks: Vec<Walk>,
    backlog: Backlog,
}

#[derive(Debug)]
struct Walk {
    /// The database that the keys were in.
    database: u32,
    table: Table,
    frontier: Frontier,
    /// The records that are begun, and go out in this order. The walk waits for them.
    large: VecDeque<Large>,
}

/// Where the keys of a walk are now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Table {
    Database(u32),
    /// A flushed database, identified by [`Database::flush`]. A snapshot that also needs it holds it.
    Flushed(u64),
}

/// Databases that were flushed.
#[derive(Debug, Default)]
pub(super) struct Flushed {
    count: u64,
    /// The flushed databases that only dumps still need.
    kept: Vec<Database>,
}

/// Records that were not taken yet.
#[derive(Debug)]
struct Backlog {
    terms: Terms,
    access: Option<AccessReader>,
    piece_bytes: usize,
    records: Vec<Records>,
    bytes: usize,
    largest_bytes: usize,
}

impl Keyspace {
    /// Whether a field of some hash has a deadline, which RDB version 10 cannot hold.
    pub fn has_field_deadlines(&self) -> bool {
        let aside = self
            .others
            .iter()
            .map(|(_, database)| &database.part_deadlines);
        aside
            .chain([&self.part_deadlines])
            .any(|deadlines| deadlines.len() > 0)
    }

    /// Begins a dump of all keys as they are now.
    pub fn begin_dump(&mut self, reader: &DumpReader) {
        let walks = self.databases().into_iter().rev().map(|database| Walk {
            database,
            table: Table::Database(database),
            frontier: Frontier::new(&self.table),
            large: VecDeque::new(),
        });
        self.dumps.push(Dump {
            reader: Arc::downgrade(&reader.0),
            walks: walks.collect(),
            backlog: Backlog {
                terms: *reader.0,
                access: self.access_reader(reader.0.now),
                piece_bytes: self.piece_bytes(),
                records: Vec::new(),
                bytes: 0,
                largest_bytes: 0,
            },
        });
    }

    /// Hands out some more records, and those that had to be written ahead.
    pub fn advance_dump(&mut self, reader: &DumpReader) -> (Vec<Records>, DumpProgress) {
        let is_meant = |dump: &Dump| dump.reader.as_ptr() == Arc::as_ptr(&reader.0);
        let Some(at) = self.dumps.iter().position(is_meant) else {
            return (Vec::new(), DumpProgress::Outrun);
        };
        let mut dump = self.dumps.swap_remove(at);
        let (records, progress) = dump.advance(self);
        if matches!(progress, DumpProgress::Running | DumpProgress::InRecord) {
            self.dumps.push(dump);
        }
        self.end_abandoned_dumps();
        (records, progress)
    }

    /// Frees what is kept for dumps that were given up.
    pub fn end_abandoned_dumps(&mut self) {
        self.forget_abandoned_dumps();
        for database in core::mem::take(&mut self.flushed.kept) {
            self.throw_away_database(Box::new(database));
        }
    }

    fn forget_abandoned_dumps(&mut self) {
        while let Some(at) = self.dumps.iter().position(Dump::is_abandoned) {
            let walks = self.dumps.swap_remove(at).walks;
            let large = walks.into_iter().flat_map(|walk| walk.large);
            large.for_each(|large| large.end(self));
        }
    }

    fn walked_table(&mut self, table: Table) -> Option<&mut SegmentedTable<Entry>> {
        match table {
            Table::Database(database) if database == self.database => Some(&mut self.table),
            Table::Database(database) => self
                .others
                .get_mut(database)
                .map(|database| &mut database.table),
            Table::Flushed(flush) => {
                let of_snapshot = self
                    .capture
                    .iter_mut()
                    .flat_map(|capture| &mut capture.flushed);
                let mut all = self.flushed.kept.iter_mut().chain(of_snapshot);
                all.find(|flushed| flushed.flush == flush)
                    .map(|flushed| &mut flushed.table)
            }
        }
    }

    /// To be called before the entry at `place` is changed.
    #[cold]
    pub(super) fn preserve_for_dumps(&mut self, hash: u64, place: Place) {
        if let Some(entry) = self.table.get_mut(place) {
            for (walk, backlog) in walks_of(&mut self.dumps, self.database) {
                if walk.frontier.skip(hash, entry.key()) {
                    walk.write(entry, backlog);
                }
            }
        }
        self.forget_abandoned_dumps();
    }

    /// To be called with an entry that has left the table.
    #[cold]
    pub(super) fn unlink_from_dumps(&mut self, hash: u64, entry: &mut Entry) {
        for (walk, backlog) in walks_of(&mut self.dumps, self.database) {
            if walk.frontier.remove(hash, entry.key()) {
                walk.write(entry, backlog);
            }
        }
        self.forget_abandoned_dumps();
    }

    /// To be called before an entry is added.
    #[cold]
    pub(super) fn leave_out_of_dumps(&mut self, hash: u64, key: &[u8]) {
        for (walk, _) in walks_of(&mut self.dumps, self.database) {
            walk.frontier.skip(hash, key);
        }
    }

    /// To be called with what the database `number` held, when it is flushed.
    pub(super) fn note_flush_for_dumps(&mut self, number: u32, database: &mut Database) {
        self.flushed.count += 1;
        database.flush = self.flushed.count;
        for walk in all_walks(&mut self.dumps).filter(|walk| walk.is_in(number)) {
            walk.table = Table::Flushed(database.flush);
        }
    }

    /// Two databases get each other's keys.
    pub(super) fn note_exchange_for_dumps(&mut self, one: u32, other: u32) {
        for walk in all_walks(&mut self.dumps) {
            if walk.is_in(one) {
                walk.table = Table::Database(other);
            } else if walk.is_in(other) {
                walk.table = Table::Database(one);
            }
        }
    }

    /// Keeps a flushed database that a dump needs, and gives any other back.
    pub(super) fn keep_for_dumps(&mut self, database: Box<Database>) -> Option<Box<Database>> {
        if all_walks(&mut self.dumps).all(|walk| walk.table != Table::Flushed(database.flush)) {
            return Some(database);
        }
        self.flushed.kept.push(*database);
        None
    }
}

fn all_walks(dumps: &mut [Dump]) -> impl Iterator<Item = &mut Walk> {
    dumps.iter_mut().flat_map(|dump| &mut dump.walks)
}

fn walks_of(dumps: &mut [Dump], database: u32) -> impl Iterator<Item = (&mut Walk, &mut Backlog)> {
    dumps.iter_mut().filter_map(move |dump| {
        let walk = dump.walks.iter_mut().find(|walk| walk.is_in(database))?;
        Some((walk, &mut dump.backlog))
    })
}

impl Dump {
    fn advance(&mut self, keyspace: &mut Keyspace) -> (Vec<Records>, DumpProgress) {
        let Some(walk) = self.walks.last_mut() else {
            return (self.backlog.take(), DumpProgress::Complete);
        };
        if !walk.large.is_empty() {
            return walk.advance_large(keyspace, &mut self.backlog);
        }
        if walk.step(keyspace, &mut self.backlog) && walk.large.is_empty() {
            self.walks.pop();
        }
        let progress = match self.walks[..] {
            [] => DumpProgress::Complete,
            _ => DumpProgress::Running,
        };
        (self.backlog.take(), progress)
    }

    fn is_abandoned(&self) -> bool {
        let backlog = &self.backlog;
        self.reader.strong_count() == 0
            || backlog.bytes - backlog.largest_bytes > backlog.terms.backlog_bytes
    }
}

impl Walk {
    fn is_in(&self, database: u32) -> bool {
        self.table == Table::Database(database)
    }

    /// Writes an entry, or begins to.
    fn write(&mut self, entry: &mut Entry, backlog: &mut Backlog) {
        match Large::begin(self.database, entry, backlog) {
            Some(large) => self.large.push_back(large),
            None => backlog.write(self.database, entry),
        }
    }

    /// Writes some entries, or begins to; says whether they were the last.
    fn step(&mut self, keyspace: &mut Keyspace, backlog: &mut Backlog) -> bool {
        // Simulations let small values count as large, and want small steps as well.
        let count = ENTRIES_PER_STEP.min(keyspace.large_value_bytes);
        let Some(table) = keyspace.walked_table(self.table) else {
            debug_assert!(
                matches!(self.table, Table::Database(_)),
                "a flushed one is kept"
            );
            return true;
        };
        let (end_bytes, mut large) = (backlog.bytes + BYTES_PER_STEP, Vec::new());
        self.frontier.advance(table, count, |entry| {
            if entry.memory_bytes() > backlog.piece_bytes {
                large.extend(table.place_of(entry.key()).1);
            } else {
                backlog.write(self.database, entry);
            }
            if backlog.bytes < end_bytes {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        for place in large {
            if let Some(entry) = table.get_mut(place) {
                self.write(entry, backlog);
            }
        }
        self.frontier.is_at_end()
    }
}

impl Backlog {
    fn write(&mut self, database: u32, entry: &Entry) {
        let Terms { version, now, .. } = self.terms;
        if self.is_expired(entry) {
            return;
        }
        let known = self
            .records
            .iter()
            .position(|records| records.database() == database);
        let at = known.unwrap_or_else(|| {
            self.records.push(Records::new(database));
            self.records.len() - 1
        });
        let bytes = self.records[at].push(version, (entry, self.access), now.0);
        self.bytes += bytes;
        self.largest_bytes = self.largest_bytes.max(bytes);
    }

    fn is_expired(&self, entry: &Entry) -> bool {
        entry.deadline().is_some_and(|at| at < self.terms.now)
    }

    fn take(&mut self) -> Vec<Records> {
        (self.bytes, self.largest_bytes) = (0, 0);
        core::mem::take(&mut self.records)
    }
}
