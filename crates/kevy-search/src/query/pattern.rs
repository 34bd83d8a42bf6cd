//! Terms with wildcards: prefixes, suffixes, infixes and `w'...'`.

use crate::Result;
use crate::limits::{MAX_PATTERN_BYTES, check};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Piece {
    Byte(u8),
    OneCharacter,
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
    /// A literal `text`, with anything before or after it.
    pub(super) fn around(is_open_before: bool, text: &[u8], is_open_after: bool) -> Result<Self> {
        let [before, after] =
            [is_open_before, is_open_after].map(|is_open| is_open.then_some(Piece::Anything));
        Self::new(
            before
                .into_iter()
                .chain(text.iter().copied().map(Piece::Byte))
                .chain(after)
                .collect(),
        )
    }

    /// Parses a text with `*`, `?` and escapes.
    pub(crate) fn parse(text: &[u8]) -> Result<Self> {
        let (mut bytes, mut pieces) = (text.iter().copied(), Vec::new());
        while let Some(byte) = bytes.next() {
            pieces.push(match byte {
                b'*' => Piece::Anything,
                b'?' => Piece::OneCharacter,
                b'\\' => Piece::Byte(bytes.next().unwrap_or(byte)),
                _ => Piece::Byte(byte),
            });
        }
        Self::new(pieces)
    }

    fn new(mut pieces: Vec<Piece>) -> Result<Self> {
        let mut prefix = Vec::new();
        while let Some(Piece::Byte(byte)) = pieces.get(prefix.len()) {
            prefix.push(*byte);
        }
        let rest = pieces.split_off(prefix.len());
        check("Length of a pattern", rest.len(), MAX_PATTERN_BYTES)?;
        let last = rest.iter().rev().map_while(|piece| match piece {
            Piece::Byte(byte) => Some(*byte),
            Piece::OneCharacter | Piece::Anything => None,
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
    pub(crate) fn matches(&self, term: &[u8]) -> bool {
        let ends = self.suffix.iter().rev().zip(term.iter().rev());
        ends.into_iter().all(|(a, b)| a == b) && self.matches_rest(term)
    }

    fn matches_rest(&self, term: &[u8]) -> bool {
        let (mut pieces, mut text) = (&self.rest[..], &term[self.prefix.len()..]);
        // After a mismatch, only the latest `*` needs to take one more character.
        let mut retry = None;
        loop {
            (pieces, text) = match (pieces, text) {
                ([], []) | ([Piece::Anything], _) => return true,
                ([Piece::Anything, rest @ ..], _) => *retry.insert((rest, text)),
                ([Piece::OneCharacter, rest @ ..], [_, ..]) => (rest, skip_character(text)),
                ([Piece::Byte(wanted), rest @ ..], [byte, after @ ..]) if byte == wanted => {
                    (rest, after)
                }
                _ => match retry {
                    Some((rest, text @ [_, ..])) => *retry.insert((rest, skip_character(text))),
                    _ => return false,
                },
            };
        }
    }

    pub(super) fn to_text(&self) -> Vec<u8> {
        let rest = self.rest.iter().map(|piece| match piece {
            Piece::Byte(byte) => *byte,
            Piece::OneCharacter => b'?',
            Piece::Anything => b'*',
        });
        self.prefix.iter().copied().chain(rest).collect()
    }
}

fn skip_character(text: &[u8]) -> &[u8] {
    // The first byte of a UTF-8 sequence has a leading one for each of its bytes.
    &text[(text[0].leading_ones() as usize).clamp(1, text.len())..]
}
