//! One shard's index, with its synonyms, the state of its [build](super::builds), and how far its HNSW graphs are saved.

use super::documents::Documents;
use crate::Keyspace;
use crate::keyspace::Entry;
use alloc::sync::Arc;
use alloc::vec::Vec;
use kevy_proto::resp::RequestBuffer;
use kevy_search::{Compaction, Definition, GraphCursor, Index, Synonyms};

/// About how many microseconds it takes to move a document between layers, apart from its vectors.
const MOVE_WORK: usize = 10;
/// About how much of its graphs an index writes in one step of a snapshot.
const GRAPH_PIECE_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct Maintained {
    index: Index,
    synonyms: Synonyms,
    build: Build,
    /// Whether a build has ended. While the fields of a later `FT.ALTER` are built, the earlier ones still answer.
    was_built: bool,
    /// Whether HNSW links were loaded from a snapshot, and have not all been restored yet.
    has_loaded_graphs: bool,
    /// How far the running snapshot has saved the HNSW graphs. `None` if there is nothing left to save.
    saving: Option<GraphCursor>,
    /// The estimated microseconds spent on changing HNSW graphs since the last `take_graph_work`.
    graph_work: usize,
    /// The last answer of `is_crowded`.
    was_crowded: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Build {
    /// The index is empty and ignores writes, so that loading a log indexes no key twice.
    Waiting,
    /// The walk with this number puts the existing keys.
    Walking(u64),
    /// All keys are indexed, and the HNSW graphs are being linked, with the links from the snapshot where possible.
    Linking,
    Done,
}

impl Maintained {
    pub(super) fn new(definition: Arc<Definition>, synonyms: Synonyms) -> Self {
        Self {
            index: Index::new(definition),
            synonyms,
            build: Build::Waiting,
            was_built: false,
            has_loaded_graphs: false,
            saving: None,
            graph_work: 0,
            was_crowded: false,
        }
    }

    /// An empty index with the same definition.
    pub(super) fn unbuilt(&self) -> Self {
        Self::new(Arc::clone(self.definition()), self.synonyms.clone())
    }

    pub(super) fn index(&self) -> &Index {
        &self.index
    }

    pub(super) fn definition(&self) -> &Arc<Definition> {
        self.index.definition()
    }

    pub(super) fn synonyms(&self) -> &Synonyms {
        &self.synonyms
    }

    pub(super) fn synonyms_mut(&mut self) -> &mut Synonyms {
        &mut self.synonyms
    }

    /// The `FT.CREATE` that defines the index.
    pub(super) fn to_command(&self) -> RequestBuffer {
        self.definition().to_command(&self.synonyms)
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>() + self.index.heap_bytes() + self.synonyms.heap_bytes()
    }

    pub(super) fn build(&self) -> Build {
        self.build
    }

    /// How many of the first fields can answer a query. `None` until the first build has ended.
    pub(super) fn ready_fields(&self) -> Option<usize> {
        self.was_built.then(|| self.definition().ready_fields())
    }

    pub(super) fn redefine(&mut self, definition: Definition) {
        self.index.redefine(Arc::new(definition));
    }

    pub(super) fn join_walk(&mut self, number: u64) {
        self.build = Build::Walking(number);
    }

    /// Makes the index agree with what `key` holds now. The removal of a document is left to [`Maintained::compact`] if it is one of
    /// many, or has to repair a graph.
    pub(super) fn update(&mut self, key: &[u8], documents: Documents<'_>, is_one_of_many: bool) {
        let entry = documents.keyspace.held(key);
        if entry.and_then(|entry| self.put(entry, documents)).is_some() {
            return;
        }
        if is_one_of_many || self.definition().has_graphs() {
            self.index.retire(key);
        } else {
            self.index.remove(key);
        }
    }

    /// Indexes `entry` if it is a hash or a JSON document, and returns the estimated microseconds that took.
    pub(super) fn put(&mut self, entry: &Entry, documents: Documents<'_>) -> Option<usize> {
        let deadline_ms = entry.deadline().map(|at| at.0.max(0).unsigned_abs());
        documents.visit(entry, |content| {
            self.index.put(entry.key(), content, deadline_ms)
        })
    }

    pub(super) fn take_graph_work(&mut self) -> usize {
        core::mem::take(&mut self.graph_work) + self.index.take_graph_work()
    }

    /// Removes retired documents, and merges the layers that running queries have caused, for about `most_work` microseconds. Returns
    /// whether there may be more to do.
    pub(super) fn compact(&mut self, keyspace: &Keyspace, most_work: usize) -> bool {
        let mut work = 0;
        while work < most_work {
            match self.index.compact() {
                Compaction::Finished => return false,
                Compaction::Advanced => {}
                Compaction::Needs(key) => self.update(&key, Documents::timeless(keyspace), false),
            }
            let on_graphs = self.index.take_graph_work();
            self.graph_work += on_graphs;
            work += MOVE_WORK + on_graphs;
        }
        true
    }

    /// Whether a further long query should wait until some layers are merged. This merges a little of them first.
    pub(super) fn is_crowded(&mut self, keyspace: &Keyspace) -> bool {
        // A crowded index is merged well below its limit. Otherwise the first query that goes on would crowd it again for the others.
        let is_merging = self.compact(keyspace, 8 * MOVE_WORK);
        let limit = if self.was_crowded && is_merging {
            0.5
        } else {
            1.0
        };
        self.was_crowded = self.index.crowding() >= limit;
        self.was_crowded
    }

    /// Takes one step of the build after its walk has ended.
    pub(super) fn link(&mut self) {
        self.has_loaded_graphs = self.has_loaded_graphs && !self.index.finish_loading();
        if self.has_loaded_graphs {
            self.build = Build::Linking;
            return;
        }
        (self.build, self.was_built) = (Build::Done, true);
        if let Some(completed) = self.definition().completed() {
            self.redefine(completed);
        }
    }

    /// Loads a chunk of HNSW links from a snapshot, unless the build has begun. If it is malformed, the links loaded so far are
    /// discarded, and the build computes new ones.
    pub(super) fn load_graphs(&mut self, piece: &[u8]) {
        if self.build == Build::Waiting {
            self.has_loaded_graphs = true;
            if self.index.load_graphs(piece).is_err() {
                *self = self.unbuilt();
            }
        }
    }

    pub(super) fn set_saving(&mut self, is_saving: bool) {
        self.saving = (is_saving && self.definition().has_graphs()).then(GraphCursor::default);
    }

    pub(super) fn is_saving(&self) -> bool {
        self.saving.is_some()
    }

    /// Serializes the next chunk of HNSW links for the running snapshot. The chunk may be empty. Returns `None` if the build must first
    /// restore the links of the previous snapshot, which the new one replaces.
    pub(super) fn save_graphs(&mut self) -> Option<Vec<u8>> {
        let mut piece = Vec::new();
        let cursor = self.saving.as_mut().filter(|_| !self.has_loaded_graphs)?;
        if self
            .index
            .save_graphs(cursor, GRAPH_PIECE_BYTES, &mut piece)
        {
            self.saving = None;
        }
        Some(piece)
    }
}
