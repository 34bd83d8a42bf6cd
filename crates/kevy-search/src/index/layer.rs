//! One layer of an [`Index`](super::Index): some of its documents, with the index of each field.

use super::documents::Documents;
use super::field::{self, FieldIndex};
use crate::Result;
use crate::content::Content;
use crate::definition::{Definition, Summary};
use crate::meter::Meter;
use crate::vector::Vectors;
use kevy_proto::resp::ErrorReply;
use std::sync::Arc;

/// The format version, which starts each chunk of saved HNSW links. The field's position in the schema (2 bytes) and the records of
/// `vector::saved` follow.
const GRAPH_FORMAT: u8 = 1;
/// How much of a key that could not be indexed is kept for `FT.INFO`.
const FAILED_KEY_BYTES: usize = 256;
const PATH_STEPS_PER_MICROSECOND: usize = 64;

#[derive(Debug)]
pub(super) struct Layer {
    pub(super) definition: Arc<Definition>,
    pub(super) documents: Documents,
    /// The index of each field, in the order of the schema.
    pub(super) fields: Vec<FieldIndex>,
    failures: usize,
    last_failure: Option<(&'static str, Vec<u8>)>,
}

/// How far [`Index::save_graphs`](super::Index::save_graphs) has come.
#[derive(Clone, Debug, Default)]
pub struct GraphCursor {
    field: usize,
    /// The lowest node of that field that has been saved.
    node: Option<u32>,
}

impl Layer {
    pub(super) fn new(definition: Arc<Definition>) -> Self {
        let fields = definition.fields().iter().map(FieldIndex::new).collect();
        Self {
            definition,
            documents: Documents::default(),
            fields,
            failures: 0,
            last_failure: None,
        }
    }

    pub(super) fn redefine(&mut self, definition: Arc<Definition>) {
        let added = &definition.fields()[self.fields.len()..];
        self.fields.extend(added.iter().map(FieldIndex::new));
        self.definition = definition;
    }

    pub(super) fn put(
        &mut self,
        key: &[u8],
        content: Content<'_>,
        deadline_ms: Option<u64>,
    ) -> usize {
        let (mut work, meter) = (1, &Meter::for_indexing(content));
        if !self.definition.admits(key, content, meter) {
            self.remove(key);
            return work;
        }
        let id = self
            .documents
            .put(key, self.definition.score_of(content, meter), deadline_ms);
        let outcome = self
            .fields
            .iter_mut()
            .zip(self.definition.fields())
            .try_for_each(|(index, field)| {
                work += index.put(id, content, (field, &self.definition), meter)?;
                Ok(())
            });
        if let Err(reason) = outcome {
            self.failures += 1;
            self.last_failure = Some((reason, key[..key.len().min(FAILED_KEY_BYTES)].to_vec()));
            self.remove(key);
        }
        work + meter.steps() / PATH_STEPS_PER_MICROSECOND
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> bool {
        let Some(id) = self.documents.remove(key) else {
            return false;
        };
        self.fields.iter_mut().for_each(|field| field.remove(id));
        true
    }

    pub(super) fn len(&self) -> usize {
        self.documents.len()
    }

    /// Takes over the failures that `other` has counted.
    pub(super) fn add_failures_of(&mut self, other: &Self) {
        self.failures += other.failures;
        if other.last_failure.is_some() {
            self.last_failure.clone_from(&other.last_failure);
        }
    }

    /// Leaves out the number of documents, which depends on the time.
    pub(super) fn summary(&self) -> Summary {
        Summary {
            failures: self.failures,
            last_failure: self.last_failure.clone(),
            ..self.sizes()
        }
    }

    pub(super) fn sizes(&self) -> Summary {
        let mut summary = Summary::default();
        self.documents.summarize(&mut summary);
        self.fields
            .iter()
            .for_each(|field| field.summarize(&mut summary));
        summary
    }

    pub(super) fn take_graph_work(&mut self) -> usize {
        let vectors = self.fields.iter_mut().filter_map(FieldIndex::vectors_mut);
        vectors.map(Vectors::take_comparisons).sum::<usize>() / field::COMPARISONS_PER_MICROSECOND
    }

    pub(super) fn save_graphs(
        &self,
        cursor: &mut GraphCursor,
        bytes: usize,
        out: &mut Vec<u8>,
    ) -> bool {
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

    pub(super) fn load_graphs(&mut self, piece: &[u8]) -> Result<()> {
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

    pub(super) fn finish_loading(&mut self) -> bool {
        self.fields
            .iter_mut()
            .filter_map(FieldIndex::vectors_mut)
            .all(Vectors::finish_loading)
    }
}
