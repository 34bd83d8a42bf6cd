//! A borrowed JSON value.

use crate::chunk::{Chunk, Run};
use crate::container::Container;
use crate::document::{Large, items_of};
use crate::packed::{self, ARRAY, F32, F64, FALSE, NULL, OBJECT, STRING, TRUE, ZERO};
use crate::{Document, Number};
use alloc::sync::Arc;

/// A document, or any value within it.
#[derive(Clone, Copy, Debug)]
pub struct Value<'a>(Form<'a>);

#[derive(Clone, Copy, Debug)]
enum Form<'a> {
    Packed(&'a [u8]),
    Large(&'a Large),
}

/// The type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Null,
    Boolean,
    Integer,
    Float,
    String,
    Array,
    Object,
}

impl Kind {
    /// The name that `JSON.TYPE` replies.
    pub fn name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Integer => "integer",
            Self::Float => "number",
            Self::String => "string",
            Self::Array => "array",
            Self::Object => "object",
        }
    }

    /// Whether this is an array or an object.
    #[inline]
    pub fn has_items(self) -> bool {
        matches!(self, Self::Array | Self::Object)
    }
}

impl<'a> Value<'a> {
    pub(crate) const NULL: Self = Self(Form::Packed(&[NULL]));

    #[inline]
    pub(crate) fn packed(bytes: &'a [u8]) -> Self {
        Self(Form::Packed(bytes))
    }

    #[inline]
    pub(crate) fn large(large: &'a Large) -> Self {
        Self(Form::Large(large))
    }

    #[inline]
    pub fn kind(self) -> Kind {
        match self.0 {
            Form::Packed(bytes) => match bytes[0] {
                ..ZERO | STRING => Kind::String,
                NULL => Kind::Null,
                FALSE | TRUE => Kind::Boolean,
                F32 | F64 => Kind::Float,
                ARRAY => Kind::Array,
                OBJECT => Kind::Object,
                _ => Kind::Integer,
            },
            Form::Large(Large::String(_)) => Kind::String,
            Form::Large(Large::Container(container)) if container.is_object() => Kind::Object,
            Form::Large(Large::Container(_)) => Kind::Array,
        }
    }

    #[inline]
    pub fn is_true(self) -> bool {
        matches!(self.0, Form::Packed([TRUE]))
    }

    #[inline]
    pub fn as_number(self) -> Option<Number> {
        self.as_packed().and_then(packed::number)
    }

    /// The UTF-8 of a string, without escapes.
    #[inline]
    pub fn as_string(self) -> Option<&'a [u8]> {
        match self.0 {
            Form::Packed(bytes @ [0..ZERO | STRING, ..]) => Some(packed::split_string(bytes).0),
            Form::Large(Large::String(text)) => Some(text),
            Form::Packed(_) | Form::Large(_) => None,
        }
    }

    #[inline]
    pub(crate) fn as_packed(self) -> Option<&'a [u8]> {
        match self.0 {
            Form::Packed(bytes) => Some(bytes),
            Form::Large(_) => None,
        }
    }

    #[inline]
    pub(crate) fn as_container(self) -> Option<&'a Container> {
        match self.0 {
            Form::Large(Large::Container(container)) => Some(container),
            Form::Packed(_) | Form::Large(_) => None,
        }
    }

    /// The number of items, which is 0 unless this is an array or object.
    #[inline]
    pub fn len(self) -> usize {
        match self.as_packed() {
            Some([ARRAY | OBJECT, count, ..]) => usize::from(*count),
            _ => self.as_container().map_or(0, Container::len),
        }
    }

    #[inline]
    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// Iterates over the (name, value) pairs of an object or array. Array elements have an empty name.
    #[inline]
    pub fn items(self) -> impl Iterator<Item = (&'a [u8], Self)> {
        self.items_from(0)
    }

    /// The items from `position` on.
    #[inline]
    pub fn items_from(self, position: usize) -> impl Iterator<Item = (&'a [u8], Self)> {
        let (run, later) = match self.0 {
            Form::Packed(bytes) if position < self.len() => {
                (items_of(bytes).starting_at(position), &[][..])
            }
            Form::Large(Large::Container(container)) if position < container.len() => {
                container.items_from(position)
            }
            Form::Packed(_) | Form::Large(_) => Default::default(),
        };
        Items { run, later }
    }

    /// The name and the value of the item at `position`.
    #[inline]
    pub fn item(self, position: usize) -> Option<(&'a [u8], Self)> {
        self.items_from(position).next()
    }

    /// The position and the value of an object's member.
    pub(crate) fn member(self, name: &[u8]) -> Option<(usize, Self)> {
        match self.as_packed() {
            Some(bytes @ [OBJECT, ..]) => items_of(bytes).member(name),
            _ => self
                .as_container()
                .filter(|container| container.is_object())?
                .member(name),
        }
    }

    /// The memory that the value takes within its document.
    #[inline]
    pub fn memory_bytes(self) -> usize {
        match self.0 {
            Form::Packed(bytes) => bytes.len(),
            Form::Large(large) => large.heap_bytes(),
        }
    }

    /// A copy in which the members of every object are sorted by name.
    pub fn to_sorted(self) -> Document {
        if self.is_empty() {
            return self.to_document();
        }
        let is_object = self.kind() == Kind::Object;
        let (mut sorted, mut items) = (
            Document::empty(is_object),
            self.items().collect::<alloc::vec::Vec<_>>(),
        );
        // Array elements keep their order, because their names are all empty and the sort is stable.
        items.sort_by_key(|(name, _)| *name);
        for (position, (name, item)) in items.into_iter().enumerate() {
            if is_object {
                sorted.add_member(name, item.to_sorted().root());
            } else {
                sorted.insert(position, item.to_sorted().root());
            }
        }
        sorted
    }

    pub fn to_document(self) -> Document {
        match self.0 {
            Form::Packed(bytes) => Document::of_packed(bytes.to_vec()),
            Form::Large(large) => Document::of_large(large.clone()),
        }
    }
}

/// Structural equality. The order of object members is ignored, and an integer never equals a float.
impl PartialEq for Value<'_> {
    fn eq(&self, other: &Self) -> bool {
        if self.kind() != other.kind() || self.len() != other.len() {
            return false;
        }
        match self.kind() {
            Kind::Null | Kind::Boolean => self.is_true() == other.is_true(),
            Kind::Integer | Kind::Float => self.as_number() == other.as_number(),
            Kind::String => self.as_string() == other.as_string(),
            Kind::Array => self.items().eq(other.items()),
            Kind::Object => self
                .items()
                .all(|(name, value)| other.member(name).is_some_and(|(_, found)| found == value)),
        }
    }
}

struct Items<'a> {
    run: Run<'a>,
    later: &'a [Arc<Chunk>],
}

impl<'a> Iterator for Items<'a> {
    type Item = (&'a [u8], Value<'a>);

    #[expect(
        clippy::inline_always,
        reason = "a call returns the item through memory"
    )]
    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(item) = self.run.next() {
                return Some(item);
            }
            self.run = self.later.split_off_first()?.items();
        }
    }
}
