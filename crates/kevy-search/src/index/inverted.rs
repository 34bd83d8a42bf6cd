//! The index of a text or tag field: the documents of each term, and the terms of each document.

use super::dictionary::Dictionary;
use crate::Result;
use crate::column::{Column, IdPool, shared_bytes};
use crate::definition::Summary;
use crate::meter::Meter;
use crate::postings::Postings;
use crate::query::Matcher;
use crate::text::STEM_MARK;
use prefetch_index::prefetch_index;
use smallvec::SmallVec;
use std::sync::Arc;

/// The most terms of one pattern that are prefetched. More would not stay in the cache.
const PREFETCHED_TERMS: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Occurrence {
    pub(super) term: u32,
    pub(super) position: u32,
}

/// The terms in one field of one document, with their word positions.
#[derive(Debug, Default)]
pub(super) struct Entry {
    /// `Inverted::set` sorts them by term and position.
    occurrences: SmallVec<[Occurrence; 2]>,
    /// The number of words, not counting stop words or the stems added beside words.
    words: u32,
    /// The position after the last word.
    end: u32,
}

impl Entry {
    /// Moves on to the next position.
    pub(super) fn end_word(&mut self) {
        self.words += 1;
        self.skip(1);
    }

    pub(super) fn skip(&mut self, positions: u32) {
        self.end = self.end.saturating_add(positions);
    }

    pub(super) fn words(&self) -> u32 {
        self.words
    }

    pub(super) fn end(&self) -> u32 {
        self.end
    }

    #[inline]
    pub(super) fn prefetch_occurrences(&self) {
        prefetch_index(&self.occurrences, self.occurrences.len() / 2);
        prefetch_index(&self.occurrences, 0);
    }

    pub(super) fn occurrences_of(&self, term: u32) -> &[Occurrence] {
        let from = &self.occurrences[self.occurrences.partition_point(|other| other.term < term)..];
        &from[..from.iter().take_while(|other| other.term == term).count()]
    }

    /// The occurrences of each term.
    pub(super) fn runs(&self) -> impl Iterator<Item = &[Occurrence]> {
        self.occurrences.chunk_by(|a, b| a.term == b.term)
    }

    fn heap_bytes(&self) -> usize {
        usize::from(self.occurrences.spilled()) * size_of_val(&*self.occurrences)
    }
}

#[derive(Debug)]
struct Term {
    text: Arc<[u8]>,
    postings: Postings,
}

#[derive(Debug, Default)]
pub(super) struct Inverted {
    dictionary: Dictionary,
    /// The terms with their bytes reversed, if the field has `WITHSUFFIXTRIE`.
    reversed: Option<Dictionary>,
    terms: Column<Term>,
    term_ids: IdPool,
    entries: Column<Entry>,
    words: usize,
    records: usize,
    term_bytes: usize,
    entry_bytes: usize,
}

fn reverse(text: &[u8]) -> Arc<[u8]> {
    text.iter().rev().copied().collect()
}

impl Inverted {
    pub(super) fn new(has_suffixes: bool) -> Self {
        Self {
            reversed: has_suffixes.then(Dictionary::default),
            ..Self::default()
        }
    }

    /// Adds a term at the current position of an entry, which must then be passed to [`Self::set`].
    pub(super) fn push(&mut self, entry: &mut Entry, text: &[u8]) {
        let term = self.find(text).unwrap_or_else(|| {
            let (term, text) = (self.term_ids.take(), Arc::<[u8]>::from(text));
            self.term_bytes += shared_bytes(&text);
            self.dictionary.insert(&text, term);
            if let Some(reversed) = &mut self.reversed {
                reversed.insert(&reverse(&text), term);
                self.term_bytes += Dictionary::text_bytes(&text);
            }
            self.terms.insert(
                term,
                Term {
                    text,
                    postings: Postings::default(),
                },
            );
            term
        });
        entry.occurrences.push(Occurrence {
            term,
            position: entry.end,
        });
    }

    /// Replaces the entry of a document. Only the terms that come or go are touched.
    pub(super) fn set(&mut self, id: u32, mut new: Entry) {
        new.occurrences.sort_unstable();
        new.occurrences.shrink_to_fit();
        let old = self.entries.remove(id).unwrap_or_default();
        for term in new
            .runs()
            .map(|run| run[0].term)
            .filter(|term| old.occurrences_of(*term).is_empty())
        {
            self.terms
                .at_mut(term)
                .postings
                .insert(id, &mut self.term_bytes);
            self.records += 1;
        }
        for term in old
            .runs()
            .map(|run| run[0].term)
            .filter(|term| new.occurrences_of(*term).is_empty())
        {
            let Term { text, postings } = self.terms.at_mut(term);
            postings.remove(id, &mut self.term_bytes);
            self.records -= 1;
            if postings.len() == 0 {
                self.term_bytes -= shared_bytes(text);
                self.dictionary.remove(text);
                if let Some(reversed) = &mut self.reversed {
                    reversed.remove(&reverse(text));
                    self.term_bytes -= Dictionary::text_bytes(text);
                }
                self.terms.remove(term);
                self.term_ids.release(term);
            }
        }
        self.words = self.words + new.words as usize - old.words as usize;
        self.entry_bytes = self.entry_bytes + new.heap_bytes() - old.heap_bytes();
        if !new.occurrences.is_empty() {
            self.entries.insert(id, new);
        }
    }

