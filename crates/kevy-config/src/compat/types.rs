//! The released structs and enums.

use crate::credentials::Credentials;
use crate::eviction::ClientMemory;
use crate::monitoring::Percentile;
use crate::{
    AppendFsync, Fault, HandbackChoice, LogFormat, LogLevel, OutputLimits, Permission,
    ReplicationRole, SavePoint,
};
use core::net::{IpAddr, SocketAddr};
use kevy_engine::EventClasses;
use kevy_engine::value::EncodingLimits;

/// A value of `maxmemory-policy` that [`MaxmemoryPolicy`] lacks.
pub const TINY_LFU: &str = "allkeys-tinylfu";

/// What a server is started with.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Configuration {
    /// The settings.
    pub settings: Settings,
    /// The settings that `Settings` has no fields for.
    pub startup: Startup,
    /// Problems that do not keep the server from starting.
    pub warnings: Vec<Fault>,
    /// A `redis.conf` has left `threads` to the machine, so the converted file does too.
    pub(super) has_threads_of_machine: bool,
}

/// Everything that is set, checked as a whole by [`Settings::resolve`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// `[server]`.
    pub server: Server,
    /// The part of `[server]` about memory.
    pub memory: Memory,
    /// `[encoding]`.
    pub encoding: Encoding,
    /// `[monitoring]`.
    pub monitoring: Monitoring,
    /// `[cluster]`.
    pub cluster: Cluster,
    /// `[persistence]`.
    pub persistence: Persistence,
    /// `[replication]`.
    pub replication: Replication,
}

/// `[server]`: sockets, shards, limits on clients and memory, logs. Each field is documented by its row in [`directives`](crate::directives).
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    missing_docs,
    reason = "the row of each field says what it means, and is what users read"
)]
pub struct Server {
    pub port: u16,
    pub bind: Vec<IpAddr>,
    pub unixsocket: Option<String>,
    /// Permission bits; 0: whatever the umask leaves.
    pub unixsocketperm: u32,
    /// Number of shards; never 0 once resolved.
    pub threads: u16,
    /// Shards `0..accept_shards` accept connections; `None`: all of them. See [`Settings::accepting_shards`].
    pub accept_shards: Option<u16>,
    pub maxclients: u32,
    /// In seconds; 0: never.
    pub timeout: u32,
    /// In seconds; 0: off.
    pub tcp_keepalive: u32,
    pub tcp_backlog: u32,
    /// In bytes.
    pub proto_max_bulk_len: u64,
    /// In bytes.
    pub client_query_buffer_limit: u64,
    pub client_output_buffer_limit: OutputLimits,
    /// In bytes; 0: no limit.
    pub maxmemory: u64,
    pub maxmemory_policy: MaxmemoryPolicy,
    /// Times per second, 1 to 500.
    pub hz: u32,
    pub dir: String,
    pub loglevel: LogLevel,
    pub logformat: LogFormat,
    pub tracking_table_max_keys: u64,
    /// In milliseconds.
    pub busy_reply_threshold: u64,
}

/// The part of `[server]` about how memory is kept within its limits.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    missing_docs,
    reason = "the row of each field says what it means, and is what users read"
)]
#[expect(clippy::struct_excessive_bools, reason = "Redis has five switches")]
pub struct Memory {
    pub maxmemory_samples: u32,
    pub maxmemory_eviction_tenacity: u32,
    pub active_expire_effort: u32,
    pub lazyfree_lazy_eviction: bool,
    pub lazyfree_lazy_expire: bool,
    pub lazyfree_lazy_server_del: bool,
    pub lazyfree_lazy_user_del: bool,
    pub lazyfree_lazy_user_flush: bool,
}

/// `[encoding]`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Encoding {
    /// The engine's encoding limits. Each shard sets its own seed in them.
    pub limits: EncodingLimits,
    /// Accepted, without effect.
    pub list_compress_depth: u32,
}

/// `[monitoring]`. Each field is documented by its row in the table of directives.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    missing_docs,
    reason = "the row of each field says what it means, and is what users read"
)]
pub struct Monitoring {
    /// In microseconds; negative: nothing is logged.
    pub slowlog_log_slower_than: i64,
    pub slowlog_max_len: u64,
    /// In milliseconds; 0: off.
    pub latency_monitor_threshold: u64,
    pub latency_tracking: bool,
    pub latency_tracking_info_percentiles: Vec<Percentile>,
    pub notify_keyspace_events: EventClasses,
}

/// `[cluster]`: the shards as Redis Cluster nodes on ports of their own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// Whether shard `i` also listens on `port_base + 1 + i`.
    pub enabled: bool,
    /// See [`Settings::port_base`].
    pub port_base: Option<u16>,
    /// Host that clients are told; `None`: the address they connected to.
    pub announce_host: Option<String>,
    /// See [`Settings::announce_port_base`].
    pub announce_port_base: Option<u16>,
    /// This node's name among the members; set if and only if `peers` is.
    pub node_id: Option<String>,
    /// The table of members as it was given; see [`Settings::membership`].
    pub peers: Option<String>,
    /// 0: see [`Settings::election_port`].
    pub elect_port_base: u16,
    /// The table of scopes as it was given; see [`Settings::scopes`].
    pub scopes: Option<String>,
    /// What happens to a scope that a fallback has written, when its writer returns.
    pub handback: HandbackChoice,
    /// The scopes to follow as a reader, as they were given; see [`Settings::duties`].
    pub follow: Option<String>,
    /// Whether commands on keys that another member writes are sent there.
    pub forward: bool,
    /// Whether `SCAN`, `KEYS` and `DBSIZE` on a shard's port cover that shard alone.
    pub local_scan: bool,
    /// The name by which Sentinel clients ask for the primary.
    pub service_name: String,
    /// A port where this member answers as a Sentinel only; 0: none.
    pub sentinel_port: u16,
}

