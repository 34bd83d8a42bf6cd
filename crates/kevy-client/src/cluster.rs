//! A client of a whole cluster: one connection to each shard, and each command to the shard that owns its key.
//!
//! Five machines decide, and do no I/O: [`topology`] (who owns a slot), [`topology_sources`] (whom to ask for it), [`writers`] (who writes a
//! prefix), [`redirect`] (what an error reply tells a router) and [`router`] (where a command goes next). [`driver`] sends commands
//! where they say.

pub(crate) mod backoff;
mod client;
pub(crate) mod driver;
mod options;
pub(crate) mod redirect;
mod router;
mod topology;
mod topology_sources;
pub(crate) mod writers;

pub use client::ClusterClient;
pub use options::ClusterOptions;
pub use topology::Address;
pub(crate) use topology::Topology;
