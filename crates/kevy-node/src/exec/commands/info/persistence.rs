//! `INFO persistence`: loading, snapshots, the log.

use super::{Total, section, zeros};
use crate::durability::{SYNC_BOUNDS_MICROS, SaveKind, SaveReport, SyncStats};
use crate::shard::Shard;
use kevy_config::Guarantee;
use kevy_log::history::Shortfall;
use std::fmt::Write;
use std::time::Duration;

/// Redis's fields about forked children. kevy never forks, and reports them as 0.
const FORK_FIELDS: &str = "current_cow_size_age current_fork_perc current_save_keys_processed current_save_keys_total \
    rdb_last_cow_size aof_last_cow_size module_fork_in_progress module_fork_last_cow_size";

pub(super) fn persistence(shard: &Shard, total: &Total) -> String {
    let reports = total.save_reports();
    let mut fields = snapshot_fields(shard, total, &reports);
    fields.extend(log_fields(total, &reports));
    if shard.is_loading() {
        fields.extend(loading_fields(shard));
    }
    fields.extend(guarantee_fields(shard, total));
    if !reports.is_empty() {
        fields.extend(sync_fields(&shard.durability.sync_stats()));
        fields.push(("aof_writes_held", flag(shard.durability.may_hold_writes())));
        fields.extend(file_fields(shard));
    }
    section("Persistence", &fields) + &zeros(FORK_FIELDS)
}

