//! Tests the crate through its public interface, with maps in place of shards.

mod limits;
mod memory;
mod replies;
mod scan;
mod stores;
mod terms;
mod vectors;
