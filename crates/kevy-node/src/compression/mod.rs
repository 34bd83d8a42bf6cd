//! The codec that compresses values in memory: Zstandard, with dictionaries that all stores share (decision 0034).
//!
//! The keyspace chooses the values. This module sorts them into [classes](Class), each of which has one current dictionary, and
//! [renews](renewal) that when the data changes. Dictionaries are never stored or sent.

mod codec;
mod dictionaries;
mod renewal;
mod trainer;
mod zstandard;

pub(crate) use codec::StoreCodec;
pub(crate) use dictionaries::{Dictionaries, Reserve, Training};
pub use kevy_engine::compression::{
    Kind, LONGEST_BYTES, SHORTEST_BYTES, is_worthwhile, looks_random, stored_bytes,
};
pub use zstandard::{Encoder, Samples};

/// Values that are alike enough to share a dictionary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// A string that holds JSON.
    JsonText,
    /// A string that holds HTML or XML.
    Markup,
    /// Any other text.
    Text,
    /// A string that is not text.
    Binary,
    /// A small hash.
    Hash,
    /// A JSON document.
    Document,
}

impl Class {
    const ALL: [Self; 6] = [
        Self::JsonText,
        Self::Markup,
        Self::Text,
        Self::Binary,
        Self::Hash,
        Self::Document,
    ];
    const COUNT: usize = Self::ALL.len();

    /// Classifies a value by its type and its first bytes.
    pub fn of(kind: Kind, value: &[u8]) -> Self {
        let start = &value[..value.len().min(32)];
        let is_control = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
        match (kind, start.trim_ascii_start().first()) {
            (Kind::Hash, _) => Self::Hash,
            (Kind::Json, _) => Self::Document,
            _ if start.iter().any(is_control) => Self::Binary,
            (Kind::String, Some(b'{' | b'[')) => Self::JsonText,
            (Kind::String, Some(b'<')) => Self::Markup,
            (Kind::String, _) => Self::Text,
        }
    }
}
