//! The query language. A parsed query refers to fields by their position in the schema.

mod explain;
mod fuzzy;
mod parse;
mod pattern;
mod predicates;
mod scanner;
mod terms;
mod vectors;

pub(crate) use fuzzy::{Automaton, Fuzzy};
pub(crate) use parse::Context;
pub(crate) use pattern::Pattern;
pub(crate) use scanner::Scanner;

use crate::Result;
use crate::geo::Circle;
use crate::meter::Meter;
use crate::shape::{Relation, Shape};
use crate::vector::{Tuning, Vector};
use crate::words::float;
use std::sync::Arc;

#[derive(Debug, Default)]
pub(crate) struct Query {
    pub(crate) root: Node,
    /// The vector ranges, and last the `KNN` clause if there is one.
    pub(crate) vectors: Vec<VectorClause>,
    /// The `k` of `KNN`.
    pub(crate) neighbours: Option<usize>,
}

impl Query {
    /// Whether the query searches a field at this position of the schema or a later one.
    pub(crate) fn searches_from(&self, position: usize) -> bool {
        self.vectors.iter().any(|clause| clause.field >= position)
            || self.root.searches_from(position)
    }
}

#[derive(Debug, Default)]
pub(crate) enum Node {
    #[default]
    Nothing,
    All,
    And(Vec<Self>, Proximity),
    Or(Vec<Self>),
    Not(Box<Self>),
    /// Matches all documents, and raises the score of those that match its child.
    Optional(Box<Self>),
    Weighted(f64, Box<Self>),
    Terms(Terms),
    Numeric(usize, Interval),
    Geo(usize, Circle),
    Shape(usize, Relation, Box<Shape>),
    Missing(usize),
    /// A position in [`Query::vectors`].
    VectorRange(usize),
}

impl Node {
    pub(crate) fn children(&self) -> &[Self] {
        if let Self::And(children, _) | Self::Or(children) = self {
            children
        } else if let Self::Not(child) | Self::Optional(child) | Self::Weighted(_, child) = self {
            std::slice::from_ref(child)
        } else {
            &[]
        }
    }

    /// The terms that can add to a score, which are those outside of negations.
    pub(crate) fn positive_terms(&self) -> Vec<&Terms> {
        if let Self::Terms(terms) = self {
            vec![terms]
        } else if let Self::Not(_) = self {
            Vec::new()
        } else {
            self.children()
                .iter()
                .flat_map(Self::positive_terms)
                .collect()
        }
    }

    fn searches_from(&self, position: usize) -> bool {
        if let Self::Terms(terms) = self {
            terms.fields.iter().any(|field| *field >= position)
        } else if let Self::Numeric(field, _)
        | Self::Geo(field, _)
        | Self::Shape(field, ..)
        | Self::Missing(field) = self
        {
            *field >= position
        } else {
            self.children()
                .iter()
                .any(|child| child.searches_from(position))
        }
    }

    pub(crate) fn has_ranges(&self) -> bool {
        matches!(self, Self::Numeric(..) | Self::Geo(..))
            || self.children().iter().any(Self::has_ranges)
    }

    /// Whether the query has words, weights or optional parts, so that its results are ordered by score.
    pub(crate) fn is_ranking(&self) -> bool {
        matches!(
            self,
            Self::Optional(_) | Self::Weighted(..) | Self::Terms(Terms { is_text: true, .. })
        ) || (!matches!(self, Self::Not(_)) && self.children().iter().any(Self::is_ranking))
    }
}

/// How the words of an intersection must be placed in a document.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Proximity {
    /// `SLOP`: how many other words may lie between the query's words.
    pub(crate) slop: Option<usize>,
    pub(crate) is_ordered: bool,
}

impl Proximity {
    const PHRASE: Self = Self {
        slop: Some(0),
        is_ordered: true,
    };

    pub(crate) fn is_free(self) -> bool {
        self == Self::default()
    }
}

/// Matches some terms of text fields, or of one tag field.
#[derive(Debug)]
pub(crate) struct Terms {
    pub(crate) fields: Arc<[usize]>,
    pub(crate) is_text: bool,
    pub(crate) matcher: Matcher,
}

#[derive(Debug)]
pub(crate) enum Matcher {
    /// A term, and the stems and synonyms that also count.
    Word(Vec<u8>, Vec<Vec<u8>>),
    Pattern(Pattern),
    Fuzzy(Fuzzy),
}

impl Matcher {
    /// Whether a document's `word` matches. `stem` is the word's stem, preceded by `STEM_MARK`.
    pub(crate) fn matches(&self, word: &[u8], stem: &[u8], meter: &Meter<'_>) -> Result<bool> {
        Ok(match self {
            Self::Word(own, variants) => {
                own == word
                    || variants
                        .iter()
                        .any(|variant| variant == word || variant == stem)
            }
            Self::Pattern(pattern) => {
                word.starts_with(pattern.prefix()) && pattern.matches(word, meter)?
            }
            Self::Fuzzy(fuzzy) => fuzzy.matches(word),
        })
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Interval {
    pub(crate) low: Bound,
    pub(crate) high: Bound,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Bound {
    pub(crate) number: f64,
    pub(crate) is_exclusive: bool,
}

impl Bound {
    fn inclusive(number: f64) -> Self {
        Self {
            number,
            is_exclusive: false,
        }
    }

    /// Parses a number. A `(` before it excludes it.
    pub(crate) fn parse(word: &[u8]) -> Option<Self> {
        let excluded = word.strip_prefix(b"(");
        Some(Self {
            number: float(excluded.unwrap_or(word))?,
            is_exclusive: excluded.is_some(),
        })
    }
}

#[derive(Debug)]
pub(crate) struct VectorClause {
    pub(crate) field: usize,
    pub(crate) target: Vector,
    /// The radius of `VECTOR_RANGE`. It is infinite for `KNN`.
    pub(crate) radius: f64,
    pub(crate) tuning: Tuning,
    /// The name under which results show their distance, as given by `AS` or `$YIELD_DISTANCE_AS`.
    pub(crate) name: Option<Vec<u8>>,
}
