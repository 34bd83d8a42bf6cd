//! The counts that scores depend on. They are integers, so their sums do not depend on how the keys are divided.

use super::select::Selector;
use crate::Result;
use crate::column::tree_entry_bytes;
use crate::definition::Definition;
use crate::postings::Postings;
use crate::query::{Matcher, Terms};
use roaring::RoaringBitmap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Identifies a term. A tag has its field's position. A word has `None`, since it is counted over all text fields.
type TermKey = (Option<usize>, Arc<[u8]>);
type TermSet = BTreeSet<Arc<[u8]>>;

#[derive(Clone, Debug, Default)]
pub struct Statistics {
    documents: usize,
    /// The total number of words in each text field, by the field's position.
    words: BTreeMap<usize, usize>,
    /// For each of the query's terms, the number of documents that have it.
    frequencies: BTreeMap<TermKey, usize>,
    /// The terms that each fuzzy word and number of edits matches, so that no dictionary is walked twice.
    similar: BTreeMap<(Vec<u8>, usize), TermSet>,
}

impl Statistics {
    pub fn add(&mut self, mut other: Self) {
        self.documents += other.documents;
        for (field, words) in other.words {
            *self.words.entry(field).or_default() += words;
        }
        if self.frequencies.len() < other.frequencies.len() {
            std::mem::swap(&mut self.frequencies, &mut other.frequencies);
        }
        for (key, documents) in other.frequencies {
            *self.frequencies.entry(key).or_default() += documents;
        }
        for (word, mut terms) in other.similar {
            self.similar.entry(word).or_default().append(&mut terms);
        }
    }

    pub(crate) fn len(&self) -> usize {
        self.frequencies.len()
    }

    /// The terms of all shards that a fuzzy word matches, if they were counted.
    pub(super) fn similar(&self, matcher: &Matcher) -> Option<&TermSet> {
        let Matcher::Fuzzy(fuzzy) = matcher else {
            return None;
        };
        self.similar.get(&(fuzzy.word().to_vec(), fuzzy.edits()))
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
        let text_fields: Vec<_> = self.definition.text_fields().collect();
        for &field in &text_fields {
            let inverted = self.inverted(field);
            self.meter.spend(1 + hidden.len() as usize)?;
            let hidden = hidden
                .iter()
                .filter_map(|id| Some(inverted.entry(id)?.words() as usize));
            statistics
                .words
                .insert(field, inverted.words() - hidden.sum::<usize>());
        }
        for leaf in self.query.root.positive_terms() {
            // A word is counted in all text fields, even if the query searches only some.
            let fields = if leaf.is_text {
                &text_fields[..]
            } else {
                &leaf.fields
            };
            let mut found = Vec::new();
            for inverted in fields.iter().map(|field| self.inverted(*field)) {
                let matching = inverted.matching(&leaf.matcher, leaf.is_text, self.meter)?;
                found.extend(
                    (matching.into_iter())
                        .map(|term| (inverted.text(term), inverted.postings(term))),
                );
            }
            self.meter
                .allocate(found.len() * tree_entry_bytes::<(TermKey, usize)>())?;
            self.meter.sort(&mut found, &|a, b| a.0.cmp(b.0))?;
            let count = |in_fields: &[(&Arc<[u8]>, &Postings)]| {
                let mut holders = RoaringBitmap::new();
                let count = if let ([(_, only)], true) = (in_fields, hidden.is_empty()) {
                    only.len()
                } else {
                    for (_, postings) in in_fields {
                        self.meter.spend(1 + postings.len() / 64)?;
                        postings.select(live, &mut holders);
                    }
                    holders.len() as usize
                };
                self.meter
                    .spend(1)
                    .map(|()| (key_of(leaf, in_fields[0].0), count))
            };
            let counts = found.chunk_by(|a, b| a.0 == b.0).map(count);
            let mut counts = counts.collect::<Result<BTreeMap<_, _>>>()?;
            if let Matcher::Fuzzy(fuzzy) = &leaf.matcher {
                let terms = counts.keys().map(|(_, term)| Arc::clone(term)).collect();
                statistics
                    .similar
                    .insert((fuzzy.word().to_vec(), fuzzy.edits()), terms);
            }
            if statistics.frequencies.len() < counts.len() {
                std::mem::swap(&mut statistics.frequencies, &mut counts);
            }
            statistics.frequencies.extend(counts);
        }
        Ok(statistics)
    }
}
