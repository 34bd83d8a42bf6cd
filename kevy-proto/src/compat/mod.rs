//! Released items that kevy itself no longer uses.

mod names;
pub(crate) mod scope;
