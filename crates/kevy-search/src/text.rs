//! Turns text into terms: word boundaries, case folding and stemming.

use frostem::{Algorithm, Stemmer};
use std::borrow::Cow;
use unicode_segmentation::UnicodeSegmentation;

/// The byte that precedes a stem among an index's terms, so that exact searches do not find it. No word contains this byte.
pub(crate) const STEM_MARK: u8 = 0;
/// The lengths in bytes of the words that are stemmed.
const STEMMED_BYTES: std::ops::RangeInclusive<usize> = 4..=128;

/// The default stop words of Redis, in ascending order.
const STOP_WORDS: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Language {
    Stemmed(Algorithm),
    /// Each ideograph is a word, and a query searches for a run of them as a phrase.
    Chinese,
}

impl Default for Language {
    fn default() -> Self {
        Self::Stemmed(Algorithm::English)
    }
}

impl Language {
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        let stemmed = Algorithm::all().iter().copied().map(Self::Stemmed);
        stemmed
            .chain([Self::Chinese])
            .find(|language| name.eq_ignore_ascii_case(language.name().as_bytes()))
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Stemmed(algorithm) => algorithm.name(),
            Self::Chinese => "chinese",
        }
    }

    /// The stem of a word in lower case.
    pub(crate) fn stem(self, word: &[u8]) -> Cow<'_, [u8]> {
        if let Self::Stemmed(algorithm) = self
            && STEMMED_BYTES.contains(&word.len())
            && let Ok(word) = str::from_utf8(word)
        {
            return match Stemmer::new(algorithm).stem(word) {
                Cow::Borrowed(stem) => stem.as_bytes().into(),
                Cow::Owned(stem) => stem.into_bytes().into(),
            };
        }
        word.into()
    }

    /// Calls `visit` with each word of `text` in lower case.
    pub(crate) fn for_each_word(self, mut text: &[u8], visit: &mut dyn FnMut(&[u8])) {
        while !text.is_empty() {
            let length = word_length(text);
            if length > 0 {
                self.segment(&fold(&unescape(&text[..length])), visit);
            }
            text = &text[length.max(1)..];
        }
    }

    /// Divides a run of letters into words, in a language that does not separate them.
    pub(crate) fn segment(self, run: &[u8], visit: &mut dyn FnMut(&[u8])) {
        if self == Self::Chinese
            && !run.is_ascii()
            && let Ok(run) = str::from_utf8(run)
        {
            run.unicode_words().for_each(|word| visit(word.as_bytes()));
        } else {
            visit(run);
        }
    }
}

pub(crate) fn is_default_stop_word(word: &[u8]) -> bool {
    STOP_WORDS
        .binary_search_by(|other| other.as_bytes().cmp(word))
        .is_ok()
}

pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// The length of the word at the start of `text`. A backslash makes the next byte a part of the word.
pub(crate) fn word_length(text: &[u8]) -> usize {
    let mut length = 0;
    loop {
        match text[length..] {
            [b'\\', escaped, ..] if escaped != STEM_MARK => length += 2,
            [byte, ..] if is_word_byte(byte) => length += 1,
            _ => return length,
        }
    }
}

pub(crate) fn unescape(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return text.into();
    }
    let mut is_escape = false;
    let kept = text.iter().copied().filter(|byte| {
        is_escape = !is_escape && *byte == b'\\';
        !is_escape
    });
    kept.collect()
}

/// Removes the escapes from a quoted tag or a parameter in a query. As in Redis, only punctuation and white space can be escaped there,
/// so the backslash in `domain\user` stays.
pub(crate) fn unescape_punctuation(text: &[u8]) -> Vec<u8> {
    let (mut bytes, mut kept) = (
        text.iter().copied().peekable(),
        Vec::with_capacity(text.len()),
    );
    while let Some(byte) = bytes.next() {
        let is_escaped = |next: &u8| {
            byte == b'\\' && (next.is_ascii_punctuation() || next.is_ascii_whitespace())
        };
        kept.push(bytes.next_if(is_escaped).unwrap_or(byte));
    }
    kept
}

/// `text` in lower case. If it is not UTF-8, only its ASCII letters change.
pub(crate) fn fold(text: &[u8]) -> Cow<'_, [u8]> {
    if text
        .iter()
        .all(|byte| byte.is_ascii() && !byte.is_ascii_uppercase())
    {
        return text.into();
    }
    match str::from_utf8(text) {
        Ok(text) if !text.is_ascii() => text.to_lowercase().into_bytes().into(),
        _ => text.to_ascii_lowercase().into(),
    }
}

/// Whether the Levenshtein distance of two words is at most `edits`.
pub(crate) fn is_similar(a: &[u8], b: &[u8], edits: usize) -> bool {
    // A character has at most four bytes. The test spares a pass over a very long term.
    if a.len().max(b.len()) > 4 * (a.len().min(b.len()) + edits) {
        return false;
    }
    let (a, b) = (String::from_utf8_lossy(a), String::from_utf8_lossy(b));
    a.chars().count().abs_diff(b.chars().count()) <= edits && strsim::levenshtein(&a, &b) <= edits
}
