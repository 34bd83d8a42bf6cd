//! The shard count of a replication group, and the restart within the process by which a node adopts it or rolls back.

use crate::host::Disk;
use crate::log::{DirectoryFault, read_layout};
use crate::replication::Role;
use crate::settings::{ReplicationRole, Settings};
use crate::shard::Shard;
use kevy_proto::election::MAX_SHARDS;
use std::{fmt, io};

/// The shards have stopped cleanly, and ask their host to open the data directory and start them again. It is the error that
/// [`drive`](crate::drive::drive) returns on each of them.
#[derive(Clone, Debug)]
pub struct Restart {
    settings: Settings,
}

impl Restart {
    /// The request that `error` carries, if it is one.
    pub fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }

    /// What to start with: the settings that were in force, with the shard count to use.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }
}

impl fmt::Display for Restart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "the node must be started again with threads = {}",
            self.settings.server.threads
        )
    }
}

impl std::error::Error for Restart {}

/// At the start of the process: gives a member or a replica the shard count of its data directory. Positions in the stream are
/// counted by shard, so placing its keys anew would lose them.
///
/// # Errors
/// If the directory's layout cannot be read.
pub async fn keep_shard_count(
    disk: &mut impl Disk,
    settings: &mut Settings,
) -> Result<(), DirectoryFault> {
    let follows = settings.replication.role == ReplicationRole::Replica
        && !settings.replication.single_source
        && !settings.has_scopes();
    if (settings.elects() || follows)
        && let Some(layout) = read_layout(disk).await?
        && layout.shards != settings.server.threads
    {
        tracing::warn!(
            "Using the data directory's shard count, {}, in place of threads = {}; docs/REPLICATION.md says how to change it",
            layout.shards,
            settings.server.threads
        );
        set_shards(settings, layout.shards);
    }
    Ok(())
}

fn set_shards(settings: &mut Settings, shards: u16) {
    let server = &mut settings.server;
    server.threads = shards;
    server.accept_shards = server.accept_shards.map(|accepting| accepting.min(shards));
}

impl Shard {
    /// The settings with which a new process has the role that `REPLICAOF` or `FAILOVER` has given this one.
    pub(crate) fn settings_with_role(&self) -> Settings {
        let mut settings = self.settings.clone();
        let replication = &mut settings.replication;
        match self.replication.as_ref().map(|r| &r.role) {
            _ if self.elects() || self.has_scopes() => {}
            Some(Role::Replica(following)) => {
                replication.role = ReplicationRole::Replica;
                replication.upstream = following.upstream.as_ref().map(ToString::to_string);
            }
            Some(Role::Primary) if replication.role == ReplicationRole::Replica => {
                replication.role = ReplicationRole::Primary;
                (replication.upstream, replication.single_source) = (None, false);
            }
            Some(Role::Primary) | None => {}
        }
        settings
    }

    /// Stops all shards, to be started again with `settings`. False if they are stopping already.
    pub(crate) fn restart(&mut self, settings: Settings) -> bool {
        let is_first =
            !self.is_shutting_down() && self.shared.restart.set(Restart { settings }).is_ok();
        if is_first {
            self.shut_all_down();
        }
        is_first
    }

    /// Restarts with the shard count of the primary or the group. False if that is no count to change to.
    pub(crate) fn adopt_shards(&mut self, shards: u16) -> bool {
        if shards == self.shards() || !(1..=MAX_SHARDS).contains(&usize::from(shards)) {
            return false;
        }
        let mut settings = self.settings.clone();
        set_shards(&mut settings, shards);
        // The role stays: another one would open other ports.
        settings.replication.upstream = self.settings_with_role().replication.upstream;
        if self.restart(settings) {
            tracing::warn!(
                "Adopting the replication group's shard count, {shards}: the shards restart, and clients must reconnect"
            );
        }
        true
    }
}
