//! Runs commands on latched stores.

pub(super) mod blocking;
pub(super) mod depending;
pub(super) mod expiry;
pub(super) mod following;
pub(super) mod indexing;
pub(super) mod keys;
pub(super) mod latching;
pub(super) mod multi;
pub(super) mod mutants;
pub(super) mod prefetch;
pub(super) mod preload;
pub(super) mod renames;
pub(super) mod replica_window;
pub(super) mod scan;
mod senders;
mod sharded;
mod shared_indexes;
pub(super) mod single_key;
mod spilling;
pub(super) mod unit;
pub(super) mod upstream;
