//! Identifies the target replica of a `FAILOVER` without elections. The port alone is not enough, since replicas on
//! different hosts usually use the same one.

use super::change::address;
use kevy_replicate::ReplicaStatus;

/// The host and port that `ROLE` prints for a replica.
pub(crate) fn address_of(replica: &ReplicaStatus) -> (String, u16) {
    let peer = replica.peer.rsplit_once(':').map_or("", |(host, _)| host);
    let host = replica.host.as_deref().unwrap_or(peer);
    (
        host.trim_matches(['[', ']']).into(),
        replica.port.unwrap_or(0),
    )
}

/// The replica that is to become primary.
#[derive(Debug)]
pub(super) struct Target {
    address: String,
    port: u16,
    /// The ids of the replicas that match the target's address. The list does not shrink when one disconnects.
    ids: Vec<String>,
}

impl Target {
    pub(super) fn new(address: String, port: u16) -> Self {
        Self {
            address,
            port,
            ids: Vec::new(),
        }
    }

    /// Whether the target has every entry. If no replica has exactly its address, all replicas with its port must have caught up.
    pub(super) fn has_everything(&mut self, replicas: &[ReplicaStatus]) -> bool {
        if self.ids.is_empty() {
            let is_exact = |replica: &ReplicaStatus| {
                let (host, port) = address_of(replica);
                address(&host, port) == self.address
            };
            let has_exact = replicas.iter().any(is_exact);
            let meant = replicas.iter().filter(|replica| {
                !replica.peer.is_empty()
                    && replica.port == Some(self.port)
                    && is_exact(replica) == has_exact
            });
            self.ids = meant.map(|replica| replica.id.clone()).collect();
        }
        let has_all = |id: &String| {
            replicas.iter().any(|replica| {
                replica.id == *id && replica.state == "online" && replica.lag_entries == 0
            })
        };
        !self.ids.is_empty() && self.ids.iter().all(has_all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(host: &str, lag_entries: u64) -> ReplicaStatus {
        ReplicaStatus {
            id: host.into(),
            peer: format!("{host}:50000"),
            host: None,
            port: Some(6004),
            state: "online",
            offset: 9 - lag_entries,
            durable: 0,
            lag_entries,
            lag: None,
            full_syncs: 0,
            partial_syncs: 1,
        }
    }

    #[test]
    fn failover_to_identifies_its_target_replica_by_host_as_well_as_port() {
        let replicas = [replica("127.0.0.2", 0), replica("127.0.0.3", 4)];
        let target = |host| Target::new(address(host, 6004), 6004);
        assert!(target("127.0.0.2").has_everything(&replicas));
        assert!(!target("localhost").has_everything(&replicas));
        let mut behind = target("127.0.0.3");
        assert!(!behind.has_everything(&replicas));
        assert!(!behind.has_everything(&replicas[..1]));
    }
}
