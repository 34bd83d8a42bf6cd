//! Scope ownership as `kevy-member` runs it, in scripted scenarios and in random networks.

mod cluster;
mod compat;
mod fallbacks;
mod moves;
mod random;
mod refusals;
mod succession;
mod world;
