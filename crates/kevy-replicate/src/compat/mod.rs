//! Released items that kevy no longer uses. They apply the streams of a primary that sends one for each shard.
//!
//! `sink/compat.rs` has the sink's part in that.
#![deprecated(note = "a primary sends one stream, whose entries are applied as they come")]
#![expect(deprecated, reason = "released items have to keep working")]

mod cuts;
pub(crate) mod names;
mod release;
mod search;
mod share;
mod together;

pub(crate) use cuts::CUT;
pub use release::{Contained, Release, ReleasedPart};
pub use together::Together;
