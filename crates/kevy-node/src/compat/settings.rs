//! The released items that take or give the released types of settings.

use crate::base::process::Process;
use crate::base::{self, GroupMemory, MemberConfig, ReplicationConfig, ScopesConfig, Tuning};
use crate::exec::restart::{Derived, Restart};
use crate::shard::Shard;
use crate::shard::healing::{DataSource, HealingError, set_damaged_files_aside};
use crate::shard::switching::resume_removed_scopes;
use kevy_config::{Configuration, Settings, Startup};
use kevy_log::{Disk, JournalConfig};
use kevy_proto::ids::ShardId;
use kevy_proto::time::Now;
use std::any::Any;
use std::sync::Arc;

/// The startup configuration of a shard.
#[derive(Clone, Debug)]
pub struct ShardConfig {
    /// The shard's number.
    pub id: ShardId,
    /// The settings of the process.
    pub settings: Arc<Settings>,
    /// The seed of its hash tables and random choices.
    pub seed: u64,
    /// What `INFO` tells about the process.
    pub process: Process,
    /// When it starts.
    pub now: Now,
    /// The configuration of the log. Without one, the data is kept only in memory.
    pub journal: Option<JournalConfig>,
    /// The node's identity in replication.
    pub replication: ReplicationConfig,
    /// Set if the node is a member of a group that elects its primary.
    pub election: Option<MemberConfig>,
    /// The stored state and timing of scopes, if any are configured.
    pub scopes: Option<ScopesConfig>,
}

/// Raises the limit on open files for the `maxclients` of these settings, and returns how many clients fit.
pub type FitClients = fn(&Settings) -> u32;

impl Shard {
    /// A shard without keys and sessions.
    pub fn new(config: ShardConfig) -> Self {
        Self::with_memory(config, &GroupMemory::default())
    }

    /// As `new`, for a node with a data directory. Otherwise a member that is being removed from
    /// `[cluster] peers` counts as down, and an outside replica forgets its group at each start.
    pub fn with_memory(config: ShardConfig, memory: &GroupMemory) -> Self {
        let config = base::ShardConfig {
            settings: Arc::new((&*config.settings).into()),
            tuning: Tuning::default(),
            id: config.id,
            seed: config.seed,
            process: config.process,
            now: config.now,
            journal: config.journal,
            replication: config.replication,
            election: config.election,
            scopes: config.scopes,
        };
        Self::create(config, memory)
    }

    /// Takes the settings that [`ShardConfig`] has no field for. To be called on every shard before its first turn.
    pub fn set_startup(&mut self, startup: Startup) {
        let mut settings = startup.join(&self.env.settings().into());
        settings.server.databases = settings.server.databases.max(1);
        self.env.shared_settings().lock().clone_from(&settings);
        self.env.set_settings(settings);
        if self.stores.has_joined() {
            for id in self.env.all_shards() {
                self.latch_alone(id);
                self.clients
                    .configure_store(&self.env, &mut self.stores, id);
                self.stores.release();
            }
        }
    }

    /// Takes the settings of a `Query::Configure` that a program has sent.
    pub(crate) fn share_released_settings(&self, settings: &Settings) {
        let mut shared = self.env.shared_settings().lock();
        *shared = Startup::from(&*shared).join(settings);
    }
}

impl Derived for Configuration {}

impl Restart {
    /// What to start with: the settings that were in force.
    pub fn settings(&self) -> &Settings {
        &self.released().settings
    }

    /// The other settings that were in force.
    pub fn startup(&self) -> &Startup {
        &self.released().startup
    }

    fn released(&self) -> &Configuration {
        let live = &self.settings;
        let derived: &dyn Any = &**self
            .derived
            .get_or_init(|| Arc::new(Configuration::new(live.into(), live.into())));
        derived.downcast_ref().expect("only this method sets it")
    }
}

impl DataSource {
    /// Where a node with these settings can fetch its data again. `None` if it has no other node to
    /// resync from.
    pub fn of(settings: &Settings) -> Option<Self> {
        Self::for_settings(&settings.into())
    }
}

/// After a failed start: if files are damaged and `source` may have the data, sets them aside and returns where they are. The
/// host then starts the node again.
///
/// # Errors
/// If the disk fails, or too many directories of damaged files already exist.
pub async fn set_damage_aside(
    disk: &mut impl Disk,
    source: DataSource,
    startup: &Startup,
    unix_ms: i64,
) -> Result<Option<String>, HealingError> {
    let settings = startup.clone().join(&Settings::default());
    set_damaged_files_aside(disk, source, &settings, unix_ms).await
}

/// At the start of the process: a member whose last scope was removed goes on with a table of no prefixes, until one member has all keys.
///
/// # Errors
/// If the disk fails, or a newer version has written the member's state.
pub async fn resume_scopes(
    disk: &mut impl Disk,
    settings: &mut Settings,
) -> Result<(), HealingError> {
    let mut live = (&*settings).into();
    resume_removed_scopes(disk, &mut live).await?;
    *settings = Settings::from(&live);
    Ok(())
}
