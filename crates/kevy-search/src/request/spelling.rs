//! `FT.SPELLCHECK`: suggests indexed words for the words of a query that no document has.

use super::options::Options;
use super::{Command, Dictionaries, Request};
use crate::Result;
use crate::index::Statistics;
use crate::limits::{MAX_FUZZY_BYTES, Meter, check};
use crate::query::{Matcher, Node, Query, Terms};
use crate::text::{fold, is_similar};
use crate::words::{Words, invalid, keyword, quote, unknown};
use std::collections::{BTreeMap, BTreeSet};

const MAX_DISTANCE: usize = 4;

#[derive(Debug, Default)]
pub(super) struct Spelling {
    words: Vec<Vec<u8>>,
    edits: usize,
    /// The name of each dictionary, and whether it is included or excluded.
    dictionaries: BTreeSet<(Vec<u8>, bool)>,
    included: BTreeSet<Vec<u8>>,
    excluded: BTreeSet<Vec<u8>>,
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
                matcher: Matcher::Fuzzy(word.clone(), spelling.edits),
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
            let set = if is_included {
                &mut self.included
            } else {
                &mut self.excluded
            };
            set.extend(words.iter().map(|word| fold(word).into()));
        }
        Ok(())
    }

    pub(super) fn correct(
        &self,
        statistics: &Statistics,
        meter: &Meter<'_>,
    ) -> Result<Vec<Correction>> {
        if let Some((name, _)) = self.dictionaries.first() {
            return Err(quote("Dict does not exist: ", name, ""));
        }
        let mut known: BTreeMap<_, _> = self.included.iter().map(|word| (&word[..], 0)).collect();
        known.extend(statistics.terms());
        let mut corrections = Vec::new();
        for word in &self.words {
            if self.excluded.contains(word)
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
            suggestions.sort_by(|a, b| b.0.total_cmp(&a.0));
            corrections.push(Correction {
                word: word.clone(),
                suggestions,
            });
        }
        Ok(corrections)
    }
}
