//! Maps `INFO` fields to Prometheus metrics.

/// The `INFO` field, the metric's name without `kevy_` (ending in `_total` for a counter), the divisor that
/// converts the field to the metric's unit, and the help text.
pub(super) struct Field(
    pub(super) &'static str,
    pub(super) &'static str,
    pub(super) f64,
    pub(super) &'static str,
);

/// The metrics without labels. A field that a server does not have gives no metric.
#[rustfmt::skip]
pub(super) const PROCESS: &[Field] = &[
    Field("uptime_in_seconds", "uptime_seconds", 1.0, "Time since the shards started."),
    Field("durability_full", "durability_full", 1.0, "Whether no setting lets a kill, a power loss or a failover lose acknowledged writes."),
    Field("connected_clients", "connected_clients", 1.0, "Client connections."),
    Field("active_shards", "active_shards", 1.0, "Shards that work for the clients of the main port. The others sleep."),
    Field("connection_moves", "connection_moves_total", 1.0, "Times that a connection has moved to another shard."),
    Field("maxclients", "max_clients", 1.0, "The setting maxclients."),
    Field("blocked_clients", "blocked_clients", 1.0, "Clients that wait in a blocking command or a pause."),
    Field("total_connections_received", "connections_received_total", 1.0, "Connections accepted."),
    Field("rejected_connections", "rejected_connections_total", 1.0, "Connections refused because of maxclients or the limit on descriptors."),
    Field("total_net_input_bytes", "net_input_bytes_total", 1.0, "Bytes received from clients and over replication links."),
    Field("total_net_output_bytes", "net_output_bytes_total", 1.0, "Bytes sent to clients and over replication links."),
    Field("used_cpu_user", "cpu_user_seconds_total", 1.0, "CPU time of the process in user mode, polling included."),
    Field("used_cpu_sys", "cpu_system_seconds_total", 1.0, "CPU time of the process in the kernel."),
    Field("used_memory", "memory_used_bytes", 1.0, "Memory in use, by kevy's estimate."),
    Field("mem_not_counted_for_evict", "memory_not_counted_bytes", 1.0, "Memory in use that maxmemory does not count."),
    Field("used_memory_rss", "memory_resident_bytes", 1.0, "Resident memory of the process."),
    Field("maxmemory", "memory_max_bytes", 1.0, "The setting maxmemory; 0 without a limit."),
    Field("compressed_values", "compressed_values", 1.0, "Values that are compressed in memory."),
    Field("compressed_bytes", "compressed_bytes", 1.0, "Memory of the keys whose values are compressed."),
    Field("compression_saved_bytes", "compression_saved_bytes", 1.0, "Memory that those keys would take in addition without compression."),
    Field("compression_expansions", "compression_expansions_total", 1.0, "Times that a command has read a compressed value."),
    Field("compression_cpu_usec", "compression_cpu_seconds_total", 1e6, "CPU time spent on compressing and expanding values, and on training dictionaries."),
    Field("keyspace_hits", "keyspace_hits_total", 1.0, "Lookups that found their key."),
    Field("keyspace_misses", "keyspace_misses_total", 1.0, "Lookups that did not find their key."),
    Field("expired_keys", "expired_keys_total", 1.0, "Keys removed because they expired."),
    Field("evicted_keys", "evicted_keys_total", 1.0, "Keys removed because of maxmemory."),
    Field("evicted_clients", "evicted_clients_total", 1.0, "Connections closed because of maxmemory-clients."),
    Field("aof_enabled", "log_enabled", 1.0, "Whether writes are logged."),
    Field("rdb_last_bgsave_status", "save_ok", 1.0, "Whether the last save succeeded."),
    Field("rdb_last_save_time", "last_save_timestamp_seconds", 1.0, "When the last save was complete."),
    Field("connected_slaves", "connected_replicas", 1.0, "Replicas that follow this server."),
    Field("master_repl_offset", "replication_offset", 1.0, "Entries of the replication stream."),
    Field("sync_full", "full_syncs_total", 1.0, "Full syncs served."),
    Field("sync_partial_ok", "partial_syncs_total", 1.0, "Partial resyncs served."),
    Field("master_link_status", "replication_link_up", 1.0, "On a replica: whether it follows its primary."),
    Field("master_sync_in_progress", "replication_sync_in_progress", 1.0, "On a replica: whether a full sync is running."),
    Field("slave_lag_frames", "replication_lag_entries", 1.0, "On a replica: entries that it knows of and has not applied. Without a link it knows of none."),
    Field("master_last_io_seconds_ago", "replication_last_io_seconds", 1.0, "On a replica: time since the primary was heard; -1 without a link."),
    Field("members_epoch", "election_epoch", 1.0, "The epoch of the last known primary; with scopes, the term of the keys under no scope."),
    Field("election_lease", "election_lease", 1.0, "Whether this member is the primary and hears a majority."),
    Field("election_needs_resync", "election_needs_resync", 1.0, "Whether this member cannot vote before it has resynced."),
    Field("scopes", "scopes", 1.0, "Configured scopes."),
    Field("scopes_open", "scopes_open", 1.0, "Scopes whose writes this member accepts."),
    Field("scopes_followed", "scopes_followed", 1.0, "Scopes that this member follows over a live connection."),
    Field("scope_follower_lag", "scope_follower_lag_records", 1.0, "Writes that the slowest connected follower lacks, summed over this member's scopes."),
    Field("scope_unreplicated_keys", "scope_unreplicated_keys", 1.0, "Keys that resyncs have saved in unreplicated files since the start."),
    Field("scope_move_bytes", "scope_move_copied_bytes", 1.0, "During a MOVE-SCOPE from this member: bytes copied."),
];

