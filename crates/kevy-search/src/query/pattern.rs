//! Terms with wildcards: prefixes, suffixes, infixes and `w'...'`.

use crate::Result;
use crate::limits::{MAX_PATTERN_BYTES, check};
use crate::meter::Meter;

/// Lower case has the sigma `ς` for the end of a word, and `σ` for other places. In UTF-8 they differ only in their second byte.
const SIGMA_START: u8 = 0xcf;
const SIGMA_ENDS: std::ops::RangeInclusive<u8> = 0x82..=0x83;
/// The lower case of `İ`. No other letter becomes two characters.
const DOTTED_I: &[u8] = "i\u{307}".as_bytes();
/// Matching one term charges the meter each time that it has compared this many bytes.
const METERED_BYTES: usize = 1 << 16;
const BYTES_PER_STEP: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Piece {
    Byte(u8),
    /// The second byte of a sigma, which matches that of either one.
    SigmaEnd(u8),
    OneCharacter,
    /// One character of a term as it was before it was put in lower case.
    OneFoldedCharacter,
    Anything,
}

#[derive(Debug)]
pub(crate) struct Pattern {
    /// The text before the first wildcard.
    prefix: Vec<u8>,
    rest: Vec<Piece>,
    /// The text after the last wildcard.
    suffix: Vec<u8>,
}

impl Pattern {
    /// A literal `text`, with anything before or after it. `is_folded` tells that it and the terms are in lower case.
    pub(super) fn around(
        is_open_before: bool,
        (text, is_folded): (&[u8], bool),
        is_open_after: bool,
    ) -> Result<Self> {
        let [before, after] =
            [is_open_before, is_open_after].map(|is_open| is_open.then_some(Piece::Anything));
        Self::new(
            before
                .into_iter()
                .chain(text.iter().copied().map(Piece::Byte))
                .chain(after)
                .collect(),
            is_folded,
        )
    }

    /// Parses a text with `*`, `?` and escapes.
    pub(crate) fn parse(text: &[u8], is_folded: bool) -> Result<Self> {
        let (mut bytes, mut pieces) = (text.iter().copied(), Vec::new());
        while let Some(byte) = bytes.next() {
            pieces.push(match byte {
                b'*' => Piece::Anything,
                b'?' if is_folded => Piece::OneFoldedCharacter,
                b'?' => Piece::OneCharacter,
                b'\\' => Piece::Byte(bytes.next().unwrap_or(byte)),
                _ => Piece::Byte(byte),
            });
        }
        Self::new(pieces, is_folded)
    }

    fn new(mut pieces: Vec<Piece>, is_folded: bool) -> Result<Self> {
        // The pattern does not show whether a sigma ends its word, unless a letter follows.
        for at in (1..pieces.len()).filter(|_| is_folded) {
            let is_letter = |piece: &Piece| matches!(piece, Piece::Byte(byte) if byte.is_ascii_alphabetic() || matches!(byte, 0xce | 0xcf));
            if let [Piece::Byte(SIGMA_START), Piece::Byte(end)] = pieces[at - 1..=at]
                && SIGMA_ENDS.contains(&end)
                && !pieces.get(at + 1).is_some_and(is_letter)
            {
                pieces[at] = Piece::SigmaEnd(end);
            }
        }
        let mut prefix = Vec::new();
        while let Some(Piece::Byte(byte)) = pieces.get(prefix.len()) {
            prefix.push(*byte);
        }
        let rest = pieces.split_off(prefix.len());
        check("Length of a pattern", rest.len(), MAX_PATTERN_BYTES)?;
        let last = rest.iter().rev().map_while(|piece| match piece {
            Piece::Byte(byte) => Some(*byte),
            Piece::SigmaEnd(_)
            | Piece::OneCharacter
            | Piece::OneFoldedCharacter
            | Piece::Anything => None,
        });
        let mut suffix: Vec<_> = last.collect();
        suffix.reverse();
        Ok(Self {
            prefix,
            rest,
            suffix,
        })
    }

    pub(crate) fn suffix(&self) -> &[u8] {
        &self.suffix
    }

    pub(crate) fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// Whether the pattern matches a term that starts with its prefix.
    #[inline]
    pub(crate) fn matches(&self, term: &[u8], meter: &Meter<'_>) -> Result<bool> {
        let mut ends = self.suffix.iter().rev().zip(term.iter().rev());
        Ok(ends.all(|(a, b)| a == b) && self.matches_rest(term, meter)?)
    }

