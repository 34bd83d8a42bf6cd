//! Scope ownership as `kevy-member` runs it, in scripted scenarios and in random networks.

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