/// The metrics of a server with a log.
#[rustfmt::skip]
pub(super) const LOG: &[Field] = &[
    Field("aof_last_write_status", "log_write_ok", 1.0, "Whether the log can be written."),
    Field("aof_delayed_fsync", "log_sync_delays_total", 1.0, "How often writes under everysec began to wait for a sync."),
    Field("aof_current_size", "log_size_bytes", 1.0, "Size of the snapshots and the log on disk."),
    Field("aof_rewrite_in_progress", "snapshot_in_progress", 1.0, "Whether a snapshot that shortens the log is being written."),
    Field("aof_last_bgrewrite_status", "snapshot_ok", 1.0, "Whether the last snapshot that shortens the log succeeded."),
    Field("history_oldest_time", "history_oldest_timestamp_seconds", 1.0, "The earliest time that kevy restore can go back to."),
    Field("history_bytes", "history_size_bytes", 1.0, "Size of the files that only the history needs."),
    Field("history_short", "history_short", 1.0, "Whether the history has lost files before history-seconds had passed."),
    Field("history_pinned", "history_pinned", 1.0, "Whether the history is pinned."),
    Field("changes_readers", "changes_readers", 1.0, "Connections that read the change feed."),
    Field("changes_max_lag", "changes_max_lag_entries", 1.0, "Committed entries of the log that the slowest of those readers lacks."),
    Field("changes_max_lag_ms", "changes_max_lag_seconds", 1e3, "How old the newest state is that the slowest of those readers has."),
    Field("scrub_status", "scrub_ok", 1.0, "Whether all damaged files that the scrub has found were replaced."),
    Field("scrub_passes", "scrub_passes_total", 1.0, "Passes of the scrub that found all files intact."),
    Field("scrub_read_bytes", "scrub_read_bytes_total", 1.0, "Bytes that the scrub has read."),
    Field("scrub_damaged_files", "scrub_damaged_files_total", 1.0, "Damaged files that the scrub has found."),
    Field("sync_copies_set_aside", "sync_copies_set_aside_total", 1.0, "Syncs that moved data which the primary lacks to a kevy.replaced directory."),
];

/// The metrics from the field `shard<n>`.
#[rustfmt::skip]
pub(super) const SHARD: &[Field] = &[
    Field("busy_usec", "shard_busy_seconds_total", 1e6, "Time that the shard has worked, without polling and sleeping."),
    Field("longest_turn_usec", "shard_longest_turn_seconds", 1e6, "The longest turn of the shard's event loop."),
    Field("commands", "shard_commands_total", 1.0, "Commands that the shard has run."),
    Field("cross_shard", "shard_cross_shard_total", 1.0, "Commands, transactions and scripts that the shard has run on the keys of several shards."),
    Field("latch_conflicts", "shard_latch_conflicts_total", 1.0, "Times that the shard found another shard using the keys that it needed."),
    Field("clients", "shard_clients", 1.0, "Client connections of the shard."),
    Field("keys", "shard_keys", 1.0, "Keys in the shard's slots."),
    Field("dataset_bytes", "shard_dataset_bytes", 1.0, "Memory of the shard's keys and values."),
    Field("unsynced_bytes", "shard_unsynced_bytes", 1.0, "Bytes of the log that are not durable. All shards have the same value."),
    Field("sync_lag_ms", "shard_sync_lag_seconds", 1e3, "Age of the oldest write that is not durable."),
];

/// The metrics from the field `db<n>`.
#[rustfmt::skip]
pub(super) const DATABASE: &[Field] = &[
    Field("keys", "database_keys", 1.0, "Keys in the database."),
    Field("expires", "database_expiring_keys", 1.0, "Keys in the database that have a deadline."),
];

/// The metrics from the field `cmdstat_<name>`.
#[rustfmt::skip]
pub(super) const COMMAND: &[Field] = &[
    Field("calls", "command_calls_total", 1.0, "Calls of the command."),
    Field("rejected_calls", "command_rejected_total", 1.0, "Requests that were refused before they ran."),
    Field("failed_calls", "command_failed_total", 1.0, "Calls that ended with an error."),
];

/// The metrics from the field `clientstat<n>`.
#[rustfmt::skip]
pub(super) const CLIENT: &[Field] = &[
    Field("commands", "client_commands_total", 1.0, "Commands of the clients with this name, or else of this library and host."),
    Field("usec", "client_command_seconds_total", 1e6, "How long their commands ran."),
    Field("input_bytes", "client_received_bytes_total", 1.0, "Bytes that they have sent."),
    Field("output_bytes", "client_sent_bytes_total", 1.0, "Bytes that they were sent."),
];

/// The metrics from the field `errorstat_<code>`.
#[rustfmt::skip]
pub(super) const ERROR: &[Field] = &[
    Field("count", "errors_total", 1.0, "Error replies, by their first word."),
];

/// The metrics from the field `slave<n>`.
#[rustfmt::skip]
pub(super) const REPLICA: &[Field] = &[
    Field("state", "replica_online", 1.0, "Whether the replica has finished its full sync."),
    Field("offset", "replica_offset", 1.0, "Entries that the replica has acknowledged."),
    Field("lag", "replica_last_ack_seconds", 1.0, "Time since the replica's last acknowledgement."),
];

/// The metrics from the field `member<n>`.
#[rustfmt::skip]
pub(super) const MEMBER: &[Field] = &[
    Field("up", "member_up", 1.0, "Whether this server hears the member."),
    Field("primary", "member_primary", 1.0, "Whether this server knows the member as the primary."),
];
