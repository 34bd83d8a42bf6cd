//! Scripted scenarios, one for each test.

mod data;
mod handover;
mod leases;
#[expect(deprecated, reason = "released items have to keep working")]
mod shard_count;
mod table;
mod votes;
