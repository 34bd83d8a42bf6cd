//! Connects a keyspace to its [search indexes](crate::search).
//!
//! A write only marks its key for reindexing. The server or embedded store calls [`Keyspace::update_indexes`] after each command,
//! transaction or script, and a query does so before it reads.

use super::{Entry, Keyspace};
use crate::executor::QueryOptions;
use crate::search::{Catalog, Query, needed_index};
use crate::{Command, Effects};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::ToString;
use alloc::sync::{Arc, Weak};
use alloc::vec::Vec;
use core::cell::RefCell;
use core::mem::take;
use kevy_proto::command::Kind;
use kevy_proto::log::GRAPH;
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_search::{Account, Index, Pool, Request};

/// Converts microseconds spent updating vector indexes (HNSW graphs) into bytes of estimated replay cost. A restart
/// must repeat the updates made since the last snapshot, so they make the next snapshot due sooner. At this rate, one
/// second of updates counts like 64 MB of log.
const READ_BYTES_PER_GRAPH_WORK: u64 = 512;
/// The memory of an entry in a reader's map, beside its key.
const ORIGINAL_BYTES: usize = 96;

#[derive(Debug, Default)]
pub(super) struct Indexing {
    /// The search indexes and dictionaries (`FT.DICTADD`). Invariant: `None` if there are none.
    catalog: Option<Box<Catalog>>,
    bytes: usize,
    graph_work: usize,
    readers: Vec<Reader>,
    pool: Arc<Pool>,
}

/// A [running query](crate::search::Search), which must see the documents as they were when it cloned its index.
#[derive(Debug)]
struct Reader {
    /// The query has ended once its clone is gone.
    index: Weak<Index>,
    account: Weak<Account>,
    reads_documents: bool,
    /// The indexed keys that have changed since, with what they held if the query reads documents.
    originals: BTreeMap<Vec<u8>, Option<Arc<Entry>>>,
    /// The memory of `originals`, and the average of a document in the index, which keeps the old version too.
    bytes: usize,
    indexed_bytes: usize,
}

impl Reader {
    /// Notes the first change of a key, and charges the query for its old version. Returns false if that makes the query fail, which is
    /// better than failing the write.
    fn keep(&mut self, key: &[u8], bytes: usize, copy: impl FnOnce() -> Arc<Entry>) -> bool {
        let bytes = ORIGINAL_BYTES + key.len() + if self.reads_documents { bytes } else { 0 };
        let is_paid = (self.account.upgrade())
            .is_some_and(|account| account.charge(bytes + self.indexed_bytes).is_ok());
        if is_paid {
            self.bytes += bytes;
            self.originals
                .insert(key.to_vec(), self.reads_documents.then(copy));
        } else {
            self.index = Weak::new();
        }
        is_paid
    }
}

#[doc(hidden)]
impl Keyspace {
    #[inline]
    pub fn has_indexes(&self) -> bool {
        self.indexing.catalog.is_some()
    }

    /// The part of [`Keyspace::used_bytes`] that search indexes take.
    #[inline]
    pub fn index_bytes(&self) -> usize {
        self.indexing.bytes
    }

    /// The requests that create all indexes and aliases. They are the same in all shards.
    pub fn index_definitions(&self) -> Vec<RequestBuffer> {
        self.catalog().map(Catalog::definitions).unwrap_or_default()
    }

    /// The prefixes of the keys that the index with this name or alias covers.
    pub fn index_prefixes(&self, name: &[u8]) -> Option<&[Vec<u8>]> {
        self.catalog()?.prefixes(name)
    }

    /// Indexes the documents that have changed since the last call.
    #[inline]
    pub fn update_indexes(&mut self) {
        if self.catalog().is_some_and(Catalog::has_changes) {
            self.with_catalog(Catalog::update);
        }
    }

    /// Takes one bounded step of building an index, or of compacting one. Returns false if nothing was left to do.
    pub fn continue_indexing(&mut self) -> bool {
        self.forget_ended_readers();
        self.has_indexes()
            && self.with_catalog(|catalog, keyspace| {
                catalog.advance_any(keyspace) || catalog.compact_any(keyspace)
            })
    }

    pub fn has_unbuilt_index(&self) -> bool {
        self.catalog().is_some_and(Catalog::is_building_any)
    }

    /// Whether a long query of this index should wait until running ones have ended, because they keep too many versions of it.
    pub fn is_index_crowded(&mut self, name: &[u8]) -> bool {
        self.has_indexes()
            && self.with_catalog(|catalog, keyspace| catalog.is_crowded(name, keyspace))
    }

    /// Whether a request would fail because its index is still being built.
    pub fn awaits_index(&self, command: &Command, args: Args<'_>) -> bool {
        needed_index(command, args).is_some_and(|name| {
            self.is_building_index(name)
                && (command.kind() != Kind::Query || self.lacks_fields_for(args))
        })
    }

