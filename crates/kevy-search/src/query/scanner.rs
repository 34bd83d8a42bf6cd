//! Reads the tokens of a query or expression. The parser asks for those that it expects, since they depend on the context.

use crate::Result;
use crate::limits::{MAX_DEPTH, MAX_QUERY_BYTES, check};
use crate::text::{is_word_byte, word_length};
use crate::words::quote;
use kevy_proto::resp::ErrorReply;

#[derive(Clone, Copy)]
pub(crate) struct Scanner<'a> {
    text: &'a [u8],
    position: usize,
    depth: usize,
}

impl<'a> Scanner<'a> {
    pub(crate) fn new(text: &'a [u8]) -> Result<Self> {
        check("Length of the query", text.len(), MAX_QUERY_BYTES)?;
        Ok(Self {
            text,
            position: 0,
            depth: 0,
        })
    }

    pub(crate) fn rest(&self) -> &'a [u8] {
        &self.text[self.position..]
    }

    pub(crate) fn take(&mut self, length: usize) -> &'a [u8] {
        let taken = &self.rest()[..length];
        self.position += length;
        taken
    }

    /// Skips white space, and returns the next byte.
    pub(crate) fn peek(&mut self) -> Option<u8> {
        self.position = self.text.len() - self.rest().trim_ascii_start().len();
        self.rest().first().copied()
    }

    /// Consumes `token` if it follows without white space.
    pub(crate) fn accept_adjacent(&mut self, token: &str) -> bool {
        let is_next = self
            .rest()
            .get(..token.len())
            .is_some_and(|next| next.eq_ignore_ascii_case(token.as_bytes()));
        self.position += if is_next { token.len() } else { 0 };
        is_next
    }

    pub(crate) fn accept(&mut self, token: &str) -> bool {
        self.peek();
        self.accept_adjacent(token)
    }

    /// Consumes all of the tokens, or none.
    pub(crate) fn accept_all(&mut self, tokens: &[&str]) -> bool {
        let mut ahead = *self;
        let is_next = tokens.iter().all(|token| ahead.accept(token));
        if is_next {
            *self = ahead;
        }
        is_next
    }

    pub(crate) fn expect(&mut self, token: &str) -> Result<()> {
        if self.accept(token) {
            Ok(())
        } else {
            Err(self.error())
        }
    }

    pub(crate) fn expect_end(&mut self) -> Result<()> {
        if self.peek().is_none() {
            Ok(())
        } else {
            Err(self.error())
        }
    }

    /// Reads a word with its escapes.
    pub(crate) fn word(&mut self) -> Result<&'a [u8]> {
        self.peek();
        match word_length(self.rest()) {
            0 => Err(self.error()),
            length => Ok(self.take(length)),
        }
    }

    /// The length of the decimal number that follows, unless it is only the start of a word.
    pub(crate) fn number_length(&self) -> Option<usize> {
        let rest = self.rest();
        let is_at = |position: usize, bytes: &[u8]| {
            rest.get(position).is_some_and(|byte| bytes.contains(byte))
        };
        let after_digits = |start: usize| {
            let count = rest[start..]
                .iter()
                .take_while(|byte| byte.is_ascii_digit())
                .count();
            (count > 0).then_some(start + count)
        };
        let mut end = after_digits(usize::from(is_at(0, b"-")))?;
        if is_at(end, b".") {
            end = after_digits(end + 1).unwrap_or(end);
        }
        if is_at(end, b"eE") {
            end = after_digits(end + 1 + usize::from(is_at(end + 1, b"+-"))).unwrap_or(end);
        }
        rest.get(end)
            .is_none_or(|byte| !is_word_byte(*byte) && *byte != b'\\')
            .then_some(end)
    }

    /// Reads up to the end, or to the first of `stops` that is not escaped.
    pub(crate) fn until(&mut self, stops: &[u8]) -> &'a [u8] {
        let (rest, mut length) = (self.rest(), 0);
        while let Some(byte) = rest.get(length).filter(|byte| !stops.contains(byte)) {
            length += if *byte == b'\\' { 2 } else { 1 };
        }
        self.take(length.min(rest.len()))
    }

    /// Reads the text between single or double quotes, with its escapes.
    pub(crate) fn quoted(&mut self) -> Option<&'a [u8]> {
        let mut ahead = *self;
        let mark = ["\"", "'"]
            .into_iter()
            .find(|mark| ahead.accept_adjacent(mark))?;
        let text = ahead.until(mark.as_bytes());
        ahead.accept_adjacent(mark).then(|| {
            *self = ahead;
            text
        })
    }

    pub(crate) fn is_after_word(&self) -> bool {
        self.text[..self.position]
            .last()
            .is_some_and(|byte| is_word_byte(*byte))
    }

    /// Counts one more level of nesting, and fails above the limit.
    pub(crate) fn enter(&mut self) -> Result<()> {
        self.depth += 1;
        check("Depth of the query", self.depth, MAX_DEPTH)
    }

    pub(crate) fn leave(&mut self) {
        self.depth -= 1;
    }

    pub(crate) fn error(&self) -> ErrorReply {
        let rest = self.rest();
        self.error_near(
            "Syntax error",
            &rest[..word_length(rest).max(1).min(rest.len())],
        )
    }

    pub(crate) fn error_near(&self, problem: &str, word: &[u8]) -> ErrorReply {
        quote(
            &format!("{problem} at offset {} near ", self.position),
            word,
            "",
        )
    }
}
