//! The tables that are not selected, and their totals.

use super::{Table, TableId};
use crate::keyspace::Usage;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::mem::replace;

/// The tables of one database, by prefix.
type Slots = Vec<Option<Box<Table>>>;

/// Invariant: each table has keys or a snapshot.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct Others {
    /// The selected database. Its tables lie outside the map, because each key of a pipeline may need another of them.
    database: u32,
    of_selected: Slots,
    by_database: BTreeMap<u32, Slots>,
    len: usize,
    total: Usage,
    /// The part of `total` that other nodes own.
    foreign: Usage,
}

impl Others {
    #[inline]
    pub(in crate::keyspace) fn is_empty(&self) -> bool {
        self.len == 0
    }

    #[inline]
    pub(in crate::keyspace) fn total(&self) -> Usage {
        self.total
    }

    #[inline]
    pub(in crate::keyspace) fn foreign(&self) -> Usage {
        self.foreign
    }

    /// Recomputes the usage of the tables that other nodes own, after ownership has changed.
    pub(in crate::keyspace) fn count_foreign(&mut self, is_foreign: impl Fn(TableId) -> bool) {
        let foreign = self.iter().filter(|(id, _)| is_foreign(*id));
        let usages = foreign.map(|(id, table)| Usage::of(table.view(id)));
        self.foreign = usages.fold(Usage::default(), Usage::plus);
    }

    /// The tables, in order.
    pub(in crate::keyspace) fn iter(&self) -> impl Iterator<Item = (TableId, &Table)> {
        self.iter_from(TableId::default())
    }

    pub(super) fn iter_from(
        &self,
        first: TableId,
    ) -> impl Iterator<Item = (TableId, &Table)> + Clone {
        let middle = self.database.max(first.database);
        let databases = (self.by_database.range(first.database..middle))
            .chain([(&self.database, &self.of_selected)])
            .chain(self.by_database.range(middle..));
        let tables = databases.flat_map(|(&database, slots)| {
            (0..).zip(slots).filter_map(move |(prefix, slot)| {
                Some((TableId { database, prefix }, slot.as_deref()?))
            })
        });
        tables.filter(move |(id, _)| *id >= first)
    }

    /// The caller must not change the tables' key counts or memory usage, because `self` caches the totals.
    pub(in crate::keyspace) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Table> {
        let slots = self
            .by_database
            .values_mut()
            .flatten()
            .chain(&mut self.of_selected);
        slots.filter_map(Option::as_deref_mut)
    }

    /// Like [`Others::iter_mut`], for a single table.
    pub(in crate::keyspace) fn get_mut(&mut self, id: TableId) -> Option<&mut Table> {
        self.slot(id)?.as_deref_mut()
    }

    pub(super) fn get(&self, id: TableId) -> Option<&Table> {
        if id.database == self.database {
            return self.of_prefix(id.prefix);
        }
        self.by_database
            .get(&id.database)?
            .get(id.prefix as usize)?
            .as_deref()
    }

    /// As [`Others::get`], in the selected database.
    #[inline]
    pub(in crate::keyspace) fn of_prefix(&self, prefix: u32) -> Option<&Table> {
        self.of_selected.get(prefix as usize)?.as_deref()
    }

    #[inline]
    fn slot(&mut self, id: TableId) -> Option<&mut Option<Box<Table>>> {
        let slots = if id.database == self.database {
            &mut self.of_selected
        } else {
            self.by_database.get_mut(&id.database)?
        };
        slots.get_mut(id.prefix as usize)
    }

    #[inline]
    pub(super) fn take(&mut self, id: TableId, is_foreign: bool) -> Option<Box<Table>> {
        let table = self.slot(id)?.take()?;
        let usage = Usage::of(table.view(id));
        (self.len, self.total) = (self.len - 1, self.total.minus(usage));
        if is_foreign {
            self.foreign = self.foreign.minus(usage);
        }
        Some(table)
    }

    #[inline]
    pub(super) fn put(&mut self, id: TableId, is_foreign: bool, table: Box<Table>) {
        if table.entries.len() == 0 && table.snapshot.is_none() {
            return;
        }
        let usage = Usage::of(table.view(id));
        (self.len, self.total) = (self.len + 1, self.total.plus(usage));
        if is_foreign {
            self.foreign = self.foreign.plus(usage);
        }
        let former = match self.slot(id) {
            Some(slot) => slot.replace(table),
            None => self.add_slot(id).replace(table),
        };
        assert!(former.is_none(), "an id names one table");
    }

    #[cold]
    fn add_slot(&mut self, id: TableId) -> &mut Option<Box<Table>> {
        let slots = if id.database == self.database {
            &mut self.of_selected
        } else {
            self.by_database.entry(id.database).or_default()
        };
        slots.resize_with(id.prefix as usize + 1, || None);
        &mut slots[id.prefix as usize]
    }

    pub(super) fn select(&mut self, database: u32) {
        let next = self.by_database.remove(&database).unwrap_or_default();
        let (former, slots) = (
            replace(&mut self.database, database),
            replace(&mut self.of_selected, next),
        );
        if slots.iter().any(Option::is_some) {
            self.by_database.insert(former, slots);
        }
    }

    /// Frees the slots of a database from which all tables were taken.
    pub(super) fn forget_if_empty(&mut self, database: u32) {
        if (self.by_database.get(&database)).is_some_and(|slots| slots.iter().all(Option::is_none))
        {
            self.by_database.remove(&database);
        }
    }
}
