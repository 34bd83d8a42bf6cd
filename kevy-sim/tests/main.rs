//! Simulated runs and their mutants. One binary links once, and runs the tests of all files side by side.
#![forbid(unsafe_code)]

mod cache;
mod cluster;
mod connections;
mod mishaps;
mod moving;
mod mutants;
mod operator;
mod replication;
mod scopes;
mod seeds;
mod serializable;
mod swarm;