type Fields = Vec<(&'static str, String)>;

fn loading_fields(shard: &Shard) -> Fields {
    let (config, now) = (shard.env.config(), shard.env.now());
    let (done, total) = config.process.loading.bytes();
    let fraction = done as f64 / total.max(1) as f64;
    let elapsed = now.monotonic.saturating_since(config.now.monotonic);
    // As in Redis, the estimate is one second while nothing is known.
    let eta = if done == 0 {
        1.0
    } else {
        elapsed.as_secs_f64() * (1.0 - fraction) / fraction
    };
    vec![
        ("loading_start_time", (config.now.unix.0 / 1000).to_string()),
        ("loading_total_bytes", total.to_string()),
        ("loading_loaded_bytes", done.to_string()),
        ("loading_loaded_perc", format!("{:.2}", 100.0 * fraction)),
        ("loading_eta_seconds", format!("{eta:.0}")),
    ]
}

fn snapshot_fields(shard: &Shard, total: &Total, reports: &[SaveReport]) -> Fields {
    let is_loading = total.sum(|s| u64::from(s.is_loading)) > 0;
    let of_dumps = [shard
        .durability
        .dump_report(&shard.env, total.sum(|s| s.changes))];
    let is_of_log = !reports.is_empty() && !shard.durability.keeps_dump();
    let reports = if is_of_log { reports } else { &of_dumps };
    let changes = if is_of_log {
        let all = total.sum(|s| s.changes);
        all.saturating_sub(shard.durability.changes_saved())
            .to_string()
    } else {
        sum(reports, |report| report.changes_since)
    };
    let last_save = reports.iter().map(|report| report.last_save_seconds).min();
    let last_save = last_save.unwrap_or_default();
    vec![
        ("loading", flag(is_loading)),
        ("async_loading", "0".to_owned()),
        ("current_cow_peak", "0".to_owned()),
        ("current_cow_size", "0".to_owned()),
        ("rdb_changes_since_last_save", changes),
        (
            "rdb_bgsave_in_progress",
            flag(running(reports, SaveKind::Save).is_some()),
        ),
        ("rdb_last_save_time", last_save.to_string()),
        (
            "rdb_last_bgsave_status",
            status(reports, |r| r.last_save_failed),
        ),
        (
            "rdb_last_bgsave_time_sec",
            seconds(reports.iter().filter_map(|r| r.last_save_took).max()),
        ),
        (
            "rdb_current_bgsave_time_sec",
            seconds(running(reports, SaveKind::Save)),
        ),
        ("rdb_saves", sum(reports, |r| r.saves)),
        // This is always 0: loading keeps expired keys, because a later log entry may extend their
        // TTL.
        ("rdb_last_load_keys_expired", "0".to_owned()),
        (
            "rdb_last_load_keys_loaded",
            total.sum(|s| s.stats.loaded_keys).to_string(),
        ),
    ]
}

fn log_fields(total: &Total, reports: &[SaveReport]) -> Fields {
    let rewriting = running(reports, SaveKind::Rewrite);
    let took = reports.iter().filter_map(|r| r.last_rewrite_took).max();
    let mut fields = vec![
        ("aof_enabled", flag(!reports.is_empty())),
        ("aof_rewrite_in_progress", flag(rewriting.is_some())),
        (
            "aof_rewrite_scheduled",
            flag(reports.iter().any(|r| r.is_scheduled)),
        ),
        ("aof_last_rewrite_time_sec", seconds(took)),
        ("aof_current_rewrite_time_sec", seconds(rewriting)),
        (
            "aof_last_bgrewrite_status",
            status(reports, |r| r.last_rewrite_failed),
        ),
        ("aof_rewrites", sum(reports, |r| r.rewrites)),
        (
            "aof_rewrites_consecutive_failures",
            total.max(|s| s.stats.failed_rewrites as usize).to_string(),
        ),
        (
            "aof_last_write_status",
            status(reports, |r| r.has_write_fault),
        ),
    ];
    if !reports.is_empty() {
        fields.extend([
            (
                "aof_current_size",
                sum(reports, |r| r.log_bytes + r.base_bytes),
            ),
            ("aof_base_size", sum(reports, |r| r.base_bytes)),
            ("aof_buffer_length", sum(reports, |r| r.held_bytes)),
            (
                "aof_pending_rewrite",
                flag(reports.iter().any(|r| r.is_scheduled)),
            ),
            (
                "aof_pending_bio_fsync",
                sum(reports, |r| u64::from(r.held_bytes > 0)),
            ),
        ]);
    }
    fields
}

fn guarantee_fields(shard: &Shard, total: &Total) -> Fields {
    let mut guarantee = shard.env.guarantee();
    if (total.summaries()).any(|summary| summary.replication.counts_old_followers) {
        guarantee.note_old_followers();
    }
    let Guarantee {
        survives,
        weakened_by,
    } = guarantee;
    vec![
        ("durability_full", flag(weakened_by.is_empty())),
        ("durability_survives", Guarantee::field(&survives)),
        ("durability_weakened_by", Guarantee::field(&weakened_by)),
    ]
}

fn sync_fields(syncs: &SyncStats) -> Fields {
    let (counts, status) = (&syncs.counts, if syncs.is_slow { "slow" } else { "ok" });
    let mut histogram = format!("count={},sum={}", counts.count, counts.total.as_micros());
    for (bound, count) in SYNC_BOUNDS_MICROS.iter().zip(counts.up_to) {
        _ = write!(histogram, ",le_{bound}={count}");
    }
    vec![
        ("aof_delayed_fsync", counts.delays.to_string()),
        ("aof_fsync_status", status.to_owned()),
        ("aof_fsync_usec", histogram),
        (
            "aof_fsync_recent_usec",
            syncs.recent.as_micros().to_string(),
        ),
    ]
}

fn file_fields(shard: &Shard) -> Fields {
    let scrub = shard.durability.scrub_report();
    let history = shard.durability.history_summary();
    let (copies, last_copy) = shard.shared.streams.discards.report();
    let (readers, lag) = shard.shared.change_lags.report();
    let status = if scrub.is_damaged { "err" } else { "ok" };
    vec![
        ("scrub_status", status.to_owned()),
        ("scrub_passes", scrub.passes.to_string()),
        ("scrub_read_bytes", scrub.read_bytes.to_string()),
        ("scrub_damaged_files", scrub.damaged_files.to_string()),
        ("sync_copies_set_aside", copies.to_string()),
        ("sync_last_copy_set_aside", last_copy),
        (
            "set_aside_before_start",
            shard.env.set_aside_before_start().into(),
        ),
        (
            "history_oldest_time",
            history.oldest_time.div_ceil(1000).to_string(),
        ),
        ("history_bytes", history.bytes.to_string()),
        ("history_short", flag(history.shortfall.is_some())),
        (
            "history_limited_by",
            history.shortfall.map_or("none", Shortfall::name).into(),
        ),
        (
            "history_pinned",
            flag(shard.env.settings().persistence.history_pinned),
        ),
        ("changes_readers", readers.to_string()),
        ("changes_max_lag", lag.entries.to_string()),
        ("changes_max_lag_ms", lag.ms.to_string()),
    ]
}

fn flag(is_set: bool) -> String {
    u8::from(is_set).to_string()
}

fn status(reports: &[SaveReport], failed: fn(&SaveReport) -> bool) -> String {
    let status = if reports.iter().any(failed) {
        "err"
    } else {
        "ok"
    };
    status.to_owned()
}

fn sum(reports: &[SaveReport], number: fn(&SaveReport) -> u64) -> String {
    reports.iter().map(number).sum::<u64>().to_string()
}

fn seconds(time: Option<Duration>) -> String {
    time.map_or("-1".to_owned(), |time| time.as_secs().to_string())
}

/// For how long snapshots of this kind have been under way.
fn running(reports: &[SaveReport], kind: SaveKind) -> Option<Duration> {
    let running = reports.iter().filter_map(|report| report.running);
    let times = running.filter(|(running, _)| *running == kind);
    times.map(|(_, time)| time).max()
}
