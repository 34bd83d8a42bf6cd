//! `FT.SPELLCHECK`: suggests indexed words for the words of a query that no document has.

use super::options::Options;
use super::{Command, Dictionaries, Request, WordList};
use crate::Result;
use crate::column::tree_entry_bytes;
use crate::index::Statistics;
use crate::limits::{MAX_FUZZY_BYTES, check};
use crate::meter::Meter;
use crate::query::{Fuzzy, Matcher, Node, Query, Terms};
use crate::text::{fold, is_similar};
use crate::words::{Words, invalid, keyword, quote, unknown};
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

const MAX_DISTANCE: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Spelling {
    words: Vec<Vec<u8>>,
    edits: usize,
    /// The name of each dictionary, and whether it is included or excluded.
    dictionaries: BTreeSet<(Vec<u8>, bool)>,
    /// The same dictionaries, once they are read.
    lists: Vec<(WordList, bool)>,
}

#[derive(Debug)]
pub(crate) struct Correction {
    pub(crate) word: Vec<u8>,
    /// Each suggested word with the fraction of the documents that have it, most frequent first.
    pub(crate) suggestions: Vec<(f64, Vec<u8>)>,
}

pub(super) fn parse<'a>(mut options: Options<'a>, mut words: Words<'a>) -> Result<Request> {
    let text = words.value("FT.SPELLCHECK")?;
    let mut spelling = Spelling {
        edits: 1,
        ..Spelling::default()
    };
    while let Some(word) = words.next() {
        match &*keyword(word) {
            b"DISTANCE" => spelling.edits = words.integer("DISTANCE")?,
            b"TERMS" => {
                let is_included = words.accept("INCLUDE");
                if !is_included && !words.accept("EXCLUDE") {
                    return Err(invalid("TERMS"));
                }
                spelling
                    .dictionaries
                    .insert((words.value("TERMS")?.to_vec(), is_included));
            }
            b"DIALECT" => _ = options.parse(word, &mut words)?,
            _ => return Err(unknown(word)),
        }
    }
    if !(1..=MAX_DISTANCE).contains(&spelling.edits) {
        return Err(invalid("DISTANCE"));
    }
    // Turn each word into a fuzzy query. The terms that the shards count for it are the possible suggestions.
    let mut similar = Vec::new();
    for leaf in options.query(text)?.root.positive_terms() {
        if let Terms {
            fields,
            is_text: true,
            matcher: Matcher::Word(word, _),
        } = leaf
        {
            check("Length of a fuzzy word", word.len(), MAX_FUZZY_BYTES)?;
            spelling.words.push(word.clone());
            similar.push(Node::Terms(Terms {
                fields: fields.clone(),
                is_text: true,
                matcher: Matcher::Fuzzy(Fuzzy::new(word.clone(), spelling.edits)),
            }));
        }
    }
    Ok(options.request(
        Command::SpellCheck(spelling),
        Query {
            root: Node::Or(similar),
            ..Query::default()
        },
    ))
}

impl Spelling {
    pub(super) fn read_dictionaries(&mut self, words_of: &Dictionaries<'_>) -> Result<()> {
        for (name, is_included) in std::mem::take(&mut self.dictionaries) {
            let words = words_of(&name).ok_or_else(|| quote("Dict does not exist: ", &name, ""))?;
            self.lists.push((words, is_included));
        }
        Ok(())
    }

    pub(super) fn has_dictionaries(&self) -> bool {
        !self.lists.is_empty()
    }

    pub(super) fn correct(
        &self,
        statistics: &Statistics,
        meter: &Meter<'_>,
    ) -> Result<Vec<Correction>> {
        if let Some((name, _)) = self.dictionaries.first() {
            return Err(quote("Dict does not exist: ", name, ""));
        }
        let (mut known, mut excluded) = (BTreeMap::new(), BTreeSet::new());
        for (list, is_included) in &self.lists {
            for word in list.iter().map(|word| fold(word)) {
                meter.allocate(tree_entry_bytes::<(Cow<'_, [u8]>, usize)>() + word.len())?;
                if *is_included {
                    known.insert(word, 0);
                } else {
                    excluded.insert(word);
                }
            }
        }
        known.extend(
            statistics
                .terms()
                .map(|(term, documents)| (term.into(), documents)),
        );
        let mut corrections = Vec::new();
        for word in &self.words {
            if excluded.contains(&word[..])
                || known.get(&word[..]).is_some_and(|documents| *documents > 0)
            {
                continue;
            }
            let mut suggestions = Vec::new();
            for (other, documents) in &known {
                meter.spend(word.len())?;
                if is_similar(word, other, self.edits) {
                    meter.allocate(size_of::<Correction>() + other.len())?;
                    suggestions.push((
                        *documents as f64 / statistics.documents().max(1) as f64,
                        other.to_vec(),
                    ));
                }
            }
            meter.sort(&mut suggestions, &|a, b| {
                b.0.total_cmp(&a.0).then_with(|| a.1.cmp(&b.1))
            })?;
            corrections.push(Correction {
                word: word.clone(),
                suggestions,
            });
        }
        Ok(corrections)
    }
}
