//! `[cluster] node_id` and `peers`: the members that elect the primary.

use super::ReplicationRole;
use super::sources::Draft;
use crate::Settings;
use kevy_elect::scope::{Duties, ScopeFault, ScopeTable};
use kevy_elect::{Membership, MembershipFault};
use kevy_proto::election::NodeId;

impl Settings {
    /// The table of members, if there is one.
    ///
    /// # Errors
    /// If `node_id` or `peers` is invalid. Resolved settings never fail.
    pub fn membership(&self) -> Result<Option<Membership>, MembershipFault> {
        let (Some(own), Some(peers)) = (&self.cluster.node_id, &self.cluster.peers) else {
            return Ok(None);
        };
        let own = NodeId::new(own).map_err(|fault| MembershipFault::Id(own.clone(), fault))?;
        let membership = Membership::parse(own, peers)?;
        // A `peers` entry with a single port, `id@host:port`, is parsed with that port as both election and client port. If it is this
        // server's client port, derive separate election ports for the members.
        let is_client_port = |port| port == self.server.port;
        let entry = membership.own();
        if !is_client_port(entry.elect_port) || !is_client_port(entry.client_port) {
            return Ok(Some(membership));
        }
        membership
            .with_election_ports(self.cluster.elect_port_base)
            .map(Some)
    }

    /// Parses `scopes`, which assigns key prefixes to the members that write them. Returns `None` if it is unset.
    ///
    /// # Errors
    /// If `scopes` is invalid. Resolved settings never fail.
    pub fn scopes(&self) -> Result<Option<ScopeTable>, ScopeFault> {
        let Some(scopes) = &self.cluster.scopes else {
            return Ok(None);
        };
        let membership = self.membership().ok().flatten();
        let members = membership.map_or_else(Vec::new, |membership| {
            membership
                .members()
                .iter()
                .map(|member| member.id)
                .collect()
        });
        ScopeTable::parse(scopes, &members)
    }

    /// Determines from the `follow` setting which key prefixes (scopes) of `table` the member `own` replicates from their writers.
    ///
    /// # Errors
    /// The entry of `follow` that is not a scope. Resolved settings never fail.
    pub fn duties(&self, table: &ScopeTable, own: &NodeId) -> Result<Duties, &str> {
        let duties = Duties::parse(self.cluster.follow.as_deref(), table, own)?;
        Ok(Duties {
            may_be_primary: true,
            ..duties
        })
    }

    /// Whether key prefixes (scopes) are assigned to their own writers.
    pub fn has_scopes(&self) -> bool {
        self.cluster.peers.is_some() && self.cluster.scopes.is_some()
    }

    /// Whether the group elects one primary for all keys, instead of one writer per key prefix (`scopes`).
    pub fn elects(&self) -> bool {
        self.cluster.peers.is_some() && self.cluster.scopes.is_none()
    }

    /// Whether this node takes part in replication, as a primary or as a replica.
    pub fn replicates(&self) -> bool {
        self.cluster.peers.is_some() || self.replication.role != ReplicationRole::Standalone
    }

    /// The port on which this member listens for election traffic, or `None` without `peers`.
    pub fn election_port(&self) -> Option<u16> {
        let membership = self.membership().ok().flatten()?;
        Some(match self.cluster.elect_port_base {
            0 => membership.own().elect_port,
            port => port,
        })
    }
}

/// Validates the `[cluster]` settings of a member.
impl Draft {
    pub(super) fn check_membership(&mut self) {
        let names = ["cluster-node-id", "cluster-peers"];
        if self.any_faulty(&names) {
            return;
        }
        let cluster = &self.settings.cluster;
        if cluster.follow.is_some()
            && cluster.scopes.is_none()
            && !self.any_faulty(&["cluster-scopes"])
        {
            return self.fault(
                self.origin_of(&["cluster-follow"]),
                "[cluster] follow without scopes".into(),
                "give scopes, or remove follow",
            );
        }
        if cluster.node_id.is_some() != cluster.peers.is_some() {
            let (has, lacks) = if cluster.peers.is_some() {
                ("peers", "node_id")
            } else {
                ("node_id", "peers")
            };
            return self.fault(
                self.origin_of(&names),
                format!("[cluster] {has} without {lacks}"),
                "give both for a member that takes part in elections, or neither",
            );
        }
        match self.settings.membership() {
            Ok(None) if cluster.scopes.is_some() => self.fault(
                self.origin_of(&["cluster-scopes"]),
                "[cluster] scopes without peers".into(),
                "give node_id and peers, the members who write",
            ),
            Ok(None) => {}
            Ok(Some(_)) => self.check_member(),
            Err(fault) => self.fault(
                self.origin_of(&names),
                format!("[cluster] peers: {fault}"),
                "give id@host:elect_port:client_port for each member, with commas between",
            ),
        }
    }

