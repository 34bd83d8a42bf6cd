//! Dumps: point-in-time serialization of all keys as RDB records, while writes continue.
//!
//! The [`Frontier`] decides when each entry is written. A [`large`] value is written incrementally.
//! A flushed table stays in memory while a dump needs it.

mod large;
mod listing;

pub use listing::{Listing, Names};

use super::frontier::Frontier;
use super::old_values::OldValues;
use super::overflow::Overflow;
use super::tables::Table;
use super::{AccessReader, Entry, Keyspace, TableId};
use crate::rdb::file::{FileVersion, Records};
use crate::segmented::{Place, SegmentedTable};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use core::ops::ControlFlow;
use kevy_proto::time::UnixMillis;
use large::Large;

/// The most entries that one step of an incremental RDB dump visits.
const ENTRIES_PER_STEP: usize = 128;
/// One step of an incremental RDB dump ends once it has written this many bytes.
const BYTES_PER_STEP: usize = 256 * 1024;

/// A handle to one RDB dump, which may span several keyspaces. Dropping it cancels the dump.
#[derive(Debug)]
pub struct DumpReader(Arc<Terms>);

#[derive(Clone, Copy, Debug)]
struct Terms {
    version: FileVersion,
    now: UnixMillis,
    backlog_bytes: usize,
}

impl DumpReader {
    /// Creates a dump of the keys that are unexpired at `now`. It [fails](DumpProgress::Outrun) if
    /// one keyspace buffers more than `backlog_bytes` for it, not counting the largest record.
    pub fn new(version: FileVersion, now: UnixMillis, backlog_bytes: usize) -> Self {
        Self(Arc::new(Terms {
            version,
            now,
            backlog_bytes,
        }))
    }
}

/// The progress of an RDB dump in one keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DumpProgress {
    /// There is more to come.
    Running,
    /// The returned bytes end in the middle of a key's RDB record. The caller must fetch the rest of that record before
    /// it writes records from another shard to the same file.
    InRecord,
    /// All records have been returned.
    Complete,
    /// The dump was cancelled because its buffer overflowed: writes made it save old values faster than the caller consumed them.
    /// A temporary file that cannot be read has the same result.
    Outrun,
}

/// A dump being taken.
#[derive(Debug)]
pub(super) struct Dump {
    reader: Weak<Terms>,
    /// One scan for each table that is not completely written. The last is processed first.
    walks: Vec<Walk>,
    backlog: Backlog,
}

#[derive(Debug)]
struct Walk {
    /// The keys' database number when the dump began.
    database: u32,
    table: Location,
    frontier: Frontier,
    /// The unfinished records of large values, in output order. The table scan pauses until they
    /// are complete.
    large: VecDeque<Large>,
}

/// The current location of a table that is being dumped or queried. `SWAPDB` and flushes change it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Location {
    Live(TableId),
    /// A flushed table, identified by [`Table::flush`]. If the running snapshot needs it too,
    /// the snapshot owns it.
    Flushed(u64),
}

/// Tracks flushed tables, whose keys a running RDB dump or query may still have to read.
#[derive(Debug, Default)]
pub(super) struct Flushed {
    count: u64,
    /// The flushed tables that only dumps and queries still need.
    kept: Vec<Table>,
}

/// Encoded RDB records that `advance_dump` has not returned yet.
#[derive(Debug)]
struct Backlog {
    terms: Terms,
    access: Option<AccessReader>,
    piece_bytes: usize,
    records: Vec<Records>,
    bytes: usize,
    largest_bytes: usize,
    old_values: OldValues,
    overflow: Overflow,
    /// Set if the dump is a [listing](listing), which then has no records.
    lister: Option<Box<listing::Lister>>,
}

impl Keyspace {
    /// Whether a field of some hash has a deadline, which RDB version 10 cannot hold.
    pub fn has_field_deadlines(&self) -> bool {
        self.tables().any(|table| table.part_deadlines.len() > 0)
    }

    /// Begins a dump of all keys as they are now.
    pub fn begin_dump(&mut self, reader: &DumpReader) {
        let ids: Vec<_> = self.tables().map(|table| table.id).collect();
        let walks = ids.into_iter().rev().map(|id| Walk {
            database: id.database,
            table: Location::Live(id),
            frontier: Frontier::new(&self.table),
            large: VecDeque::new(),
        });
        self.dumps.push(Dump {
            reader: Arc::downgrade(&reader.0),
            walks: walks.collect(),
            backlog: self.empty_backlog(reader),
        });
    }

