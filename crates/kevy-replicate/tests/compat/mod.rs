//! Tests of the retired streams of single shards. `.ci/full compat` runs them.
#![expect(deprecated, reason = "released items have to keep working")]

mod cuts;
mod parts;
mod shards;
mod share;