/// `[persistence]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Persistence {
    /// Whether writes are logged to disk.
    pub aof: bool,
    /// When what was logged is made durable.
    pub appendfsync: AppendFsync,
    /// By how many percent of the last snapshot's size the log grows until the next snapshot; 0: never.
    pub auto_aof_rewrite_percentage: u32,
    /// Below this size the log is left alone, in bytes.
    pub auto_aof_rewrite_min_size: u64,
    /// The save points at which additional snapshots are taken.
    pub save: Vec<SavePoint>,
}

/// `[replication]`. Each field is documented by its row in the table of directives.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    missing_docs,
    reason = "the row of each field says what it means, and is what users read"
)]
pub struct Replication {
    pub role: ReplicationRole,
    /// 0: see [`Settings::replication_port_base`].
    pub listen_port_base: u16,
    /// `host:port`, the port being the primary's `listen_port_base`, or `redis://host:port`; set if and only if the node is a replica.
    pub upstream: Option<String>,
    /// In bytes.
    pub replication_buffer_size: u64,
    pub reconnect_window_ms: u64,
    /// Always true once resolved.
    pub replica_read_only: bool,
    /// In milliseconds; 0 allows any staleness.
    pub replica_max_staleness_ms: u64,
    /// 0: none.
    pub min_replicas_to_write: u32,
    pub min_replicas_max_lag_ms: u64,
    pub single_source: bool,
}

named_choices! {
    /// Which keys are evicted when `maxmemory` is reached. The order is that of Redis's messages.
    MaxmemoryPolicy {
        /// Least recently used among keys with a time to live.
        VolatileLru = "volatile-lru",
        /// Least frequently used among keys with a time to live.
        VolatileLfu = "volatile-lfu",
        /// Any key with a time to live.
        VolatileRandom = "volatile-random",
        /// The key that expires next.
        VolatileTtl = "volatile-ttl",
        /// Least recently used key.
        AllkeysLru = "allkeys-lru",
        /// Least frequently used key.
        AllkeysLfu = "allkeys-lfu",
        /// Any key.
        AllkeysRandom = "allkeys-random",
        /// Nothing: commands that need memory get an error.
        NoEviction = "noeviction",
    }
}

/// The settings that are not in [`Settings`], where a new field would break programs' struct literals.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Startup {
    /// The addresses of `bind` that were written with a `-`: the machine need not have them.
    pub optional_addresses: Vec<IpAddr>,
    /// How many databases clients may name.
    pub databases: u32,
    /// `shutdown-timeout`, in seconds.
    pub shutdown_timeout: u64,
    /// The files of Redis in `dir` that a first start loads; the first that exists counts.
    pub redis_files: Vec<String>,
    /// `masterauth` and `masteruser`.
    #[doc(hidden)]
    pub credentials: Credentials,
    /// The RDB file in `dir` that a server without a log saves.
    pub dbfilename: String,
    /// `stop-writes-on-bgsave-error`.
    pub stop_writes_on_bgsave_error: bool,
    /// `scrub-rate`, in bytes per second over all shards.
    pub scrub_rate: u64,
    /// `history-seconds`.
    pub history_seconds: u64,
    /// `history-max-size`, in bytes.
    pub history_max_size: u64,
    /// `history-pinned`.
    pub history_pinned: bool,
    /// The settings for evicting keys and clients.
    pub eviction: Eviction,
    /// `replica-priority`, if it is set.
    pub replica_priority: Option<u32>,
    /// `enable-debug-command`.
    pub debug_command: Permission,
    /// `[cluster] node_local`.
    pub node_local: bool,
    /// Where metrics and probes are served over HTTP, if anywhere.
    pub metrics_listen: Option<SocketAddr>,
    /// The host says that `threads` is not the number of its cores, so a rewritten file must state it.
    pub overrides_threads: bool,
    /// `adaptive-shards`.
    pub adaptive_shards: bool,
    /// `pin-shards`.
    pub pin_shards: bool,
    /// `assumed-cores`; 0 if it is not set.
    pub assumed_cores: u16,
    /// Files were named by `--include`, which would be read again behind a rewritten file.
    pub(crate) has_include_flag: bool,
}

/// How keys are ranked, and when clients are evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Eviction {
    /// `maxmemory-policy` is [`TINY_LFU`]. The settings then say `allkeys-lfu`.
    pub is_tiny_lfu: bool,
    /// `maxmemory-policy` is `allkeys-lrm` or `volatile-lrm`. The settings then say the LRU policy for the same keys.
    #[doc(hidden)]
    pub is_lrm: bool,
    /// `activedefrag`.
    pub active_defrag: bool,
    /// `lfu-log-factor`.
    pub lfu_log_factor: u32,
    /// `lfu-decay-time`, in minutes.
    pub lfu_decay_time: u32,
    /// `maxmemory-clients`.
    pub clients: ClientMemory,
}

/// The result of one `CONFIG SET`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Change {
    /// The settings from now on.
    pub settings: Settings,
    /// The settings that were named, by [`Row::name`](crate::Row::name) or [`Row::alias`](crate::Row::alias).
    pub names: Vec<&'static str>,
}
