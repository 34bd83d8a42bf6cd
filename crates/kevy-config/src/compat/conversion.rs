//! Conversions between the released types and the server's settings.

use super::{
    Cluster, Encoding, Eviction, MaxmemoryPolicy, Memory, Monitoring, Persistence, Replication,
    Server, Settings, Startup,
};
use crate::internal;
use kevy_engine::keyspace::Policy;

/// Converts in both directions. The fields that are listed have the same name and type on both sides.
macro_rules! convert_settings {
    ($($section:ident: $type:ident { $($field:ident)* $(; $policy:ident)? })*) => {
        impl From<&internal::Settings> for Settings {
            fn from(live: &internal::Settings) -> Self {
                let live = live.clone();
                Self {
                    $($section: $type {
                        $($field: live.$section.$field,)*
                        $($policy: released_policy(live.$section.$policy),)?
                    },)*
                }
            }
        }

        impl From<&Settings> for internal::Settings {
            fn from(released: &Settings) -> Self {
                let (mut live, released) = (Self::default(), released.clone());
                $(
                    $(live.$section.$field = released.$section.$field;)*
                    $(live.$section.$policy = live_policy(released.$section.$policy);)?
                )*
                live
            }
        }
    };
}

convert_settings! {
    server: Server {
        port bind unixsocket unixsocketperm threads accept_shards maxclients timeout tcp_keepalive
        tcp_backlog proto_max_bulk_len client_query_buffer_limit client_output_buffer_limit
        maxmemory hz dir loglevel logformat tracking_table_max_keys busy_reply_threshold;
        maxmemory_policy
    }
    memory: Memory {
        maxmemory_samples maxmemory_eviction_tenacity active_expire_effort lazyfree_lazy_eviction
        lazyfree_lazy_expire lazyfree_lazy_server_del lazyfree_lazy_user_del
        lazyfree_lazy_user_flush
    }
    encoding: Encoding {
        limits list_compress_depth
    }
    monitoring: Monitoring {
        slowlog_log_slower_than slowlog_max_len latency_monitor_threshold latency_tracking
        latency_tracking_info_percentiles notify_keyspace_events
    }
    cluster: Cluster {
        enabled port_base announce_host announce_port_base node_id peers elect_port_base scopes
        handback follow forward local_scan service_name sentinel_port
    }
    persistence: Persistence {
        aof appendfsync auto_aof_rewrite_percentage auto_aof_rewrite_min_size save
    }
    replication: Replication {
        role listen_port_base upstream replication_buffer_size reconnect_window_ms replica_read_only
        replica_max_staleness_ms min_replicas_to_write min_replicas_max_lag_ms single_source
    }
}

fn live_policy(policy: MaxmemoryPolicy) -> Policy {
    match policy {
        MaxmemoryPolicy::VolatileLru => Policy::VolatileLru,
        MaxmemoryPolicy::VolatileLfu => Policy::VolatileLfu,
        MaxmemoryPolicy::VolatileRandom => Policy::VolatileRandom,
        MaxmemoryPolicy::VolatileTtl => Policy::VolatileTtl,
        MaxmemoryPolicy::AllkeysLru => Policy::AllKeysLru,
        MaxmemoryPolicy::AllkeysLfu => Policy::AllKeysLfu,
        MaxmemoryPolicy::AllkeysRandom => Policy::AllKeysRandom,
        MaxmemoryPolicy::NoEviction => Policy::NoEviction,
    }
}

fn released_policy(policy: Policy) -> MaxmemoryPolicy {
    let mut all = MaxmemoryPolicy::ALL.iter().copied();
    all.find(|released| live_policy(*released) == policy.nearest_in_redis_7())
        .expect("the released policies are those of Redis 7")
}

