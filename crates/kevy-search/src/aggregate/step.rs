//! Divides the arguments of `FT.AGGREGATE` into steps, whose names are not resolved yet.

use crate::Result;
use crate::cursors::CursorOptions;
use crate::words::{Words, keyword, unknown};
use std::ops::Range;

pub(crate) enum Step<'a> {
    LoadAll,
    Load(Words<'a>),
    Apply {
        expression: &'a [u8],
        name: &'a [u8],
    },
    Filter(&'a [u8]),
    Group(Words<'a>, Vec<Reduction<'a>>),
    /// The arguments of `SORTBY`, and its `MAX`, or 0 without one.
    Sort(Words<'a>, usize),
    Limit(Range<usize>),
    AddScores,
    Cursor(CursorOptions),
}

pub(crate) struct Reduction<'a> {
    pub(super) function: &'a [u8],
    pub(super) arguments: Words<'a>,
    pub(super) alias: Option<&'a [u8]>,
}

impl<'a> Step<'a> {
    pub(crate) fn parse(word: &[u8], words: &mut Words<'a>) -> Result<Self> {
        Ok(match &*keyword(word) {
            b"LOAD" if words.accept("*") => Self::LoadAll,
            b"LOAD" => Self::Load(words.list("LOAD")?),
            b"APPLY" => {
                let expression = words.value("APPLY")?;
                Self::Apply {
                    expression,
                    name: words.alias()?.unwrap_or(expression),
                }
            }
            b"FILTER" => Self::Filter(words.value("FILTER")?),
            b"GROUPBY" => {
                let (keys, mut reductions) = (words.list("GROUPBY")?, Vec::new());
                while words.accept("REDUCE") {
                    reductions.push(Reduction {
                        function: words.value("REDUCE")?,
                        arguments: words.list("REDUCE")?,
                        alias: words.alias()?,
                    });
                }
                Self::Group(keys, reductions)
            }
            b"SORTBY" => Self::Sort(
                words.list("SORTBY")?,
                if words.accept("MAX") {
                    words.integer("MAX")?
                } else {
                    0
                },
            ),
            b"LIMIT" => {
                let offset = words.integer("LIMIT")?;
                Self::Limit(offset..offset.saturating_add(words.integer("LIMIT")?))
            }
            b"ADDSCORES" => Self::AddScores,
            b"WITHCURSOR" => Self::Cursor(CursorOptions::parse(words)?),
            _ => return Err(unknown(word)),
        })
    }
}
