//! Changes what members get at their next start.

use super::{Members, STREAMS};
use crate::ports;
use std::net::Ipv4Addr;
use std::path::PathBuf;

impl Members {
    /// Replaces the `config` of [`Members::new`] for the next start of each member.
    pub fn set_config(&mut self, config: &str) {
        self.config = config.into();
    }

    /// Sets the table of `scopes` for the next start of each member; `cluster` is more of `[cluster]`.
    pub fn set_scopes(&mut self, scopes: &str, cluster: &str) {
        self.cluster = format!("scopes = \"{scopes}\"\n{cluster}");
    }

    /// Sets who is in `peers` at the next start of each member: their letters.
    pub fn set_peers(&mut self, names: &str) {
        self.listed = Some(names.into());
    }

    /// Sets more of `[cluster]` for the next start of each member.
    pub fn set_cluster(&mut self, cluster: &str) {
        cluster.clone_into(&mut self.cluster);
    }

    /// Gives each member a port for each shard and a Sentinel port, from its next start.
    pub fn open_all_ports(&mut self) {
        self.has_all_ports = true;
    }

    /// Sets where the first number's member finds the second one's.
    pub fn set_hosts(&mut self, host: fn(usize, usize) -> Ipv4Addr) {
        self.host = host;
    }

    /// Gives a member that is down other ports.
    pub fn set_new_ports(&mut self, index: usize) {
        assert!(self.all[index].process.is_none(), "it is running");
        self.all[index].ports = ports::free_ports(STREAMS + 2 * self.shards + 1);
    }

    /// Sets a member's `threads` for its next start.
    pub fn set_threads(&mut self, index: usize, threads: u16) {
        assert!(threads <= self.shards, "it has too few ports");
        self.all[index].threads = threads;
    }

    /// Sets another build of kevy for the next start of each member.
    pub fn set_binary(&mut self, binary: Option<PathBuf>) {
        self.binary = binary;
    }
}
