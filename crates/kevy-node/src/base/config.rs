//! The configuration that the host passes to a new shard.

use super::process::Process;
use kevy_config::Settings;
use kevy_log::JournalConfig;
use kevy_proto::ids::ShardId;
use kevy_proto::time::Now;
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
    /// The process details that `INFO` reports.
    pub process: Process,
    /// The time at which the shard starts.
    pub now: Now,
    /// The configuration of the log. Without one, the data is kept only in memory.
    pub journal: Option<JournalConfig>,
    /// The node's identity in replication.
    pub replication: ReplicationConfig,
    /// Set if the node is a member of a group that elects its primary.
    pub election: Option<MemberConfig>,
    /// The stored state and timing of scopes, if any are configured.
    pub scopes: Option<ScopesConfig>,
    /// Thresholds that users cannot set.
    pub tuning: Tuning,
}

impl ShardConfig {
    /// Whether the node starts with a log.
    pub(crate) fn has_log(&self) -> bool {
        self.journal.is_some() || (self.process.is_preparing && self.settings.persistence.aof)
    }

    /// Whether the node has data to load before it serves clients.
    pub(crate) fn has_data_to_load(&self) -> bool {
        self.journal.is_some() || self.process.is_preparing
    }
}

/// Thresholds that suit a real server. The simulator lowers them, so that its few keys and requests reach the same code.
#[derive(Clone, Copy, Debug)]
pub struct Tuning {
    /// Pipelined writes that run on several shards in parallel (a batch) evict keys as they go only if each shard has at least this many
    /// evictable keys. With fewer, they could run out of keys to evict.
    pub fewest_evictable_keys: u64,
    /// The minimum estimated cost at which requests are sent to a compute-only shard. Such a shard accepts no
    /// connections, and so has nothing else to do.
    pub compute_only_cost: usize,
    /// Whether even a short pipeline is sent to the shards that own its keys, if its first key belongs to a shard that accepts no
    /// connections.
    pub always_batches_for_compute_only: bool,
    /// How many bytes of writes the backlog reserves for a replica that is in a full sync.
    pub sync_reserve_bytes: usize,
    /// The fewest zeros that are worth writing ahead of the log's frames.
    pub fewest_zeros: u64,
}

impl Tuning {
    /// The thresholds for workloads of a few keys and short pipelines.
    pub const SMALL: Self = Self {
        fewest_evictable_keys: 8,
        compute_only_cost: 0,
        always_batches_for_compute_only: true,
        sync_reserve_bytes: 0,
        fewest_zeros: 512,
    };
}

impl Default for Tuning {
    fn default() -> Self {
        Self {
            fewest_evictable_keys: 4096,
            compute_only_cost: 8,
            always_batches_for_compute_only: false,
            sync_reserve_bytes: kevy_proto::pacing::SYNC_RESERVE_BYTES,
            fewest_zeros: kevy_log::FEWEST_ZEROS,
        }
    }
}

/// The node's identity and limits in replication.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicationConfig {
    /// This node's unique name among replicas: 1 to 64 visible ASCII characters.
    pub replica_id: String,
    /// The replication ID for this run's writes, if the node starts as a primary. It is random, and the same for all shards.
    pub branch: u128,
    /// Overrides how many bytes of entries from the primary may wait for other shards to apply them. Simulations lower the default.
    pub held_bytes: Option<usize>,
}

/// A host's function that raises its limit on open files for the `maxclients` of some settings, and returns how many clients fit.
pub struct ClientFitter(Box<dyn Fn(&Settings) -> u32>);

impl ClientFitter {
    /// Wraps the function.
    pub fn new(fit: impl Fn(&Settings) -> u32 + 'static) -> Self {
        Self(Box::new(fit))
    }

    pub(super) fn fit(&self, settings: &Settings) -> u32 {
        (self.0)(settings)
    }
}

impl std::fmt::Debug for ClientFitter {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClientFitter")
    }
}

/// The startup configuration of a member of a group that elects its primary.
#[derive(Clone, Copy, Debug)]
pub struct MemberConfig {
    /// The stored election epoch and vote ([`read_ballot`](crate::election::read_ballot)).
    pub memory: kevy_elect::Memory,
    /// The timeouts and intervals. Only simulations change the defaults.
    pub timing: kevy_elect::Timing,
    /// An injected bug, with which a simulation tests its own checks.
    pub mutation: kevy_elect::Mutation,
}

impl MemberConfig {
    /// A member with this stored state and the default timing.
    pub fn new(memory: kevy_elect::Memory) -> Self {
        Self {
            memory,
            timing: kevy_elect::Timing::default(),
            mutation: kevy_elect::Mutation::None,
        }
    }
}

/// The startup configuration of a member of a group with scopes (key prefixes that each have their own writer).
#[derive(Clone, Debug, Default)]
pub struct ScopesConfig {
    /// The timeouts and intervals. Only simulations change the defaults.
    pub timing: kevy_elect::scope::Timing,
    /// An injected bug, with which a simulation tests its own checks.
    pub mutation: kevy_elect::scope::Mutation,
}

impl ShardConfig {
    /// The members and scopes, if this node is a member with scopes.
    pub(crate) fn router(&self, former_peers: &str) -> Option<kevy_member::Router> {
        self.scopes.as_ref()?;
        let (members, table) = (
            self.settings.membership().ok()??.including(former_peers),
            self.settings
                .scopes()
                .ok()?
                .unwrap_or_else(|| kevy_elect::scope::ScopeTable::of_prefixes([])),
        );
        Some(kevy_member::Router::new(members, table))
    }
}