    /// Validates the other settings that a cluster member depends on, such as `appendonly`.
    fn check_member(&mut self) {
        let names = ["cluster-peers", "appendonly"];
        if !self.settings.persistence.aof && !self.any_faulty(&names) {
            self.fault(
                self.origin_of(&names),
                "[cluster] peers needs the log, which [persistence] aof switches off".into(),
                "switch aof on",
            );
        }
        self.check_election_port();
        self.check_scopes();
    }

    /// Validates the settings that per-prefix writers (`scopes`) depend on.
    fn check_scopes(&mut self) {
        let names = ["cluster-scopes", "replication-role"];
        if self.settings.cluster.scopes.is_none() || self.any_faulty(&names) {
            return;
        }
        if let Err(fault) = self.settings.scopes() {
            return self.fault(
                self.origin_of(&["cluster-scopes"]),
                format!("[cluster] scopes: {fault}"),
                "give prefix=writer or prefix=writer|fallback for each scope, with commas between, and members of peers",
            );
        }
        let (Ok(Some(table)), Ok(Some(members))) =
            (self.settings.scopes(), self.settings.membership())
        else {
            return;
        };
        let own = members.own().id;
        let writes = table.iter().any(|(_, scope)| scope.writer == own);
        if writes && self.settings.replication.role == ReplicationRole::Replica {
            self.fault(
                self.origin_of(&names),
                "[cluster] scopes with [replication] role = \"replica\": a scope writer cannot be a replica".into(),
                "give role = \"primary\", and name the scopes to read in [cluster] follow",
            );
        }
        if let Err(entry) = self.settings.duties(&table, &own) {
            let problem = format!("[cluster] follow: '{entry}' is not a prefix in scopes");
            self.fault(
                self.origin_of(&["cluster-follow"]),
                problem,
                "give prefixes of scopes with commas between, * for all, or none",
            );
        }
    }

    fn check_election_port(&mut self) {
        let names = [
            "cluster-elect-port-base",
            "cluster-peers",
            "port",
            "threads",
        ];
        let Some(election) = self.settings.election_port() else {
            return;
        };
        if self.any_faulty(&names) {
            return;
        }
        let Some(whose) = self.user_of_port(election) else {
            return;
        };
        self.fault(
            self.origin_of(&names),
            format!("[cluster] the election's port {election} is taken by {whose}"),
            "give another elect_port in this server's entry of peers, or another elect_port_base",
        );
    }

    /// Names the setting that already uses `port` for clients or replicas, if any.
    pub(super) fn user_of_port(&self, port: u16) -> Option<&'static str> {
        let settings = &self.settings;
        let streams = self.ports_from(settings.replication_ports_from());
        let shards = self.ports_from(u32::from(settings.port_base()) + 1);
        if port == settings.server.port {
            Some("port, where clients connect")
        } else if streams.contains(&port.into()) {
            Some("[replication] listen_port_base")
        } else {
            (settings.cluster.enabled && shards.contains(&port.into()))
                .then_some("[cluster] port_base")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ConfigFile, Inputs, Settings};

    fn resolve(cluster: &str) -> Result<Settings, Vec<String>> {
        let text = format!("[cluster]\n{cluster}");
        let name = "kevy.toml".into();
        let inputs = Inputs {
            file: Some(ConfigFile { name, text }),
            ..Inputs::default()
        };
        let resolved = Settings::resolve(&inputs, 2);
        resolved.map_err(|faults| faults.iter().map(ToString::to_string).collect())
    }

    const TABLE: &str = "peers = 'a@h:6204:6004,b@i:6204:6004,c@[::1]:6204:6004'";

    #[test]
    fn node_id_and_peers_enable_elections_and_set_the_election_port() {
        let settings = resolve(&format!("node_id = 'b'\n{TABLE}")).unwrap();
        assert!(settings.elects() && settings.replicates());
        let membership = settings.membership().unwrap().unwrap();
        assert_eq!(membership.own().host, "i");
        assert_eq!(settings.election_port(), Some(6204));
        let elsewhere = format!("node_id = 'b'\nelect_port_base = 7000\n{TABLE}");
        assert_eq!(resolve(&elsewhere).unwrap().election_port(), Some(7000));
        let alone = resolve("").unwrap();
        assert!(!alone.elects() && alone.election_port().is_none());
    }