    fn empty_backlog(&self, reader: &DumpReader) -> Backlog {
        Backlog {
            terms: *reader.0,
            access: self.access_reader(reader.0.now),
            piece_bytes: self.piece_bytes(),
            records: Vec::new(),
            bytes: 0,
            largest_bytes: 0,
            old_values: OldValues::default(),
            overflow: self.empty_overflow(),
            lister: None,
        }
    }

    fn take_dump(&mut self, reader: &DumpReader) -> Option<Dump> {
        let is_meant = |dump: &Dump| dump.reader.as_ptr() == Arc::as_ptr(&reader.0);
        let at = self.dumps.iter().position(is_meant)?;
        Some(self.dumps.swap_remove(at))
    }

    /// Returns the next RDB records, including those of keys that changed before the dump reached
    /// them.
    pub fn advance_dump(&mut self, reader: &DumpReader) -> (Vec<Records>, DumpProgress) {
        let Some(mut dump) = self.take_dump(reader) else {
            return (Vec::new(), DumpProgress::Outrun);
        };
        let (records, progress) = dump.advance(self);
        if matches!(progress, DumpProgress::Running | DumpProgress::InRecord) {
            self.dumps.push(dump);
        }
        self.end_abandoned_dumps();
        (records, progress)
    }

    /// Frees the buffers and flushed tables of cancelled dumps.
    pub fn end_abandoned_dumps(&mut self) {
        self.forget_abandoned_dumps();
        for table in core::mem::take(&mut self.flushed.kept) {
            self.throw_away_table(Box::new(table));
        }
    }

    fn forget_abandoned_dumps(&mut self) {
        while let Some(at) = self.dumps.iter().position(Dump::is_abandoned) {
            let walks = self.dumps.swap_remove(at).walks;
            let large = walks.into_iter().flat_map(|walk| walk.large);
            large.for_each(|large| large.end(self));
        }
    }

    #[cfg(feature = "search")]
    pub(super) fn located_table(&self, table: Location) -> Option<&SegmentedTable<Entry>> {
        match table {
            Location::Live(id) => self.table_at(id),
            Location::Flushed(flush) => {
                let of_snapshot = self.capture.iter().flat_map(|capture| &capture.flushed);
                let mut all = self.flushed.kept.iter().chain(of_snapshot);
                all.find(|flushed| flushed.flush == flush)
                    .map(|flushed| &flushed.entries)
            }
        }
    }

    /// The tables that running dumps and queries read.
    fn read_tables(&mut self) -> impl Iterator<Item = &mut Location> {
        let dumped = all_walks(&mut self.dumps).map(|walk| &mut walk.table);
        dumped.chain(self.indexing.read_tables())
    }

    fn walked_table(&mut self, table: Location) -> Option<&mut SegmentedTable<Entry>> {
        match table {
            Location::Live(id) if id == self.table_id() => Some(&mut self.table),
            Location::Live(id) => self.others.get_mut(id).map(|table| &mut table.entries),
            Location::Flushed(flush) => {
                let of_snapshot = self
                    .capture
                    .iter_mut()
                    .flat_map(|capture| &mut capture.flushed);
                let mut all = self.flushed.kept.iter_mut().chain(of_snapshot);
                all.find(|flushed| flushed.flush == flush)
                    .map(|flushed| &mut flushed.entries)
            }
        }
    }

    /// Lets running RDB dumps save the entry at `place`. Must be called before the entry changes.
    #[cold]
    pub(super) fn preserve_for_dumps(&mut self, hash: u64, place: Place) {
        let id = self.table_id();
        if let Some(entry) = self.table.get_mut(place) {
            for (walk, backlog) in walks_of(&mut self.dumps, id) {
                if walk.frontier.skip(hash, entry.key()) {
                    walk.save(entry, backlog);
                }
            }
        }
        self.forget_abandoned_dumps();
    }

    /// Lets running RDB dumps save an entry that was just removed from the table.
    #[cold]
    pub(super) fn unlink_from_dumps(&mut self, hash: u64, entry: &mut Entry) {
        let id = self.table_id();
        for (walk, backlog) in walks_of(&mut self.dumps, id) {
            if walk.frontier.remove(hash, entry.key()) {
                walk.save(entry, backlog);
            }
        }
        self.forget_abandoned_dumps();
    }

