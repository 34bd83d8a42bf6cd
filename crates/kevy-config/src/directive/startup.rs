//! The rows of [`Startup`], of any section. New settings go here, since that type can grow.

use super::{Directive, I32_MAX, Live, blank};
use crate::configuration::is_file_name;
use crate::eviction::ClientMemory;
use crate::kind::{Field, Invalid, Kind};
use crate::{Permission, Startup, metrics};
use kevy_proto::log::MAX_DATABASES;

/// The rows.
pub(super) static ROWS: &[Directive<Startup>] = &[
    Directive {
        section: "server",
        key: "adaptive_shards",
        env: Some("KEVY_ADAPTIVE_SHARDS"),
        name: "adaptive-shards",
        kind: Kind::Switch(Field {
            read: |startup| Some(startup.adaptive_shards),
            write: |startup, adapts| startup.adaptive_shards = adapts,
        }),
        about: "Keep connections on as few shards as the load needs. Off: spread them evenly over all shards that accept.",
        ..blank()
    },
    Directive {
        section: "server",
        key: "pin_shards",
        env: Some("KEVY_PIN_SHARDS"),
        name: "pin-shards",
        kind: Kind::Switch(Field {
            read: |startup| Some(startup.pin_shards),
            write: |startup, pins| startup.pin_shards = pins,
        }),
        live: Live::Immutable,
        about: "Pin each shard to a core while no other program wants that core. Off: the kernel places the shards.",
        ..blank()
    },
    Directive {
        section: "server",
        key: "assumed_cores",
        name: "assumed-cores",
        kind: Kind::Integer {
            min: 0,
            max: u16::MAX as i64,
            unit: "",
            field: Field {
                read: |startup| Some(startup.assumed_cores.into()),
                write: |startup, count| startup.assumed_cores = count as u16,
            },
        },
        live: Live::Immutable,
        about: "For tests: route work as on a loaded machine with this many cores, so with all shards active. 0: use the real cores.",
        ..blank()
    },
    Directive {
        section: "server",
        key: "databases",
        name: "databases",
        kind: Kind::Integer {
            min: 1,
            max: MAX_DATABASES as i64,
            unit: "",
            field: Field {
                read: |startup| Some(startup.databases.into()),
                write: |startup, count| startup.databases = count as u32,
            },
        },
        live: Live::Immutable,
        about: "How many numbered databases there are. One without keys takes no memory. Give all members of a group the same number.",
        ..blank()
    },
    Directive {
        section: "server",
        key: "shutdown_timeout",
        name: "shutdown-timeout",
        kind: Kind::Integer {
            min: 0,
            max: I32_MAX,
            unit: "seconds",
            field: Field {
                read: |startup| Some(startup.shutdown_timeout as i64),
                write: |startup, seconds| startup.shutdown_timeout = seconds as u64,
            },
        },
        about: "How long a primary that is stopped waits for its replicas. 0: not at all.",
        ..blank()
    },
    Directive {
        section: "server",
        key: "activedefrag",
        name: "activedefrag",
        kind: Kind::Switch(Field {
            read: |startup| Some(startup.eviction.active_defrag),
            write: |startup, is_on| startup.eviction.active_defrag = is_on,
        }),
        about: "Move keys and values in the background, so that the gaps between them go back to the system.",
        ..blank()
    },
    Directive {
        section: "server",
        key: "lfu_log_factor",
        name: "lfu-log-factor",
        kind: Kind::Integer {
            min: 0,
            max: I32_MAX,
            unit: "",
            field: Field {
                read: |startup| Some(startup.eviction.lfu_log_factor.into()),
                write: |startup, factor| startup.eviction.lfu_log_factor = factor as u32,
            },
        },
        about: "How slowly the counters of allkeys-lfu and volatile-lfu rise. 0: by one with each access.",
        ..blank()
    },
    Directive {
        section: "server",
        key: "lfu_decay_time",
        name: "lfu-decay-time",
        kind: Kind::Integer {
            min: 0,
            max: I32_MAX,
            unit: "minutes",
            field: Field {
                read: |startup| Some(startup.eviction.lfu_decay_time.into()),
                write: |startup, minutes| startup.eviction.lfu_decay_time = minutes as u32,
            },
        },
        about: "After how long without an access such a counter falls by one. 0: never.",
        ..blank()
    },
    Directive {
        section: "server",
        key: "maxmemory_clients",
        name: "maxmemory-clients",
        kind: Kind::Notation {
            parse: |startup, text| {
                startup.eviction.clients = ClientMemory::parse(text)?;
                Ok(())
            },
            show: |startup| startup.eviction.clients.to_string(),
            expects: "a size such as \"64mb\", or a part of maxmemory such as \"5%\"",
        },
        about: "Memory limit for all clients together. Above it, those that hold the most are closed. 0: no limit.",
        ..blank()
    },
    Directive {
        section: "server",
        key: "enable_debug_command",
        name: "enable-debug-command",
        kind: Kind::Choice {
            names: &["yes", "no", "local"],
            field: Field {
                read: |startup| Some(startup.debug_command as usize),
                write: |startup, at| {
                    startup.debug_command =
                        [Permission::Yes, Permission::No, Permission::Local][at];
                },
            },
        },
        live: Live::Immutable,
        about: "Who may send DEBUG: all clients, none, or those of this machine.",
        ..blank()
    },
    Directive {
        section: "replication",
        key: "replica_priority",
        name: "replica-priority",
        alias: Some("slave-priority"),
        kind: Kind::Integer {
            min: 0,
            max: I32_MAX,
            unit: "",
            field: Field {
                read: |startup| startup.replica_priority.map(i64::from),
                write: |startup, priority| startup.replica_priority = Some(priority as u32),
            },
        },
        about: "Redis Sentinel promotes the replica with the lowest priority, and none with 0. Unset: 0 while following a Redis, otherwise 100. Elections ignore it.",
        ..blank()
    },
    Directive {
        section: "persistence",
        key: "dbfilename",
        name: "dbfilename",
        kind: Kind::Notation {
            parse: |startup, text| {
                if !is_file_name(text) {
                    return Err(Invalid::Because("not a file name"));
                }
                startup.dbfilename = text.into();
                Ok(())
            },
            show: |startup| startup.dbfilename.clone(),
            expects: "the name of a file in dir",
        },
        live: Live::Protected,
        about: "The RDB file that a server without the log saves and loads.",
        ..blank()
    },
    Directive {
        section: "persistence",
        key: "stop_writes_on_bgsave_error",
        name: "stop-writes-on-bgsave-error",
        kind: Kind::Switch(Field {
            read: |startup| Some(startup.stop_writes_on_bgsave_error),
            write: |startup, stops| startup.stop_writes_on_bgsave_error = stops,
        }),
        about: "Refuse writes after a failed save of the RDB file, while there are save points.",
        ..blank()
    },
    Directive {
        section: "persistence",
        key: "scrub_rate",
        name: "scrub-rate",
        kind: Kind::Memory {
            min: 0,
            max: i64::MAX as u64,
            field: Field {
                read: |startup| Some(startup.scrub_rate),
                write: |startup, bytes| startup.scrub_rate = bytes,
            },
        },
        about: "How many bytes per second are read back from the log and the snapshots to find damage. 0: none.",
        ..blank()
    },
    Directive {
        section: "persistence",
        key: "history_seconds",
        name: "history-seconds",
        kind: Kind::Integer {
            min: 0,
            max: I32_MAX,
            unit: "seconds",
            field: Field {
                read: |startup| Some(startup.history_seconds as i64),
                write: |startup, seconds| startup.history_seconds = seconds as u64,
            },
        },
        about: "How far back `kevy restore` can go. Superseded snapshots and segments stay on disk for that, with deleted data. 0: none do.",
        ..blank()
    },
    Directive {
        section: "persistence",
        key: "history_max_size",
        name: "history-max-size",
        kind: Kind::Memory {
            min: 0,
            max: i64::MAX as u64,
            field: Field {
                read: |startup| Some(startup.history_max_size),
                write: |startup, bytes| startup.history_max_size = bytes,
            },
        },
        about: "How much disk space the history may take. 0: the size of the data, or 1gb if that is more.",
        ..blank()
    },
    Directive {
        section: "cluster",
        key: "node_local",
        env: Some("KEVY_CLUSTER_NODE_LOCAL"),
        name: "cluster-node-local",
        kind: Kind::Switch(Field {
            read: |startup| Some(startup.node_local),
            write: |startup, is_local| startup.node_local = is_local,
        }),
        live: Live::Immutable,
        about: "Each shard's port acts as a node of Redis Cluster, so that what clients ask of every master adds up. It includes local_scan.",
        ..blank()
    },
    Directive {
        section: "metrics",
        key: "listen",
        name: metrics::NAME,
        kind: Kind::Notation {
            parse: |startup, text| {
                let address = (!text.is_empty()).then(|| text.parse()).transpose();
                startup.metrics_listen = address.map_err(|_| Invalid::Because("not an address"))?;
                Ok(())
            },
            show: |startup| {
                startup
                    .metrics_listen
                    .map(|address| address.to_string())
                    .unwrap_or_default()
            },
            expects: "an IP address and a port, such as 127.0.0.1:9121 or [::]:9121",
        },
        live: Live::Immutable,
        about: "Where Prometheus metrics and probes are served over HTTP. Empty: nowhere.",
        ..blank()
    },
];
