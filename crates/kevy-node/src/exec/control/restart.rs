//! The shard count of a replication group, and the restart within the process by which a node adopts it or rolls back.

use crate::shard::Shard;
use kevy_config::{ReplicationRole, Settings, Startup};
use kevy_log::{DirectoryFault, Disk, DiskAction, read_layout};
use kevy_proto::election::BALLOT_FILE;
use kevy_proto::scope::{MAX_SCOPE_STATE_BYTES, SCOPE_MEMORY_FILE, ScopeState};
use kevy_scope::Exit;
use std::{fmt, io};

/// The shards have stopped cleanly, and ask their host to open the data directory and start them again. It is the error that
/// [`drive`](crate::drive::drive) returns on each of them.
#[derive(Clone, Debug)]
pub struct Restart {
    pub(crate) settings: Settings,
    pub(crate) startup: Startup,
    /// Set if the member goes back from scopes to elections.
    pub(crate) exit: Option<Exit>,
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

    /// The other settings that were in force.
    pub fn startup(&self) -> &Startup {
        &self.startup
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
    // Its position tells the first scopes whose copy is the newest.
    let has_elected = settings.has_scopes() && is_between_elections_and_scopes(disk).await;
    if (settings.elects() || follows || has_elected)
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

/// Faults of the files are reported by those that read them again.
async fn is_between_elections_and_scopes(disk: &mut impl Disk) -> bool {
    let mut read = async |file, length| {
        disk.perform(file, DiskAction::Read { offset: 0, length })
            .await
    };
    let scopes = read(SCOPE_MEMORY_FILE, MAX_SCOPE_STATE_BYTES)
        .await
        .unwrap_or_default();
    let has_joined = ScopeState::decode(&scopes).is_ok_and(|state| !state.memory.forgotten);
    !has_joined && read(BALLOT_FILE, 1).await.is_ok()
}

pub(crate) fn set_shards(settings: &mut Settings, shards: u16) {
    let server = &mut settings.server;
    server.threads = shards;
    server.accept_shards = server.accept_shards.map(|accepting| accepting.min(shards));
}

impl Shard {
    /// The settings with which a new process has the role that `REPLICAOF` or `FAILOVER` has given this one.
    pub(crate) fn settings_with_role(&self) -> Settings {
        let mut settings = self.env.settings().clone();
        settings.cluster.scopes.take_if(|scopes| scopes.is_empty());
        let replication = &mut settings.replication;
        match self.replication.as_deref() {
            _ if self.env.elects() || self.env.has_scopes() => {}
            Some(running) if running.is_replica() => {
                replication.role = ReplicationRole::Replica;
                replication.upstream = running.upstream_setting();
            }
            Some(_) => {
                if replication.role == ReplicationRole::Replica {
                    replication.role = ReplicationRole::Primary;
                }
                (replication.upstream, replication.single_source) = (None, false);
            }
            None => {}
        }
        settings
    }
}
