//! The member of earlier releases, with their protocol for scopes. It is kept for programs that were written against them.
#![expect(deprecated, reason = "released items have to keep working")]
#![deprecated(note = "kevy no longer speaks this protocol; join a group with `kevy-embedded`")]

mod context;
mod electors;
mod feeds;
mod follower;
mod heartbeats;
mod links;
mod log;
mod member;
mod moves;
mod names;
mod report;
mod source;
mod storage;
mod survey;
mod writers;

pub use feeds::{Feeds, Recorder, Written};
pub use member::Member;
