//! `HIGHLIGHT` and `SUMMARIZE`: mark the words that a query matches, and cut a text down to their surroundings.

use crate::Result;
use crate::definition::{Definition, KeyType, Switch};
use crate::meter::Meter;
use crate::query::Terms;
use crate::text::{Language, STEM_MARK, is_word_byte, word_length};
use crate::words::{Words, quote};
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

/// The assumed length of a word with its separator, which converts `SUMMARIZE LEN` from words to bytes.
const WORD_BYTES: usize = 6;
/// Matches with more words than this between them start a new fragment.
const MAX_GAP_WORDS: usize = 8;

#[derive(Debug, Default)]
pub(super) struct Excerpts {
    highlighted: Vec<usize>,
    tags: [Vec<u8>; 2],
    summarized: Vec<usize>,
    fragments: usize,
    fragment_words: usize,
    separator: Vec<u8>,
}

/// A word of a text that matches.
struct Mark {
    bytes: Range<usize>,
    /// Its position among the words of the text, and that of its term in the query.
    word: usize,
    term: usize,
}

impl Excerpts {
    pub(super) fn parse_highlight(
        &mut self,
        definition: &Definition,
        words: &mut Words<'_>,
    ) -> Result<()> {
        self.highlighted = parse_fields("HIGHLIGHT", definition, words)?;
        self.tags = if words.accept("TAGS") {
            [words.value("TAGS")?.into(), words.value("TAGS")?.into()]
        } else {
            ["<b>".into(), "</b>".into()]
        };
        Ok(())
    }

    pub(super) fn parse_summarize(
        &mut self,
        definition: &Definition,
        words: &mut Words<'_>,
    ) -> Result<()> {
        self.summarized = parse_fields("SUMMARIZE", definition, words)?;
        (self.fragments, self.fragment_words, self.separator) = (3, 20, "... ".into());
        loop {
            if words.accept("FRAGS") {
                self.fragments = words.integer("FRAGS")?;
            } else if words.accept("LEN") {
                self.fragment_words = words.integer("LEN")?;
            } else if words.accept("SEPARATOR") {
                self.separator = words.value("SEPARATOR")?.into();
            } else {
                return Ok(());
            }
        }
    }

    /// The fields whose texts are rewritten.
    pub(super) fn fields(&self) -> BTreeSet<usize> {
        self.highlighted
            .iter()
            .chain(&self.summarized)
            .copied()
            .collect()
    }

    pub(super) fn rewrite(
        &self,
        field: usize,
        text: &[u8],
        terms: &[&Terms],
        language: Language,
        meter: &Meter<'_>,
    ) -> Result<Vec<u8>> {
        let marks = find_marks(text, terms, language, meter)?;
        meter.allocate(
            marks.len() * (self.tags[0].len() + self.tags[1].len() + self.separator.len()),
        )?;
        let mut out = Vec::new();
        let mut copy = |mut bytes: Range<usize>, marks: &[Mark], suffix: &[u8]| {
            for mark in marks.iter().filter(|_| self.highlighted.contains(&field)) {
                out.extend(
                    [
                        &text[bytes.start..mark.bytes.start],
                        &self.tags[0],
                        &text[mark.bytes.clone()],
                        &self.tags[1],
                    ]
                    .concat(),
                );
                bytes.start = mark.bytes.end;
            }
            out.extend([&text[bytes], suffix].concat());
        };
        if !self.summarized.contains(&field) {
            copy(0..text.len(), &marks, b"");
        } else if marks.is_empty() {
            let least = text.len().min(
                WORD_BYTES
                    .saturating_mul(self.fragment_words)
                    .saturating_mul(self.fragments),
            );
            copy(0..least + word_length(&text[least..]), &[], b"");
        } else {
            for (bytes, marks) in self.choose_fragments(text, &marks) {
                copy(bytes, marks, &self.separator);
            }
        }
        Ok(out)
    }

