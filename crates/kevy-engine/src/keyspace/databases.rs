//! Numbered databases.
//!
//! The selected database is stored in the keyspace's own fields, so that a lookup costs the same
//! with one database as with many. The others are stored in a map, and only while they have keys or
//! a running snapshot.

use super::entry::TABLE_SHARE_BYTES;
use super::expiry::Deadlines;
use super::snapshot::Snapshot;
use super::{Entry, ExpiryMode, Keyspace};
use crate::deadline_index::RECORD_BYTES;
use crate::segmented::SegmentedTable;
use crate::types::Census;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem::{replace, swap};
use kevy_proto::log::MAX_DATABASES;
use kevy_proto::time::Now;

/// The key counts of one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DatabaseSize {
    /// The database number.
    pub database: u32,
    /// The number of keys.
    pub keys: usize,
    /// The number of keys with a deadline.
    pub expiring: usize,
    /// The average time to live of the keys with a deadline.
    pub average_ttl_ms: i64,
    /// The number of hashes that have fields with a deadline.
    pub with_expiring_fields: usize,
}

impl DatabaseSize {
    /// The part of [`Keyspace::used_bytes`] that its table of keys takes.
    #[doc(hidden)]
    pub fn table_bytes(&self) -> usize {
        self.keys * TABLE_SHARE_BYTES
    }

    /// The part of [`Keyspace::used_bytes`] that the database's deadline indexes take.
    #[doc(hidden)]
    pub fn deadline_bytes(&self) -> usize {
        (self.expiring + self.with_expiring_fields) * RECORD_BYTES
    }
}

/// A database that is not selected.
#[derive(Debug)]
pub(super) struct Database {
    pub(super) table: SegmentedTable<Entry>,
    pub(super) deadlines: Deadlines,
    pub(super) part_deadlines: Deadlines,
    census: Census,
    pub(super) used_bytes: usize,
    pub(super) snapshot: Option<Box<Snapshot>>,
    /// The id by which running RDB dumps find this database after it is flushed, or 0 if it was not
    /// flushed.
    pub(super) flush: u64,
}

/// The databases that are not selected.
#[derive(Debug)]
pub(super) struct Others {
    /// Invariant: each has keys or a snapshot.
    by_number: BTreeMap<u32, Box<Database>>,
    /// Totals over these databases.
    keys: usize,
    expiring: usize,
    used_bytes: usize,
    /// The configured number of databases.
    count: u32,
}

impl Default for Others {
    fn default() -> Self {
        Self {
            by_number: BTreeMap::new(),
            keys: 0,
            expiring: 0,
            used_bytes: 0,
            count: 1,
        }
    }
}

impl Database {
    fn new(seed: u64) -> Box<Self> {
        Box::new(Self {
            table: SegmentedTable::new(seed),
            deadlines: Deadlines::default(),
            part_deadlines: Deadlines::default(),
            census: Census::default(),
            used_bytes: 0,
            snapshot: None,
            flush: 0,
        })
    }
}

impl Others {
    pub(super) fn is_empty(&self) -> bool {
        self.by_number.is_empty()
    }

    #[inline]
    pub(super) fn keys(&self) -> usize {
        self.keys
    }

    #[inline]
    pub(super) fn expiring(&self) -> usize {
        self.expiring
    }

    #[inline]
    pub(super) fn used_bytes(&self) -> usize {
        self.used_bytes
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &Database)> {
        self.by_number
            .iter()
            .map(|(number, database)| (*number, &**database))
    }

    /// Iterates mutably over the unselected databases. The caller must not change their key counts or memory usage,
    /// because `self` caches the totals.
    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Database> {
        self.by_number.values_mut().map(|database| &mut **database)
    }

    /// Like [`Others::iter_mut`], for a single database.
    pub(super) fn get_mut(&mut self, number: u32) -> Option<&mut Database> {
        self.by_number
            .get_mut(&number)
            .map(|database| &mut **database)
    }

    pub(super) fn pop(&mut self) -> Option<(u32, Box<Database>)> {
        let number = *self.by_number.keys().next()?;
        Some((number, self.take(number)?))
    }

    fn take(&mut self, number: u32) -> Option<Box<Database>> {
        let database = self.by_number.remove(&number)?;
        self.keys -= database.table.len();
        self.expiring -= database.deadlines.len();
        self.used_bytes -= database.used_bytes;
        Some(database)
    }

    pub(super) fn put(&mut self, number: u32, database: Box<Database>) {
        if database.table.len() > 0 || database.snapshot.is_some() {
            self.keys += database.table.len();
            self.expiring += database.deadlines.len();
            self.used_bytes += database.used_bytes;
            let former = self.by_number.insert(number, database);
            debug_assert!(former.is_none(), "a number names one database");
        }
    }
}

impl Keyspace {
    /// Selects the database for subsequent lookups, changes and scans.
    #[inline]
    pub fn select(&mut self, database: u32) {
        if database != self.database {
            self.switch_to(database);
        }
    }

    /// The selected database: 0 at first.
    #[inline]
    pub fn database(&self) -> u32 {
        self.database
    }

    /// Runs `work` in `database`, and selects the former one again.
    pub fn in_database<T>(&mut self, database: u32, work: impl FnOnce(&mut Self) -> T) -> T {
        let selected = self.database;
        self.select(database);
        let result = work(self);
        self.select(selected);
        result
    }

