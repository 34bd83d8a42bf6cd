//! The part of `[server]` about active shards, databases, background work and debugging.

use super::definition::Directive;
use super::fields::{number, plain};
use super::{I32_MAX, Live, RESTART, ROW};
use crate::Permission;
use crate::ShutdownOptions;
use crate::eviction::ClientMemory;
use crate::value::{Field, Kind};
use kevy_proto::log::MAX_DATABASES;

pub(super) static ROWS: &[Directive] = &[
    Directive {
        section: "server",
        key: "adaptive_shards",
        env: Some("KEVY_ADAPTIVE_SHARDS"),
        name: "adaptive-shards",
        kind: Kind::Switch(plain!(server.adaptive_shards)),
        about: "Keep connections on as few shards as the load needs. Off: spread them evenly over all shards that accept.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "pin_shards",
        env: Some("KEVY_PIN_SHARDS"),
        name: "pin-shards",
        kind: Kind::Switch(plain!(server.pin_shards)),
        live: Live::Fixed(RESTART),
        about: "Pin each shard to a core while no other program wants that core. Off: the kernel places the shards.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "assumed_cores",
        name: "assumed-cores",
        kind: Kind::Integer {
            min: 0,
            max: u16::MAX as i64,
            unit: "",
            field: number!(server.assumed_cores: u16),
        },
        live: Live::Fixed(RESTART),
        about: "For tests: route work as on a loaded machine with this many cores, so with all shards active. 0: use the real cores.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "job_slower_than",
        name: "job-slower-than",
        kind: Kind::Integer {
            min: -1,
            max: i64::MAX,
            unit: "microseconds",
            field: number!(server.job_slower_than: i64),
        },
        about: "A command that is expected to take this long runs as a job, while other clients are served. 0: every command that can. -1: none.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "databases",
        name: "databases",
        kind: Kind::Integer {
            min: 1,
            max: MAX_DATABASES as i64,
            unit: "",
            field: number!(server.databases: u32),
        },
        live: Live::Immutable,
        about: "How many numbered databases there are. One without keys takes no memory. Give all members of a group the same number.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "shutdown_timeout",
        name: "shutdown-timeout",
        kind: Kind::Integer {
            min: 0,
            max: I32_MAX,
            unit: "seconds",
            field: number!(server.shutdown_timeout: u64),
        },
        about: "How long a primary that is stopped waits for its replicas, or up to six times as long while the only other copy is catching up. 0: not at all.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "shutdown_on_sigterm",
        name: "shutdown-on-sigterm",
        kind: Kind::Notation {
            parse: |settings, text| {
                settings.server.shutdown_on_sigterm = ShutdownOptions::parse(text)?;
                Ok(())
            },
            show: |settings| settings.server.shutdown_on_sigterm.text(),
            expects: ShutdownOptions::EXPECTS,
        },
        about: "The options of `SHUTDOWN` with which SIGTERM stops the server.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "shutdown_on_sigint",
        name: "shutdown-on-sigint",
        kind: Kind::Notation {
            parse: |settings, text| {
                settings.server.shutdown_on_sigint = ShutdownOptions::parse(text)?;
                Ok(())
            },
            show: |settings| settings.server.shutdown_on_sigint.text(),
            expects: ShutdownOptions::EXPECTS,
        },
        about: "The options of `SHUTDOWN` with which SIGINT stops the server.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "activedefrag",
        name: "activedefrag",
        kind: Kind::Switch(plain!(memory.active_defrag)),
        about: "Move keys and values in the background, so that the gaps between them go back to the system.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "value_compression",
        name: "value-compression",
        kind: Kind::Switch(plain!(memory.value_compression)),
        about: "Compress strings, small hashes and JSON documents in memory while they are rarely used.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "value_compression_eager",
        name: "value-compression-eager",
        kind: Kind::Switch(plain!(memory.value_compression_eager)),
        about: "For tests: compress every such value after every command, however short or busy it is. This is slow.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "lfu_log_factor",
        name: "lfu-log-factor",
        kind: Kind::Integer {
            min: 0,
            max: I32_MAX,
            unit: "",
            field: number!(memory.lfu_log_factor: u32),
        },
        about: "How slowly the counters of allkeys-lfu and volatile-lfu rise. 0: by one with each access.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "lfu_decay_time",
        name: "lfu-decay-time",
        kind: Kind::Integer {
            min: 0,
            max: I32_MAX,
            unit: "minutes",
            field: number!(memory.lfu_decay_time: u32),
        },
        about: "After how long without an access such a counter falls by one. 0: never.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "maxmemory_clients",
        name: "maxmemory-clients",
        kind: Kind::Notation {
            parse: |settings, text| {
                settings.memory.maxmemory_clients = ClientMemory::parse(text)?;
                Ok(())
            },
            show: |settings| settings.memory.maxmemory_clients.to_string(),
            expects: "a size such as \"64mb\", or a part of maxmemory such as \"5%\"",
        },
        about: "Memory limit for all clients together. Above it, those that hold the most are closed. 0: no limit.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "enable_debug_command",
        name: "enable-debug-command",
        kind: Kind::Choice {
            names: &["yes", "no", "local"],
            field: Field {
                read: |settings| Some(settings.server.debug_command as usize),
                write: |settings, at| {
                    settings.server.debug_command =
                        [Permission::Yes, Permission::No, Permission::Local][at];
                },
            },
        },
        live: Live::Immutable,
        about: "Who may send DEBUG: all clients, none, or those of this machine.",
        ..ROW
    },
];