    pub(super) fn find(&self, text: &[u8]) -> Option<u32> {
        self.dictionary.get(text)
    }

    pub(super) fn text(&self, term: u32) -> &Arc<[u8]> {
        &self.terms.at(term).text
    }

    pub(super) fn postings(&self, term: u32) -> &Postings {
        &self.terms.at(term).postings
    }

    pub(super) fn entry(&self, id: u32) -> Option<&Entry> {
        self.entries.get(id)
    }

    #[inline]
    pub(super) fn prefetch_entry(&self, id: u32) {
        self.entries.prefetch(id);
    }

    /// Starts loading the terms of `ids`, and then their texts and documents, so that the cache misses overlap.
    fn prefetch_terms(&self, ids: &[u32]) {
        ids.iter().for_each(|term| self.terms.prefetch(*term));
        for Term { text, postings } in ids.iter().map(|term| self.terms.at(*term)) {
            prefetch_index(text, 0);
            if let Postings::List(ids) = postings {
                prefetch_index(ids, 0);
            }
        }
    }

    /// The term of a document that has exactly one.
    #[inline]
    pub(super) fn only_term(&self, id: u32) -> Option<&Arc<[u8]>> {
        match self.entry(id)?.occurrences[..] {
            [only] => Some(self.text(only.term)),
            _ => None,
        }
    }

    /// The total number of words that all documents have in this field.
    pub(super) fn words(&self) -> usize {
        self.words
    }

    /// The terms that match. Patterns and fuzzy words do not match the stems of a text field.
    pub(super) fn matching(
        &self,
        matcher: &Matcher,
        is_text: bool,
        meter: &Meter<'_>,
    ) -> Result<SmallVec<[u32; 4]>> {
        let first_word: &[u8] = if is_text { &[STEM_MARK + 1] } else { &[] };
        let mut found = SmallVec::new();
        match matcher {
            Matcher::Word(word, variants) => {
                meter.spend(1 + variants.len())?;
                found.extend(
                    variants
                        .iter()
                        .chain([word])
                        .filter_map(|text| self.find(text)),
                );
            }
            Matcher::Pattern(pattern) => {
                let (prefix, suffix, mut in_time) = (pattern.prefix(), pattern.suffix(), Ok(()));
                let mut offer = |text: &[u8], term| match pattern.matches(text, meter) {
                    Ok(is_match) => found.extend(is_match.then_some(term)),
                    Err(error) => in_time = Err(error),
                };
                if let Some(reversed) = self
                    .reversed
                    .as_ref()
                    .filter(|_| suffix.len() > prefix.len())
                {
                    let end = reverse(suffix);
                    reversed.scan((&end, &end), meter, |_, term| {
                        let text = &**self.text(term);
                        if text >= first_word && text.starts_with(prefix) {
                            offer(text, term);
                        }
                    })?;
                } else {
                    (self.dictionary).scan((prefix.max(first_word), prefix), meter, offer)?;
                }
                in_time?;
            }
            Matcher::Fuzzy(fuzzy) => match fuzzy.automaton(meter)? {
                Some(automaton) => {
                    (self.dictionary)
                        .walk(&automaton, first_word, meter, |term| found.push(term))?;
                }
                None => self
                    .dictionary
                    .scan((first_word, b""), meter, |text, term| {
                        found.extend(fuzzy.matches(text).then_some(term));
                    })?,
            },
        }
        self.prefetch_terms(&found[..found.len().min(PREFETCHED_TERMS)]);
        Ok(found)
    }

    pub(super) fn summarize(&self, summary: &mut Summary) {
        summary.terms += self.dictionary.len();
        summary.records += self.records;
        summary.positions += self.words;
        summary.position_bytes += self.entries.heap_bytes() + self.entry_bytes;
        summary.inverted_bytes += self.terms.heap_bytes()
            + self.term_bytes
            + self.dictionary.heap_bytes()
            + self.reversed.as_ref().map_or(0, Dictionary::heap_bytes);
    }
}
