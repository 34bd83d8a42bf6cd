//! The traits through which this crate reads a shard's hashes and JSON documents.

use crate::Result;
use crate::meter::Meter;
use crate::value::Value;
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

/// The cost of finding a document in its shard, in steps of the meter.
const LOOKUP_STEPS: usize = 16;

impl Env<'_> {
    /// Calls `visit` with the document at `key`, if there is one.
    pub(crate) fn read(
        &self,
        key: &[u8],
        meter: &Meter<'_>,
        mut visit: impl FnMut(Content<'_>) -> Result<()>,
    ) -> Result<()> {
        let mut outcome = meter.spend(LOOKUP_STEPS);
        if outcome.is_ok() {
            self.source.read(key, &mut |content| {
                meter.begin_document(content);
                outcome = visit(content);
            });
        }
        outcome
    }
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
    pub(crate) fn value(self, path: &[u8], is_numeric: bool, meter: &Meter<'_>) -> Result<Value> {
        Ok(match self {
            Self::Hash(hash) => {
                (hash.get(path)).map_or(Value::Missing, |text| Value::from_field(&text, is_numeric))
            }
            Self::Json(root) => (meter.select(root, path)?.first())
                .map_or(Value::Missing, |value| Value::from_json(*value)),
        })
    }
}
