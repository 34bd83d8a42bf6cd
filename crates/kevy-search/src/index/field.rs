//! Keeps the index of one field up to date.

use super::extract::{Raw, Texts};
use super::inverted::{Entry, Inverted};
use super::ordered::{Keys, Ordered, key_of};
use crate::column::Column;
use crate::content::Content;
use crate::definition::{Definition, Field, FieldKind, Flag, Summary};
use crate::geo::Point;
use crate::postings::Postings;
use crate::shape::Shape;
use crate::text::{Language, STEM_MARK, fold};
use crate::vector::Vectors;
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// The gap in word positions between the strings of a JSON array, so that a phrase cannot match across two of them.
const POSITIONS_BETWEEN_VALUES: u32 = 100;
/// About how many vector comparisons take a microsecond. It converts work on HNSW graphs into time.
pub(super) const COMPARISONS_PER_MICROSECOND: usize = 8;

#[derive(Debug)]
pub(super) enum Structure {
    /// The column has a hash of each document's text, so that unchanged text is not tokenized again.
    Text(Inverted, Column<[u8; 16]>),
    Tag(Inverted),
    Numeric(Ordered),
    Geo(Ordered),
    Shape(Column<Shape>),
    Vector(Box<Vectors>),
}

#[derive(Debug)]
pub(super) struct FieldIndex {
    structure: Structure,
    /// The documents that lack the field, if it has `INDEXMISSING`.
    missing: Postings,
    /// The memory of `missing` and of shapes.
    other_bytes: usize,
}

impl FieldIndex {
    pub(super) fn new(field: &Field) -> Self {
        let structure = match field.kind() {
            FieldKind::Text => Structure::Text(Inverted::default(), Column::default()),
            FieldKind::Tag => Structure::Tag(Inverted::default()),
            FieldKind::Numeric => Structure::Numeric(Ordered::default()),
            FieldKind::Geo => Structure::Geo(Ordered::default()),
            FieldKind::Shape => Structure::Shape(Column::default()),
            FieldKind::Vector(space, graph) => {
                Structure::Vector(Vectors::new(*space, *graph).into())
            }
        };
        Self {
            structure,
            missing: Postings::default(),
            other_bytes: 0,
        }
    }

