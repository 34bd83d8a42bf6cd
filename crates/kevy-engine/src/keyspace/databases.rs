//! Numbered databases. Each consists of one or more [tables](super::tables).

use super::entry::TABLE_SHARE_BYTES;
use super::expiry::Deadlines;
use super::tables::TableRef;
use super::{Entry, ExpiryMode, Keyspace, TableId};
use crate::deadline_index::RECORD_BYTES;
use alloc::vec::Vec;
use kevy_proto::log::MAX_DATABASES;
use kevy_proto::time::Now;

/// The key counts of one database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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
    pub fn table_bytes(&self) -> usize {
        self.keys * TABLE_SHARE_BYTES
    }

    /// The part of [`Keyspace::used_bytes`] that the database's deadline indexes take.
    pub fn deadline_bytes(&self) -> usize {
        (self.expiring + self.with_expiring_fields) * RECORD_BYTES
    }
}

impl Keyspace {
    /// Selects the database for subsequent lookups, changes and scans.
    #[inline]
    pub fn select(&mut self, database: u32) {
        self.select_table(TableId::first_of(database).with_prefix(self.prefix));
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
        self.database_count = count;
    }

    /// The number of databases that commands may use. Replaying a log ignores the configured limit.
    pub(crate) fn database_count(&self) -> u32 {
        match self.expiry_mode {
            ExpiryMode::Remove | ExpiryMode::Hide => self.database_count,
            ExpiryMode::Ignore => MAX_DATABASES,
        }
    }

    /// The number of keys in the selected database, excluding large values that are [still arriving in chunks](Keyspace::hidden_len).
    pub fn database_len(&self) -> usize {
        if self.tables_per_database() == 1 {
            return visible_len(self.selected_table());
        }
        self.tables_of(self.database).map(visible_len).sum()
    }

    /// A bit set of the module types, such as JSON, that have keys in any database. See [`bit`](crate::types::ModuleType::bit).
    pub fn module_types(&self) -> u32 {
        self.others
            .iter()
            .fold(self.census.types(), |bits, (_, table)| {
                bits | table.census.types()
            })
    }

    /// The databases that have keys, in order.
    pub fn databases(&self) -> Vec<u32> {
        let mut databases: Vec<_> = self.tables().map(|table| table.id.database).collect();
        databases.dedup();
        databases
    }

    /// The next database after `database` that has keys.
    pub fn database_after(&self, database: u32) -> Option<u32> {
        let mut later = self.tables_from(TableId::first_of(database.checked_add(1)?));
        later.next().map(|table| table.id.database)
    }

    /// The size of each database that has keys, in order.
    pub fn database_sizes(&self, now: Now) -> Vec<DatabaseSize> {
        let sizes = self.databases().into_iter().map(|database| {
            let tables = self.tables_of(database);
            let sum = |count: fn(TableRef<'_>) -> usize| tables.clone().map(count).sum();
            DatabaseSize {
                database,
                keys: sum(visible_len),
                expiring: sum(|table| table.deadlines.len() - table.deadlines.hidden()),
                with_expiring_fields: sum(|table| {
                    let hidden = table.deadlines.hidden_with_part_deadlines(table.entries);
                    table.part_deadlines.len().saturating_sub(hidden)
                }),
                average_ttl_ms: Deadlines::average_ttl_ms(tables.map(|table| table.deadlines), now),
            }
        });
        sizes.filter(|size| size.keys > 0).collect()
    }

    /// All entries of one database, selected or not, as [`Keyspace::iter`] gives them.
    pub fn entries_of(&self, database: u32) -> impl Iterator<Item = &Entry> {
        self.tables_of(database)
            .flat_map(|table| table.entries.iter())
    }

    /// The database and key of each entry that `selects` accepts.
    pub fn keys_where(&self, mut selects: impl FnMut(u32, &Entry) -> bool) -> Vec<(u32, Vec<u8>)> {
        let mut keys = Vec::new();
        for TableRef { id, entries, .. } in self.tables() {
            let selected = entries.iter().filter(|entry| selects(id.database, entry));
            keys.extend(selected.map(|entry| (id.database, entry.key().to_vec())));
        }
        keys
    }

    /// Swaps the contents of two databases.
    pub(super) fn exchange_databases(&mut self, pair: [u32; 2]) {
        if pair.contains(&0) {
            self.reset_indexes();
        }
        for prefix in self.foreign.positions() {
            let [one, other] = pair.map(|database| TableId { database, prefix });
            self.exchange_tables(one, other);
        }
    }
}

fn visible_len(table: TableRef<'_>) -> usize {
    table.entries.len() - table.deadlines.hidden()
}