    /// Excludes a new key from running RDB dumps. Must be called before the key is inserted.
    #[cold]
    pub(super) fn leave_out_of_dumps(&mut self, hash: u64, key: &[u8]) {
        let id = self.table_id();
        for (walk, _) in walks_of(&mut self.dumps, id) {
            walk.frontier.skip(hash, key);
        }
    }

    /// Redirects running RDB dumps and queries of table `id` to `table`, which holds its keys after a
    /// flush.
    pub(super) fn note_flush_for_dumps(&mut self, id: TableId, table: &mut Table) {
        self.flushed.count += 1;
        table.flush = self.flushed.count;
        for walk in all_walks(&mut self.dumps).filter(|walk| walk.is_in(id)) {
            walk.table = Location::Flushed(table.flush);
        }
        (self.indexing).note_flush(id, Location::Flushed(table.flush), table.used_bytes);
    }

    /// Redirects running RDB dumps and queries when two tables are swapped.
    pub(super) fn note_exchange_for_dumps(&mut self, one: TableId, other: TableId) {
        for table in self.read_tables() {
            if *table == Location::Live(one) {
                *table = Location::Live(other);
            } else if *table == Location::Live(other) {
                *table = Location::Live(one);
            }
        }
    }

    /// Retains a flushed table if a dump or a query still needs it. Otherwise returns it to the caller.
    pub(super) fn keep_for_dumps(&mut self, table: Box<Table>) -> Option<Box<Table>> {
        if self
            .read_tables()
            .all(|read| *read != Location::Flushed(table.flush))
        {
            return Some(table);
        }
        self.flushed.kept.push(*table);
        None
    }
}

fn all_walks(dumps: &mut [Dump]) -> impl Iterator<Item = &mut Walk> {
    dumps.iter_mut().flat_map(|dump| &mut dump.walks)
}

fn walks_of(dumps: &mut [Dump], id: TableId) -> impl Iterator<Item = (&mut Walk, &mut Backlog)> {
    dumps.iter_mut().filter_map(move |dump| {
        let walk = dump.walks.iter_mut().find(|walk| walk.is_in(id))?;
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
        match self.backlog.overflow.pop() {
            Ok(Some(([database, _], bytes))) => {
                let mut records = Records::new(database as u32);
                *records.bytes_mut() = bytes;
                return (alloc::vec![records], DumpProgress::Running);
            }
            Ok(None) => {}
            Err(_) => return (Vec::new(), DumpProgress::Outrun),
        }
        if !self.backlog.old_values.is_empty() {
            for (database, entry) in self.backlog.old_values.take_step() {
                self.backlog.write(database, &entry);
            }
        } else if walk.step(keyspace, &mut self.backlog) && walk.large.is_empty() {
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
        let waiting_bytes = backlog.old_values.stored_bytes() + backlog.overflow.bytes();
        self.reader.strong_count() == 0
            || (backlog.bytes + waiting_bytes).saturating_sub(backlog.largest_bytes)
                > backlog.terms.backlog_bytes
    }
}

impl Walk {
    fn is_in(&self, id: TableId) -> bool {
        self.table == Location::Live(id)
    }

    /// Saves an entry that is about to change.
    fn save(&mut self, entry: &mut Entry, backlog: &mut Backlog) {
        if backlog.lister.is_some() || !backlog.old_values.keep(self.database, entry) {
            self.write(entry, backlog);
        }
        if let Some(queue) = backlog.overflow.queue_for(backlog.bytes) {
            for mut records in backlog.records.drain(..) {
                queue.push([records.database().into(), 0], records.bytes_mut());
            }
            backlog.bytes = 0;
        }
    }

    /// Encodes an entry, or queues it for incremental encoding if it is large.
    fn write(&mut self, entry: &mut Entry, backlog: &mut Backlog) {
        if let Some(lister) = &mut backlog.lister {
            return lister.write(entry);
        }
        match Large::begin(self.database, entry, backlog) {
            Some(large) => self.large.push_back(large),
            None => backlog.write(self.database, entry),
        }
    }

    /// Encodes or queues the next few entries. Returns whether the end of the table was reached.
    fn step(&mut self, keyspace: &mut Keyspace, backlog: &mut Backlog) -> bool {
        // Limit the number of entries per step. Simulations set `large_value_bytes` very low, and the `min` then makes
        // even a small table take several steps.
        let count = ENTRIES_PER_STEP.min(keyspace.large_value_bytes);
        let Some(table) = keyspace.walked_table(self.table) else {
            debug_assert!(
                matches!(self.table, Location::Live(_)),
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