impl From<&internal::Settings> for Startup {
    fn from(live: &internal::Settings) -> Self {
        let live = live.clone();
        Self {
            optional_addresses: live.server.optional_addresses,
            databases: live.server.databases,
            shutdown_timeout: live.server.shutdown_timeout,
            debug_command: live.server.debug_command,
            adaptive_shards: live.server.adaptive_shards,
            pin_shards: live.server.pin_shards,
            assumed_cores: live.server.assumed_cores,
            node_local: live.cluster.node_local,
            redis_files: live.persistence.redis_files,
            dbfilename: live.persistence.dbfilename,
            stop_writes_on_bgsave_error: live.persistence.stop_writes_on_bgsave_error,
            scrub_rate: live.persistence.scrub_rate,
            history_seconds: live.persistence.history_seconds,
            history_max_size: live.persistence.history_max_size,
            history_pinned: live.persistence.history_pinned,
            credentials: live.replication.credentials,
            replica_priority: live.replication.replica_priority,
            metrics_listen: live.metrics.listen,
            overrides_threads: live.launch.overrides_threads,
            has_include_flag: live.launch.has_include_flag,
            eviction: Eviction {
                is_tiny_lfu: live.server.maxmemory_policy == Policy::AllKeysTinyLfu,
                is_lrm: live.server.maxmemory_policy.is_lrm(),
                active_defrag: live.memory.active_defrag,
                lfu_log_factor: live.memory.lfu_log_factor,
                lfu_decay_time: live.memory.lfu_decay_time,
                clients: live.memory.maxmemory_clients,
            },
        }
    }
}

impl Startup {
    /// Joins the two released halves into the server's settings.
    #[doc(hidden)]
    pub fn join(self, settings: &Settings) -> internal::Settings {
        let mut live = internal::Settings::from(settings);
        live.server.optional_addresses = self.optional_addresses;
        live.server.databases = self.databases;
        live.server.shutdown_timeout = self.shutdown_timeout;
        live.server.debug_command = self.debug_command;
        live.server.adaptive_shards = self.adaptive_shards;
        live.server.pin_shards = self.pin_shards;
        live.server.assumed_cores = self.assumed_cores;
        live.memory.active_defrag = self.eviction.active_defrag;
        live.memory.lfu_log_factor = self.eviction.lfu_log_factor;
        live.memory.lfu_decay_time = self.eviction.lfu_decay_time;
        live.memory.maxmemory_clients = self.eviction.clients;
        live.cluster.node_local = self.node_local;
        live.persistence.redis_files = self.redis_files;
        live.persistence.dbfilename = self.dbfilename;
        live.persistence.stop_writes_on_bgsave_error = self.stop_writes_on_bgsave_error;
        live.persistence.scrub_rate = self.scrub_rate;
        live.persistence.history_seconds = self.history_seconds;
        live.persistence.history_max_size = self.history_max_size;
        live.persistence.history_pinned = self.history_pinned;
        live.replication.credentials = self.credentials;
        live.replication.replica_priority = self.replica_priority;
        live.metrics.listen = self.metrics_listen;
        live.launch.overrides_threads = self.overrides_threads;
        live.launch.has_include_flag = self.has_include_flag;
        let policy = &mut live.server.maxmemory_policy;
        *policy = match (*policy, self.eviction.is_tiny_lfu, self.eviction.is_lrm) {
            (Policy::AllKeysLfu, true, _) => Policy::AllKeysTinyLfu,
            (Policy::AllKeysLru, _, true) => Policy::AllKeysLrm,
            (Policy::VolatileLru, _, true) => Policy::VolatileLrm,
            (other, ..) => other,
        };
        live
    }
}

/// Takes the default of each type from the server's settings.
macro_rules! defaults {
    ($($type:ident = $whole:ident $(.$part:ident)?;)*) => {$(
        impl Default for $type {
            fn default() -> Self {
                $whole::from(&internal::Settings::default())$(.$part)?
            }
        }
    )*};
}

defaults! {
    Server = Settings.server;
    Memory = Settings.memory;
    Monitoring = Settings.monitoring;
    Cluster = Settings.cluster;
    Persistence = Settings.persistence;
    Replication = Settings.replication;
    Startup = Startup;
    Eviction = Startup.eviction;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_policy_survives_the_split_into_released_types() {
        for &policy in Policy::ALL {
            let mut live = internal::Settings::default();
            live.server.maxmemory_policy = policy;
            assert_eq!(Startup::from(&live).join(&Settings::from(&live)), live);
        }
    }
}
