//! Tests of `Source` and `Sink` through their public interface. All files share one binary, so that it is linked once
//! and their tests run in parallel.
#![forbid(unsafe_code)]

mod client;
mod conversations;
mod lossy;
#[expect(deprecated, reason = "released items have to keep working")]
mod shards;
#[expect(deprecated, reason = "released items have to keep working")]
mod share;
mod world;
