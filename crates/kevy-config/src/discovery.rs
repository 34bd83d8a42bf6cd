//! Validates the settings for Sentinel clients and for forwarding.

use super::sources::Draft;

impl Draft {
    pub(super) fn check_discovery(&mut self) {
        let cluster = &self.settings.cluster;
        if cluster.service_name.contains(char::is_whitespace) {
            self.fault(
                self.origin_of(&["cluster-service-name"]),
                "[cluster] service_name has a space".into(),
                "give a name without spaces",
            );
        }
        let cluster = &self.settings.cluster;
        if cluster.forward && cluster.scopes.is_none() && !self.any_faulty(&["cluster-scopes"]) {
            self.fault(
                self.origin_of(&["cluster-forward"]),
                "[cluster] forward without scopes".into(),
                "give scopes, or remove forward",
            );
        }
        self.check_announce_host();
        self.check_sentinel_port();
    }

    /// Refuses a host that would break a line of `CLUSTER NODES`, since other members would reject it.
    fn check_announce_host(&mut self) {
        let cluster = &self.settings.cluster;
        let Some(host) = cluster
            .announce_host
            .as_ref()
            .filter(|_| cluster.peers.is_some())
        else {
            return;
        };
        if !host.bytes().all(|byte| byte.is_ascii_graphic()) || host.matches(':').count() == 1 {
            self.fault(
                self.origin_of(&["cluster-announce-host"]),
                format!("[cluster] announce_host '{host}' is not a host name or an address"),
                "give the host alone, without spaces or a port",
            );
        }
    }

    fn check_sentinel_port(&mut self) {
        let names = ["cluster-sentinel-port", "cluster-peers", "port", "threads"];
        let (settings, port) = (&self.settings, self.settings.cluster.sentinel_port);
        if port == 0 || self.any_faulty(&names) {
            return;
        }
        if settings.cluster.peers.is_none() {
            return self.fault(
                self.origin_of(&names),
                "[cluster] sentinel_port without peers".into(),
                "give node_id and peers, or remove sentinel_port",
            );
        }
        let election = (Some(port) == settings.election_port()).then_some("the election");
        let Some(whose) = self.user_of_port(port).or(election) else {
            return;
        };
        self.fault(
            self.origin_of(&names),
            format!("[cluster] sentinel_port {port} is taken by {whose}"),
            "give another sentinel_port",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::super::{ConfigFile, Inputs, Settings};

    const MEMBER: &str = "node_id = 'a'\npeers = 'a@h:6204:6004,b@i:6204:6004'\nenabled = true";

    fn faults(cluster: &str) -> Vec<String> {
        let (name, text) = ("kevy.toml".into(), format!("[cluster]\n{cluster}"));
        let inputs = Inputs {
            file: Some(ConfigFile { name, text }),
            ..Inputs::default()
        };
        let faults = Settings::resolve(&inputs, 2).err().into_iter().flatten();
        faults.map(|fault| fault.to_string()).collect()
    }

    #[test]
    fn invalid_sentinel_announce_and_forward_settings_are_refused() {
        assert!(faults(&format!("{MEMBER}\nsentinel_port = 26379")).is_empty());
        for (member, line, words) in [
            ("", "sentinel_port = 26379", "sentinel_port without peers"),
            (MEMBER, "sentinel_port = 6004", "taken by port"),
            (MEMBER, "sentinel_port = 6204", "taken by the election"),
            (
                MEMBER,
                "sentinel_port = 6006",
                "taken by [cluster] port_base",
            ),
            (MEMBER, "sentinel_port = 16005", "taken by [replication]"),
            (MEMBER, "service_name = 'a b'", "service_name has a space"),
            (MEMBER, "announce_host = 'a b'", "is not a host name"),
            (MEMBER, "announce_host = 'h:6004'", "is not a host name"),
            (MEMBER, "forward = true", "forward without scopes"),
        ] {
            let faults = faults(&format!("{member}\n{line}"));
            assert!(faults.len() == 1 && faults[0].contains(words), "{faults:?}");
        }
    }
}
