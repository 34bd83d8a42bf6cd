//! Collects the commits of all shards into numbered commit groups, so that none is logged before one that it depends on (decision
//! 0021).
//!
//! These items are internal to kevy, and may change.

mod lanes;
mod records;
mod senders;
#[cfg(test)]
mod tests;

use crate::clients::{Client, ClientTable, Streams};
pub use lanes::{Closed, Lanes};
pub use records::Records;
pub use senders::Sender;

/// The synchronization types that this module uses. `tests/commit_group_model.rs` replaces them with loom's.
mod sync {
    pub(super) use std::sync::atomic::{AtomicBool, AtomicU64};
    pub(super) use std::sync::{Mutex, MutexGuard};

    /// A fence under loom, which needs one to order `SeqCst` accesses. Real atomics do not, so this version does nothing.
    #[inline]
    pub(super) fn order() {}
}
