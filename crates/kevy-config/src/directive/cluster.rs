//! `[cluster]`: the shards as Redis Cluster nodes.

use super::super::HandbackChoice;
use super::definition::Directive;
use super::fields::{choice, number, optional_number, optional_text, plain};
use super::{Live, RESTART, ROW};
use crate::value::{Field, Kind};
use kevy_proto::election::MAX_NODE_ID_BYTES;

/// Longest host name (RFC 1035).
const HOST_MAX_BYTES: usize = 253;

/// The longest `peers` value. It fits 31 members with long names.
const PEERS_MAX_BYTES: usize = 16 * 1024;

/// The longest `scopes` value. It fits 64 long key prefixes with their writers.
const SCOPES_MAX_BYTES: usize = 16 * 1024;

/// Longest name of a Sentinel service.
const SERVICE_NAME_MAX_BYTES: usize = 255;

pub(super) static ROWS: &[Directive] = &[
    Directive {
        section: "cluster",
        key: "enabled",
        flag: Some("--cluster"),
        env: Some("KEVY_CLUSTER"),
        name: "cluster-enabled",
        kind: Kind::Switch(plain!(cluster.enabled)),
        live: Live::Immutable,
        about: "Shard i also listens on port_base + 1 + i and answers there as a Redis Cluster node.",
        ..ROW
    },
    Directive {
        section: "cluster",
        key: "port_base",
        name: "cluster-port-base",
        kind: Kind::Integer {
            min: 1,
            max: 65534,
            unit: "",
            field: optional_number!(cluster.port_base: u16),
        },
        live: Live::Fixed(RESTART),
        about: "Port below the shards' ports. Unset: the value of port.",
        ..ROW
    },
    Directive {
        section: "cluster",
        key: "announce_host",
        env: Some("KEVY_CLUSTER_ANNOUNCE_HOST"),
        name: "cluster-announce-host",
        kind: Kind::Text {
            max_bytes: HOST_MAX_BYTES,
            what: "a host name or an address",
            field: optional_text!(cluster.announce_host),
        },
        live: Live::Fixed(RESTART),
        about: "Host that cluster and Sentinel clients are told. Unset: this server's host in peers; without peers, the address that the client connected to.",
        ..ROW
    },
    Directive {
        section: "cluster",
        key: "announce_port_base",
        env: Some("KEVY_CLUSTER_ANNOUNCE_PORT_BASE"),
        name: "cluster-announce-port-base",
        kind: Kind::Integer {
            min: 1,
            max: 65534,
            unit: "",
            field: optional_number!(cluster.announce_port_base: u16),
        },
        live: Live::Fixed(RESTART),
        about: "Cluster clients are told this + 1 + i as the port of shard i, for a server behind a port mapping. Unset: the value of port_base.",
        ..ROW
    },
    Directive {
        section: "cluster",
        key: "node_id",
        env: Some("KEVY_CLUSTER_NODE_ID"),
        name: "cluster-node-id",
        kind: Kind::Text {
            max_bytes: MAX_NODE_ID_BYTES,
            what: "a name among the members: visible ASCII without @ , | =",
            field: optional_text!(cluster.node_id),
        },
        live: Live::Fixed(RESTART),
        about: "This server's name among the members of peers. With both, the members elect their primary.",
        ..ROW
    },
    Directive {
        section: "cluster",
        key: "peers",
        env: Some("KEVY_CLUSTER_PEERS"),
        name: "cluster-peers",
        kind: Kind::Text {
            max_bytes: PEERS_MAX_BYTES,
            what: "id@host:elect_port:client_port for each member, with commas between,",
            field: optional_text!(cluster.peers),
        },
        live: Live::Fixed(RESTART),
        about: "All members, this server included: id@host:elect_port:client_port with commas between, the same everywhere.",
        ..ROW
    },
    Directive {
        section: "cluster",
        key: "elect_port_base",
        name: "cluster-elect-port-base",
        kind: Kind::Integer {
            min: 0,
            max: 65535,
            unit: "",
            field: number!(cluster.elect_port_base: u16),
        },
        live: Live::Fixed(RESTART),
        about: "The port of this server's election, and of members whose entry in peers is id@host:client_port. 0: the elect_port in peers, or the client port + 200.",
        ..ROW
    },
    Directive {
        section: "cluster",
        key: "scopes",
        env: Some("KEVY_CLUSTER_SCOPES"),
        name: "cluster-scopes",
        kind: Kind::Text {
            max_bytes: SCOPES_MAX_BYTES,
            what: "prefix=writer or prefix=writer|fallback for each scope, with commas between,",
            field: optional_text!(cluster.scopes),
        },
        live: Live::Fixed(RESTART),
        about: "The writer of each key prefix, as a comma-separated list of prefix=writer. A vertical bar and the name of a fallback may follow each writer. It must be the same on all members. The elected primary writes all other keys.",
        ..ROW
    },
    Directive {
        section: "cluster",
        key: "handback",
        name: "cluster-handback",
        kind: choice!(cluster.handback: HandbackChoice),
        live: Live::Fixed(RESTART),
        about: "What happens when a writer returns after its fallback has accepted writes: the scope stays with the fallback (manual) or moves back (auto).",
        ..ROW
    },
    Directive {
        section: "cluster",
        key: "follow",
        env: Some("KEVY_CLUSTER_FOLLOW"),
        name: "cluster-follow",
        kind: Kind::Text {
            max_bytes: SCOPES_MAX_BYTES,
            what: "a list of prefixes (or * or none)",
            field: optional_text!(cluster.follow),
        },
        live: Live::Fixed(RESTART),
        about: "The scopes that this member follows to answer reads, beside those that it is the fallback of. Unset: all, unless it is the writer of a scope.",
        ..ROW
    },
    Directive {
        section: "cluster",
        key: "forward",
        env: Some("KEVY_CLUSTER_FORWARD"),
        name: "cluster-forward",
        kind: Kind::Switch(plain!(cluster.forward)),
        live: Live::Fixed(RESTART),
        about: "With scopes: a command on keys that another member writes is sent there, in place of the reply MISDIRECTED.",
        ..ROW
    },
    Directive {
        section: "cluster",
        key: "local_scan",
        env: Some("KEVY_CLUSTER_LOCAL_SCAN"),
        name: "cluster-local-scan",
        kind: Kind::Switch(plain!(cluster.local_scan)),
        live: Live::Yes,
        about: "SCAN, KEYS and DBSIZE on a shard's port cover that shard alone, for cluster clients that visit every node. Off: they cover all shards on every port.",
        ..ROW
    },
    Directive {
        section: "cluster",
        key: "service_name",
        env: Some("KEVY_CLUSTER_SERVICE_NAME"),
        name: "cluster-service-name",
        kind: Kind::Text {
            max_bytes: SERVICE_NAME_MAX_BYTES,
            what: "a name without spaces",
            field: Field {
                read: |settings| Some(settings.cluster.service_name.clone()),
                write: |settings, name| settings.cluster.service_name = name,
            },
        },
        live: Live::Fixed(RESTART),
        about: "The name by which Sentinel clients ask for the primary of peers, the same everywhere.",
        ..ROW
    },
    Directive {
        section: "cluster",
        key: "sentinel_port",
        env: Some("KEVY_CLUSTER_SENTINEL_PORT"),
        name: "cluster-sentinel-port",
        kind: Kind::Integer {
            min: 0,
            max: 65535,
            unit: "",
            field: number!(cluster.sentinel_port: u16),
        },
        live: Live::Fixed(RESTART),
        about: "A port where this member of peers answers as a Sentinel only, for clients that check ROLE or INFO there. 0: none. The client port answers SENTINEL in any case.",
        ..ROW
    },
    Directive {
        section: "cluster",
        key: "node_local",
        env: Some("KEVY_CLUSTER_NODE_LOCAL"),
        name: "cluster-node-local",
        kind: Kind::Switch(plain!(cluster.node_local)),
        live: Live::Fixed(RESTART),
        about: "Each shard's port acts as a node of Redis Cluster, so that what clients ask of every master adds up. It includes local_scan.",
        ..ROW
    },
];
