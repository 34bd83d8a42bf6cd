//! Sources and sinks through their public interface. One binary links once, and runs the tests of all files side by side.
#![forbid(unsafe_code)]

mod client;
mod conversations;
mod lossy;
#[expect(deprecated, reason = "released items have to keep working")]
mod shards;
#[expect(deprecated, reason = "released items have to keep working")]
mod share;
mod world;
