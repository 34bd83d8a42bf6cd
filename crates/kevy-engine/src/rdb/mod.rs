//! Redis's format for values: what RDB files hold and `DUMP` payloads carry.
//!
//! * [`decode`]: a value from any [`Kind`] that Redis has written up to version 8.8, or Valkey up to 9.1. Arrays and most modules are
//!   [`UnsupportedType`]s.
//! * [`encode`]: a value in the kinds that Redis 7.0 reads (RDB version 10); only a hash whose fields have deadlines needs
//!   Redis 7.4 (version 12).
//! * [`payload`]: the footer that makes a `DUMP` payload of a value.
//! * [`file`]: the keys and their deadlines around the values; values look the same there.
//!
//! Input is validated as under Redis's `sanitize-dump-payload yes`: lengths, counts, order and
//! duplicates. Invalid input causes an error, never a panic, and no memory is allocated from a
//! declared length alone.

mod decode;
pub(crate) mod element;
mod encode;
pub mod file;
mod intset;
mod kind;
mod listpack;
mod lzf;
pub(crate) mod module;
pub mod payload;
pub(crate) mod pieces;
mod primitive;
mod stream;
#[cfg(test)]
mod tests;
mod unsupported;
mod ziplist;
mod zipmap;

pub use decode::{Decoded, decode};
pub use element::Element;
pub use encode::Encoded;
pub(crate) use encode::Serialized;
pub use kind::{Kind, is_newer};
pub(crate) use primitive::put_length;
pub use primitive::{Reader, put_string};
pub use unsupported::UnsupportedType;
