//! Released items that kevy itself no longer uses.
#![deprecated(note = "kevy no longer sends these frames")]

pub(crate) mod cut;
pub(crate) mod election;
mod names;
pub(crate) mod scope;
