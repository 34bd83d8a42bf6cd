//! Keeps the index of one field up to date.

use super::extract::{Raw, Texts};
use super::inverted::{Entry, Inverted};
use super::ordered::{Keys, Ordered, key_of, number_of};
use crate::column::Column;
use crate::content::Content;
use crate::definition::{Definition, Field, FieldKind, Flag, Summary};
use crate::geo::Point;
use crate::meter::Meter;
use crate::postings::Postings;
use crate::shape::Shape;
use crate::text::{Language, STEM_MARK, fold};
use crate::value::Value;
use crate::vector::Vectors;
use std::sync::Arc;

/// The gap in word positions between the strings of a JSON array, so that a phrase cannot match across two of them.
const POSITIONS_BETWEEN_VALUES: u32 = 100;
/// About how many vector comparisons take a microsecond. It converts work on HNSW graphs into time.
pub(super) const COMPARISONS_PER_MICROSECOND: usize = 8;

const TOO_COSTLY: &str = "The JSONPaths exceed the limit of 4 million steps plus 8 for each byte of the document, or of 64 MiB plus 16 times its size";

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
    /// The values of a field that [keeps them](Field::keeps_values), except those that follow from `structure`, such as a number.
    values: Column<Value>,
    value_bytes: usize,
    /// The documents whose value in a numeric field is not their first number, because it is a JSON array.
    irregular: Postings,
    /// The memory of `missing`, `irregular` and shapes.
    other_bytes: usize,
}

impl FieldIndex {
    pub(super) fn new(field: &Field) -> Self {
        let inverted = || Inverted::new(field.has(Flag::SuffixTrie));
        let structure = match field.kind() {
            FieldKind::Text => Structure::Text(inverted(), Column::default()),
            FieldKind::Tag => Structure::Tag(inverted()),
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
            values: Column::default(),
            value_bytes: 0,
            irregular: Postings::default(),
            other_bytes: 0,
        }
    }

    /// Indexes the field of a document. Returns the estimated microseconds that took, or why the value is invalid.
    pub(super) fn put(
        &mut self,
        id: u32,
        content: Content<'_>,
        (field, definition): (&Field, &Definition),
        meter: &Meter<'_>,
    ) -> Result<usize, &'static str> {
        let is_vector = matches!(field.kind(), FieldKind::Vector(..));
        let raw = Raw::read(content, field.path(), is_vector, meter).map_err(|_| TOO_COSTLY)?;
        let value = (field.keeps_values()).then(|| raw.value(field.is_numeric(), meter));
        let value = value.transpose().map_err(|_| TOO_COSTLY)?;
        if raw.is_missing() && field.has(Flag::IndexMissing) {
            self.missing.insert(id, &mut self.other_bytes);
        } else {
            self.missing.remove(id, &mut self.other_bytes);
        }
        let work = self.put_raw(
            id,
            raw,
            || definition.language_of(content, meter),
            (field, definition),
        )?;
        if let Some(value) = value {
            self.keep(id, value);
        }
        Ok(work)
    }

    fn put_raw(
        &mut self,
        id: u32,
        raw: Raw<'_>,
        language: impl FnOnce() -> Language,
        (field, definition): (&Field, &Definition),
    ) -> Result<usize, &'static str> {
        let mut work = 0;
        match &mut self.structure {
            _ if field.has(Flag::NoIndex) => {}
            Structure::Text(inverted, digests) => {
                let texts = raw
                    .texts(false)
                    .ok_or("Invalid JSON type for a TEXT field")?;
                let language = language();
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

    fn keep(&mut self, id: u32, value: Value) {
        self.forget_value(id);
        let derived = self.derived_value(id);
        if value.spelling() == derived.spelling() {
            return;
        }
        if matches!(self.structure, Structure::Numeric(_)) && value != derived {
            self.irregular.insert(id, &mut self.other_bytes);
        }
        self.value_bytes += value.memory_bytes() - size_of::<Value>();
        self.values.insert(id, value);
    }

    fn forget_value(&mut self, id: u32) {
        if let Some(old) = self.values.remove(id) {
            self.value_bytes -= old.memory_bytes() - size_of::<Value>();
            self.irregular.remove(id, &mut self.other_bytes);
        }
    }

    #[inline]
    pub(super) fn prefetch_values(&self, ids: &[u32]) {
        for id in ids {
            self.values.prefetch(*id);
            match &self.structure {
                Structure::Tag(inverted) => inverted.prefetch_entry(*id),
                Structure::Numeric(ordered) => ordered.prefetch(*id),
                Structure::Text(..)
                | Structure::Geo(_)
                | Structure::Shape(_)
                | Structure::Vector(_) => {}
            }
        }
        for id in ids.iter().take_while(|_| self.value_bytes > 0) {
            if let Some(Value::Text(text)) = self.values.get(*id) {
                prefetch_index::prefetch_index(text, 0);
            }
        }
    }

    /// The value of a document, as [`Raw::value`] gave it.
    #[inline]
    pub(super) fn value(&self, id: u32) -> Value {
        (self.values.get(id)).map_or_else(|| self.derived_value(id), Value::clone)
    }

    #[inline]
    fn derived_value(&self, id: u32) -> Value {
        let value = match &self.structure {
            Structure::Tag(inverted) => inverted
                .only_term(id)
                .map(|text| Value::Text(Arc::clone(text))),
            Structure::Numeric(ordered) => {
                (ordered.keys(id).first()).map(|key| Value::Stored(number_of(*key), Box::default()))
            }
            Structure::Text(..)
            | Structure::Geo(_)
            | Structure::Shape(_)
            | Structure::Vector(_) => None,
        };
        value.unwrap_or_default()
    }

    /// Whether the values of a numeric field sort like the first number of each document.
    pub(super) fn is_regular(&self) -> bool {
        self.irregular.len() == 0
    }

    pub(super) fn remove(&mut self, id: u32) {
        self.forget_value(id);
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
        summary.value_bytes += self.values.heap_bytes() + self.value_bytes;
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
    parts.fold(0, crate::definition::digest).to_le_bytes()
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
