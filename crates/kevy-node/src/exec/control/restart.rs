//! In-process restarts, which a node uses to roll back its data or to change its members or scopes.

use crate::shard::Shard;
use kevy_config::ReplicationRole;
use kevy_config::Settings;
use kevy_elect::scope::Exit;
use std::{fmt, io};

/// The shards have stopped cleanly, and ask their host to open the data directory and start them again. It is the error that
/// [`drive`](crate::drive) returns on each of them.
#[derive(Clone, Debug)]
pub struct Restart {
    pub(crate) settings: Settings,
    /// Set if the member switches from per-scope writers back to one elected primary.
    pub(crate) exit: Option<Exit>,
}

impl Restart {
    /// Extracts the restart request from `error`, if it carries one.
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// The settings to restart with: those that were in force when the shards stopped.
    pub fn next_settings(&self) -> &Settings {
        &self.settings
    }
}

impl fmt::Display for Restart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the node must be started again")
    }
}

impl std::error::Error for Restart {}

impl Shard {
    /// Returns the settings updated with the current role, so that a change by `REPLICAOF` or `FAILOVER` survives a restart.
    pub(crate) fn settings_with_role(&self) -> Settings {
        let mut settings = self.env.settings().clone();
        settings.cluster.scopes.take_if(|scopes| scopes.is_empty());
        let replication = &mut settings.replication;
        match self.role() {
            role if !role.streams() || self.env.elects() || self.env.has_scopes() => {}
            role if role.is_replica() => {
                replication.role = ReplicationRole::Replica;
                replication.upstream = self.shared.streams.upstream_setting();
            }
            _ => {
                if replication.role == ReplicationRole::Replica {
                    replication.role = ReplicationRole::Primary;
                }
                replication.upstream = None;
            }
        }
        settings
    }
}
