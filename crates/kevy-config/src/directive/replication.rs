//! `[replication]`: the node's role and its replication settings.

use super::super::ReplicationRole;
use super::super::replication::parse_upstream;
use super::definition::Directive;
use super::fields::{choice, number, optional_number, plain};
use super::{I32_MAX, I64_MAX, Live, RESTART, ROW};
use crate::value::{Field, Invalid, Kind};
use kevy_proto::replication::is_announced_host;

pub(super) static ROWS: &[Directive] = &[
    Directive {
        section: "replication",
        key: "role",
        name: "replication-role",
        kind: choice!(replication.role: ReplicationRole),
        live: Live::Fixed(RESTART),
        about: "The server's role: standalone, a primary that accepts replicas, or a replica of upstream.",
        ..ROW
    },
    Directive {
        section: "replication",
        key: "listen_port_base",
        name: "replication-listen-port-base",
        kind: Kind::Integer {
            min: 0,
            max: 65535,
            unit: "",
            field: number!(replication.listen_port_base: u16),
        },
        live: Live::Fixed(RESTART),
        about: "Replicas connect to this port, at the addresses of bind. Other programs read shard i's part of the stream at this port + i. 0: port + 10000.",
        ..ROW
    },
    Directive {
        section: "replication",
        key: "upstream",
        name: "replication-upstream",
        kind: Kind::Notation {
            parse: |settings, text| {
                settings.replication.upstream = parse_upstream(text)?;
                Ok(())
            },
            show: |settings| settings.replication.upstream.clone().unwrap_or_default(),
            expects: "host:port, the port being listen_port_base of the primary, or redis://host:port with the port of its clients; only if role is replica",
        },
        live: Live::Fixed(RESTART),
        about: "The primary that a replica follows: a kevy, or with redis:// also a Redis or a Valkey.",
        ..ROW
    },
    Directive {
        section: "replication",
        key: "replication_buffer_size",
        name: "replication-buffer-size",
        alias: Some("repl-backlog-size"),
        kind: Kind::Memory {
            min: 1,
            max: I64_MAX as u64,
            field: plain!(replication.replication_buffer_size),
        },
        about: "How much of the log is kept on disk for replicas. One that is further behind gets a snapshot.",
        ..ROW
    },
    Directive {
        section: "replication",
        key: "reconnect_window_ms",
        name: "replication-reconnect-window-ms",
        kind: Kind::Integer {
            min: 0,
            max: I32_MAX,
            unit: "milliseconds",
            field: number!(replication.reconnect_window_ms: u64),
        },
        live: Live::Fixed(RESTART),
        about: "How long a primary remembers a disconnected replica.",
        ..ROW
    },
    Directive {
        section: "replication",
        key: "replica_read_only",
        name: "replica-read-only",
        alias: Some("slave-read-only"),
        kind: Kind::Switch(plain!(replication.replica_read_only)),
        live: Live::Fixed(NOT_WRITABLE),
        about: "A replica refuses writes from clients. This cannot be turned off.",
        ..ROW
    },
    Directive {
        section: "replication",
        key: "replica_max_staleness_ms",
        name: "replica-max-staleness-ms",
        kind: Kind::Integer {
            min: 0,
            max: I32_MAX,
            unit: "milliseconds",
            field: number!(replication.replica_max_staleness_ms: u64),
        },
        about: "A replica refuses reads when it may be further behind its primary than this. 0: no limit.",
        ..ROW
    },
    Directive {
        section: "replication",
        key: "replica_serve_stale_data",
        name: "replica-serve-stale-data",
        alias: Some("slave-serve-stale-data"),
        kind: Kind::Switch(plain!(replication.replica_serve_stale_data)),
        about: "A replica answers reads while its link to the primary is down. With scopes, turning this off makes an unset replica_max_staleness_ms 2000.",
        ..ROW
    },
    Directive {
        section: "replication",
        key: "replica_announced",
        name: "replica-announced",
        kind: Kind::Switch(plain!(replication.replica_announced)),
        about: "Redis Sentinel offers this replica to its clients. A member of a group cannot turn this off.",
        ..ROW
    },
    Directive {
        section: "replication",
        key: "replica_announce_ip",
        name: "replica-announce-ip",
        alias: Some("slave-announce-ip"),
        kind: Kind::Notation {
            parse: |settings, text| {
                if !text.is_empty() && !is_announced_host(text.as_bytes()) {
                    return Err(Invalid::Because("not an address or a host name"));
                }
                settings.replication.announce_ip = text.into();
                Ok(())
            },
            show: |settings| settings.replication.announce_ip.clone(),
            expects: "an address or a host name, or an empty text",
        },
        about: "The host under which the primary lists this replica, from its next connection on. Empty: the address that it connects from.",
        ..ROW
    },
    Directive {
        section: "replication",
        key: "replica_announce_port",
        name: "replica-announce-port",
        alias: Some("slave-announce-port"),
        kind: Kind::Integer {
            min: 0,
            max: u16::MAX as i64,
            unit: "",
            field: number!(replication.announce_port: u16),
        },
        about: "The port under which the primary lists this replica, from its next connection on. 0: `port`.",
        ..ROW
    },
    Directive {
        section: "replication",
        key: "min_replicas_to_write",
        name: "min-replicas-to-write",
        alias: Some("min-slaves-to-write"),
        kind: Kind::Integer {
            min: 0,
            max: I32_MAX,
            unit: "",
            field: optional_number!(replication.min_replicas_to_write: u32),
        },
        about: "How many replicas or followers must have a write before its reply; with fewer, writes are refused. Unset or `auto`: a majority in a group, those that may take over with scopes, and none otherwise. 0: replies wait for nobody, and a failover can lose writes.",
        ..ROW
    },
    Directive {
        section: "replication",
        key: "min_replicas_max_lag_ms",
        name: "min-replicas-max-lag-ms",
        alias: Some("min-replicas-max-lag"),
        old_alias: Some("min-slaves-max-lag"),
        alias_factor: 1000,
        kind: Kind::Integer {
            min: 0,
            max: I32_MAX,
            unit: "milliseconds",
            field: number!(replication.min_replicas_max_lag_ms: u64),
        },
        about: "The largest lag at which a replica counts for min_replicas_to_write.",
        ..ROW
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
            field: optional_number!(replication.replica_priority: u32),
        },
        about: "Redis Sentinel promotes the replica with the lowest priority, and none with 0. Unset: 0 while following a Redis, otherwise 100. A member of a group is not elected with 0; other values do not affect elections.",
        ..ROW
    },
];

/// Why a replica cannot be made writable.
const NOT_WRITABLE: &str = "kevy's replicas are always read-only";
