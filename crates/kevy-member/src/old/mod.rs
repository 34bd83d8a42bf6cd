//! Reads the formats 1 and 2 of `scopes.meta`, which releases before 0.2.0 wrote, and converts them.
//!
//! Only the opening, checking and repairing of a directory may import this module.

mod conversion;
mod copies;
mod memory;

pub(crate) use conversion::convert;
pub(crate) use copies::{CopyState, Generation, ScopeState};
pub(crate) use memory::ScopeMemoryFault;
