//! One field of a schema.

use super::KeyType;
use crate::Result;
use crate::limits::{MAX_DEGREE, MAX_DIMENSIONS, MAX_EF_CONSTRUCTION, MAX_RESULTS, check};
use crate::vector::{Element, GraphOptions, Metric, Space};
use crate::words::{Words, invalid, keyword, named, non_negative, quote, unsupported};
use kevy_json::{Budget, Path};
use kevy_proto::resp::ErrorReply;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Field {
    /// The field of a hash, or a JSONPath.
    path: Vec<u8>,
    name: Vec<u8>,
    kind: FieldKind,
    flags: Vec<Flag>,
    weight: f64,
    separator: Option<u8>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum FieldKind {
    Text,
    Tag,
    Numeric,
    Geo,
    Shape,
    /// The format of the vectors, and the HNSW options, which are `None` for a `FLAT` field.
    Vector(Space, Option<GraphOptions>),
}

impl FieldKind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            Self::Text => "TEXT",
            Self::Tag => "TAG",
            Self::Numeric => "NUMERIC",
            Self::Geo => "GEO",
            Self::Shape => "GEOSHAPE",
            Self::Vector(..) => "VECTOR",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flag {
    CaseSensitive,
    Sortable,
    Unnormalized,
    NoStem,
    NoIndex,
    SuffixTrie,
    IndexEmpty,
    IndexMissing,
}

/// The keywords of a field's flags, in the order in which `FT.INFO` lists them.
pub(super) const FLAGS: &[(&str, Flag)] = &[
    ("CASESENSITIVE", Flag::CaseSensitive),
    ("SORTABLE", Flag::Sortable),
    ("UNF", Flag::Unnormalized),
    ("NOSTEM", Flag::NoStem),
    ("NOINDEX", Flag::NoIndex),
    ("WITHSUFFIXTRIE", Flag::SuffixTrie),
    ("INDEXEMPTY", Flag::IndexEmpty),
    ("INDEXMISSING", Flag::IndexMissing),
];

impl Flag {
    fn applies_to(self, kind: &FieldKind) -> bool {
        match self {
            Self::CaseSensitive => *kind == FieldKind::Tag,
            Self::NoStem => *kind == FieldKind::Text,
            Self::SuffixTrie | Self::IndexEmpty => matches!(kind, FieldKind::Text | FieldKind::Tag),
            Self::Sortable | Self::Unnormalized | Self::NoIndex => {
                !matches!(kind, FieldKind::Vector(..))
            }
            Self::IndexMissing => true,
        }
    }
}

impl Field {
    pub(super) fn parse(path: &[u8], words: &mut Words<'_>, key_type: KeyType) -> Result<Self> {
        // A legacy path such as `.name` would never match. Redis refuses it too, but accepts a plain name.
        if key_type == KeyType::Json && path.starts_with(b".") {
            return Err(quote("Invalid JSONPath '", path, "'"));
        }
        if key_type == KeyType::Json && path.starts_with(b"$") {
            Path::parse(path, &mut Budget::of(None))
                .map_err(|_| quote("Invalid JSONPath '", path, "'"))?;
        }
        let name = words.alias()?.unwrap_or(path);
        let kind = match &*keyword(words.next().unwrap_or_default()) {
            b"TEXT" => FieldKind::Text,
            b"TAG" => FieldKind::Tag,
            b"NUMERIC" => FieldKind::Numeric,
            b"GEO" => FieldKind::Geo,
            b"GEOSHAPE" if words.accept("FLAT") => FieldKind::Shape,
            b"GEOSHAPE" => return Err(unsupported(b"GEOSHAPE SPHERICAL")),
            b"VECTOR" => parse_vector(words)?,
            _ => return Err(quote("Invalid field type for field `", name, "`")),
        };
        let mut field = Self {
            path: path.to_vec(),
            name: name.to_vec(),
            kind,
            flags: Vec::new(),
            weight: 1.0,
            separator: (key_type == KeyType::Hash).then_some(b','),
        };
        while field.parse_option(words)? {}
        if field.has(Flag::Sortable)
            && (key_type == KeyType::Json
                || field.kind == FieldKind::Numeric
                || field.has(Flag::CaseSensitive))
        {
            field.flags.push(Flag::Unnormalized);
        }
        Ok(field)
    }

    /// Returns false if the next argument is no option of this field.
    fn parse_option(&mut self, words: &mut Words<'_>) -> Result<bool> {
        // A type is never the value of an option, so `weight NUMERIC` is the next field.
        let mut ahead = *words;
        let mut accepts = |names: &[&str]| names.iter().any(|name| ahead.accept(name));
        if accepts(&["WEIGHT", "PHONETIC", "SEPARATOR"])
            && accepts(&["AS", "TEXT", "TAG", "NUMERIC", "GEO", "GEOSHAPE", "VECTOR"])
        {
            return Ok(false);
        }
        if self.kind == FieldKind::Text && words.accept("WEIGHT") {
            self.weight = non_negative(words.value("WEIGHT")?, "WEIGHT")?;
        } else if self.kind == FieldKind::Text && words.accept("PHONETIC") {
            return Err(unsupported(b"PHONETIC"));
        } else if self.kind == FieldKind::Tag && words.accept("SEPARATOR") {
            let word = words.value("SEPARATOR")?;
            if word.len() != 1 {
                return Err(quote(
                    "Tag separator must be a single character. Got `",
                    word,
                    "`",
                ));
            }
            self.separator = Some(word[0]);
        } else if let Some((_, flag)) = FLAGS
            .iter()
            .find(|(name, flag)| flag.applies_to(&self.kind) && words.accept(name))
        {
            if !self.has(*flag) {
                self.flags.push(*flag);
            }
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Whether an index keeps the value of each document, for sorting and grouping.
    pub(crate) fn keeps_values(&self) -> bool {
        self.has(Flag::Sortable) || matches!(self.kind, FieldKind::Tag | FieldKind::Numeric)
    }

    pub(crate) fn is_numeric(&self) -> bool {
        self.kind == FieldKind::Numeric
    }

    pub(crate) fn path(&self) -> &[u8] {
        &self.path
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.name
    }

    pub(crate) fn kind(&self) -> &FieldKind {
        &self.kind
    }

    pub(crate) fn has(&self, flag: Flag) -> bool {
        self.flags.contains(&flag)
    }

    pub(crate) fn weight(&self) -> f64 {
        self.weight
    }

    pub(crate) fn separator(&self) -> Option<u8> {
        self.separator
    }

    /// Whether the field is sorted and grouped by its value in lower case.
    pub(crate) fn is_normalized(&self) -> bool {
        self.has(Flag::Sortable) && !self.has(Flag::Unnormalized)
    }
}

fn parse_vector(words: &mut Words<'_>) -> Result<FieldKind> {
    let algorithm = words.value("VECTOR")?;
    let mut graph = match &*keyword(algorithm) {
        b"FLAT" => None,
        b"HNSW" => Some(GraphOptions::default()),
        _ => return Err(unsupported(algorithm)),
    };
    let (mut element, mut dimensions, mut metric) = (None, None, None);
    let mut words = words.list("VECTOR")?;
    while let Some(word) = words.next() {
        match (&*keyword(word), &mut graph) {
            (b"TYPE", _) => {
                element = Some(
                    named(Element::NAMES, words.value("TYPE")?).ok_or_else(|| invalid("TYPE"))?,
                );
            }
            (b"DIM", _) => dimensions = Some(positive(&mut words, "DIM", MAX_DIMENSIONS)?),
            (b"DISTANCE_METRIC", _) => {
                let name = words.value("DISTANCE_METRIC")?;
                metric =
                    Some(named(Metric::NAMES, name).ok_or_else(|| invalid("DISTANCE_METRIC"))?);
            }
            // These hints avoid reallocations in Redis. Vectors are kept in pages here, which never move.
            (b"INITIAL_CAP", _) => _ = words.integer("INITIAL_CAP")?,
            (b"BLOCK_SIZE", _) => _ = words.integer("BLOCK_SIZE")?,
            (b"M", Some(graph)) => graph.degree = positive(&mut words, "M", MAX_DEGREE)?,
            (b"EF_CONSTRUCTION", Some(graph)) => {
                graph.ef_construction =
                    positive(&mut words, "EF_CONSTRUCTION", MAX_EF_CONSTRUCTION)?;
            }
            (b"EF_RUNTIME", Some(graph)) => {
                graph.ef_runtime = positive(&mut words, "EF_RUNTIME", MAX_RESULTS)?;
            }
            (b"EPSILON", Some(graph)) => {
                graph.epsilon = non_negative(words.value("EPSILON")?, "EPSILON")?;
            }
            _ => return Err(unsupported(word)),
        }
    }
    let missing = |option| {
        let algorithm = if graph.is_some() { "HNSW" } else { "FLAT" };
        let text = format!(
            "Missing mandatory parameter: cannot create {algorithm} index without specifying {option} argument"
        );
        ErrorReply::Other(text.into())
    };
    let space = Space {
        element: element.ok_or_else(|| missing("TYPE"))?,
        dimensions: dimensions.ok_or_else(|| missing("DIM"))?,
        metric: metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
    };
    Ok(FieldKind::Vector(space, graph))
}

fn positive(words: &mut Words<'_>, option: &str, limit: usize) -> Result<usize> {
    let number = words.integer(option)?;
    check(option, number, limit)?;
    if number == 0 {
        Err(invalid(option))
    } else {
        Ok(number)
    }
}