    /// The runs of matches with the most different terms, each with its surroundings.
    fn choose_fragments<'m>(
        &self,
        text: &[u8],
        marks: &'m [Mark],
    ) -> Vec<(Range<usize>, &'m [Mark])> {
        let mut runs = marks
            .chunk_by(|a, b| b.word - a.word - 1 <= MAX_GAP_WORDS)
            .peekable();
        let (mut fragments, mut previous_end) = (Vec::new(), 0);
        while let Some(run) = runs.next() {
            let (first, last) = (&run[0], &run[run.len() - 1]);
            let other_words = last.word - first.word + 1 - run.len();
            let margin = WORD_BYTES
                .saturating_mul(self.fragment_words.saturating_sub(other_words) / 2)
                .min(text.len());
            let next_start = runs.peek().map_or(text.len(), |next| next[0].bytes.start);
            let before = &text
                [first.bytes.start.saturating_sub(margin).max(previous_end)..first.bytes.start];
            let after = &text[last.bytes.end..next_start.min(last.bytes.end + margin + 1)];
            // As in Redis, one separator after the last match always stays.
            let end = last.bytes.end + trimmed_length(after.iter().rev()).max(after.len().min(1));
            fragments.push((first.bytes.start - trimmed_length(before.iter())..end, run));
            previous_end = last.bytes.end;
        }
        fragments.sort_by_cached_key(|(_, run)| {
            Reverse(
                run.iter()
                    .map(|mark| mark.term)
                    .collect::<BTreeSet<_>>()
                    .len(),
            )
        });
        fragments.truncate(self.fragments);
        fragments.sort_by_key(|(bytes, _)| bytes.start);
        fragments
    }
}

/// The length of the text beside a match, without its outermost word, which may be incomplete, and the separators next to that word.
/// `margin` must run from the outer end towards the match.
fn trimmed_length<'a>(margin: impl Iterator<Item = &'a u8>) -> usize {
    margin
        .skip_while(|byte| is_word_byte(**byte))
        .skip_while(|byte| !is_word_byte(**byte))
        .count()
}

/// Reads an optional `FIELDS count name...`. The default is all text fields.
fn parse_fields(
    option: &str,
    definition: &Definition,
    words: &mut Words<'_>,
) -> Result<Vec<usize>> {
    if definition.key_type() == KeyType::Json
        || definition.has(Switch::NoOffsets)
        || definition.has(Switch::NoHighlights)
    {
        return Err(quote(
            "Cannot use ",
            option.as_bytes(),
            " with an index on JSON, or with NOOFFSETS or NOHL",
        ));
    }
    if !words.accept("FIELDS") {
        return Ok(definition.all_text_fields().collect());
    }
    let position = |name| {
        definition
            .field(name)
            .map(|(position, _)| position)
            .ok_or_else(|| quote("No such property `", name, "`"))
    };
    let fields: BTreeSet<_> = words
        .list("FIELDS")?
        .iter()
        .map(position)
        .collect::<Result<_>>()?;
    Ok(fields.into_iter().collect())
}

fn find_marks(
    text: &[u8],
    terms: &[&Terms],
    language: Language,
    meter: &Meter<'_>,
) -> Result<Vec<Mark>> {
    let (mut marks, mut start, mut word) = (Vec::new(), 0, 0);
    while start < text.len() {
        meter.spend(1 + terms.len())?;
        let bytes = start..start + word_length(&text[start..]);
        let mut term = None;
        language.for_each_word(&text[bytes.clone()], &mut |folded| {
            let stem = [&[STEM_MARK], &*language.stem(folded)].concat();
            let matches = |(at, terms): (usize, &&Terms)| {
                let matches = terms.matcher.matches(folded, &stem, meter);
                matches.map(|matches| matches.then_some(at)).transpose()
            };
            term = (term.take()).or_else(|| terms.iter().enumerate().find_map(matches));
        });
        let term = term.transpose()?;
        start = bytes.end + 1;
        word += usize::from(!bytes.is_empty());
        if let Some(term) = term {
            meter.allocate(size_of::<Mark>())?;
            marks.push(Mark { bytes, word, term });
        }
    }
    Ok(marks)
}
