//! Reads the values of one field from a document.

use crate::content::{Content, select};
use crate::vector::Element;
use crate::words::float;
use kevy_json::{Kind, Matches, Value};
use smallvec::{SmallVec, smallvec};
use std::borrow::Cow;

pub(super) type Texts<'a> = SmallVec<[Cow<'a, [u8]>; 1]>;

/// What a document has at a field's path. Each conversion returns `None` if a value has the wrong type.
pub(super) enum Raw<'a> {
    Hash(Cow<'a, [u8]>),
    /// Without matches, this also stands for a missing field of a hash.
    Json(Matches<'a>),
}

impl<'a> Raw<'a> {
    pub(super) fn read(content: Content<'a>, path: &[u8]) -> Option<Self> {
        match content {
            Content::Hash(hash) => Some(
                hash.get(path)
                    .map_or(Self::Json(Matches::new()), Self::Hash),
            ),
            Content::Json(root) => select(root, path).ok().map(Self::Json),
        }
    }

    pub(super) fn is_missing(&self) -> bool {
        matches!(self, Self::Json(matches) if matches.is_empty())
    }

    pub(super) fn texts(self, allows_booleans: bool) -> Option<Texts<'a>> {
        let text = |value: Value<'a>| {
            let boolean = || {
                (allows_booleans && value.kind() == Kind::Boolean).then(|| value.to_text().into())
            };
            value.as_string().map(Cow::Borrowed).or_else(boolean)
        };
        match self {
            Self::Hash(text) => Some(smallvec![text]),
            Self::Json(matches) => flatten(matches).into_iter().map(text).collect(),
        }
    }

    pub(super) fn numbers(self) -> Option<SmallVec<[f64; 1]>> {
        match self {
            Self::Hash(text) => Some(smallvec![float(&text)?]),
            Self::Json(matches) => flatten(matches)
                .iter()
                .map(|value| Some(value.as_number()?.to_f64()))
                .collect(),
        }
    }

    pub(super) fn blobs(self, element: Element) -> Option<Texts<'a>> {
        let blob = |array: &Value<'_>| {
            if array.kind() != Kind::Array {
                return None;
            }
            let mut blob = Vec::new();
            for (_, item) in array.items() {
                element.push(item.as_number()?.to_f64(), &mut blob);
            }
            Some(blob.into())
        };
        match self {
            Self::Hash(blob) => Some(smallvec![blob]),
            Self::Json(matches) => matches
                .iter()
                .filter(|value| value.kind() != Kind::Null)
                .map(blob)
                .collect(),
        }
    }
}

/// Replaces arrays with their elements, and drops nulls.
fn flatten(matches: Matches<'_>) -> Matches<'_> {
    let mut values = Matches::new();
    for value in matches {
        if value.kind() == Kind::Array {
            values.extend(value.items().map(|(_, item)| item));
        } else {
            values.push(value);
        }
    }
    values.retain(|value| value.kind() != Kind::Null);
    values
}
