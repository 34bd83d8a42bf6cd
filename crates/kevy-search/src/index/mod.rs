//! One shard's index.

mod documents;
mod extract;
mod field;
mod inverted;
mod ordered;
mod proximity;
mod score;
mod search;
mod select;
mod statistics;

pub use score::Scorer;
pub use statistics::Statistics;

use crate::Result;
use crate::content::Content;
use crate::definition::{Definition, Summary};
use crate::vector::Vectors;
use documents::Documents;
use field::FieldIndex;
use kevy_proto::resp::ErrorReply;
use std::sync::Arc;

/// The format version, which starts each chunk of saved HNSW links. The field's position in the schema (2 bytes) and the records of
/// `vector::saved` follow.
const GRAPH_FORMAT: u8 = 1;
/// How much of a key that could not be indexed is kept for `FT.INFO`.
const FAILED_KEY_BYTES: usize = 256;

#[derive(Debug)]
pub struct Index {
    definition: Arc<Definition>,
    documents: Documents,
    /// The index of each field, in the order of the schema.
    fields: Vec<FieldIndex>,
    failures: usize,
    last_failure: Option<(&'static str, Vec<u8>)>,
}

/// How far [`Index::save_graphs`] has come.
#[derive(Clone, Debug, Default)]
pub struct GraphCursor {
    field: usize,
    /// The lowest node of that field that has been saved.
    node: Option<u32>,
}

impl Index {
    pub fn new(definition: Arc<Definition>) -> Self {
        let fields = definition.fields().iter().map(FieldIndex::new).collect();
        Self {
            definition,
            documents: Documents::default(),
            fields,
            failures: 0,
            last_failure: None,
        }
    }

    pub fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }

    /// Adopts a changed definition. New or changed fields are empty until the keys are put again.
    pub fn redefine(&mut self, definition: Arc<Definition>) {
        let kept = definition
            .fields()
            .iter()
            .zip(self.definition.fields())
            .take_while(|(new, old)| new == old)
            .count();
        self.fields.truncate(kept);
        self.fields
            .extend(definition.fields()[kept..].iter().map(FieldIndex::new));
        self.definition = definition;
    }

    /// Adds or updates a key. As in Redis, a key with an invalid value in any field is left out altogether.
    /// Returns the work done, in units of roughly a microsecond.
    pub fn put(&mut self, key: &[u8], content: Content<'_>, deadline_ms: Option<u64>) -> usize {
        let mut work = 1;
        if !self.definition.admits(key, content) {
            self.remove(key);
            return work;
        }
        let id = self
            .documents
            .put(key, self.definition.score_of(content), deadline_ms);
        let outcome = self
            .fields
            .iter_mut()
            .zip(self.definition.fields())
            .try_for_each(|(index, field)| {
                work += index.put(id, content, field, &self.definition)?;
                Ok(())
            });
        if let Err(reason) = outcome {
            self.failures += 1;
            self.last_failure = Some((reason, key[..key.len().min(FAILED_KEY_BYTES)].to_vec()));
            self.remove(key);
        }
        work
    }

    /// Returns whether the key was indexed.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        let Some(id) = self.documents.remove(key) else {
            return false;
        };
        self.fields.iter_mut().for_each(|field| field.remove(id));
        true
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.documents.id(key).is_some()
    }

    pub fn len(&self) -> usize {
        self.documents.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.documents.in_key_order().map(|(key, _)| key)
    }

    /// The estimated memory of the index. It comes from counters, so the call's cost does not depend on the number of keys.
    pub fn heap_bytes(&self) -> usize {
        self.sizes().total_bytes()
    }

    pub fn summary(&self, now_ms: u64) -> Summary {
        Summary {
            documents: self.len() - self.documents.expired(now_ms).count(),
            failures: self.failures,
            last_failure: self.last_failure.clone(),
            ..self.sizes()
        }
    }

    fn sizes(&self) -> Summary {
        let mut summary = Summary::default();
        self.documents.summarize(&mut summary);
        self.fields
            .iter()
            .for_each(|field| field.summarize(&mut summary));
        summary
    }

    /// Returns and resets the estimated microseconds spent on inserting into HNSW graphs and removing from them.
    pub fn take_graph_work(&mut self) -> usize {
        let vectors = self.fields.iter_mut().filter_map(FieldIndex::vectors_mut);
        vectors.map(Vectors::take_comparisons).sum::<usize>() / field::COMPARISONS_PER_MICROSECOND
    }

    /// Appends one piece of about `bytes` with links of the HNSW graphs. Keys may change between calls.
    /// Returns true, and appends nothing, when all have been saved.
    pub fn save_graphs(&self, cursor: &mut GraphCursor, bytes: usize, out: &mut Vec<u8>) -> bool {
        while let Some(field) = self.fields.get(cursor.field) {
            let mut records = Vec::new();
            cursor.node = field
                .vectors()
                .map(|vectors| vectors.save(cursor.node.unwrap_or(u32::MAX), bytes, &mut records));
            if !records.is_empty() {
                out.push(GRAPH_FORMAT);
                out.extend((cursor.field as u16).to_le_bytes());
                out.extend(records);
                return false;
            }
            *cursor = GraphCursor {
                field: cursor.field + 1,
                node: None,
            };
        }
        true
    }

    /// Loads a chunk that [`Self::save_graphs`] wrote. Until [`Self::finish_loading`] returns true, new vectors stay unlinked, and
    /// queries compare all vectors.
    pub fn load_graphs(&mut self, piece: &[u8]) -> Result<()> {
        let loaded = match piece {
            [] => Some(()),
            [GRAPH_FORMAT, low, high, records @ ..] => {
                let field = self
                    .fields
                    .get_mut(usize::from(u16::from_le_bytes([*low, *high])));
                field.and_then(|field| field.vectors_mut()?.load(records))
            }
            _ => None,
        };
        loaded.ok_or(ErrorReply::text("ERR invalid piece of a saved graph"))
    }

    /// Links some more vectors into the loaded HNSW graphs. Call it after all keys have been added, until it returns true.
    pub fn finish_loading(&mut self) -> bool {
        self.fields
            .iter_mut()
            .filter_map(FieldIndex::vectors_mut)
            .all(Vectors::finish_loading)
    }
}
