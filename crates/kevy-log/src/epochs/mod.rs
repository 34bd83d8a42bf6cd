//! Collects the commits of all stores into batches of which each is a prefix of the history (decision 0021).
//!
//! These items are internal to kevy, and may change.

mod lanes;
mod records;
#[cfg(test)]
mod tests;

pub use lanes::{Closed, Lanes};
pub use records::Records;

/// `tests/epoch_model.rs` replaces these with loom's.
mod sync {
    pub(super) use std::sync::atomic::{AtomicBool, AtomicU64};
    pub(super) use std::sync::{Mutex, MutexGuard};

    /// Loom orders sequentially consistent accesses only with a fence between them. Real ones need none.
    #[inline]
    pub(super) fn order() {}
}
