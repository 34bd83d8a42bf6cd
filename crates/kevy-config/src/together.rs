//! Checks that span several settings. A setting that already has an error is not reported again.

use super::ReplicationRole;
use super::sources::Draft;
use core::ops::RangeInclusive;

impl Draft {
    /// Validates the settings together, once `threads` is known.
    pub(super) fn check_together(&mut self) {
        self.check_accept_shards();
        self.check_no_port();
        self.check_metrics_port();
        self.check_cluster_ports();
        self.check_replication();
        self.check_membership();
        self.check_discovery();
    }

    fn check_accept_shards(&mut self) {
        let threads = self.settings.server.threads;
        let names = ["accept-shards", "threads"];
        match self.settings.server.accept_shards {
            Some(accepting) if accepting > threads && !self.any_faulty(&names) => self.fault(
                self.origin_of(&names),
                format!("[server] accept_shards = {accepting} is more than the {threads} threads"),
                format!("give an integer from 1 to {threads}, or more threads"),
            ),
            Some(_) | None => {}
        }
    }

    fn check_no_port(&mut self) {
        let settings = &self.settings;
        let needs_port = settings.server.unixsocket.is_none()
            || settings.cluster.enabled
            || settings.replicates()
            || settings.has_scopes();
        if settings.server.port == 0 && needs_port && !self.any_faulty(&["unixsocket"]) {
            self.fault(
                self.origin_of(&["port"]),
                "port 0 turns TCP off, which only a standalone server with a unixsocket can do"
                    .into(),
                "give a port from 1 to 65535",
            );
        }
    }

    fn check_cluster_ports(&mut self) {
        let names = ["cluster-port-base", "port", "threads", "cluster-enabled"];
        if !self.settings.cluster.enabled || self.any_faulty(&names) {
            return;
        }
        let (port, threads) = (self.settings.server.port, self.settings.server.threads);
        let base = self.settings.port_base();
        self.check_ports_exist("port_base", base, &names);
        if port > base && u32::from(port) <= u32::from(base) + u32::from(threads) {
            self.fault(
                self.origin_of(&names),
                format!(
                    "port {port} would be shard {}'s too, as [cluster] port_base is {base}",
                    port - base - 1
                ),
                format!(
                    "move port or port_base: the shards take {} to {}",
                    base + 1,
                    u32::from(base) + u32::from(threads)
                ),
            );
        }
        if let Some(announced) = self.settings.cluster.announce_port_base {
            self.check_ports_exist(
                "announce_port_base",
                announced,
                &["cluster-announce-port-base"],
            );
        }
    }

    /// Checks that the last shard's port, `base + threads`, does not exceed 65535.
    fn check_ports_exist(&mut self, key: &str, base: u16, names: &[&str]) {
        let threads = self.settings.server.threads;
        if base.checked_add(threads).is_none() {
            self.fault(
                self.origin_of(names),
                format!(
                    "[cluster] {key} = {base} puts the last of {threads} shards on port {}",
                    u32::from(base) + u32::from(threads)
                ),
                format!(
                    "give a base of at most {}, or fewer threads",
                    u16::MAX - threads
                ),
            );
        }
    }
}

/// Validates the `[replication]` settings.
impl Draft {
    fn check_replication(&mut self) {
        let replication = &self.settings.replication;
        let (role, has_upstream) = (replication.role, replication.upstream.is_some());
        if !replication.replica_read_only {
            self.fault(
                self.origin_of(&["replica-read-only"]),
                "[replication] replica_read_only = false: kevy's replicas are always read-only"
                    .into(),
                "give true",
            );
        }
        if !self.settings.replication.replica_announced && self.settings.cluster.peers.is_some() {
            self.fault(
                self.origin_of(&["replica-announced"]),
                "[replication] replica_announced = false: a group offers all its members to clients".into(),
                "remove this setting, or run this server as a replica outside [cluster] peers",
            );
        }
        let (is_replica, elects) = (role == ReplicationRole::Replica, self.settings.elects());
        let names = ["replication-upstream", "replication-role"];
        // A cluster member needs no `upstream`: it finds its source by election, or from the writers of the key prefixes in `scopes`.
        let is_reader = is_replica && self.settings.has_scopes();
        if has_upstream != is_replica && !elects && !is_reader && !self.any_faulty(&names) {
            let (has, needs) = if is_replica {
                (
                    "no upstream",
                    "give upstream = \"host:port\" of the primary",
                )
            } else {
                ("an upstream", "remove upstream, or give role = \"replica\"")
            };
            let problem = format!("[replication] role = \"{}\" with {has}", role.name());
            self.fault(self.origin_of(&names), problem, needs);
        }
        if role == ReplicationRole::Standalone && !elects {
            return;
        }
        let names = ["replication-role", "appendonly"];
        if role != ReplicationRole::Standalone
            && !self.settings.persistence.aof
            && !self.any_faulty(&names)
        {
            let problem = format!(
                "[replication] role = \"{}\" needs the log, which [persistence] aof switches off",
                role.name()
            );
            self.fault(self.origin_of(&names), problem, "switch aof on");
        }
        self.check_replication_ports();
    }

    fn check_replication_ports(&mut self) {
        let names = [
            "replication-listen-port-base",
            "port",
            "threads",
            "cluster-port-base",
            "cluster-enabled",
            "replication-role",
        ];
        if self.any_faulty(&names) || self.settings.has_optional_replication_ports() {
            return;
        }
        let own = self.ports_from(self.settings.replication_ports_from());
        let port = u32::from(self.settings.server.port);
        let cluster = self.ports_from(u32::from(self.settings.port_base()) + 1);
        let (first, last) = (own.start(), own.end());
        let what = format!("[replication] listen_port_base = {first}");
        let taken = if *last > u32::from(u16::MAX) {
            format!("{what} puts the last shard on port {last}")
        } else if own.contains(&port) {
            format!("{what} takes port {port} from the clients")
        } else if self.settings.cluster.enabled && overlap(&own, &cluster) {
            let (first, last) = (cluster.start(), cluster.end());
            format!("{what} takes ports from [cluster], which has {first} to {last}")
        } else {
            return;
        };
        let advice = format!("give another listen_port_base: the shards take {first} to {last}");
        self.fault(self.origin_of(&names), taken, advice);
    }

    /// The range of one port per shard, starting at `first`.
    pub(super) fn ports_from(&self, first: u32) -> RangeInclusive<u32> {
        first..=first + u32::from(self.settings.server.threads.max(1)) - 1
    }
}

fn overlap(one: &RangeInclusive<u32>, other: &RangeInclusive<u32>) -> bool {
    one.start() <= other.end() && other.start() <= one.end()
}
