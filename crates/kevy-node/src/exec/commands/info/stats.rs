//! `INFO stats`.

use super::{Total, lines, section, zeros};
use crate::clients::Topic;
use crate::exec::control::summary::Summary;
use crate::metrics::Routing;
use crate::shard::Shard;
use std::time::Duration;

/// Redis's counters of mechanisms that kevy does not have.
const UNUSED_STATS: &str = "latest_fork_usec total_forks dump_payload_sanitizations migrate_cached_sockets slave_expires_tracked_keys \
    expired_stale_perc active_defrag_key_hits active_defrag_key_misses current_active_defrag_time \
    io_threaded_reads_processed io_threaded_writes_processed reply_buffer_shrinks reply_buffer_expands acl_access_denied_auth \
    acl_access_denied_cmd acl_access_denied_key acl_access_denied_channel";

pub(super) fn stats(shard: &Shard, total: &Total) -> String {
    let sum = |number: fn(&Summary) -> u64| total.sum(number).to_string();
    let topics = |topic| shard.clients.directory().len(topic).to_string();
    let longest_turn = total.max(|s| s.stats.longest_turn.as_micros() as usize);
    section(
        "Stats",
        &[
            (
                "total_connections_received",
                sum(|s| s.stats.connections_received),
            ),
            (
                "total_commands_processed",
                sum(|s| s.stats.commands_processed),
            ),
            ("instantaneous_ops_per_sec", sum(|s| s.stats.ops_per_second)),
            ("longest_turn_usec", longest_turn.to_string()),
            ("total_net_input_bytes", sum(|s| s.stats.input_bytes)),
            ("total_net_output_bytes", sum(|s| s.stats.output_bytes)),
            (
                "instantaneous_input_kbps",
                kilobytes(total.sum(|s| s.stats.input_bytes_per_second)),
            ),
            (
                "instantaneous_output_kbps",
                kilobytes(total.sum(|s| s.stats.output_bytes_per_second)),
            ),
            (
                "rejected_connections",
                sum(|s| s.stats.rejected_connections),
            ),
            ("expired_keys", sum(|s| s.keyspace.expired)),
            ("expired_subkeys", sum(|s| s.keyspace.expired_fields)),
            ("expired_fields", sum(|s| s.keyspace.expired_fields)),
            ("evicted_keys", sum(|s| s.keyspace.evicted)),
            ("evicted_clients", sum(|s| s.stats.evicted_clients)),
            ("keyspace_hits", sum(|s| s.keyspace.hits)),
            ("keyspace_misses", sum(|s| s.keyspace.misses)),
            ("pubsub_channels", topics(Topic::Channel)),
            ("pubsub_patterns", topics(Topic::Pattern)),
            ("pubsubshard_channels", topics(Topic::ShardChannel)),
            ("tracking_total_keys", sum(|s| s.tracked_keys as u64)),
            ("tracking_total_items", sum(|s| s.tracked_items as u64)),
            (
                "tracking_total_prefixes",
                total.max(|s| s.tracked_prefixes).to_string(),
            ),
            ("unexpected_error_replies", "0".to_owned()),
            ("total_error_replies", sum(|s| s.stats.error_replies)),
            (
                "client_query_buffer_limit_disconnections",
                sum(|s| s.stats.query_buffer_limit_disconnections),
            ),
            (
                "client_output_buffer_limit_disconnections",
                sum(|s| s.stats.output_buffer_limit_disconnections),
            ),
            ("protocol_errors", sum(|s| s.stats.protocol_errors)),
            ("shard_transactions", sum(|s| s.stats.transactions)),
            (
                "shard_transactions_in_order",
                sum(|s| s.stats.transactions_in_order),
            ),
            ("shard_locks_refused", sum(|s| s.stats.locks_refused)),
            ("shard_lock_waits", sum(|s| s.stats.lock_waits)),
            ("shard_offers", sum(|s| s.stats.offers)),
            ("shard_batches", sum(|s| s.stats.batches)),
            ("shard_foreign_parts", sum(|s| s.stats.foreign_parts)),
            ("shard_locks_held", sum(|s| s.claims as u64)),
        ],
    ) + &further_stats(shard, total)
}

