//! Tests of the clients against fake servers that redirect, stall, disconnect or send malformed replies.
#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used, reason = "a test reports by panicking")]

mod cluster;
mod failover;
mod fake;
mod plain;
mod read_write;
mod scripts;
#[cfg(feature = "tokio")]
mod tokio_twins;
mod transactions;
