//! Keeps the documents of [running queries](crate::search::Search) as they were when the queries cloned their indexes.

use super::Indexing;
use crate::keyspace::dump::Location;
use crate::keyspace::{Entry, Keyspace, TableId};
use alloc::collections::BTreeMap;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use kevy_search::{Account, Index, Request};

/// The memory of an entry in a reader's map, beside its key.
const ORIGINAL_BYTES: usize = 96;

/// What one running query needs of one keyspace.
#[derive(Debug)]
pub(crate) struct Reader {
    /// The query has ended once its clone is gone.
    index: Weak<Index>,
    account: Weak<Account>,
    reads_documents: bool,
    /// Where the tables are that database 0 had at the start. A query that reads no documents lets go of flushed ones.
    tables: Vec<Location>,
    /// The memory of the flushed tables for which the query has not been charged yet.
    flushed_bytes: usize,
    /// The memory of the keys when the query was last charged for those tables.
    used_bytes: usize,
    /// The indexed keys that have changed since, with what they held if the query reads documents.
    originals: BTreeMap<Vec<u8>, Option<Arc<Entry>>>,
    /// The memory of `originals`, and the average of a document in the index, which keeps the old version too.
    bytes: usize,
    indexed_bytes: usize,
}

impl Reader {
    /// What an indexed key held at the start of the query.
    pub(crate) fn original<'a>(&'a self, key: &[u8], keyspace: &'a Keyspace) -> Option<&'a Entry> {
        let unchanged = |table: &Location| keyspace.located_table(*table)?.get_by_key(key);
        match self.originals.get(key) {
            Some(Some(entry)) => Some(entry),
            Some(None) | None => self.tables.iter().find_map(unchanged),
        }
    }

    /// Returns false if the charge makes the query fail, which is better than failing the write.
    fn charge(&mut self, bytes: usize) -> bool {
        let is_paid = (self.account.upgrade()).is_some_and(|account| account.charge(bytes).is_ok());
        if !is_paid {
            self.index = Weak::new();
        }
        is_paid
    }

    /// Keeps `entry` if this is the first change of a document. `copy` is shared between the readers.
    fn note_change(&mut self, table: TableId, entry: &Entry, copy: &mut Option<Arc<Entry>>) {
        let key = entry.key();
        if !self.tables.contains(&Location::Live(table))
            || !(self.index.upgrade()).is_some_and(|index| index.contains(key))
            || self.originals.contains_key(key)
        {
            return;
        }
        let value_bytes = usize::from(self.reads_documents) * entry.memory_bytes();
        let bytes = ORIGINAL_BYTES + key.len() + value_bytes;
        if self.charge(bytes + self.indexed_bytes) {
            let share = || Arc::clone(copy.get_or_insert_with(|| Arc::new(entry.clone())));
            self.bytes += bytes;
            (self.originals).insert(key.to_vec(), self.reads_documents.then(share));
        }
    }
}

impl Keyspace {
    /// Keeps each document of `index` as it is now, until that clone is dropped.
    pub(crate) fn add_reader(&mut self, index: &Arc<Index>, request: &Request) {
        self.forget_ended_readers();
        let tables = self.tables_of(0).map(|table| Location::Live(table.id));
        self.indexing.readers.push(Reader {
            index: Arc::downgrade(index),
            account: Arc::downgrade(request.account()),
            reads_documents: request.reads_documents(),
            tables: tables.collect(),
            flushed_bytes: 0,
            used_bytes: 0,
            originals: BTreeMap::new(),
            bytes: 0,
            indexed_bytes: index.heap_bytes() / index.len().max(1),
        });
    }

    /// The reader that was added for this clone of an index.
    pub(crate) fn reader_of(&self, index: &Arc<Index>) -> Option<&Reader> {
        (self.indexing.readers.iter()).find(|reader| reader.index.as_ptr() == Arc::as_ptr(index))
    }

    /// A flushed table does no harm until new keys need its memory, so the queries that keep it are charged as those come.
    pub(super) fn charge_readers(&mut self) {
        let used_bytes = self.used_bytes();
        for reader in (self.indexing.readers.iter_mut()).filter(|reader| reader.flushed_bytes > 0) {
            let before = core::mem::replace(&mut reader.used_bytes, used_bytes);
            let bytes = used_bytes.saturating_sub(before).min(reader.flushed_bytes);
            reader.flushed_bytes -= bytes;
            reader.charge(bytes);
        }
    }

    pub(super) fn forget_ended_readers(&mut self) {
        let has_ended = |reader: &Reader| reader.index.strong_count() == 0;
        while let Some(at) = self.indexing.readers.iter().position(has_ended) {
            let reader = self.indexing.readers.swap_remove(at);
            self.indexing.update_watching();
            if (reader.tables.iter()).any(|table| matches!(table, Location::Flushed(_))) {
                self.end_abandoned_dumps();
            }
            self.free_lazily(reader.originals, reader.bytes);
        }
    }
}

impl Indexing {
    /// Copies `entry` for the running queries that have not seen its key change yet.
    #[inline(never)]
    pub(super) fn keep_original(&mut self, table: TableId, entry: &Entry) {
        let mut copy = None;
        for reader in &mut self.readers {
            reader.note_change(table, entry, &mut copy);
        }
    }

    /// Redirects the running queries that read table `id`, whose keys take `bytes`, to where a flush has put them.
    pub(in crate::keyspace) fn note_flush(&mut self, id: TableId, to: Location, bytes: usize) {
        for reader in &mut self.readers {
            let count = reader.tables.len();
            reader.tables.retain(|table| *table != Location::Live(id));
            if reader.reads_documents && reader.tables.len() < count {
                reader.tables.push(to);
                (reader.flushed_bytes, reader.used_bytes) =
                    (reader.flushed_bytes + bytes, usize::MAX);
            }
        }
    }

    /// The tables that running queries read.
    pub(in crate::keyspace) fn read_tables(&mut self) -> impl Iterator<Item = &mut Location> {
        (self.readers.iter_mut()).flat_map(|reader| &mut reader.tables)
    }
}
