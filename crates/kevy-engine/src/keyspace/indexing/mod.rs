//! Connects a keyspace to its [search indexes](crate::search).
//!
//! A write only marks its key for reindexing. The server or embedded store calls [`Keyspace::update_indexes`] after each command,
//! transaction or script, and a query does so before it reads.

mod readers;

pub(crate) use readers::Reader;

use super::{Entry, Keyspace, TableId};
use crate::executor::QueryOptions;
use crate::search::{Catalog, Query, needed_index};
use crate::{Command, Effects};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::cell::RefCell;
use core::mem::take;
use kevy_proto::command::Kind;
use kevy_proto::log::GRAPH;
use kevy_proto::resp::{Args, RequestBuffer};
use kevy_search::Pool;

/// Converts microseconds spent updating vector indexes (HNSW graphs) into bytes of estimated replay cost. A restart
/// must repeat the updates made since the last snapshot, so they make the next snapshot due sooner. At this rate, one
/// second of updates counts like 64 MB of log.
const READ_BYTES_PER_GRAPH_WORK: u64 = 512;

#[derive(Debug, Default)]
pub(super) struct Indexing {
    /// The search indexes and dictionaries (`FT.DICTADD`). Invariant: `None` if there are none.
    catalog: Option<Box<Catalog>>,
    bytes: usize,
    graph_work: usize,
    readers: Vec<Reader>,
    /// Whether there are indexes or readers. Each write tests this.
    is_watching: bool,
    pool: Arc<Pool>,
}

impl Keyspace {
    /// Whether the keyspace has a catalog of search indexes.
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
        self.charge_readers();
        self.forget_ended_readers();
        self.has_indexes()
            && self.with_catalog(|catalog, keyspace| {
                catalog.advance_any(keyspace) || catalog.compact_any(keyspace)
            })
    }

    /// Whether a search index is still being built.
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
                && (command.kind != Kind::Query || self.lacks_fields_for(args))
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

    /// Whether a query must wait for the build of its index. After an `FT.ALTER` it does only if it searches one of the new fields.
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
        catalog.take_if(|catalog| catalog.is_empty());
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
        indexing.update_watching();
    }

    fn replace_catalog(&mut self, catalog: Option<Box<Catalog>>) {
        if let Some(former) = self.indexing.catalog.take() {
            self.free_lazily(former, self.indexing.bytes);
        }
        self.put_catalog(catalog);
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
    /// Whether [`Indexing::note_change`] has anything to do.
    #[inline]
    pub(super) fn is_watching(&self) -> bool {
        self.is_watching
    }

    fn update_watching(&mut self) {
        self.is_watching = self.catalog.is_some() || !self.readers.is_empty();
    }

    /// Marks a key for reindexing, and keeps it for running queries, before it is added, changed or removed.
    #[inline]
    pub(super) fn note_change(&mut self, table: TableId, entry: &Entry) {
        if self.is_watching {
            // Only database 0 has search indexes.
            if table.database == 0 {
                self.mark(entry);
            }
            if !self.readers.is_empty() {
                self.keep_original(table, entry);
            }
        }
    }

    /// Marks a key of database 0 for reindexing.
    #[inline]
    pub(super) fn mark(&mut self, entry: &Entry) {
        if let Some(catalog) = &mut self.catalog {
            catalog.note_change(entry);
        }
    }
}
