//! The tables of a keyspace: one for each database and each prefix of the [`ForeignKeys`](super::ForeignKeys). So the keys of one
//! prefix are flushed, swapped, counted, expired and evicted without a look at the others.
//!
//! The selected table is stored in the keyspace's own fields, so that a lookup costs the same with one table as with many. The others are
//! stored in [`Others`], and only while they have keys or a running snapshot. A key has the same hash in all tables.

mod others;

pub(super) use others::Others;

use super::expiry::Deadlines;
use super::snapshot::Snapshot;
use super::{Entry, Keyspace};
use crate::segmented::SegmentedTable;
use crate::types::Census;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem::{replace, swap};

/// Identifies a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TableId {
    pub(crate) database: u32,
    /// The [position](super::ForeignKeys::position) of the keys' prefix. It is 0 if there are no prefixes.
    pub(crate) prefix: u32,
}

/// A table that is not selected.
#[derive(Debug)]
pub(super) struct Table {
    pub(super) entries: SegmentedTable<Entry>,
    pub(super) deadlines: Deadlines,
    pub(super) part_deadlines: Deadlines,
    pub(super) census: Census,
    pub(super) used_bytes: usize,
    pub(super) snapshot: Option<Box<Snapshot>>,
    /// The id by which running RDB dumps find this table after it is flushed, or 0 if it was not flushed.
    pub(super) flush: u64,
}

/// A view of a table, selected or not.
#[derive(Clone, Copy)]
pub(super) struct TableRef<'a> {
    pub(super) id: TableId,
    pub(super) entries: &'a SegmentedTable<Entry>,
    pub(super) deadlines: &'a Deadlines,
    pub(super) part_deadlines: &'a Deadlines,
    pub(super) used_bytes: usize,
}

impl TableId {
    pub(super) const fn first_of(database: u32) -> Self {
        Self {
            database,
            prefix: 0,
        }
    }

    pub(super) const fn with_prefix(self, prefix: u32) -> Self {
        Self { prefix, ..self }
    }
}

impl Table {
    fn new(seed: u64) -> Box<Self> {
        Box::new(Self {
            entries: SegmentedTable::new(seed),
            deadlines: Deadlines::default(),
            part_deadlines: Deadlines::default(),
            census: Census::default(),
            used_bytes: 0,
            snapshot: None,
            flush: 0,
        })
    }

    #[inline]
    fn view(&self, id: TableId) -> TableRef<'_> {
        TableRef {
            id,
            entries: &self.entries,
            deadlines: &self.deadlines,
            part_deadlines: &self.part_deadlines,
            used_bytes: self.used_bytes,
        }
    }
}

impl Keyspace {
    /// The id of the selected table.
    #[inline]
    pub(super) fn table_id(&self) -> TableId {
        TableId::first_of(self.database).with_prefix(self.prefix)
    }

    pub(crate) fn tables_per_database(&self) -> u32 {
        self.foreign.positions().end
    }

    /// The id of the table for `key` in the selected database.
    #[inline]
    pub(super) fn table_id_of(&self, key: &[u8]) -> TableId {
        self.table_id().with_prefix(self.foreign.position(key))
    }

