//! The values of rows and expressions.

use crate::Result;
use crate::meter::Meter;
use crate::text::fold;
use crate::words::{float, parse};
use kevy_json::Kind;
use kevy_proto::resp::Encoder;
use std::borrow::Cow;
use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The significant digits of a computed number in a reply, as in Redis.
const DIGITS: i32 = 12;
/// An integer with at most this many characters is exact as a float.
const EXACT_DIGITS: usize = 15;

/// Values are ordered by type first: numbers, texts, lists, and then absent values.
#[derive(Clone, Debug, Default)]
pub(crate) enum Value {
    /// The document lacks this field. Unlike a null, it is left out of replies.
    #[default]
    Missing,
    Null,
    Number(f64),
    /// A number from a document, which keeps all its digits. It has a text only if printing the number would give another.
    Stored(f64, Box<[u8]>),
    Text(Arc<[u8]>),
    List(Box<[Self]>),
    /// The result of a JSONPath in dialect 3. Expressions use the first match, and replies show the JSON array of all matches.
    Matches(Box<Self>, Box<[u8]>),
}

impl Value {
    fn stored(number: f64, text: &[u8]) -> Self {
        let is_plain = text.len() <= EXACT_DIGITS
            && matches!(text, [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
        let is_verbatim = text.contains(&b'e') || (!is_plain && parse::<i128>(text).is_some());
        Self::Stored(
            number,
            if is_verbatim {
                text.into()
            } else {
                Box::default()
            },
        )
    }

    pub(crate) fn from_field(text: &[u8], is_numeric: bool) -> Self {
        match is_numeric.then(|| float(text)).flatten() {
            Some(number) => Self::stored(number, text),
            None => Self::Text(text.into()),
        }
    }

    /// The value of a JSONPath in dialect 3.
    pub(crate) fn from_matches(
        matches: &[kevy_json::Value<'_>],
        meter: &Meter<'_>,
    ) -> Result<Self> {
        let Some(first) = matches.first() else {
            return Ok(Self::Missing);
        };
        let mut text = Vec::new();
        for value in matches {
            meter.allocate_for_matches(value.memory_bytes())?;
            meter.spend(1 + value.memory_bytes() / 16)?;
            text.push(if text.is_empty() { b'[' } else { b',' });
            text.extend(value.to_text());
        }
        text.push(b']');
        Ok(Self::Matches(Self::from_json(*first).into(), text.into()))
    }

    /// The first match alone, if [`Value::listed`] makes the same value of that again.
    pub(crate) fn unlisted(self) -> Self {
        if matches!(&self, Self::Matches(first, all) if first.as_only_match() == **all) {
            self.into_first()
        } else {
            self
        }
    }

    /// Reverses [`Value::unlisted`].
    pub(crate) fn listed(self) -> Self {
        if let Self::Missing | Self::Matches(..) = self {
            return self;
        }
        let all = self.as_only_match();
        Self::Matches(self.into(), all.into())
    }

    fn as_only_match(&self) -> Vec<u8> {
        let quote: &[u8] = if let Self::Text(_) = self { b"\"" } else { b"" };
        [
            b"[",
            quote,
            self.text().as_deref().unwrap_or(b"null"),
            quote,
            b"]",
        ]
        .concat()
    }

    /// The value of a JSONPath before dialect 3.
    pub(crate) fn into_first(self) -> Self {
        if let Self::Matches(first, _) = self {
            *first
        } else {
            self
        }
    }

    /// What tells equal values apart in a reply, such as `1` and `1e0`.
    #[inline]
    pub(crate) fn spelling(&self) -> (u8, u64, &[u8]) {
        match self {
            Self::Missing => (0, 0, b""),
            Self::Number(number) => (2, number.to_bits(), b""),
            Self::Stored(number, text) => (3, number.to_bits(), text),
            Self::Text(text) => (4, 0, text),
            Self::List(_) => (5, 0, b""),
            Self::Matches(_, all) => (6, 0, all),
            // A group of missing values and JSON nulls is named after the latter.
            Self::Null => (7, 0, b""),
        }
    }

    /// Whether this value should stand for itself and the equal value `other`. The choice does not depend on which was seen first.
    #[inline]
    pub(crate) fn is_preferred_to(&self, other: &Self) -> bool {
        !matches!((self, other), (Self::Text(_), Self::Text(_)))
            && self.spelling() < other.spelling()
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
        let Self::Text(text) = &self else {
            return self;
        };
        if !text.is_ascii() {
            Self::Text(fold(text).into())
        } else if text.iter().any(u8::is_ascii_uppercase) {
            Self::Text(text.iter().map(u8::to_ascii_lowercase).collect())
        } else {
            self
        }
    }

    /// The value that expressions and comparisons use in place of this one.
    #[inline]
    pub(crate) fn operand(&self) -> &Self {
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
            Self::Stored(number, text) if text.is_empty() => {
                Some(number.to_string().into_bytes().into())
            }
            Self::Stored(_, text) => Some(Cow::Borrowed(text)),
            Self::Text(text) => Some(Cow::Borrowed(text)),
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
                Self::Stored(_, text) => text.len(),
                Self::Text(text) => crate::column::shared_bytes(text),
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
    #[inline]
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
    #[inline]
    fn eq(&self, other: &Self) -> bool {
        if let (Self::Text(a), Self::Text(b)) = (self, other) {
            return Arc::ptr_eq(a, b) || a == b;
        }
        self.cmp(other).is_eq()
    }
}

impl Eq for Value {}

impl Hash for Value {
    #[inline]
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self.operand() {
            Self::Text(text) => state.write(text),
            // Adding zero turns -0 into 0.
            Self::Number(number) | Self::Stored(number, _) => {
                state.write_u64(if number.is_nan() {
                    1
                } else {
                    (number + 0.0).to_bits()
                });
            }
            Self::List(items) => items.hash(state),
            Self::Missing | Self::Null | Self::Matches(..) => {}
        }
    }
}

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