    /// Indexes the field of a document. Returns the estimated microseconds that took, or why the value is invalid.
    pub(super) fn put(
        &mut self,
        id: u32,
        content: Content<'_>,
        field: &Field,
        definition: &Definition,
    ) -> Result<usize, &'static str> {
        let raw = Raw::read(content, field.path()).ok_or("The JSONPath needs too much work")?;
        if raw.is_missing() && field.has(Flag::IndexMissing) {
            self.missing.insert(id, &mut self.other_bytes);
        } else {
            self.missing.remove(id, &mut self.other_bytes);
        }
        let mut work = 0;
        match &mut self.structure {
            _ if field.has(Flag::NoIndex) => {}
            Structure::Text(inverted, digests) => {
                let texts = raw
                    .texts(false)
                    .ok_or("Invalid JSON type for a TEXT field")?;
                let language = definition.language_of(content);
                let digest = digest(&texts, language);
                if digests.get(id) != Some(&digest) {
                    digests.insert(id, digest);
                    let entry = analyse_text(inverted, &texts, language, field, definition);
                    work = entry.words() as usize;
                    inverted.set(id, entry);
                }
            }
            Structure::Tag(inverted) => {
                let entry = split_tags(
                    inverted,
                    &raw.texts(true).ok_or("Invalid JSON type for a TAG field")?,
                    field,
                );
                work = entry.words() as usize;
                inverted.set(id, entry);
            }
            Structure::Numeric(ordered) => {
                let numbers = raw.numbers().ok_or("Invalid numeric value")?;
                work = numbers.len();
                ordered.set(id, numbers.into_iter().map(key_of).collect());
            }
            Structure::Geo(ordered) => {
                let texts = raw
                    .texts(false)
                    .ok_or("Invalid JSON type for a GEO field")?;
                let keys: Option<Keys> = texts
                    .iter()
                    .map(|text| Point::parse(text).map(Point::key))
                    .collect();
                work = texts.len();
                ordered.set(id, keys.ok_or("Invalid geo string")?);
            }
            Structure::Shape(shapes) => {
                self.other_bytes -= shapes.remove(id).map_or(0, |old| old.heap_bytes());
                for text in raw
                    .texts(false)
                    .filter(|texts| texts.len() <= 1)
                    .ok_or("Invalid JSON type for a GEOSHAPE field")?
                {
                    let shape = Shape::parse(&text).ok_or("Invalid WKT of a POINT or POLYGON")?;
                    self.other_bytes += shape.heap_bytes();
                    shapes.insert(id, shape);
                }
            }
            Structure::Vector(vectors) => {
                let blobs = raw
                    .blobs(vectors.space().element)
                    .ok_or("Invalid JSON type for a VECTOR field")?;
                let comparisons = vectors
                    .set(id, &blobs)
                    .ok_or("The vector has the wrong size, or is not finite")?;
                work = 2 * blobs.len() + comparisons / COMPARISONS_PER_MICROSECOND;
            }
        }
        Ok(work)
    }

    pub(super) fn remove(&mut self, id: u32) {
        self.missing.remove(id, &mut self.other_bytes);
        match &mut self.structure {
            Structure::Text(inverted, digests) => {
                inverted.set(id, Entry::default());
                digests.remove(id);
            }
            Structure::Tag(inverted) => inverted.set(id, Entry::default()),
            Structure::Numeric(ordered) | Structure::Geo(ordered) => ordered.set(id, Keys::new()),
            Structure::Shape(shapes) => {
                self.other_bytes -= shapes.remove(id).map_or(0, |old| old.heap_bytes());
            }
            Structure::Vector(vectors) => vectors.remove(id),
        }
    }

    pub(super) fn summarize(&self, summary: &mut Summary) {
        summary.inverted_bytes += size_of::<Self>() + self.other_bytes;
        match &self.structure {
            Structure::Text(inverted, digests) => {
                inverted.summarize(summary);
                summary.document_bytes += digests.heap_bytes();
            }
            Structure::Tag(inverted) => inverted.summarize(summary),
            Structure::Numeric(ordered) | Structure::Geo(ordered) => {
                summary.inverted_bytes += ordered.heap_bytes();
            }
            Structure::Shape(shapes) => summary.inverted_bytes += shapes.heap_bytes(),
            Structure::Vector(vectors) => summary.vector_bytes += vectors.heap_bytes(),
        }
    }

    pub(super) fn missing(&self) -> &Postings {
        &self.missing
    }

    pub(super) fn inverted(&self) -> &Inverted {
        let (Structure::Text(inverted, _) | Structure::Tag(inverted)) = &self.structure else {
            unreachable!("the parser checks the field's type")
        };
        inverted
    }

    pub(super) fn ordered(&self) -> &Ordered {
        let (Structure::Numeric(ordered) | Structure::Geo(ordered)) = &self.structure else {
            unreachable!("the parser checks the field's type")
        };
        ordered
    }

    pub(super) fn shape(&self, id: u32) -> Option<&Shape> {
        if let Structure::Shape(shapes) = &self.structure {
            shapes.get(id)
        } else {
            None
        }
    }

    pub(super) fn vectors(&self) -> Option<&Vectors> {
        if let Structure::Vector(vectors) = &self.structure {
            Some(vectors)
        } else {
            None
        }
    }

    pub(super) fn vectors_mut(&mut self) -> Option<&mut Vectors> {
        if let Structure::Vector(vectors) = &mut self.structure {
            Some(vectors)
        } else {
            None
        }
    }
}

fn digest(texts: &Texts<'_>, language: Language) -> [u8; 16] {
    let parts = [language.name().as_bytes()]
        .into_iter()
        .chain(texts.iter().map(|text| &**text));
    parts
        .fold(0, |digest: u128, part| {
            digest.rotate_left(1) ^ xxh3_128_with_seed(part, digest as u64)
        })
        .to_le_bytes()
}

fn analyse_text(
    inverted: &mut Inverted,
    texts: &Texts<'_>,
    language: Language,
    field: &Field,
    definition: &Definition,
) -> Entry {
    let mut entry = Entry::default();
    for text in texts {
        if entry.words() > 0 {
            entry.skip(POSITIONS_BETWEEN_VALUES);
        }
        if text.is_empty() && field.has(Flag::IndexEmpty) {
            inverted.push(&mut entry, b"");
            entry.end_word();
        }
        language.for_each_word(text, &mut |word| {
            if definition.is_stop_word(word) {
                return;
            }
            inverted.push(&mut entry, word);
            if !field.has(Flag::NoStem)
                && let stem = language.stem(word)
                && stem != word
            {
                inverted.push(&mut entry, &[&[STEM_MARK], &*stem].concat());
            }
            entry.end_word();
        });
    }
    entry
}

fn split_tags(inverted: &mut Inverted, texts: &Texts<'_>, field: &Field) -> Entry {
    let mut entry = Entry::default();
    for tag in texts
        .iter()
        .flat_map(|text| text.split(|byte| Some(*byte) == field.separator()))
    {
        let tag = if field.separator().is_some() {
            tag.trim_ascii()
        } else {
            tag
        };
        if !tag.is_empty() || field.has(Flag::IndexEmpty) {
            inverted.push(
                &mut entry,
                &if field.has(Flag::CaseSensitive) {
                    tag.into()
                } else {
                    fold(tag)
                },
            );
            entry.end_word();
        }
    }
    entry
}
