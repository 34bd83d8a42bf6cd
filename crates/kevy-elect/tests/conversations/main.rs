//! One conversation for each thing that must hold, by the names of the list of invariants.

#[path = "../cluster/mod.rs"]
mod cluster;
mod data;
mod handover;
mod leases;
mod shard_count;
mod table;
mod votes;
