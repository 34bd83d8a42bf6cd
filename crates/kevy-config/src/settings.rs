//! Every setting of a server, with its default. The rows in `directive/` say how each is written.

mod persistence;

pub use persistence::Persistence;

use crate::credentials::Credentials;
use crate::eviction::ClientMemory;
use crate::monitoring::Percentile;
use crate::redis::IgnoredValues;
use crate::{
    DEFAULT_DATABASES, HandbackChoice, Launch, LogFormat, LogLevel, OutputLimits, Permission,
    ReplicationRole, ShutdownOptions,
};
use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use kevy_engine::EventClasses;
use kevy_engine::executor::QueryOptions;
use kevy_engine::keyspace::Policy;
use kevy_engine::types::BloomDefaults;
use kevy_engine::value::EncodingLimits;

/// All settings, validated together by [`Configuration::resolve`](crate::Configuration::resolve).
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
    /// `[metrics]`.
    pub metrics: Metrics,
    /// The part of `[server]` about search.
    pub search: Search,
    /// The part of `[server]` about Bloom filters.
    pub bloom: BloomDefaults,
    /// How the server was started.
    pub launch: Launch,
    pub(crate) ignored: IgnoredValues,
}

impl Settings {
    /// Whether the server adjusts the number of active shard threads to the load.
    pub fn adapts_shards(&self) -> bool {
        self.server.adaptive_shards && self.server.assumed_cores == 0
    }

    /// `maxmemory-clients` in bytes; 0 if there is no limit.
    pub fn client_memory_bytes(&self) -> u64 {
        self.memory.maxmemory_clients.bytes(self.server.maxmemory)
    }

    /// Uses `bytes` for `maxmemory`, unless that is set. Returns whether it did. No file gets this value, since the next start may have
    /// another limit.
    pub fn default_maxmemory_to(&mut self, bytes: u64) -> bool {
        if !self.memory.is_maxmemory_set {
            self.server.maxmemory = bytes;
        }
        !self.memory.is_maxmemory_set
    }

    /// How many shards accept connections: shards `0..n`.
    pub fn accepting_shards(&self) -> u16 {
        self.server.accept_shards.unwrap_or(self.server.threads)
    }

    /// Whether a machine other than this one can reach a TCP listener.
    pub fn reachable_from_outside(&self) -> bool {
        self.server
            .bind
            .iter()
            .any(|address| !address.is_loopback())
    }

    /// In cluster mode shard `i` listens on this port + 1 + `i`.
    pub fn port_base(&self) -> u16 {
        self.cluster.port_base.unwrap_or(self.server.port)
    }

    /// In cluster mode clients are told this port + 1 + `i` for shard `i`.
    pub fn announce_port_base(&self) -> u16 {
        self.cluster
            .announce_port_base
            .unwrap_or_else(|| self.port_base())
    }
}

/// `[server]`: sockets, shards, limits on clients and memory, logs. Each field is documented by its row in the table of directives.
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
    pub maxmemory_policy: Policy,
    /// Times per second, 1 to 500.
    pub hz: u32,
    pub dir: String,
    pub daemonize: bool,
    pub disabled_commands: Vec<String>,
    pub pidfile: Option<String>,
    pub logfile: Option<String>,
    pub loglevel: LogLevel,
    pub logformat: LogFormat,
    pub tracking_table_max_keys: u64,
    /// In milliseconds.
    pub busy_reply_threshold: u64,
    /// The `bind` addresses with a leading `-`. They are skipped if the host does not have them.
    pub optional_addresses: Vec<IpAddr>,
    /// The number of databases that clients can select.
    pub databases: u32,
    /// `shutdown-timeout`, in seconds.
    pub shutdown_timeout: u64,
    pub shutdown_on_sigterm: ShutdownOptions,
    pub shutdown_on_sigint: ShutdownOptions,
    pub debug_command: Permission,
    pub adaptive_shards: bool,
    pub pin_shards: bool,
    /// `assumed-cores`, for tests: requests are routed between shards as if the machine were loaded and had this many cores. 0 uses the
    /// real number of cores.
    pub assumed_cores: u16,
    /// In microseconds. A negative value turns jobs off.
    pub job_slower_than: i64,
}

