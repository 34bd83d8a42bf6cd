//! Search indexes over hashes and JSON documents: the logic of the `FT.*` commands.
//!
//! **Internal to kevy:** any item may change in any release.
//!
//! All shards share a [`Definition`], and each has an [`Index`] of its own keys. A [`Request`] runs in steps:
//!
//! 1. If it [needs statistics](Request::needs_statistics), each index [adds its own](Index::add_statistics).
//! 2. Each index [finds](Index::search) its best documents or its groups, as a [`Part`].
//! 3. Optionally, [`Request::trim`] drops those that will not be returned.
//! 4. Each index [loads](Index::load) the fields of its part. The shard must not change between steps 2 and 4.
//! 5. [`Request::merge`] combines the parts into an [`Answer`].
//!
//! Only [`Index::read_step`] needs the documents if step 2 is [`Index::find`], so that the rest can run on a clone of the index.
//!
//! Scores use the statistics of all shards, and ties are ordered by key. So an answer does not depend on how
//! the keys are divided, except for the neighbours that an HNSW graph misses.
#![forbid(unsafe_code)]
#![expect(
    missing_docs,
    clippy::missing_errors_doc,
    clippy::missing_panics_doc,
    reason = "only the engine calls this crate"
)]

mod aggregate;
mod answer;
mod column;
mod content;
mod cursors;
mod definition;
mod geo;
mod index;
mod limits;
mod memory;
mod meter;
mod postings;
mod query;
mod request;
mod row;
mod shape;
mod text;
mod value;
mod vector;
mod words;

pub use answer::Answer;
pub use content::{Content, Env, Hash, Source};
pub use cursors::{Cursor, Cursors, Lookup};
pub use definition::{Definition, INDEX_EXISTS, Summary, Synonyms, unknown_index};
pub use index::{Compaction, GraphCursor, Index, Scorer, Statistics};
pub use memory::{Account, Pool};
pub use meter::TIMEOUT;
pub use request::{Defaults, Part, Request, WordList};

type Result<T, E = kevy_proto::resp::ErrorReply> = std::result::Result<T, E>;
