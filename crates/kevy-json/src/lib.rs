//! JSON documents: a compact representation, paths and edits.
//!
//! **Internal to kevy:** any item may change in any release.
//!
//! A small [`Document`] is one allocation in the encoding of `packed`. A large array or object is
//! a `container`: a list of chunks that hold its small items in the same encoding, and link to
//! its large ones. An edit therefore moves only the bytes of one chunk. Copies of a document share
//! their chunks until one is changed.
//!
//! An *item* is an element of an array or a member of an object, and its *position* counts from 0.
//! A *location* is the list of positions that leads from the root to a value.
#![no_std]
#![forbid(unsafe_code)]
#![expect(
    missing_docs,
    clippy::missing_errors_doc,
    reason = "only the engine calls this crate"
)]

extern crate alloc;

mod builder;
mod chunk;
mod container;
mod document;
mod heap;
mod limits;
mod name_index;
mod number;
mod packed;
mod parse;
mod path;
mod pieces;
mod print;
mod value;

pub use document::{Document, Removed};
pub(crate) use limits::MAX_TEXT_DEPTH;
pub use limits::{Budget, MAX_DEPTH, is_syntax_error};
pub use number::{Number, Precision};
pub use parse::{Parsed, Strictness, parse};
pub use path::{Ending, Matches, Path, Target, Targets, path_to, push_name};
pub use pieces::{CommandPieces, TextPieces};
pub use print::{Layout, Printer};
pub use value::{Kind, Value};
