//! Reads the values of one field from a document.

use crate::Result;
use crate::content::Content;
use crate::meter::Meter;
use crate::vector::Element;
use crate::words::float;
use kevy_json::{Kind, Matches, Value};
use smallvec::{SmallVec, smallvec};
use std::borrow::Cow;

/// About how much memory indexing takes for each value of a JSON document, and for each byte of a string.
const BYTES_PER_VALUE: usize = 48;
const BYTES_PER_TEXT_BYTE: usize = 2;

pub(super) type Texts<'a> = SmallVec<[Cow<'a, [u8]>; 1]>;

/// What a document has at a field's path. Each conversion returns `None` if a value has the wrong type.
pub(super) enum Raw<'a> {
    Hash(Cow<'a, [u8]>),
    /// Without matches, this also stands for a missing field of a hash.
    Json(Matches<'a>),
}

impl<'a> Raw<'a> {
    /// Fails if indexing the matches would exceed what `meter` allows for the document. `is_vector` tells that numbers take less.
    pub(super) fn read(
        content: Content<'a>,
        path: &[u8],
        is_vector: bool,
        meter: &Meter<'_>,
    ) -> Result<Self> {
        let matches = match content {
            Content::Hash(hash) => {
                return Ok(hash
                    .get(path)
                    .map_or(Self::Json(Matches::new()), Self::Hash));
            }
            Content::Json(root) => meter.select(root, path)?,
        };
        let item_bytes = if is_vector {
            size_of::<f64>()
        } else {
            BYTES_PER_VALUE
        };
        for value in &matches {
            let text_bytes = if is_vector { 0 } else { value.memory_bytes() };
            meter.allocate_for_matches(
                BYTES_PER_VALUE + item_bytes * value.len() + BYTES_PER_TEXT_BYTE * text_bytes,
            )?;
        }
        Ok(Self::Json(matches))
    }

    /// What a query gets when it loads the field, in a form from which the value in each dialect follows.
    pub(super) fn value(&self, is_numeric: bool, meter: &Meter<'_>) -> Result<crate::value::Value> {
        use crate::value::Value;
        match self {
            Self::Hash(text) => Ok(Value::from_field(text, is_numeric)),
            Self::Json(matches) => Value::from_matches(matches, meter).map(Value::unlisted),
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