impl Default for Server {
    fn default() -> Self {
        Self {
            port: 6004,
            bind: vec![IpAddr::V4(Ipv4Addr::LOCALHOST)],
            unixsocket: None,
            unixsocketperm: 0,
            threads: 0,
            accept_shards: None,
            maxclients: 10_000,
            timeout: 0,
            tcp_keepalive: 300,
            tcp_backlog: 511,
            proto_max_bulk_len: 512 << 20,
            client_query_buffer_limit: 1 << 30,
            client_output_buffer_limit: OutputLimits::default(),
            maxmemory: 0,
            maxmemory_policy: Policy::NoEviction,
            hz: 10,
            dir: "./data".into(),
            daemonize: false,
            disabled_commands: Vec::new(),
            pidfile: None,
            logfile: None,
            loglevel: LogLevel::Notice,
            logformat: LogFormat::Text,
            tracking_table_max_keys: 1_000_000,
            busy_reply_threshold: 5000,
            optional_addresses: Vec::new(),
            databases: DEFAULT_DATABASES,
            shutdown_timeout: 10,
            shutdown_on_sigterm: ShutdownOptions::default(),
            shutdown_on_sigint: ShutdownOptions::default(),
            debug_command: Permission::Yes,
            adaptive_shards: true,
            pin_shards: true,
            assumed_cores: 0,
            job_slower_than: 1000,
        }
    }
}

/// The part of `[server]` with the defaults of search queries.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    missing_docs,
    reason = "the row of each field says what it means, and is what users read"
)]
pub struct Search {
    pub timeout_ms: u64,
    pub dialect: u8,
    pub scorer: &'static str,
    pub most_results: i64,
    pub most_rows: i64,
    pub query_memory_bytes: u64,
}

impl Default for Search {
    fn default() -> Self {
        let QueryOptions {
            timeout_ms,
            dialect,
            scorer,
            most_results,
            most_rows,
            ..
        } = QueryOptions::default();
        Self {
            timeout_ms,
            dialect,
            scorer,
            most_results,
            most_rows,
            query_memory_bytes: 0,
        }
    }
}

/// The part of `[server]` about how memory is kept within its limits.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    missing_docs,
    reason = "the row of each field says what it means, and is what users read"
)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Memory {
    /// Whether `maxmemory` was given, and is not the default or the value that fits a container.
    pub(crate) is_maxmemory_set: bool,
    pub maxmemory_samples: u32,
    pub maxmemory_eviction_tenacity: u32,
    pub active_expire_effort: u32,
    pub lazyfree_lazy_eviction: bool,
    pub lazyfree_lazy_expire: bool,
    pub lazyfree_lazy_server_del: bool,
    pub lazyfree_lazy_user_del: bool,
    pub lazyfree_lazy_user_flush: bool,
    pub active_defrag: bool,
    pub value_compression: bool,
    pub value_compression_eager: bool,
    pub lfu_log_factor: u32,
    /// `lfu-decay-time`, in minutes.
    pub lfu_decay_time: u32,
    pub maxmemory_clients: ClientMemory,
}