    /// How many of the first fields of an index can answer a query. `None` until it is built for the first time.
    pub fn ready_index_fields(&self, name: &[u8]) -> Option<usize> {
        self.catalog()?.ready_fields(name)
    }

    /// The memory budget of the queries that this keyspace parses.
    pub fn query_pool(&self) -> &Arc<Pool> {
        &self.indexing.pool
    }

    /// Makes the queries of this keyspace share a memory budget with those of others.
    pub fn set_query_pool(&mut self, pool: &Arc<Pool>) {
        self.indexing.pool = Arc::clone(pool);
    }

    /// Advances the build of the search index that this request needs by one step. Returns whether the index is still being built.
    pub fn build_index_for(&mut self, command: &Command, args: Args<'_>) -> bool {
        self.awaits_index(command, args) && {
            self.with_catalog(|catalog, keyspace| catalog.advance(args.at(1), keyspace));
            self.awaits_index(command, args)
        }
    }

    /// Returns and resets the estimated microseconds spent on the HNSW graphs of vector indexes.
    pub fn take_graph_work(&mut self) -> usize {
        take(&mut self.indexing.graph_work)
    }

    /// Frees the cursors that have been idle for too long.
    pub fn expire_cursors(&mut self, now: kevy_proto::time::UnixMillis) {
        if self.has_indexes() {
            self.with_catalog(|catalog, _| catalog.cursors().expire(now.0.unsigned_abs()));
        }
    }

    /// Removes all indexes, aliases and dictionaries.
    pub fn drop_indexes(&mut self) {
        self.replace_catalog(None);
    }

    /// Sets whether the snapshot that has just begun also saves the HNSW graphs of vector indexes, after the keys.
    pub fn set_saving_graphs(&mut self, is_saving: bool) {
        if let Some(catalog) = &mut self.indexing.catalog {
            catalog.set_saving(is_saving);
        }
    }

    /// Loads vector index graphs from a snapshot's [`GRAPH`] record. Ignores a record written with another shard index or shard count,
    /// because it describes other keys.
    pub fn restore_graphs(&mut self, record: Args<'_>) {
        if record.at(2) == self.partition_name().as_slice() {
            self.with_catalog(|catalog, _| catalog.load_graphs(record.at(1), record.at(3)));
        }
    }
}

impl Keyspace {
    #[inline]
    pub(crate) fn catalog(&self) -> Option<&Catalog> {
        self.indexing.catalog.as_deref()
    }

    pub(crate) fn is_building_index(&self, name: &[u8]) -> bool {
        self.catalog()
            .is_some_and(|catalog| catalog.is_building(name))
    }

    /// Whether a query must wait for the build of its index. After an `FT.ALTER` it does only if it names one of the new fields.
    pub(crate) fn lacks_fields_for(&self, args: Args<'_>) -> bool {
        // The default dialect is not known here. A query that is invalid in one names no field there.
        let is_unsuited = |dialect| {
            let options = QueryOptions {
                dialect,
                most_results: -1,
                ..QueryOptions::default()
            };
            Query::parse(self, args, options).is_ok_and(|query| !query.suits(self))
        };
        self.ready_index_fields(args.at(1)).is_none() || [1, 2].into_iter().any(is_unsuited)
    }

    /// Runs `work` on the catalog of search indexes with database 0 selected, then updates the indexes' memory and work counters.
    #[inline(never)]
    pub(crate) fn with_catalog<R>(&mut self, work: impl FnOnce(&mut Catalog, &Self) -> R) -> R {
        let mut catalog = self.indexing.catalog.take().unwrap_or_default();
        let result = self.in_database(0, |keyspace| work(&mut catalog, keyspace));
        self.put_catalog(Some(catalog));
        result
    }

    fn put_catalog(&mut self, mut catalog: Option<Box<Catalog>>) {
        if catalog.take_if(|catalog| catalog.is_empty()).is_some() {
            self.keep_all_originals();
        }
        if let Some((cursors, bytes)) = catalog
            .as_mut()
            .and_then(|catalog| catalog.cursors().take_closed())
        {
            self.free_lazily(cursors, bytes);
        }
        let work = catalog.as_deref_mut().map_or(0, Catalog::take_graph_work);
        self.deriving
            .add_read_bytes(work as u64 * READ_BYTES_PER_GRAPH_WORK);
        let indexing = &mut self.indexing;
        indexing.bytes = catalog.as_deref().map_or(0, Catalog::bytes);
        indexing.graph_work = indexing.graph_work.saturating_add(work);
        indexing.catalog = catalog;
    }

    fn replace_catalog(&mut self, catalog: Option<Box<Catalog>>) {
        if let Some(former) = self.indexing.catalog.take() {
            self.keep_all_originals();
            self.free_lazily(former, self.indexing.bytes);
        }
        self.put_catalog(catalog);
    }

