//! Scripted scenarios, one for each test.

mod data;
mod handover;
mod leases;
mod shard_count;
mod table;
mod votes;
