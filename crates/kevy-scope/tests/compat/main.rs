//! Tests the retired `Ownership` and `Member`, in scripted scenarios and in random networks. They run only on request:
//! `cargo test -p kevy-scope --test compat`.

#![allow(deprecated)]

mod bootstrap;
mod cluster;
mod compat;
mod editing;
mod fallbacks;
mod losses;
mod moves;
mod random;
mod refusals;
mod succession;
mod world;