    /// Sets the number of databases, which limits the indexes that `MOVE`, `COPY` and `SWAPDB`
    /// accept. The default is 1.
    #[inline]
    pub fn set_database_count(&mut self, count: u32) {
        self.others.count = count;
    }

    /// The number of databases that commands may use. Replaying a log ignores the configured limit.
    pub(crate) fn database_count(&self) -> u32 {
        match self.expiry_mode {
            ExpiryMode::Remove | ExpiryMode::Hide => self.others.count,
            ExpiryMode::Ignore => MAX_DATABASES,
        }
    }

    /// The number of keys in the selected database, excluding large values that are [still arriving in chunks](Keyspace::hidden_len).
    pub fn database_len(&self) -> usize {
        self.table.len() - self.deadlines.hidden()
    }

    /// A bit set of the module types, such as JSON, that have keys in any database. See [`bit`](crate::types::ModuleType::bit).
    #[doc(hidden)]
    pub fn module_types(&self) -> u32 {
        self.others
            .iter()
            .fold(self.census.types(), |bits, (_, database)| {
                bits | database.census.types()
            })
    }

    /// The databases that have keys, in order.
    pub fn databases(&self) -> Vec<u32> {
        self.tables().map(|(number, ..)| number).collect()
    }

    /// The next database after `database` that has keys.
    pub fn database_after(&self, database: u32) -> Option<u32> {
        let mut numbers = self.tables().map(|(number, ..)| number);
        numbers.find(|number| *number > database)
    }

    /// The size of each database that has keys, in order.
    pub fn database_sizes(&self, now: Now) -> Vec<DatabaseSize> {
        let sizes = self
            .tables()
            .map(|(database, table, deadlines)| DatabaseSize {
                database,
                keys: table.len() - deadlines.hidden(),
                expiring: deadlines.len() - deadlines.hidden(),
                average_ttl_ms: Deadlines::average_ttl_ms([deadlines], now),
                with_expiring_fields: self
                    .others
                    .by_number
                    .get(&database)
                    .map_or(&self.part_deadlines, |database| &database.part_deadlines)
                    .len()
                    .saturating_sub(deadlines.hidden_with_part_deadlines(table)),
            });
        sizes.filter(|size| size.keys > 0).collect()
    }

    /// All entries of one database, selected or not, as [`Keyspace::iter`] gives them.
    pub fn entries_of(&self, database: u32) -> impl Iterator<Item = &Entry> {
        self.table_of(database)
            .into_iter()
            .flat_map(SegmentedTable::iter)
    }

    pub(super) fn table_of(&self, database: u32) -> Option<&SegmentedTable<Entry>> {
        if database == self.database {
            return Some(&self.table);
        }
        self.others
            .by_number
            .get(&database)
            .map(|database| &database.table)
    }

    /// The database and key of each entry that `selects` accepts.
    pub fn keys_where(&self, mut selects: impl FnMut(u32, &Entry) -> bool) -> Vec<(u32, Vec<u8>)> {
        let mut keys = Vec::new();
        for (number, table, _) in self.tables() {
            let selected = table.iter().filter(|entry| selects(number, entry));
            keys.extend(selected.map(|entry| (number, entry.key().to_vec())));
        }
        keys
    }

    /// The table and deadlines of each database that has keys, in order.
    pub(super) fn tables(&self) -> impl Iterator<Item = (u32, &SegmentedTable<Entry>, &Deadlines)> {
        let aside = |range: core::ops::Range<u32>| {
            let databases = self.others.by_number.range(range);
            databases.map(|(number, database)| (*number, &database.table, &database.deadlines))
        };
        aside(0..self.database)
            .chain([(self.database, &self.table, &self.deadlines)])
            .chain(aside(self.database..u32::MAX))
            .filter(|(_, table, _)| table.len() > 0)
    }

    /// Swaps the contents of two databases. A running snapshot still writes the keys under their
    /// old database numbers.
    pub(super) fn exchange_databases(&mut self, one: u32, other: u32) {
        debug_assert_ne!(one, other);
        self.note_exchange_for_dumps(one, other);
        if one == 0 || other == 0 {
            self.reset_indexes();
        }
        self.in_database(one, |keyspace| {
            let former = keyspace.take_database();
            if let Some(mut database) = keyspace.others.take(other) {
                keyspace.exchange_selected(&mut database);
            }
            keyspace.others.put(other, former);
        });
    }

    /// Moves the contents out of the selected database, leaving it empty.
    pub(super) fn take_database(&mut self) -> Box<Database> {
        let mut database = Database::new(self.seed);
        self.exchange_selected(&mut database);
        database
    }

    pub(super) fn exchange_selected(&mut self, other: &mut Database) {
        swap(&mut self.table, &mut other.table);
        swap(&mut self.deadlines, &mut other.deadlines);
        swap(&mut self.part_deadlines, &mut other.part_deadlines);
        swap(&mut self.census, &mut other.census);
        swap(&mut self.used_bytes, &mut other.used_bytes);
        swap(&mut self.snapshot, &mut other.snapshot);
    }

    #[inline(never)]
    fn switch_to(&mut self, database: u32) {
        self.events.set_database(database);
        let former = replace(&mut self.database, database);
        let mut next = match self.others.take(database) {
            Some(next) => next,
            None if self.table.len() == 0 && self.snapshot.is_none() => return,
            None => Database::new(self.seed),
        };
        self.exchange_selected(&mut next);
        self.others.put(former, next);
    }
}
