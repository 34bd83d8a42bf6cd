//! The engine through its public interface. One binary links once, and runs the tests of all files side by side.
#![forbid(unsafe_code)]

mod compression;
mod derived_effects;
mod digest;
mod hash_model;
#[cfg(feature = "json")]
mod json_model;
mod keyspace_model;
mod keyspace_snapshot;
mod large_values;
#[cfg(all(feature = "search", feature = "bloom"))]
mod module_replay;
mod prefix_tables;
mod readable;
mod runner;
mod scoped_effects;
mod scripts;
mod stream_model;
