//! Released items that kevy itself no longer uses.

mod names;
