//! The election of earlier releases. It is kept for programs that were written against them.

mod election;
mod peer;
mod role;

pub use election::{Election, HandoverRefused, MAX_QUEUED_EFFECTS};
pub use role::{Catching, Handing, Leader, Role};
