//! Tests the crate through its public interface, with maps in place of shards.

mod limits;
mod replies;
mod scan;
mod stores;
mod vectors;
