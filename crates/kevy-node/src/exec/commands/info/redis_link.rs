//! The fields of `INFO replication` that are added or changed while the node follows a Redis or a Valkey.

use crate::replication::RedisReport;

/// The fields that follow `slave_repl_offset`.
pub(super) fn progress(report: &RedisReport) -> Vec<(&'static str, String)> {
    let (status, mut fields) = (&report.status, Vec::new());
    if status.state == "sync" {
        let (read, total) = (status.progress.read_bytes, status.progress.total_bytes);
        // The size of a diskless transfer is not known in advance. As in Redis, it is shown as 0.
        let all = total.unwrap_or(0);
        let percent = if all == 0 {
            0.0
        } else {
            100.0 * read as f64 / all as f64
        };
        fields.extend([
            ("master_sync_total_bytes", all.to_string()),
            ("master_sync_read_bytes", read.to_string()),
            (
                "master_sync_left_bytes",
                all.saturating_sub(read).to_string(),
            ),
            ("master_sync_perc", format!("{percent:.2}")),
            (
                "master_sync_last_io_seconds_ago",
                status.last_io.as_secs().to_string(),
            ),
        ]);
    }
    fields.push(("master_sync_loaded_keys", report.loaded_keys.to_string()));
    fields.push((
        "master_link_ambiguous_commands",
        report.ambiguous_commands.to_string(),
    ));
    fields.push((
        "master_link_pending_documents",
        report.pending_documents.to_string(),
    ));
    fields.push((
        "master_link_stopped",
        u8::from(status.is_halted).to_string(),
    ));
    if let Some(error) = &status.error {
        fields.push(("master_link_error", error.replace(char::is_control, " ")));
    }
    fields
}

/// The value of a field that describes the Redis primary's stream; `None` for other fields.
pub(super) fn value_of(report: &RedisReport, name: &str) -> Option<String> {
    let status = &report.status;
    let (position, former) = (status.position.as_ref(), status.former.as_ref());
    Some(match name {
        "slave_read_repl_offset" => (position?.bytes + status.unapplied_bytes).to_string(),
        "master_link_down_since_seconds" => status
            .down_for
            .map_or("-1".into(), |time| time.as_secs().to_string()),
        "master_repl_offset" => position.map_or(0, |it| it.bytes).to_string(),
        "master_replid" => position?.id.clone(),
        "master_replid2" => former.map_or("0".repeat(40), |it| it.id.clone()),
        "second_repl_offset" => former.map_or("-1".into(), |it| (it.bytes + 1).to_string()),
        "repl_backlog_active" | "repl_backlog_first_byte_offset" | "repl_backlog_histlen" => {
            "0".into()
        }
        _ => return None,
    })
}