impl Default for Memory {
    fn default() -> Self {
        Self {
            is_maxmemory_set: false,
            maxmemory_samples: 5,
            maxmemory_eviction_tenacity: 10,
            active_expire_effort: 1,
            lazyfree_lazy_eviction: false,
            lazyfree_lazy_expire: false,
            lazyfree_lazy_server_del: false,
            lazyfree_lazy_user_del: false,
            lazyfree_lazy_user_flush: false,
            active_defrag: true,
            value_compression: false,
            value_compression_eager: false,
            lfu_log_factor: 10,
            lfu_decay_time: 1,
            maxmemory_clients: ClientMemory::Bytes(0),
        }
    }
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

impl Default for Monitoring {
    fn default() -> Self {
        Self {
            slowlog_log_slower_than: 10_000,
            slowlog_max_len: 128,
            latency_monitor_threshold: 0,
            latency_tracking: true,
            latency_tracking_info_percentiles: [50.0, 99.0, 99.9].map(Percentile::new).into(),
            notify_keyspace_events: EventClasses::NONE,
        }
    }
}

/// `[cluster]`: the shards as Redis Cluster nodes on ports of their own.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Cluster {
    /// Whether shard `i` also listens on `port_base + 1 + i`.
    pub enabled: bool,
    /// See [`Settings::port_base`].
    pub port_base: Option<u16>,
    /// The host announced to clients. With `None`, it is the address that they connected to.
    pub announce_host: Option<String>,
    /// See [`Settings::announce_port_base`].
    pub announce_port_base: Option<u16>,
    /// This node's name among the members; set if and only if `peers` is.
    pub node_id: Option<String>,
    /// The table of members as it was given; see [`Settings::membership`].
    pub peers: Option<String>,
    /// The election port, or 0 to derive it; see [`Settings::election_port`].
    pub elect_port_base: u16,
    /// The unparsed assignment of key prefixes (scopes) to their writers; see [`Settings::scopes`].
    pub scopes: Option<String>,
    /// Whether a fallback member automatically returns a key prefix to its configured writer once that writer is back.
    pub handback: HandbackChoice,
    /// The unparsed list of key prefixes to replicate from other members for local reads; see [`Settings::duties`].
    pub follow: Option<String>,
    /// Whether commands on keys that another member writes are sent there.
    pub forward: bool,
    /// Whether `SCAN`, `KEYS` and `DBSIZE` on a shard's port cover that shard alone.
    pub local_scan: bool,
    /// The name by which Sentinel clients ask for the primary.
    pub service_name: String,
    /// A port where this member answers as a Sentinel only; 0: none.
    pub sentinel_port: u16,
    /// Whether each shard's port acts as a separate Redis Cluster node, so that results summed over all masters are correct. Implies
    /// `local_scan`.
    pub node_local: bool,
}

impl Default for Cluster {
    fn default() -> Self {
        Self {
            enabled: false,
            port_base: None,
            announce_host: None,
            announce_port_base: None,
            node_id: None,
            peers: None,
            elect_port_base: 0,
            scopes: None,
            handback: HandbackChoice::default(),
            follow: None,
            forward: false,
            local_scan: false,
            service_name: "mymaster".into(),
            sentinel_port: 0,
            node_local: false,
        }
    }
}

/// `[replication]`. Each field is documented by its row in the table of directives.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    missing_docs,
    reason = "the row of each field says what it means, and is what users read"
)]
pub struct Replication {
    pub role: ReplicationRole,
    /// The replication port, or 0 to derive it; see [`Settings::replication_port_base`].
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
    pub replica_serve_stale_data: bool,
    pub replica_announced: bool,
    pub(crate) announce_ip: String,
    pub(crate) announce_port: u16,
    /// 0 disables the check.
    pub min_replicas_to_write: Option<u32>,
    pub min_replicas_max_lag_ms: u64,
    /// `masterauth` and `masteruser`.
    pub credentials: Credentials,
    /// `replica-priority`, if it is set.
    pub replica_priority: Option<u32>,
}

impl Default for Replication {
    fn default() -> Self {
        Self {
            role: ReplicationRole::Standalone,
            listen_port_base: 0,
            upstream: None,
            replication_buffer_size: 256 << 20,
            reconnect_window_ms: 60_000,
            replica_read_only: true,
            replica_max_staleness_ms: 0,
            replica_serve_stale_data: true,
            replica_announced: true,
            announce_ip: String::new(),
            announce_port: 0,
            min_replicas_to_write: None,
            min_replicas_max_lag_ms: 10_000,
            credentials: Credentials::default(),
            replica_priority: None,
        }
    }
}

impl Replication {
    /// The priority reported to Redis Sentinel. While following a Redis it defaults to 0, which prevents promotion.
    pub fn priority(&self, follows_redis: bool) -> u32 {
        self.replica_priority
            .unwrap_or(if follows_redis { 0 } else { 100 })
    }
}

/// `[metrics]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// Where metrics and probes are served over HTTP, if anywhere.
    pub listen: Option<SocketAddr>,
}
