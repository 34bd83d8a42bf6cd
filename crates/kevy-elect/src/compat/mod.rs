//! The election of earlier releases. It is kept for programs that were written against them.
#![deprecated(note = "kevy no longer runs this election; set `[cluster] peers` of a server")]

mod config;
mod election;
mod peer;
mod role;

pub use config::Config;
pub use election::{Election, HandoverRefused, MAX_QUEUED_EFFECTS};
pub use role::{Catching, Handing, Leader, Role};
