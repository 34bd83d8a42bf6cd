//! The traits through which this crate reads a shard's hashes and JSON documents.

use crate::Result;
use crate::value::Value;
use crate::words::float;
use kevy_json::{Budget, Matches, Path};
use std::borrow::Cow;

/// The time and the keys that the server or embedded store supplies for running a request.
#[derive(Clone, Copy)]
pub struct Env<'a> {
    /// The current Unix time. Documents that have expired by then are treated as absent.
    pub now_ms: u64,
    pub source: &'a dyn Source,
    /// Whether the request has used up its time.
    pub is_late: &'a dyn Fn() -> bool,
}

/// The keys of one shard.
pub trait Source {
    /// Calls `visit` with the value of `key`, if it is a hash or a JSON document.
    fn read(&self, key: &[u8], visit: &mut dyn FnMut(Content<'_>));
}

/// The fields of a hash.
pub trait Hash {
    fn get(&self, field: &[u8]) -> Option<Cow<'_, [u8]>>;
    fn for_each(&self, visit: &mut dyn FnMut(&[u8], &[u8]));
}

/// The value of a key.
#[derive(Clone, Copy)]
pub enum Content<'a> {
    Hash(&'a dyn Hash),
    Json(kevy_json::Value<'a>),
}

impl Content<'_> {
    /// The field of a hash, or the first match of a JSONPath.
    pub(crate) fn value(self, path: &[u8], is_numeric: bool) -> Result<Value> {
        Ok(match self {
            Self::Hash(hash) => hash.get(path).map_or(Value::Missing, |text| {
                match is_numeric.then(|| float(&text)).flatten() {
                    Some(number) => Value::stored(number, &text),
                    None => Value::Text(text.into()),
                }
            }),
            Self::Json(root) => select(root, path)?
                .first()
                .map_or(Value::Missing, |value| Value::from_json(*value)),
        })
    }
}

/// The matches of a JSONPath. A name without `$` matches nothing.
pub(crate) fn select<'a>(root: kevy_json::Value<'a>, path: &[u8]) -> Result<Matches<'a>> {
    if !path.starts_with(b"$") {
        return Ok(Matches::new());
    }
    let mut budget = Budget::of(None);
    Path::parse(path, &budget)?.select(root, &mut budget)
}
