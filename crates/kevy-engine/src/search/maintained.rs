//! One shard's index, with the progress of its *build*, which indexes the existing keys in short steps, and of saving its HNSW graphs.

use super::documents::Documents;
use crate::Keyspace;
use crate::keyspace::{Entry, Walk};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::mem::{replace, take};
use core::ops::ControlFlow;
use kevy_search::{Compaction, Definition, GraphCursor, Index};

/// One step of building an index ends after this many microseconds, as `Index::put` estimates them.
pub(super) const STEP_WORK: usize = 1000;
/// About how many microseconds it takes to move a document between layers, apart from its vectors.
const MOVE_WORK: usize = 10;
/// The most keys that one step looks at.
const STEP_KEYS: usize = 256;
/// About how much of its graphs an index writes in one step of a snapshot.
const GRAPH_PIECE_BYTES: usize = 64 * 1024;

#[derive(Debug)]
pub(super) struct Maintained {
    index: Index,
    build: Build,
    /// The cached result of `Index::heap_bytes`, since the sizes of all indexes are added up after every write.
    bytes: usize,
    /// Whether HNSW links were loaded from a snapshot, and have not all been restored yet.
    has_loaded_graphs: bool,
    /// How far the running snapshot has saved the HNSW graphs. `None` if there is nothing left to save.
    saving: Option<GraphCursor>,
    /// The estimated microseconds spent on changing HNSW graphs since the last `take_graph_work`.
    graph_work: usize,
    /// The last answer of `is_crowded`.
    was_crowded: bool,
}

#[derive(Debug)]
enum Build {
    /// The index is empty and ignores writes, so that loading a log indexes no key twice.
    Waiting,
    Walking(Walk),
    /// All keys are indexed, and the HNSW graphs are being linked, with the links from the snapshot where possible.
    Linking,
    Done,
}

impl Maintained {
    pub(super) fn new(definition: Arc<Definition>) -> Self {
        let index = Index::new(definition);
        Self {
            bytes: index.heap_bytes(),
            index,
            build: Build::Waiting,
            has_loaded_graphs: false,
            saving: None,
            graph_work: 0,
            was_crowded: false,
        }
    }

    pub(super) fn index(&self) -> &Index {
        &self.index
    }

    pub(super) fn definition(&self) -> &Arc<Definition> {
        self.index.definition()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_built(&self) -> bool {
        matches!(self.build, Build::Done)
    }

    /// The fraction of the keys that the build has passed.
    pub(super) fn progress(&self) -> f64 {
        match &self.build {
            Build::Waiting => 0.0,
            Build::Walking(walk) => walk.fraction(),
            Build::Linking | Build::Done => 1.0,
        }
    }

    pub(super) fn redefine(&mut self, definition: Definition) {
        self.index.redefine(Arc::new(definition));
        self.update_counters();
    }

    /// Restarts the build, so that the fields that `FT.ALTER` has added are indexed for existing keys.
    pub(super) fn restart_walk(&mut self, keyspace: &Keyspace) {
        if !matches!(self.build, Build::Waiting) {
            self.build = Build::Walking(keyspace.begin_walk());
        }
    }

    /// Whether a change of `key` must reach the index.
    pub(super) fn follows(&self, key: &[u8]) -> bool {
        !matches!(self.build, Build::Waiting) && self.definition().covers(key)
    }

    /// Makes the index agree with what `key` holds now.
    pub(super) fn update(&mut self, key: &[u8], documents: Documents<'_>) {
        let entry = documents.keyspace.held(key);
        if entry.and_then(|entry| self.put(entry, documents)).is_none() {
            self.index.remove(key);
        }
        self.update_counters();
    }

    /// Indexes `entry` if it is a hash or a JSON document, and returns the estimated microseconds that took.
    fn put(&mut self, entry: &Entry, documents: Documents<'_>) -> Option<usize> {
        let deadline_ms = entry.deadline().map(|at| at.0.max(0).unsigned_abs());
        documents.visit(entry, |content| {
            self.index.put(entry.key(), content, deadline_ms)
        })
    }

    fn update_counters(&mut self) {
        self.bytes = self.index.heap_bytes();
        self.graph_work += self.index.take_graph_work();
    }

    pub(super) fn take_graph_work(&mut self) -> usize {
        take(&mut self.graph_work)
    }

    /// Merges the layers that running queries have caused, for about `most_work` microseconds. Returns whether there may be more to do.
    pub(super) fn compact(&mut self, keyspace: &Keyspace, most_work: usize) -> bool {
        let mut work = 0;
        while work < most_work {
            let before = self.graph_work;
            match self.index.compact() {
                Compaction::Finished => return false,
                Compaction::Advanced => self.update_counters(),
                Compaction::Needs(key) => self.update(&key, Documents::timeless(keyspace)),
            }
            work += MOVE_WORK + (self.graph_work - before);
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

    /// Takes one step of the build, if it is not done.
    pub(super) fn advance(&mut self, keyspace: &Keyspace) {
        self.build = match replace(&mut self.build, Build::Done) {
            Build::Waiting => self.walk(keyspace.begin_walk(), keyspace),
            Build::Walking(walk) => self.walk(walk, keyspace),
            Build::Linking => self.link(),
            Build::Done => return,
        };
        self.update_counters();
    }

    fn walk(&mut self, mut walk: Walk, keyspace: &Keyspace) -> Build {
        let mut work = 0;
        keyspace.advance_walk(&mut walk, STEP_KEYS, |entry| {
            if self.definition().covers(entry.key()) {
                work += self.put(entry, Documents::timeless(keyspace)).unwrap_or(0);
            }
            if work < STEP_WORK {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        });
        if walk.is_at_end() {
            self.link()
        } else {
            Build::Walking(walk)
        }
    }

    fn link(&mut self) -> Build {
        self.has_loaded_graphs = self.has_loaded_graphs && !self.index.finish_loading();
        if self.has_loaded_graphs {
            Build::Linking
        } else {
            Build::Done
        }
    }

    /// Loads a chunk of HNSW links from a snapshot, unless the build has begun. If it is malformed, the links loaded so far are
    /// discarded, and the build computes new ones.
    pub(super) fn load_graphs(&mut self, piece: &[u8]) {
        if matches!(self.build, Build::Waiting) {
            self.has_loaded_graphs = true;
            if self.index.load_graphs(piece).is_err() {
                *self = Self::new(Arc::clone(self.definition()));
            }
            self.update_counters();
        }
    }

    pub(super) fn set_saving(&mut self, is_saving: bool) {
        self.saving = (is_saving && self.definition().has_graphs()).then(GraphCursor::default);
    }

    /// Serializes the next chunk of HNSW links for the running snapshot. The chunk may be empty. Returns `None` after the last.
    pub(super) fn save_graphs(&mut self, keyspace: &Keyspace) -> Option<Vec<u8>> {
        let (cursor, mut piece) = (self.saving.as_mut()?, Vec::new());
        if self.has_loaded_graphs {
            // Finish restoring the links from the previous snapshot first. The new snapshot replaces it, and would otherwise lack them.
            self.advance(keyspace);
        } else if self
            .index
            .save_graphs(cursor, GRAPH_PIECE_BYTES, &mut piece)
        {
            self.saving = None;
        }
        Some(piece)
    }
}