fn stats_of_jobs(shard: &Shard) -> String {
    let (jobs, [blocking, as_jobs]) = (shard.jobs.report(), shard.metrics.slow_log().counts);
    let queries = shard.stores.query_pool();
    lines(&[
        ("jobs_running", jobs.running.to_string()),
        ("jobs_waiting", jobs.waiting.to_string()),
        ("jobs_shared_bytes", jobs.shared_bytes.to_string()),
        ("jobs_script_bytes", jobs.script_bytes.to_string()),
        ("total_jobs", jobs.started.to_string()),
        ("total_job_conflicts", jobs.conflicts.to_string()),
        ("slow_commands_blocking", blocking.to_string()),
        ("slow_commands_as_jobs", as_jobs.to_string()),
        ("search_query_memory", queries.used_bytes().to_string()),
        ("search_max_query_memory", queries.limit_bytes().to_string()),
        ("search_queries_refused", queries.refusals().to_string()),
    ])
}

fn further_stats(shard: &Shard, total: &Total) -> String {
    let sum = |number: fn(&Summary) -> u64| total.sum(number).to_string();
    let work = lines(&[
        (
            "evicted_scripts",
            shard.scripts.evicted_scripts().to_string(),
        ),
        ("active_defrag_hits", sum(|s| s.stats.compaction.moved)),
        ("active_defrag_misses", sum(|s| s.stats.compaction.stayed)),
        (
            "total_active_defrag_time",
            sum(|s| s.stats.compaction.time.as_millis() as u64),
        ),
        ("eventloop_cycles", sum(|s| s.stats.turns)),
        (
            "eventloop_duration_sum",
            sum(|s| s.stats.busy.as_micros() as u64),
        ),
        (
            "eventloop_duration_cmd_sum",
            sum(|s| {
                s.stats
                    .commands
                    .iter()
                    .map(|command| command.nanos)
                    .sum::<u64>()
                    / 1000
            }),
        ),
    ]);
    let routing = Routing::totals(total.summaries().map(|s| &s.stats.routing));
    let routing: Vec<_> = routing
        .iter()
        .map(|(name, count)| (*name, count.to_string()))
        .collect();
    lines(&routing)
        + &stats_of_jobs(shard)
        + &stats_of_replication(total)
        + &work
        + &stats_of_load(total)
        + &zeros(UNUSED_STATS)
}

/// The counters and timings of expiry, eviction, socket I/O and the event loops.
fn stats_of_load(total: &Total) -> String {
    let sum = |number: fn(&Summary) -> u64| total.sum(number).to_string();
    // All shards observe the same periods above `maxmemory`, so their times are not summed.
    let longest =
        |time: fn(&Summary) -> Duration| total.max(|s| time(s).as_millis() as usize).to_string();
    let turns = total.sum(|s| s.stats.rates.turns);
    let turn_micros = total.sum(|s| s.stats.rates.busy_micros) / turns.max(1);
    lines(&[
        (
            "expired_time_cap_reached_count",
            sum(|s| s.stats.expiry.limited_turns),
        ),
        (
            "expire_cycle_cpu_milliseconds",
            sum(|s| s.stats.expiry.time.as_millis() as u64),
        ),
        (
            "total_eviction_exceeded_time",
            longest(|s| s.stats.excess_time.total),
        ),
        (
            "current_eviction_exceeded_time",
            longest(|s| s.stats.excess_time.current),
        ),
        ("total_reads_processed", sum(|s| s.stats.reads)),
        ("total_writes_processed", sum(|s| s.stats.writes)),
        ("instantaneous_eventloop_cycles_per_sec", turns.to_string()),
        (
            "instantaneous_eventloop_duration_usec",
            turn_micros.to_string(),
        ),
    ])
}

/// The replication traffic, and the counts of full and partial syncs of this node's replicas.
fn stats_of_replication(total: &Total) -> String {
    let sum = |number: fn(&Summary) -> u64| total.sum(number).to_string();
    lines(&[
        (
            "total_net_repl_output_bytes",
            sum(|s| s.stats.replicated_output_bytes),
        ),
        (
            "total_net_repl_input_bytes",
            sum(|s| s.stats.replicated_input_bytes),
        ),
        (
            "instantaneous_input_repl_kbps",
            kilobytes(total.sum(|s| s.stats.rates.replicated_input_bytes)),
        ),
        (
            "instantaneous_output_repl_kbps",
            kilobytes(total.sum(|s| s.stats.rates.replicated_output_bytes)),
        ),
        ("sync_full", sum(|s| s.stats.full_syncs)),
        ("sync_partial_ok", sum(|s| s.stats.partial_syncs)),
        ("sync_partial_err", sum(|s| s.stats.refused_partial_syncs)),
    ])
}

fn kilobytes(bytes: u64) -> String {
    format!("{:.2}", bytes as f64 / 1024.0)
}
