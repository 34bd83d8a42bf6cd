//! The part of `[server]` about memory: limits, eviction and lazy freeing.

use super::definition::Directive;
use super::fields::{choice, number, plain};
use super::{I32_MAX, Live, ROW};
use crate::value::{Field, Kind};
use kevy_engine::keyspace::Policy;

pub(super) static ROWS: &[Directive] = &[
    Directive {
        section: "server",
        key: "maxmemory",
        flag: Some("--maxmemory"),
        env: Some("KEVY_MAXMEMORY"),
        name: "maxmemory",
        kind: Kind::Memory {
            min: 0,
            max: u64::MAX,
            field: Field {
                read: |settings| {
                    (settings.memory.is_maxmemory_set).then_some(settings.server.maxmemory)
                },
                write: |settings, bytes| {
                    (settings.server.maxmemory, settings.memory.is_maxmemory_set) = (bytes, true);
                },
            },
        },
        live: Live::Yes,
        about: "Memory limit for data, over all shards; maxmemory_policy applies above it. 0: no limit. Unset: what fits the container's hard limit, or no limit without one.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "maxmemory_policy",
        flag: Some("--maxmemory-policy"),
        env: Some("KEVY_MAXMEMORY_POLICY"),
        name: "maxmemory-policy",
        kind: choice!(server.maxmemory_policy: Policy),
        live: Live::Yes,
        about: "Which keys are evicted at maxmemory.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "maxmemory_samples",
        name: "maxmemory-samples",
        kind: Kind::Integer {
            min: 1,
            max: I32_MAX,
            unit: "",
            field: number!(memory.maxmemory_samples: u32),
        },
        about: "Sets how many keys are compared for each one that is evicted. More are slower. Values above 64 act as 64.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "maxmemory_eviction_tenacity",
        name: "maxmemory-eviction-tenacity",
        kind: Kind::Integer {
            min: 0,
            max: 100,
            unit: "",
            field: number!(memory.maxmemory_eviction_tenacity: u32),
        },
        about: "After how many evictions a command runs although memory is short: 10 is 1000, each step below it 100 fewer, each above 15 % more, 100 is no limit.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "active_expire_effort",
        name: "active-expire-effort",
        kind: Kind::Integer {
            min: 1,
            max: 10,
            unit: "",
            field: number!(memory.active_expire_effort: u32),
        },
        about: "The effort spent on removing expired keys in the background. Each turn of a shard removes up to 200 times this many.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "lazyfree_lazy_eviction",
        name: "lazyfree-lazy-eviction",
        kind: Kind::Switch(plain!(memory.lazyfree_lazy_eviction)),
        about: "Whether values that are evicted may be freed later. Accepted for compatibility: large collections always are.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "lazyfree_lazy_expire",
        name: "lazyfree-lazy-expire",
        kind: Kind::Switch(plain!(memory.lazyfree_lazy_expire)),
        about: "Whether values that are expired may be freed later. Accepted for compatibility: large collections always are.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "lazyfree_lazy_server_del",
        name: "lazyfree-lazy-server-del",
        kind: Kind::Switch(plain!(memory.lazyfree_lazy_server_del)),
        about: "Whether values that are replaced by a command may be freed later. Accepted for compatibility: large collections always are.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "lazyfree_lazy_user_del",
        name: "lazyfree-lazy-user-del",
        kind: Kind::Switch(plain!(memory.lazyfree_lazy_user_del)),
        about: "Whether values that are removed by DEL may be freed later. Accepted for compatibility: large collections always are.",
        ..ROW
    },
    Directive {
        section: "server",
        key: "lazyfree_lazy_user_flush",
        name: "lazyfree-lazy-user-flush",
        kind: Kind::Switch(plain!(memory.lazyfree_lazy_user_flush)),
        about: "Whether values that are removed by FLUSHALL and FLUSHDB may be freed later. Accepted for compatibility: large collections always are.",
        ..ROW
    },
];
