//! Reads the arguments of a command from left to right.

use crate::Result;
use kevy_proto::resp::{Args, ErrorReply};
use smallvec::SmallVec;
use std::str::FromStr;

/// No keyword is as long as this.
const KEYWORD_BYTES: usize = 24;
/// How much of an argument an error repeats.
const QUOTED_BYTES: usize = 128;

/// The arguments that have not been read yet.
#[derive(Clone, Copy)]
pub(crate) struct Words<'a>(Args<'a>);

impl<'a> Words<'a> {
    /// Starts at the argument `position`.
    pub(crate) fn new(args: Args<'a>, position: usize) -> Self {
        Self(args.skip(position.min(args.len())))
    }

    pub(crate) fn len(self) -> usize {
        self.0.len()
    }

    pub(crate) fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter()
    }

    pub(crate) fn next(&mut self) -> Option<&'a [u8]> {
        let word = self.0.get(0)?;
        self.0 = self.0.skip(1);
        Some(word)
    }

    /// Consumes the next argument if it is `keyword`.
    pub(crate) fn accept(&mut self, keyword: &str) -> bool {
        self.0
            .get(0)
            .is_some_and(|word| word.eq_ignore_ascii_case(keyword.as_bytes()))
            && self.next().is_some()
    }

    pub(crate) fn value(&mut self, option: &str) -> Result<&'a [u8]> {
        self.next().ok_or_else(|| missing(option))
    }

    pub(crate) fn integer(&mut self, option: &str) -> Result<usize> {
        integer(self.value(option)?, option)
    }

    /// Reads a count and that many arguments.
    pub(crate) fn list(&mut self, option: &str) -> Result<Self> {
        let count = self.integer(option)?;
        if count > self.len() {
            return Err(missing(option));
        }
        let list = Self(self.0.first(count));
        self.0 = self.0.skip(count);
        Ok(list)
    }

    /// Reads an optional `AS name`.
    pub(crate) fn alias(&mut self) -> Result<Option<&'a [u8]>> {
        self.accept("AS").then(|| self.value("AS")).transpose()
    }

    /// Reads an optional `ASC` or `DESC`.
    pub(crate) fn is_descending(&mut self) -> bool {
        !self.accept("ASC") && self.accept("DESC")
    }

    /// Fails if an argument is left.
    pub(crate) fn end(mut self) -> Result<()> {
        self.next().map_or(Ok(()), |word| Err(unknown(word)))
    }
}

/// `word` in upper case, for matching against keywords.
pub(crate) fn keyword(word: &[u8]) -> SmallVec<[u8; KEYWORD_BYTES]> {
    word.iter()
        .take(KEYWORD_BYTES)
        .map(u8::to_ascii_uppercase)
        .collect()
}

/// Looks `word` up in a table of keywords.
pub(crate) fn named<T: Copy>(table: &[(&str, T)], word: &[u8]) -> Option<T> {
    let row = table
        .iter()
        .find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
    row.map(|(_, item)| *item)
}

pub(crate) fn name_of<T: PartialEq>(table: &[(&'static str, T)], item: &T) -> &'static str {
    let row = table.iter().find(|(_, other)| other == item);
    row.expect("the table names every variant").0
}

pub(crate) fn parse<T: FromStr>(word: &[u8]) -> Option<T> {
    str::from_utf8(word).ok()?.parse().ok()
}

/// Parses any number but NaN.
pub(crate) fn float(word: &[u8]) -> Option<f64> {
    parse(word).filter(|number: &f64| !number.is_nan())
}

pub(crate) fn integer(word: &[u8], option: &str) -> Result<usize> {
    parse(word).ok_or_else(|| invalid(option))
}

pub(crate) fn non_negative(word: &[u8], option: &str) -> Result<f64> {
    float(word)
        .filter(|number| (0.0..f64::INFINITY).contains(number))
        .ok_or_else(|| invalid(option))
}

/// An error that quotes the start of `word`.
pub(crate) fn quote(before: &str, word: &[u8], after: &str) -> ErrorReply {
    ErrorReply::quoting(before, &word[..word.len().min(QUOTED_BYTES)], after)
}

pub(crate) fn invalid(option: &str) -> ErrorReply {
    quote("Bad arguments for ", option.as_bytes(), ": Invalid value")
}

fn missing(option: &str) -> ErrorReply {
    quote(
        "Bad arguments for ",
        option.as_bytes(),
        ": Expected an argument, but none provided",
    )
}

pub(crate) fn unknown(word: &[u8]) -> ErrorReply {
    quote("Unknown argument `", word, "`")
}

/// The error for an option that Redis supports and kevy does not.
pub(crate) fn unsupported(word: &[u8]) -> ErrorReply {
    quote("ERR `", word, "` is not supported")
}
