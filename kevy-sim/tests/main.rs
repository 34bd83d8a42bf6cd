//! Simulated runs and their mutants. One binary links once, and runs the tests of all files side by side.
#![forbid(unsafe_code)]

mod cache;
mod cluster;
mod compression;
mod connection_moves;
mod feed;
mod fresh;
mod jobs;
mod mishaps;
mod mutants;
mod operator;
mod orchestrator;
mod peer_links;
mod pinned;
mod readers;
mod replication;
mod scopes;
mod seeds;
mod serializable;
mod swarm;
mod tiers;