    fn matches_rest(&self, term: &[u8], meter: &Meter<'_>) -> Result<bool> {
        let (mut pieces, mut text) = (&self.rest[..], &term[self.prefix.len()..]);
        // After a mismatch, only the latest `*` needs to take one more character.
        let (mut retry, mut compared_bytes) = (None, 0);
        loop {
            compared_bytes += 1;
            if compared_bytes % METERED_BYTES == 0 {
                meter.spend(METERED_BYTES / BYTES_PER_STEP)?;
            }
            (pieces, text) = match (pieces, text) {
                ([], []) | ([Piece::Anything], _) => return Ok(true),
                ([Piece::Anything, rest @ ..], _) => *retry.insert((rest, text)),
                ([Piece::OneFoldedCharacter, rest @ ..], _)
                    if let Some(after) = text.strip_prefix(DOTTED_I) =>
                {
                    (rest, after)
                }
                ([Piece::OneCharacter | Piece::OneFoldedCharacter, rest @ ..], [_, ..]) => {
                    (rest, skip_character(text))
                }
                ([Piece::Byte(wanted), rest @ ..], [byte, after @ ..]) if byte == wanted => {
                    (rest, after)
                }
                ([Piece::SigmaEnd(_), rest @ ..], [byte, after @ ..])
                    if SIGMA_ENDS.contains(byte) =>
                {
                    (rest, after)
                }
                _ => match retry {
                    Some((rest, text @ [_, ..])) => *retry.insert((rest, skip_character(text))),
                    _ => return Ok(false),
                },
            };
        }
    }

    pub(super) fn to_text(&self) -> Vec<u8> {
        let rest = self.rest.iter().map(|piece| match piece {
            Piece::Byte(byte) | Piece::SigmaEnd(byte) => *byte,
            Piece::OneCharacter | Piece::OneFoldedCharacter => b'?',
            Piece::Anything => b'*',
        });
        self.prefix.iter().copied().chain(rest).collect()
    }
}

fn skip_character(text: &[u8]) -> &[u8] {
    // The first byte of a UTF-8 sequence has a leading one for each of its bytes.
    &text[(text[0].leading_ones() as usize).clamp(1, text.len())..]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{Account, Pool};
    use crate::meter::TIMEOUT;
    use crate::text::fold;
    use std::sync::Arc;

    fn try_match(pattern: &Pattern, term: &[u8], is_late: bool) -> Result<bool> {
        let (account, is_late) = (Account::new(&Arc::new(Pool::default())), move || is_late);
        Ok(term.starts_with(pattern.prefix())
            && pattern.matches(term, &Meter::new(&account, &is_late))?)
    }

    #[test]
    fn every_part_of_a_word_in_capitals_finds_that_word() {
        for word in [
            "ΘΕΣΣΑΛΟΝΙΚΗΣ",
            "ΣΟΣ",
            "ΑΣ_1",
            "İSTANBUL",
            "STRAẞE",
            "МОСКВА",
        ] {
            let letters: Vec<char> = word.chars().collect();
            for (start, end) in (0..letters.len())
                .flat_map(|start| (start + 1..=letters.len()).map(move |end| (start, end)))
            {
                let part = String::from_iter(&letters[start..end]);
                let pattern = Pattern::around(
                    start > 0,
                    (&fold(part.as_bytes()), true),
                    end < letters.len(),
                );
                assert_eq!(
                    try_match(&pattern.unwrap(), &fold(word.as_bytes()), false),
                    Ok(true),
                    "{part}"
                );
            }
        }
    }

    #[test]
    fn a_question_mark_stands_for_any_one_letter_in_capitals() {
        let [one, two] =
            [b"?a?".as_slice(), b"??a?"].map(|text| Pattern::parse(text, true).unwrap());
        for letter in ('\0'..=char::MAX).filter(|letter| letter.is_uppercase()) {
            let word = format!("{letter}A{letter}");
            let matches = [&one, &two].map(|it| try_match(it, &fold(word.as_bytes()), false));
            assert_eq!(matches, [Ok(true), Ok(false)], "{word}");
        }
    }

    #[test]
    fn a_pattern_that_keeps_its_case_tells_the_sigmas_apart() {
        let pattern = Pattern::parse("ας*".as_bytes(), false).unwrap();
        let matches = ["ας1", "ασ1"].map(|term| try_match(&pattern, term.as_bytes(), false));
        assert_eq!(matches, [Ok(true), Ok(false)]);
    }

    #[test]
    fn a_late_query_stops_inside_one_long_term() {
        let pattern = Pattern::parse(b"*aaaaaaab*", true).unwrap();
        assert_eq!(
            try_match(&pattern, &vec![b'a'; 100_000], true),
            Err(TIMEOUT)
        );
    }
}
