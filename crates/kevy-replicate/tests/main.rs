//! Tests of `Source` and `Sink` through their public interface. All files share one binary, so that it is linked once
//! and their tests run in parallel.
#![forbid(unsafe_code)]

mod client;
mod conversations;
mod lossy;
mod world;
