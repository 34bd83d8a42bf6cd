//! The values of rows and expressions.

use crate::text::fold;
use crate::words::{float, parse};
use kevy_json::Kind;
use kevy_proto::resp::Encoder;
use std::borrow::Cow;
use std::cmp::Ordering;

/// The significant digits of a computed number in a reply, as in Redis.
const DIGITS: i32 = 12;

/// Values are ordered by type first: numbers, texts, lists, and then absent values.
#[derive(Clone, Debug, Default)]
pub(crate) enum Value {
    /// The document lacks this field. Unlike a null, it is left out of replies.
    #[default]
    Missing,
    Null,
    Number(f64),
    /// A number from a document, with a text that keeps all its digits.
    Stored(f64, Box<[u8]>),
    Text(Box<[u8]>),
    List(Box<[Self]>),
    /// The result of a JSONPath in dialect 3. Expressions use the first match, and replies show the JSON array of all matches.
    Matches(Box<Self>, Box<[u8]>),
}

impl Value {
    pub(crate) fn stored(number: f64, text: &[u8]) -> Self {
        let is_verbatim = text.contains(&b'e') || parse::<i128>(text).is_some();
        Self::Stored(
            number,
            if is_verbatim {
                text.into()
            } else {
                number.to_string().into_bytes().into()
            },
        )
    }

    pub(crate) fn from_json(value: kevy_json::Value<'_>) -> Self {
        if let Some(text) = value.as_string() {
            Self::Text(text.into())
        } else if let Some(number) = value.as_number() {
            Self::stored(number.to_f64(), &value.to_text())
        } else if value.kind() == Kind::Null {
            Self::Null
        } else if value.kind() == Kind::Boolean {
            Self::boolean(value.is_true())
        } else {
            Self::Text(value.to_text().into())
        }
    }

    pub(crate) fn boolean(is_true: bool) -> Self {
        Self::Number(f64::from(is_true))
    }

    /// The value with its text in lower case.
    pub(crate) fn folded(self) -> Self {
        if let Self::Text(text) = &self {
            Self::Text(fold(text).into())
        } else {
            self
        }
    }

    /// The value that expressions and comparisons use in place of this one.
    fn operand(&self) -> &Self {
        if let Self::Matches(first, _) = self {
            first
        } else {
            self
        }
    }

    pub(crate) fn is_absent(&self) -> bool {
        matches!(self.operand(), Self::Missing | Self::Null)
    }

    pub(crate) fn is_number(&self) -> bool {
        matches!(self.operand(), Self::Number(_) | Self::Stored(..))
    }

    pub(crate) fn is_true(&self) -> bool {
        match self {
            Self::Missing | Self::Null => false,
            Self::Number(number) | Self::Stored(number, _) => *number != 0.0,
            Self::Text(text) => !text.is_empty(),
            Self::List(items) => !items.is_empty(),
            Self::Matches(first, _) => first.is_true(),
        }
    }

    /// The number that the value is, or that its text spells.
    pub(crate) fn number(&self) -> Option<f64> {
        match self {
            Self::Number(number) | Self::Stored(number, _) => Some(*number),
            Self::Text(text) => float(text),
            Self::Matches(first, _) => first.number(),
            Self::Missing | Self::Null | Self::List(_) => None,
        }
    }

    pub(crate) fn text(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Number(number) => Some(format_number(*number).into_bytes().into()),
            Self::Text(text) | Self::Stored(_, text) => Some(Cow::Borrowed(text)),
            Self::Matches(first, _) => first.text(),
            Self::Missing | Self::Null | Self::List(_) => None,
        }
    }

    /// The items of a list, or else the value itself.
    pub(crate) fn items(&self) -> &[Self] {
        if let Self::List(items) = self {
            items
        } else {
            std::slice::from_ref(self)
        }
    }

    /// The order of `SORTBY`, which puts absent values last in both directions.
    pub(crate) fn sort_order(&self, other: &Self, is_descending: bool) -> Ordering {
        if is_descending && !self.is_absent() && !other.is_absent() {
            other.cmp(self)
        } else {
            self.cmp(other)
        }
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + match self {
                Self::Missing | Self::Null | Self::Number(_) => 0,
                Self::Text(text) | Self::Stored(_, text) => text.len(),
                Self::Matches(first, all) => first.memory_bytes() + all.len(),
                Self::List(items) => items.iter().map(Self::memory_bytes).sum(),
            }
    }

    pub(crate) fn write(&self, out: &mut Encoder<'_>) {
        if let Self::List(items) = self {
            out.array(items.len());
            items.iter().for_each(|item| item.write(out));
        } else if let Self::Matches(_, all) = self {
            out.bulk(all);
        } else {
            out.bulk_or_null(self.text().as_deref());
        }
    }

    fn type_rank(&self) -> u8 {
        match self {
            Self::Number(_) | Self::Stored(..) => 0,
            Self::Text(_) => 1,
            Self::List(_) => 2,
            Self::Missing | Self::Null => 3,
            Self::Matches(first, _) => first.type_rank(),
        }
    }
}

impl Ord for Value {
    fn cmp(&self, other: &Self) -> Ordering {
        match (self.operand(), other.operand()) {
            (Self::Number(a) | Self::Stored(a, _), Self::Number(b) | Self::Stored(b, _)) => a
                .partial_cmp(b)
                .unwrap_or_else(|| a.is_nan().cmp(&b.is_nan())),
            (Self::Text(a), Self::Text(b)) => a.cmp(b),
            (Self::List(a), Self::List(b)) => a.cmp(b),
            _ => self.type_rank().cmp(&other.type_rank()),
        }
    }
}

impl PartialOrd for Value {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Value {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

/// Prints an integer in full, and any other number like C's `%.12g`.
fn format_number(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() < i64::MAX as f64 {
        return (number as i64).to_string();
    }
    let scientific = format!("{number:.*e}", DIGITS as usize - 1);
    let Some((mantissa, exponent)) = scientific.split_once('e') else {
        return scientific.to_ascii_lowercase();
    };
    let exponent: i32 = exponent.parse().expect("an exponent is an integer");
    if (-4..DIGITS).contains(&exponent) {
        return scientific.parse().unwrap_or(number).to_string();
    }
    let mantissa = mantissa.trim_end_matches('0').trim_end_matches('.');
    format!("{mantissa}e{exponent:+03}")
}
