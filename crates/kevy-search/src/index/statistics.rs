//! The counts that scores depend on. They are integers, so their sums do not depend on how the keys are divided.

use super::select::Selector;
use crate::Result;
use crate::definition::Definition;
use crate::query::Terms;
use roaring::RoaringBitmap;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Identifies a term. A tag has its field's position. A word has `None`, since it is counted over all text fields.
type TermKey = (Option<usize>, Arc<[u8]>);

#[derive(Clone, Debug, Default)]
pub struct Statistics {
    documents: usize,
    /// The total number of words in each text field, by the field's position.
    words: BTreeMap<usize, usize>,
    /// For each of the query's terms, the number of documents that have it.
    frequencies: BTreeMap<TermKey, usize>,
}

impl Statistics {
    pub fn add(&mut self, other: &Self) {
        self.documents += other.documents;
        for (field, words) in &other.words {
            *self.words.entry(*field).or_default() += words;
        }
        for (key, documents) in &other.frequencies {
            *self.frequencies.entry(key.clone()).or_default() += documents;
        }
    }

    pub(crate) fn documents(&self) -> usize {
        self.documents
    }

    /// The terms that some document has, with the number of such documents.
    pub(crate) fn terms(&self) -> impl Iterator<Item = (&[u8], usize)> {
        self.frequencies
            .iter()
            .filter(|(_, documents)| **documents > 0)
            .map(|((_, term), documents)| (&**term, *documents))
    }

    pub(super) fn frequency(&self, leaf: &Terms, term: &Arc<[u8]>) -> usize {
        self.frequencies
            .get(&key_of(leaf, term))
            .copied()
            .unwrap_or_default()
    }

    /// The mean number of words in a document, each with the weight of its field.
    pub(super) fn average_length(&self, definition: &Definition) -> f64 {
        let weighted = self
            .words
            .iter()
            .map(|(field, words)| definition.fields()[*field].weight() * *words as f64);
        weighted.sum::<f64>() / self.documents.max(1) as f64
    }
}

fn key_of(leaf: &Terms, term: &Arc<[u8]>) -> TermKey {
    ((!leaf.is_text).then(|| leaf.fields[0]), term.clone())
}

impl Selector<'_> {
    pub(super) fn statistics(&self, live: &RoaringBitmap) -> Result<Statistics> {
        let hidden = if live.len() == self.index.len() as u64 {
            RoaringBitmap::new()
        } else {
            self.index.documents.all() - live
        };
        let mut statistics = Statistics {
            documents: live.len() as usize,
            ..Statistics::default()
        };
        let text_fields: Vec<_> = self.index.definition.text_fields().collect();
        for &field in &text_fields {
            let inverted = self.inverted(field);
            let hidden = hidden
                .iter()
                .filter_map(|id| Some(inverted.entry(id)?.words() as usize));
            statistics
                .words
                .insert(field, inverted.words() - hidden.sum::<usize>());
        }
        for leaf in self.query.root.positive_terms() {
            // A word is counted in all text fields, even if the query searches only some.
            let mut holders = BTreeMap::<_, RoaringBitmap>::new();
            for &field in if leaf.is_text {
                &text_fields[..]
            } else {
                &leaf.fields
            } {
                let inverted = self.inverted(field);
                for term in inverted.matching(&leaf.matcher, leaf.is_text, self.meter)? {
                    self.meter.spend(1 + inverted.postings(term).len() / 64)?;
                    inverted
                        .postings(term)
                        .select(live, holders.entry(inverted.text(term)).or_default());
                }
            }
            statistics.frequencies.extend(
                holders
                    .iter()
                    .map(|(term, ids)| (key_of(leaf, term), ids.len() as usize)),
            );
        }
        Ok(statistics)
    }
}
