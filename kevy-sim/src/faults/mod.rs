//! Fault machinery that several kinds of simulation share.

mod stalls;
mod threads;
mod tripwire;

pub(crate) use stalls::Stalls;
pub(crate) use threads::Threads;
pub(crate) use tripwire::Tripwire;
