//! `INFO replication`: Redis's fields; offsets count entries of the log.

use super::{Total, lines, redis_link, section};
use crate::exec::commands::replication::connected_replicas;
use crate::group::FailoverState;
use crate::replication::{RedisReport, ReplicationReport, ReportedRole, address_of};
use crate::shard::Shard;
use kevy_proto::replication::HistoryId;
use std::fmt::Write;
use std::time::Duration;

pub(super) fn replication(shard: &Shard, total: &Total) -> String {
    let alone = ReplicationReport::default();
    let report = total
        .summaries
        .first()
        .map_or(&alone, |summary| &summary.replication);
    let redis = shard.shared.streams.redis.report();
    let mut text = match &report.standing {
        ReportedRole::Replica { link, .. } => of_replica(shard, report, link, redis.as_ref()),
        ReportedRole::Alone | ReportedRole::Primary => of_primary(shard, report),
    };
    for (name, value) in common(shard, report) {
        let value = of_feed(shard, name).unwrap_or_else(|| of_link(redis.as_ref(), name, value));
        text += &lines(&[(name, value)]);
    }
    text
}

fn of_primary(shard: &Shard, report: &ReplicationReport) -> String {
    section("Replication", &[("role", "master".to_owned())]) + &replicas(shard, report)
}

fn replicas(shard: &Shard, report: &ReplicationReport) -> String {
    let row = |(host, port): &(String, u16), state, offset, lag: Duration| {
        format!(
            "ip={host},port={port},state={state},offset={offset},lag={}",
            lag.as_secs()
        )
    };
    let of_kevy = connected_replicas(report).map(|replica| {
        let lag = replica.lag.unwrap_or_default();
        row(&address_of(replica), replica.state, replica.offset, lag)
    });
    let own_offset = report.offset;
    let of_redis = shard.redis_replicas().into_iter().map(|replica| {
        format!(
            "{},type=redis,lag_bytes={}",
            row(
                &replica.address,
                replica.state,
                shard.offset_of_redis(&replica, own_offset),
                replica.silence
            ),
            replica.lag_bytes
        )
    });
    let rows: Vec<String> = of_kevy.chain(of_redis).collect();
    let mut text = lines(&[("connected_slaves", rows.len().to_string())]);
    if shard.env.min_replicas() > 0 {
        let _ = write!(text, "min_slaves_good_slaves:{}\r\n", report.good_replicas);
    }
    for (at, row) in rows.into_iter().enumerate() {
        text += &lines(&[(&format!("slave{at}"), row)]);
    }
    text
}

/// Takes a field's value from the stream for Redis replicas, if that is this server's only replication stream.
fn of_feed(shard: &Shard, name: &str) -> Option<String> {
    let open = shard
        .stores
        .redis_feed()
        .lock_current()
        .filter(|_| !shard.role().streams())?;
    let kept = open.feed.kept();
    Some(match name {
        "master_replid" => open.feed.id(false),
        "master_repl_offset" => kept.end.to_string(),
        "repl_backlog_active" => "1".into(),
        "repl_backlog_first_byte_offset" => (kept.start + 1).to_string(),
        "repl_backlog_histlen" => (kept.end - kept.start).to_string(),
        _ => return None,
    })
}

/// Returns `value`, unless the link to a Redis primary overrides this field.
fn of_link(redis: Option<&RedisReport>, name: &str, value: String) -> String {
    redis
        .and_then(|redis| redis_link::value_of(redis, name))
        .unwrap_or(value)
}

fn of_replica(
    shard: &Shard,
    report: &ReplicationReport,
    link: &kevy_replicate::SinkStatus,
    redis: Option<&RedisReport>,
) -> String {
    let (up, syncing, offset, lag) = (link.up, link.syncing, link.offset, link.lag_frames);
    let (host, port) = report.standing.primary().unwrap_or_default();
    let last_io = if up {
        link.last_io.as_secs().to_string()
    } else {
        "-1".into()
    };
    let mut fields = vec![
        ("role", "slave".to_owned()),
        ("master_host", host),
        ("master_port", port.to_string()),
        (
            "master_link_status",
            if up { "up" } else { "down" }.to_owned(),
        ),
        ("master_last_io_seconds_ago", last_io),
        ("master_sync_in_progress", u8::from(syncing).to_string()),
        ("slave_read_repl_offset", offset.to_string()),
        ("slave_repl_offset", offset.to_string()),
        ("slave_lag_frames", lag.to_string()),
    ];
    fields.extend(redis.map(redis_link::progress).unwrap_or_default());
    if !up {
        fields.push((
            "master_link_down_since_seconds",
            link.last_io.as_secs().to_string(),
        ));
    }
    for (name, value) in &mut fields {
        *value = of_link(redis, name, std::mem::take(value));
    }
    let priority = shard
        .env
        .settings()
        .replication
        .priority(shard.may_follow_redis());
    fields.extend([
        ("slave_priority", priority.to_string()),
        ("slave_read_only", "1".into()),
        (
            "replica_announced",
            u8::from(shard.env.settings().replication.replica_announced).to_string(),
        ),
    ]);
    let is_elected = shard.follows_redis() && shard.env.elects();
    let replicas = if is_elected {
        replicas(shard, report)
    } else {
        "connected_slaves:0\r\n".into()
    };
    section("Replication", &fields) + &replicas
}

fn common(shard: &Shard, report: &ReplicationReport) -> Vec<(&'static str, String)> {
    let settings = &shard.env.settings().replication;
    let id = |branch: Option<HistoryId>| match branch {
        // Pad to 40 digits, the length of Redis's replication IDs.
        Some(branch) => format!("{branch}00000000"),
        None => shard.env.config().process.run_id.clone(),
    };
    let (earlier, offset, (first_kept, held)) =
        (report.earlier_branch, report.offset, report.backlog);
    let is_active = !matches!(report.standing, ReportedRole::Alone);
    let mut fields = vec![
        (FailoverState::FIELD, "no-failover".to_owned()),
        ("master_replid", id(report.branch)),
        (
            "master_replid2",
            earlier.map_or("0".repeat(40), |(branch, _)| id(Some(branch))),
        ),
        ("master_repl_offset", offset.to_string()),
        (
            "second_repl_offset",
            earlier.map_or("-1".into(), |(_, left)| left.to_string()),
        ),
        ("repl_backlog_active", u8::from(is_active).to_string()),
        (
            "repl_backlog_size",
            settings.replication_buffer_size.to_string(),
        ),
        (
            "repl_backlog_first_byte_offset",
            if is_active { first_kept } else { 0 }.to_string(),
        ),
        ("repl_backlog_histlen", held.to_string()),
    ];
    if shard.env.settings().replicates() {
        let base = shard.env.settings().replication_port_base();
        fields.push(("listen_port_base", base.to_string()));
    }
    let streams =
        shard.refusal_without_log().is_none() || shard.durability.has_save_points(&shard.env);
    fields.push(("streams_on_client_port", u8::from(streams).to_string()));
    for (name, value) in report.election.clone() {
        match fields.iter_mut().find(|(known, _)| *known == name) {
            Some((_, default)) => *default = value,
            None => fields.push((name, value)),
        }
    }
    fields
}