    /// Keeps each document of `index` as it is now, until that clone is dropped.
    pub(crate) fn keep_originals_for(&mut self, index: &Arc<Index>, request: &Request) {
        self.forget_ended_readers();
        self.indexing.readers.push(Reader {
            index: Arc::downgrade(index),
            account: Arc::downgrade(request.account()),
            reads_documents: request.reads_documents(),
            originals: BTreeMap::new(),
            bytes: 0,
            indexed_bytes: index.heap_bytes() / index.len().max(1),
        });
    }

    /// What the documents of `index` held when it was cloned, for those that have changed since.
    pub(crate) fn originals_for(
        &self,
        index: &Arc<Index>,
    ) -> Option<&BTreeMap<Vec<u8>, Option<Arc<Entry>>>> {
        let mut readers = self.indexing.readers.iter();
        let reader = readers.find(|reader| reader.index.as_ptr() == Arc::as_ptr(index));
        reader.map(|reader| &reader.originals)
    }

    fn forget_ended_readers(&mut self) {
        let has_ended = |reader: &Reader| reader.index.strong_count() == 0;
        while let Some(at) = self.indexing.readers.iter().position(has_ended) {
            let Reader {
                originals, bytes, ..
            } = self.indexing.readers.swap_remove(at);
            self.free_lazily(originals, bytes);
        }
    }

    /// Gives running queries all their documents, because keys are about to change without notice: by a flush, or with no index left.
    pub(super) fn keep_all_originals(&mut self) {
        let mut readers = take(&mut self.indexing.readers);
        for reader in readers.iter_mut().filter(|reader| reader.reads_documents) {
            let index = reader.index.upgrade();
            let Some(index) = index.filter(|index| index.len() > reader.originals.len()) else {
                continue;
            };
            self.in_database(0, |keyspace| {
                for key in index.keys() {
                    if !reader.originals.contains_key(key)
                        && let Some(entry) = keyspace.held_mut(key)
                        && !reader.keep(key, entry.memory_bytes(), || {
                            Arc::new(entry.share_or_copy())
                        })
                    {
                        break;
                    }
                }
            });
        }
        self.indexing.readers = readers;
    }

    /// Builds all indexes anew, because all keys of database 0 were replaced.
    pub(super) fn reset_indexes(&mut self) {
        self.replace_catalog(self.catalog().map(|catalog| Box::new(catalog.unbuilt())));
    }

    /// Replaces the search indexes with those of `twin`. Called when all keys are replaced with those loaded into `twin`.
    pub(super) fn adopt_indexes(&mut self, twin: &mut Self) {
        self.replace_catalog(twin.indexing.catalog.take());
    }

    /// Writes the next chunk of the vector indexes' HNSW graphs to the running snapshot. Returns false once all are written.
    pub(super) fn emit_graphs(&mut self, effects: &mut Effects) -> bool {
        let next = self
            .has_indexes()
            .then(|| self.with_catalog(Catalog::save_graphs))
            .flatten();
        if let Some((index, piece)) = next.as_ref().filter(|(_, piece)| !piece.is_empty()) {
            effects.emit(&[GRAPH, index, &self.partition_name(), piece]);
        }
        next.is_some()
    }

    fn partition_name(&self) -> Vec<u8> {
        [self.partition.index, self.partition.count]
            .map(|number| number.to_string())
            .join("/")
            .into_bytes()
    }

    /// The keys of the selected database's hashes that still hold a field whose deadline has passed.
    pub(crate) fn hashes_with_expired_fields(&self, now_ms: i64) -> BTreeSet<Vec<u8>> {
        let keys = RefCell::new(BTreeSet::new());
        for table in self.tables_of(self.database) {
            for record in table.part_deadlines.within(0..now_ms) {
                // A deadline record holds only part of a key's hash, so several keys can match it. Always return `None` to visit them all.
                record.find(table.entries, |entry| {
                    if entry.part_deadline_ms().is_some_and(|at| at < now_ms) {
                        keys.borrow_mut().insert(entry.key().to_vec());
                    }
                    None
                });
            }
        }
        keys.into_inner()
    }
}

impl Indexing {
    /// Marks a key for reindexing before it is added, changed or removed. Only database 0 has search indexes.
    #[inline]
    pub(super) fn note_change(&mut self, database: u32, entry: &Entry) {
        if let Some(catalog) = self.catalog.as_mut().filter(|_| database == 0) {
            catalog.note_change(entry);
            if !self.readers.is_empty() {
                self.keep_original(entry);
            }
        }
    }

    /// Copies `entry` for the running queries that have not seen its key change yet.
    #[inline(never)]
    fn keep_original(&mut self, entry: &Entry) {
        let (key, mut copy) = (entry.key(), None);
        for reader in &mut self.readers {
            if (reader.index.upgrade()).is_some_and(|index| index.contains(key))
                && !reader.originals.contains_key(key)
            {
                let share = || Arc::clone(copy.get_or_insert_with(|| Arc::new(entry.clone())));
                reader.keep(key, entry.memory_bytes(), share);
            }
        }
    }
}
