//! The cluster client. It keeps one connection to each shard, and sends each command to the shard that owns its key.
//!
//! Five modules make the decisions, without I/O: [`topology`] maps slots to nodes, [`topology_sources`] picks
//! the node to fetch that map from, [`writers`] maps key prefixes to servers, [`redirect`] parses error
//! replies, and [`router`] picks a command's next target. [`driver`] does the I/O.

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