    /// `scopes` assigns each key prefix to the member that writes it, and `follow` lists the prefixes that this member replicates.
    #[test]
    fn the_follow_setting_must_name_configured_prefixes_and_their_writers_cannot_be_replicas() {
        let member = |id: &str, more: &str| {
            resolve(&format!(
                "node_id = '{id}'\n{TABLE}\nscopes = 'x:=a|b, y:=a'\n{more}"
            ))
        };
        let fault = |result: Result<Settings, Vec<String>>| result.unwrap_err().join("\n");
        for follow in ["x:", "x:, y:", "*", "none"] {
            assert!(
                member("c", &format!("follow = '{follow}'")).is_ok(),
                "{follow}"
            );
        }
        assert!(fault(member("c", "follow = 'z:'")).contains("'z:' is not a prefix in scopes"));
        let without_scopes = resolve(&format!("node_id = 'a'\n{TABLE}\nfollow = '*'"));
        assert!(fault(without_scopes).contains("follow without scopes"));

        let replica = "[replication]\nrole = 'replica'";
        assert!(member("c", replica).is_ok());
        assert!(fault(member("a", replica)).contains("a scope writer cannot be a replica"));
    }

    #[test]
    fn entries_with_only_a_client_port_get_an_election_port() {
        let ports = |cluster: &str| {
            let settings = resolve(&format!("node_id = 'a'\n{cluster}")).unwrap();
            let membership = settings.membership().unwrap().unwrap();
            assert_eq!(settings.election_port(), Some(membership.own().elect_port));
            let members = membership.members().iter();
            let ports = members.map(|member| (member.elect_port, member.client_port));
            ports.collect::<Vec<_>>()
        };
        let short = "peers = 'a@h:6004,b@i:7004,c@j:9:6004'";
        assert_eq!(ports(short), [(6204, 6004), (7204, 7004), (9, 6004)]);
        assert_eq!(
            ports(&format!("{short}\nelect_port_base = 16100")),
            [(16100, 6004), (16100, 7004), (9, 6004)]
        );
        // If an entry's only port is not the client port, it is taken as the election port.
        assert_eq!(
            ports("peers = 'a@h:7000,b@i:7001'"),
            [(7000, 7000), (7001, 7001)]
        );
    }

    #[test]
    fn per_prefix_writers_turn_off_the_election_of_a_single_primary() {
        let text = format!("node_id = 'b'\nscopes = 'p:=a|b, q:=c'\n{TABLE}");
        let settings = resolve(&text).unwrap();
        assert!(settings.has_scopes() && settings.replicates() && !settings.elects());
        assert_eq!(settings.scopes().unwrap().unwrap().len(), 2);
        assert_eq!(settings.election_port(), Some(6204));
    }

    #[test]
    fn settings_that_a_group_member_requires_are_reported_if_missing() {
        for (cluster, told) in [
            (TABLE.to_owned(), "[cluster] peers without node_id"),
            (
                "node_id = 'a'".to_owned(),
                "[cluster] node_id without peers",
            ),
            (
                format!("node_id = 'd'\n{TABLE}"),
                "node_id 'd' is not in peers",
            ),
            (
                "node_id = 'a'\npeers = 'a@h'".to_owned(),
                "'a@h' in peers is not",
            ),
            (
                format!("node_id = 'a'\n{TABLE}\n[persistence]\naof = false"),
                "[cluster] peers needs the log",
            ),
            (
                format!("node_id = 'a'\n{TABLE}\n[server]\nport = 6204"),
                "the election's port 6204 is taken by port",
            ),
            (
                format!("node_id = 'a'\n{TABLE}\n[replication]\nlisten_port_base = 6203"),
                "taken by [replication] listen_port_base",
            ),
            (
                "node_id = 'a'\npeers = 'a@h:6004,b@h:6005'\nelect_port_base = 7000".to_owned(),
                "give id@host:elect_port:client_port",
            ),
            (
                "node_id = 'a'\npeers = 'a@h:6004,b@i:65500'".to_owned(),
                "b@i:65700:65500",
            ),
            (
                "scopes = 'p:=a'".to_owned(),
                "[cluster] scopes without peers",
            ),
            (
                format!("node_id = 'a'\n{TABLE}\nscopes = 'p:=a|a'"),
                "[cluster] scopes: ",
            ),
            (
                format!("node_id = 'a'\n{TABLE}\nscopes = 'p:=a, p:=b'"),
                "[cluster] scopes: ",
            ),
            (
                format!(
                    "node_id = 'a'\n{TABLE}\nscopes = 'p:=a'\n[replication]\nrole = 'replica'\nupstream = 'h:1'"
                ),
                "a scope writer cannot be a replica",
            ),
        ] {
            let faults = resolve(&cluster).unwrap_err();
            assert!(faults.len() == 1 && faults[0].contains(told), "{faults:?}");
        }
    }
}