    /// Selects the table for `key`, and returns the key's hash. Every change by key begins with this.
    #[expect(
        clippy::inline_always,
        reason = "the call costs more than the usual path"
    )]
    #[inline(always)]
    pub(super) fn locate(&mut self, key: &[u8]) -> u64 {
        self.select_table(self.table_id_of(key));
        self.table.hash(key)
    }

    #[inline]
    pub(super) fn select_table(&mut self, id: TableId) {
        if id != self.table_id() {
            self.switch_to(id);
        }
    }

    /// Runs `work` in table `id`, and selects the former one again.
    pub(super) fn in_table<T>(&mut self, id: TableId, work: impl FnOnce(&mut Self) -> T) -> T {
        let selected = self.table_id();
        self.select_table(id);
        let result = work(self);
        self.select_table(selected);
        result
    }

    #[inline]
    pub(super) fn table_at(&self, id: TableId) -> Option<&SegmentedTable<Entry>> {
        if id == self.table_id() {
            return Some(&self.table);
        }
        self.others.get(id).map(|table| &table.entries)
    }

    #[inline]
    pub(super) fn selected_table(&self) -> TableRef<'_> {
        TableRef {
            id: self.table_id(),
            entries: &self.table,
            deadlines: &self.deadlines,
            part_deadlines: &self.part_deadlines,
            used_bytes: self.used_bytes,
        }
    }

    /// The tables that have keys, in order.
    pub(super) fn tables(&self) -> impl Iterator<Item = TableRef<'_>> + Clone {
        self.tables_from(TableId::default())
    }

    /// As [`Keyspace::tables`], beginning at `first`.
    pub(super) fn tables_from(&self, first: TableId) -> impl Iterator<Item = TableRef<'_>> + Clone {
        let selected = self.selected_table();
        let others = |first| {
            self.others
                .iter_from(first)
                .map(|(id, table)| table.view(id))
        };
        (others(first).take_while(move |table| table.id < selected.id))
            .chain((selected.id >= first).then_some(selected))
            .chain(others(selected.id.max(first)))
            .filter(|table| table.entries.len() > 0)
    }

    /// As [`Keyspace::tables`], for one database.
    pub(super) fn tables_of(&self, database: u32) -> impl Iterator<Item = TableRef<'_>> + Clone {
        let tables = self.tables_from(TableId::first_of(database));
        tables.take_while(move |table| table.id.database == database)
    }

    /// The ids of the selected table and of all that have keys or a running snapshot, in order.
    pub(super) fn table_ids(&self) -> Vec<TableId> {
        let mut ids: Vec<_> = self.others.iter().map(|(id, _)| id).collect();
        ids.insert(
            ids.partition_point(|id| *id < self.table_id()),
            self.table_id(),
        );
        ids
    }

    /// Swaps the contents of two tables of one prefix. A running snapshot still writes the keys under their old database numbers. The
    /// caller must update the search indexes.
    pub(super) fn exchange_tables(&mut self, one: TableId, other: TableId) {
        assert!(one.database != other.database && one.prefix == other.prefix);
        self.note_exchange_for_dumps(one, other);
        let (first, second) = (self.take_table(one), self.take_table(other));
        self.put_table(one, second);
        self.put_table(other, first);
    }

    /// Moves the contents out of a table, leaving it empty.
    pub(super) fn take_table(&mut self, id: TableId) -> Box<Table> {
        self.drop_cached_values();
        let table = self.others.take(id, self.is_foreign_table(id));
        self.others.forget_if_empty(id.database);
        let mut table = table.unwrap_or_else(|| Table::new(self.seed));
        if id == self.table_id() {
            self.exchange_selected(&mut table);
        }
        table
    }

    /// Fills a table, which must be empty.
    pub(super) fn put_table(&mut self, id: TableId, mut table: Box<Table>) {
        self.note_tables_moved();
        if id == self.table_id() {
            assert_eq!(self.table.len(), 0, "no keys are overwritten");
            self.exchange_selected(&mut table);
        } else {
            self.others.put(id, self.is_foreign_table(id), table);
        }
    }

    #[inline]
    pub(super) fn exchange_selected(&mut self, other: &mut Table) {
        swap(&mut self.table, &mut other.entries);
        // The deadline indexes are most of the bytes to swap, and are often empty.
        for (own, other) in [
            (&mut self.deadlines, &mut other.deadlines),
            (&mut self.part_deadlines, &mut other.part_deadlines),
        ] {
            if own.len() + other.len() > 0 {
                swap(own, other);
            }
        }
        swap(&mut self.census, &mut other.census);
        swap(&mut self.used_bytes, &mut other.used_bytes);
        swap(&mut self.snapshot, &mut other.snapshot);
    }

    #[inline(never)]
    fn switch_to(&mut self, id: TableId) {
        let former = TableId {
            database: replace(&mut self.database, id.database),
            prefix: replace(&mut self.prefix, id.prefix),
        };
        let mut next = self.others.take(id, self.is_foreign_table(id));
        if self.table.len() > 0 || self.snapshot.is_some() {
            next.get_or_insert_with(|| Table::new(self.seed));
        }
        if let Some(mut next) = next {
            self.exchange_selected(&mut next);
            self.others.put(former, self.is_foreign_table(former), next);
        }
        if id.database != former.database {
            self.events.set_database(id.database);
            self.others.select(id.database);
        }
    }
}
