//! A whole kevy node on a simulated host: the shards that run in production, with a network, a mesh, clocks and dice that a
//! seed decides. Any run can be repeated exactly, and what clients were told is checked against what kevy promises.
//!
//! **Internal to kevy:** any item may change in any release. To run simulations, use the program `kevy-sim`.
//!
//! * [`world`] has the hosts, their tasks, the network and true time.
//! * [`turmoil_host`] runs the node; [`client`] and [`workloads`] use it; [`swarm`] draws the options of a run from its seed.
//! * [`checks`] look at the [`history`] alone, as a user of the node could.
//! * [`trace`] turns a run into a number that must be the same every time; [`marks`] count situations that must be met.
//! * [`simulation`] puts one run together; [`replication`] one with a primary and its replicas; [`cluster`] one with
//!   members that elect their primary; [`scopes`] one with members that share out who writes what; [`members`] is the driver of the last two.
//! * `changes` is a run of members whose `peers` or `scopes` change.
//! * [`mishaps`] is a run of members that are restored, swapped, started alone, and restarted in any order.
//! * [`migration`] is a run of a node that follows a Redis.
//! * [`moving`] lets connections move between shards, in any kind of run.

#![forbid(unsafe_code)]

pub mod cache;
mod changes;
pub mod checks;
pub mod client;
pub mod cluster;
pub mod compression;
mod events;
mod faults;
pub mod history;
pub mod jobs;
pub mod marks;
pub mod members;
pub mod migration;
pub mod mishaps;
pub mod moving;
pub mod mutant;
mod node_log;
mod replication;
pub mod reply;
pub mod scopes;
pub mod simulation;
pub mod swarm;
pub mod trace;
pub mod turmoil_host;
pub mod workloads;
pub mod world;
